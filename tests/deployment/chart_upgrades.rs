//! `helm upgrade` from each released chart. Release 0.1.0 had none.
//!
//! After a release, add its chart to `RELEASES` and to the fixtures:
//! `git archive --prefix=keyval/ TAG:docker/kubernetes/chart | gzip -9n > tests/fixtures/chart-VERSION.tar.gz`

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use serde_json::{Value, json};

use crate::api_server;
use crate::helm::{Helm, Manifest, NAMESPACE};
use crate::support::{in_checkout, items, parse_yaml, run, text};

const CHART: &str = "docker/kubernetes/chart";
const RELEASES: [&str; 6] = ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"];

/// The variables that an upgrade may add. Their settings are as new as they are, so no `extraEnv` has them already.
const NEW_VARIABLES: [&str; 6] = [
    "KEYVAL__NODE__HOST",
    "KEYVAL__NODE__LINGER",
    "KEYVAL__NODE__RETURN_WITHIN",
    "KEYVAL__MESH__FOUND_NEEDS_ALL",
    "KEYVAL__MESH__NEXT_SECRET",
    "KEYVAL__MESH__PREVIOUS_SECRET",
];

/// An installation of a released chart.
struct Release<'a> {
    helm: &'a Helm,
    version: &'a str,
    values: Value,
    manifest: Manifest,
}

fn released_chart(version: &str) -> PathBuf {
    in_checkout(&format!("tests/fixtures/chart-{version}.tar.gz"))
}

fn released_defaults(helm: &Helm, version: &str) -> Value {
    parse_yaml(&run(Command::new(&helm.0).args(["show", "values"]).arg(released_chart(version)))).remove(0)
}

impl<'a> Release<'a> {
    fn install(helm: &'a Helm, version: &'a str, values: Value) -> Self {
        let rendered = helm.run_on(&released_chart(version), &["template", "keyval"], &values);
        Self { helm, version, values, manifest: Manifest(parse_yaml(&rendered.expect("a valid release"))) }
    }

    /// The objects after an upgrade with `--reuse-values`, and after one with the values of the installation.
    fn upgrades(&self) -> [Manifest; 2] {
        [self.upgrade(&["--reuse-values"], &json!({})), self.upgrade(&["--reset-values"], &self.values)]
    }

    fn upgrade(&self, flags: &[&str], values: &Value) -> Manifest {
        let metadata = json!({"apiVersion": "v2", "name": "keyval", "version": self.version});
        let stored = json!([{
            "name": "keyval",
            "namespace": NAMESPACE,
            "version": 1,
            "info": {"status": "deployed"},
            "chart": {"metadata": metadata, "values": released_defaults(self.helm, self.version)},
            "config": self.values,
        }]);
        let kubeconfig = api_server::start(self.manifest.find("StatefulSet", "keyval").expect("a StatefulSet").clone());
        let home = tempfile::tempdir().expect("a folder");
        let write = |name: &str, content: &Value| {
            let path = home.path().join(name);
            fs::write(&path, content.to_string()).expect("a writable folder");
            path
        };
        let mut command = Command::new(&self.helm.0);
        command.env_clear().env("PATH", env::var_os("PATH").unwrap_or_default()).env("HOME", home.path());
        command.env("KUBECONFIG", write("kubeconfig", &kubeconfig));
        command.env("HELM_DRIVER", "memory").env("HELM_MEMORY_DRIVER_DATA", write("releases", &stored));
        command.args(["upgrade", "keyval"]).arg(in_checkout(CHART)).args(flags);
        command.args(["--namespace", NAMESPACE, "--dry-run=server", "--output=json"]);
        let upgraded = run(command.arg("--values").arg(write("values", values)));
        let upgraded: Value = serde_json::from_str(&upgraded).expect("JSON");
        Manifest(parse_yaml(text(&upgraded["manifest"])))
    }

    /// Asserts that an upgrade changes only the image, the replica port, the way in which pod 0 finds
    /// the others, and the way in which pods stop.
    #[track_caller]
    fn assert_unchanged_by_upgrades(&self) {
        let expected = match self.version {
            "0.2.0" | "0.3.0" | "0.4.0" => lasting_parts(&with_planned_stops(&self.manifest)),
            _ => lasting_parts(&self.manifest),
        };
        for (upgraded, way) in self.upgrades().iter().zip(["--reuse-values", "--values"]) {
            let context = format!("from {} with {way} {}", self.version, self.values);
            assert!(text(&upgraded.container()["image"]).ends_with(env!("CARGO_PKG_VERSION")), "{context}");
            assert_eq!(lasting_parts(upgraded), expected, "{context}");
        }
    }
}

/// A released manifest with the current chart's times for stopping a pod, and its explicit target
/// port.
fn with_planned_stops(released: &Manifest) -> Manifest {
    let mut objects = released.0.clone();
    for object in &mut objects {
        if object["kind"] == "Service" && object["metadata"]["name"] == "keyval-client" {
            object["spec"]["ports"][0]["targetPort"] = json!(6234);
        }
        if object["kind"] == "StatefulSet" {
            let pod = &mut object["spec"]["template"]["spec"];
            let container = &mut pod["containers"][0];
            container["readinessProbe"]["periodSeconds"] = json!(2);
            container["livenessProbe"]["terminationGracePeriodSeconds"] = json!(30);
            let mut variables = container["env"].as_array_mut().expect("a list").iter_mut();
            let grace = variables.find(|variable| variable["name"] == "KEYVAL__NODE__GRACE").expect("node.grace");
            grace["value"] = json!("27s");
        }
    }
    Manifest(objects)
}

/// All objects, which includes the immutable fields of the StatefulSet, without what an upgrade is meant to change.
fn lasting_parts(manifest: &Manifest) -> Vec<Value> {
    let mut objects = manifest.0.clone();
    objects.retain(|object| object["metadata"]["name"] != "keyval-join");
    objects.iter_mut().for_each(remove_replica_port);
    for stateful_set in objects.iter_mut().filter(|object| object["kind"] == "StatefulSet") {
        let container = &mut stateful_set["spec"]["template"]["spec"]["containers"][0];
        container["image"].take();
        let mut sources = items(&container["envFrom"]).to_vec();
        sources.retain(|source| source["configMapRef"]["name"] != "keyval-join");
        container["envFrom"] = sources.into();
        container["env"].as_array_mut().expect("a list").retain(|variable| {
            !NEW_VARIABLES.contains(&text(&variable["name"])) && variable["name"] != "KEYVAL__MESH__JOIN"
        });
    }
    objects
}

/// An upgrade opens the replica port wherever the cluster port is open, and nowhere else.
fn remove_replica_port(value: &mut Value) {
    let is_port = |entry: &Value, port: u16| entry["port"] == port || entry["containerPort"] == port;
    match value {
        Value::Array(ports) if ports.iter().any(|entry| is_port(entry, 7234)) => {
            ports.retain(|entry| !is_port(entry, 9234))
        }
        Value::Array(items) => items.iter_mut().for_each(remove_replica_port),
        Value::Object(fields) => fields.values_mut().for_each(remove_replica_port),
        _ => {}
    }
}

/// The paths, such as `/zone/from`, that `defaults` has and none of the `sources` has.
fn missing_paths(defaults: &Value, prefix: &str, sources: &[&Value]) -> Vec<String> {
    let missing = |(key, value): (&String, &Value)| {
        let path = format!("{prefix}/{key}");
        let is_present = sources.iter().any(|source| source.pointer(&path).is_some());
        if is_present { missing_paths(value, &path, sources) } else { vec![path] }
    };
    defaults.as_object().into_iter().flatten().flat_map(missing).collect()
}

#[test]
fn an_upgrade_keeps_the_account_the_zones_and_the_immutable_fields() {
    let Some(helm) = Helm::find() else { return };
    let defaults = json!({"auth": {"existingSecret": "mine"}});
    let customized = json!({
        "auth": {"existingSecret": "mine"},
        "image": {"pullSecrets": ["registry"]},
        "tls": {"existingSecret": "certificate"},
        "persistence": {"size": "20Gi", "storageClass": "fast"},
        "serviceMonitor": {"enabled": true},
        "settings": {"memory.policy": "allkeys-lru"},
        "extraEnv": [
            {"name": "KEYVAL__NODE__ZONE", "value": "east"},
            {"name": "KEYVAL__MEMORY__MAX", "value": "100MiB"},
        ],
    });
    for version in RELEASES {
        for values in [&defaults, &customized] {
            Release::install(&helm, version, values.clone()).assert_unchanged_by_upgrades();
        }
    }
}

#[test]
fn an_upgrade_keeps_the_memory_limits_of_small_pods() {
    let Some(helm) = Helm::find() else { return };
    let values = json!({"auth": {"existingSecret": "mine"}, "resources": {"limits": {"memory": "256Mi"}}});
    Release::install(&helm, "0.4.0", values).assert_unchanged_by_upgrades();
}

#[test]
fn an_upgrade_keeps_the_values_of_0_3_0_even_if_they_are_false() {
    let Some(helm) = Helm::find() else { return };
    let values = json!({
        "auth": {"existingSecret": "mine", "reloadMeshSecret": true},
        "serviceAccount": {"create": false, "name": "mine"},
        "zone": {"from": "nodeLabel", "createRole": false},
        "backup": {"schedule": "1h", "existingClaim": "shared", "keep": 3},
    });
    Release::install(&helm, "0.3.0", values).assert_unchanged_by_upgrades();
}

#[test]
fn an_upgraded_release_can_turn_on_what_it_lacked() {
    let Some(helm) = Helm::find() else { return };
    let release = Release::install(&helm, "0.2.0", json!({}));
    let backup = json!({"schedule": "1h", "target": "s3://backups/shop"});
    let reused = json!({"backup": backup, "zone": {"from": "nodeLabel"}, "serviceAccount": {"create": true}});
    let own = json!({"backup": backup, "zone": {"from": "nodeLabel"}});
    for upgraded in [release.upgrade(&["--reuse-values"], &reused), release.upgrade(&["--reset-values"], &own)] {
        assert_eq!(upgraded.pod()["serviceAccountName"], "keyval");
        assert!(upgraded.find("ClusterRole", "shop:keyval:zone").is_some());
        assert!(text(&upgraded.pod()["initContainers"][0]["image"]).contains("curl"));
        assert_eq!(upgraded.environment(0)["KEYVAL__BACKUP__SCHEDULE"], "1h");
    }
}

#[test]
fn a_zone_in_extra_env_replaces_the_label_in_a_new_release() {
    let Some(helm) = Helm::find() else { return };
    let zone = json!({"name": "KEYVAL__NODE__ZONE", "value": "east"});
    let manifest = helm.render(&json!({"extraEnv": [zone]}));
    let zones = items(&manifest.container()["env"]).iter().filter(|variable| variable["name"] == zone["name"]);
    assert_eq!(zones.collect::<Vec<_>>(), [&zone]);
}

#[test]
fn every_value_that_a_released_chart_lacks_is_in_added_values() {
    let Some(helm) = Helm::find() else { return };
    let read = |name: &str| parse_yaml(&fs::read_to_string(in_checkout(CHART).join(name)).expect("a file")).remove(0);
    let defaults = read("values.yaml");
    let added = read("added-values.yaml");
    for version in RELEASES {
        let missing = missing_paths(&defaults, "", &[&released_defaults(&helm, version), &added]);
        assert!(missing.is_empty(), "added-values.yaml lacks {missing:?}");
    }
}

/// Helm does not promise an order in which it renders the templates.
#[test]
fn every_template_completes_the_values_first() {
    for file in fs::read_dir(in_checkout(CHART).join("templates")).expect("a folder") {
        let path = file.expect("an entry").path();
        let template = fs::read_to_string(&path).expect("a file");
        let is_helper = path.extension().is_some_and(|extension| extension == "tpl");
        assert!(is_helper || template.starts_with(r#"{{- include "keyval.completeValues" . -}}"#), "{path:?}");
    }
}
