//! Renders the chart, and reads the result as Kubernetes would.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use crate::container::{Container, Environment};
use crate::support::{in_checkout, is_installed, items, parse_yaml, text, try_run};

pub const NAMESPACE: &str = "shop";

pub struct Helm(pub String);

impl Helm {
    /// `KEYVAL_HELM`, or else `helm`. None if the test is skipped.
    pub fn find() -> Option<Self> {
        let program = env::var("KEYVAL_HELM").unwrap_or_else(|_| "helm".into());
        is_installed(&program, "install Helm, or set KEYVAL_HELM").then_some(Self(program))
    }

    /// Runs a Helm command on the chart.
    pub fn run(&self, arguments: &[&str], values: &Value) -> Result<String, String> {
        self.run_on(&in_checkout("docker/kubernetes/chart"), arguments, values)
    }

    pub fn run_on(&self, chart: &Path, arguments: &[&str], values: &Value) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, values.to_string()).expect("a writable file");
        let mut command = Command::new(&self.0);
        command.args(arguments).arg(chart).args(["--namespace", NAMESPACE]);
        try_run(command.arg("--values").arg(file.path()))
    }

    /// The objects of a release named keyval.
    pub fn render(&self, values: &Value) -> Manifest {
        Manifest(parse_yaml(&self.run(&["template", "keyval"], values).unwrap_or_else(|error| panic!("{error}"))))
    }
}

pub struct Manifest(pub Vec<Value>);

impl Manifest {
    pub fn find(&self, kind: &str, name: &str) -> Option<&Value> {
        self.0.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
    }

    /// The `spec` of the object of this kind that is named keyval.
    pub fn spec(&self, kind: &str) -> &Value {
        &self.find(kind, "keyval").unwrap_or_else(|| panic!("no {kind}"))["spec"]
    }

    pub fn pod(&self) -> &Value {
        &self.spec("StatefulSet")["template"]["spec"]
    }

    pub fn container(&self) -> &Value {
        &self.pod()["containers"][0]
    }

    /// The environment of a pod, with all references expanded.
    pub fn environment(&self, ordinal: usize) -> Environment {
        let mut environment = Environment::new();
        for source in items(&self.container()["envFrom"]) {
            let Some(name) = source["configMapRef"]["name"].as_str() else { continue };
            let data = self.find("ConfigMap", name).expect("the chart's ConfigMap")["data"].as_object().expect("data");
            environment.extend(data.iter().map(|(name, value)| (name.clone(), text(value).to_owned())));
        }
        for variable in items(&self.container()["env"]) {
            let source = &variable["valueFrom"];
            let value = match source["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => format!("keyval-{ordinal}"),
                Some("spec.nodeName") => format!("host-{}", ordinal % 2),
                Some("metadata.namespace") => NAMESPACE.into(),
                Some("metadata.labels['topology.kubernetes.io/zone']") => format!("zone-{}", ordinal % 2),
                _ if source.is_object() => match self.secret(&source["secretKeyRef"]) {
                    Some(value) => value,
                    None => continue,
                },
                _ => expand(text(&variable["value"]), &environment),
            };
            assert_eq!(environment.insert(text(&variable["name"]).into(), value), None, "{variable} is set twice");
        }
        environment
    }

    /// None if the key is optional and missing.
    fn secret(&self, reference: &Value) -> Option<String> {
        let secret = self.find("Secret", text(&reference["name"])).expect("the chart's Secret");
        let value = &secret["data"][text(&reference["key"])];
        if value.is_null() && reference["optional"] == true {
            return None;
        }
        let bytes = BASE64_STANDARD.decode(text(value)).expect("base64");
        Some(String::from_utf8(bytes).expect("UTF-8"))
    }

    /// A pod as a local process. Only the names that resolve in every namespace lead anywhere.
    pub fn local_pod(&self, ordinal: usize) -> Container {
        let stateful_set = self.spec("StatefulSet");
        let service = format!("{}.{NAMESPACE}.svc.cluster.local", text(&stateful_set["serviceName"]));
        let replicas = stateful_set["replicas"].as_u64().expect("a number") as usize;
        let resolver = |host: &str| {
            let pods = (0..replicas).filter(|pod| host == service || host == format!("keyval-{pod}.{service}"));
            let pods: Vec<usize> = pods.collect();
            assert!(!pods.is_empty(), "{host} does not resolve");
            pods
        };
        let environment = self.environment(ordinal);
        let command = items(&self.container()["command"]).iter().chain(items(&self.container()["args"]));
        let command = command.map(|argument| expand(text(argument), &environment)).collect();
        Container::new(ordinal, command, environment, &resolver)
    }
}

/// Replaces `$(NAME)` with the variable's value, and `$$` with `$`.
fn expand(text: &str, environment: &Environment) -> String {
    let expand_part = |part: &str| {
        environment.iter().fold(part.to_owned(), |part, (name, value)| part.replace(&format!("$({name})"), value))
    };
    text.split("$$").map(expand_part).collect::<Vec<_>>().join("$")
}
