//! What the Helm chart renders.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::helm::{Helm, Manifest};
use crate::support::{BINARY, in_checkout, items, parse_yaml, run, text};

fn read_yaml(path: &str) -> Vec<Value> {
    parse_yaml(&fs::read_to_string(in_checkout(path)).expect("a readable file"))
}

fn plain_manifest() -> Manifest {
    Manifest(read_yaml("docker/kubernetes/statefulset.yaml"))
}

fn all_options() -> Value {
    json!({
        "image": {"repository": "example.org/keyval", "tag": "1", "pullSecrets": ["registry"]},
        "auth": {"existingSecret": "mine", "passwordKey": "pw"},
        "tls": {"existingSecret": "certificate"},
        "persistence": {"size": "20Gi", "storageClass": "fast"},
        "spread": {"hosts": "required", "zones": "required"},
        "service": {"annotations": {"a": "b"}},
        "serviceMonitor": {"enabled": true, "labels": {"release": "prometheus"}},
        "extraEnv": [{"name": "RUST_BACKTRACE", "value": "1"}],
        "podLabels": {"team": "cache", "app": "ignored"},
        "podAnnotations": {"c": "d"},
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "dedicated", "operator": "Exists"}],
        "priorityClassName": "high",
        "serviceAccount": {"annotations": {"e": "f"}},
        "backup": {"schedule": "1h", "target": "s3://backups/shop", "keep": 3, "existingSecret": "aws"},
    })
}

/// Asserts that `keyval node --check` accepts pod 1's environment and prints these lines.
#[track_caller]
fn assert_settings(helm: &Helm, values: &Value, expected: &[(&str, &str)]) {
    let mut environment = helm.render(values).environment(1);
    // The check needs the pod's volumes to be writable.
    let volumes = tempfile::tempdir().expect("a folder");
    let root = volumes.path().to_str().expect("UTF-8");
    for name in ["KEYVAL__NODE__DATA_DIR", "KEYVAL__NODE__DRAINED_FILE"] {
        environment.get_mut(name).expect("a path").insert_str(0, root);
    }
    let settings =
        run(Command::new(BINARY).args(["node", "--check", "--cgroup-root", root]).env_clear().envs(environment))
            .replace(root, "");
    for line in expected.iter().map(|(key, value)| format!("{key} = {value:?}")) {
        assert!(settings.lines().any(|setting| setting == line), "no {line} in\n{settings}");
    }
}

#[test]
fn the_chart_passes_helm_lint() {
    let Some(helm) = Helm::find() else { return };
    for values in [json!({}), all_options()] {
        helm.run(&["lint", "--strict"], &values).unwrap();
    }
}

#[test]
fn the_chart_has_the_version_of_the_binary() {
    let chart = &read_yaml("docker/kubernetes/chart/Chart.yaml")[0];
    assert_eq!([&chart["version"], &chart["appVersion"]], [env!("CARGO_PKG_VERSION"); 2]);
}

#[test]
fn the_plain_manifest_is_current() {
    let Some(helm) = Helm::find() else { return };
    let rendered = run(Command::new(in_checkout("docker/kubernetes/render.sh")).env("KEYVAL_HELM", helm.0));
    assert!(parse_yaml(&rendered) == plain_manifest().0, "regenerate statefulset.yaml with render.sh");
}

#[test]
fn the_plain_manifest_keeps_the_immutable_fields_of_release_0_1_0() {
    let manifest = plain_manifest();
    let (stateful_set, selector) = (manifest.spec("StatefulSet"), json!({"matchLabels": {"app": "keyval"}}));
    assert_eq!(stateful_set["selector"], selector);
    assert_eq!(manifest.spec("PodDisruptionBudget")["selector"], selector);
    assert_eq!(stateful_set["serviceName"], "keyval");
    assert_eq!(stateful_set["podManagementPolicy"], "Parallel");
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}});
    assert_eq!(stateful_set["volumeClaimTemplates"], json!([{"metadata": {"name": "data"}, "spec": claim}]));
    assert_eq!(manifest.container()["volumeMounts"][0], json!({"name": "data", "mountPath": "/var/lib/keyval"}));
    assert_eq!(manifest.spec("Service")["clusterIP"], "None");
    assert_eq!(manifest.pod()["securityContext"]["runAsUser"], 6234);
}

#[test]
fn services_lead_to_the_pods_and_only_the_headless_one_to_unready_pods() {
    let manifest = plain_manifest();
    let labels = &manifest.spec("StatefulSet")["template"]["metadata"]["labels"];
    for (name, publishes_unready) in [("keyval", json!(true)), ("keyval-client", Value::Null)] {
        let service = &manifest.find("Service", name).expect("a Service")["spec"];
        assert_eq!(service["selector"], json!({"app": labels["app"]}));
        assert_eq!(service["publishNotReadyAddresses"], publishes_unready);
        for port in items(&service["ports"]) {
            let exposed = json!({"name": port["name"], "containerPort": port["port"]});
            assert!(items(&manifest.container()["ports"]).contains(&exposed), "{port}");
        }
    }
}

#[test]
fn pods_meet_the_restricted_security_profile() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&all_options());
    let (pod, container) = (&manifest.pod()["securityContext"], &manifest.container()["securityContext"]);
    assert_eq!(pod["runAsNonRoot"], true);
    assert_eq!(pod["seccompProfile"]["type"], "RuntimeDefault");
    assert_eq!(container["allowPrivilegeEscalation"], false);
    assert_eq!(container["capabilities"], json!({"drop": ["ALL"]}));
    for volume in items(&manifest.pod()["volumes"]) {
        assert!(volume["emptyDir"].is_object() || volume["secret"].is_object(), "{volume}");
    }
    let dockerfile = fs::read_to_string(in_checkout("docker/Dockerfile")).expect("a readable file");
    assert!(dockerfile.contains(&format!("\nUSER {}:{}\n", pod["runAsUser"], pod["runAsGroup"])));
}

#[test]
fn every_path_in_the_settings_is_on_a_volume() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&json!({"tls": {"existingSecret": "certificate"}}));
    let mounts = items(&manifest.container()["volumeMounts"]);
    let paths: Vec<String> = manifest.environment(0).into_values().filter(|value| value.starts_with('/')).collect();
    assert_eq!(paths.len(), 5, "{paths:?}");
    for path in paths {
        let mount = mounts.iter().find(|mount| path.starts_with(text(&mount["mountPath"]))).expect("a mount");
        let is_declared = items(&manifest.pod()["volumes"]).iter().any(|volume| volume["name"] == mount["name"]);
        assert!(is_declared || mount["name"] == "data", "{path}");
    }
}

#[test]
fn announced_names_include_the_namespace_and_the_cluster_domain() {
    let Some(helm) = Helm::find() else { return };
    let expected = [
        ("node.name", "keyval-1"),
        (
            "mesh.join",
            "keyval.shop.svc.example.org:16234,keyval-1.keyval.shop.svc.example.org:16234,keyval-2.keyval.shop.svc.example.org:16234",
        ),
        ("client.announce", "keyval-1.keyval.shop.svc.example.org:6234"),
        ("cluster.announce", "keyval-1.keyval.shop.svc.example.org:7234"),
        ("peer.announce", "keyval-1.keyval.shop.svc.example.org:16234"),
    ];
    assert_settings(&helm, &json!({"clusterDomain": "example.org"}), &expected);
}

#[test]
fn the_founder_waits_for_pods_1_and_2_as_far_as_they_exist() {
    let Some(helm) = Helm::find() else { return };
    let names = ["", "keyval-1.", "keyval-2."].map(|pod| format!("{pod}keyval.shop.svc.cluster.local:16234"));
    for replicas in [1_usize, 2, 3, 5] {
        let join = [0, 1, 2].map(|pod| names[if pod < replicas { pod } else { 0 }].as_str()).join(",");
        let expected =
            [("mesh.join", join.as_str()), ("mesh.found_needs_all", if replicas > 1 { "true" } else { "false" })];
        assert_settings(&helm, &json!({"replicas": replicas}), &expected);
    }
}

#[test]
fn memory_limits_and_workers_follow_the_resources() {
    let Some(helm) = Helm::find() else { return };
    for (cpu, memory, workers, max) in [
        (json!("250m"), json!("512Mi"), "1", "256MiB"),
        (json!("2500m"), json!("1.5Gi"), "2", "768MiB"),
        (json!(4), json!("1G"), "4", "476MiB"),
        (json!(0.5), json!(1u64 << 30), "1", "512MiB"),
    ] {
        let values = json!({"resources": {"requests": {"cpu": cpu, "memory": memory}, "limits": {"memory": memory}}});
        assert_settings(&helm, &values, &[("node.workers", workers), ("memory.max", max)]);
    }
    assert_settings(&helm, &json!({}), &[("memory.max", "1GiB"), ("client.memory_limit", "307MiB")]);
    assert_settings(&helm, &json!({"resources": null}), &[("memory.max", "0B"), ("node.workers", "auto")]);
}

/// The node's settings and warnings in a container with the pod's memory limit.
fn check_in_container(helm: &Helm, values: &Value, mebibytes: u64) -> String {
    let root = tempfile::tempdir().expect("a folder");
    for (name, content) in [
        ("proc/self/cgroup", "0::/\n".to_owned()),
        ("proc/self/mountinfo", "46 36 0:42 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n".to_owned()),
        ("sys/fs/cgroup/memory.max", (mebibytes << 20).to_string()),
    ] {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a writable folder");
        fs::write(path, content).expect("a writable folder");
    }
    let mut command = Command::new(BINARY);
    command.args(["node", "--check", "--cgroup-root"]).arg(root.path());
    command.env_clear().envs(helm.render(values).environment(1));
    command.env("KEYVAL__NODE__DATA_DIR", root.path().join("data")).env_remove("KEYVAL__NODE__DRAINED_FILE");
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn the_default_memory_limits_fit_pods_of_any_size() {
    const WARNING: &str = "may take about";
    let Some(helm) = Helm::find() else { return };
    let resources =
        |cpu: u64, mebibytes: u64| json!({"requests": {"cpu": cpu}, "limits": {"memory": format!("{mebibytes}Mi")}});
    for (cpu, mebibytes) in [(1, 128), (1, 256), (1, 512), (4, 512), (4, 704), (16, 1472), (1, 2048)] {
        let printed = check_in_container(&helm, &json!({"resources": resources(cpu, mebibytes)}), mebibytes);
        assert!(!printed.contains(WARNING), "{cpu} CPUs, {mebibytes}Mi:\n{printed}");
    }
    let explicit = json!({"resources": resources(1, 256), "memory": {"dataPercent": 50}});
    assert!(check_in_container(&helm, &explicit, 256).contains(WARNING));
}

#[test]
fn a_pod_lingers_for_longer_than_its_readiness_probe_takes_to_fail() {
    const DEFAULT_FAILURE_THRESHOLD: u64 = 3;
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&json!({}));
    let period = manifest.container()["readinessProbe"]["periodSeconds"].as_u64().expect("a number");
    let linger: u64 = manifest.environment(0)["KEYVAL__NODE__LINGER"].trim_end_matches('s').parse().expect("seconds");
    assert!(linger > period * DEFAULT_FAILURE_THRESHOLD + 1);
}

#[test]
fn the_service_and_the_mirror_use_the_chosen_port() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&json!({"service": {"port": 6379}, "mirror": {"to": "east"}}));
    let service = manifest.find("Service", "keyval-client").expect("a Service");
    assert_eq!(service["spec"]["ports"][0], json!({"name": "plain", "port": 6379, "targetPort": 6234}));
    let mirror = &manifest.find("Deployment", "keyval-mirror").expect("a Deployment")["spec"]["template"]["spec"];
    assert_eq!(mirror["containers"][0]["env"][0], json!({"name": "KEYVAL_AT", "value": "keyval-client:6379"}));
}

#[test]
fn a_new_password_restarts_the_pods_and_a_new_number_of_replicas_does_not() {
    let Some(helm) = Helm::find() else { return };
    let template = |password: &str, replicas: u64| {
        let manifest = helm.render(&json!({"auth": {"password": password}, "replicas": replicas}));
        manifest.spec("StatefulSet")["template"].clone()
    };
    for replicas in [1, 2, 5] {
        assert_eq!(template("old", 3), template("old", replicas));
    }
    assert_ne!(template("old", 3), template("new", 3));
}

#[test]
fn extra_settings_may_be_nested_or_dotted_and_override_derived_ones() {
    let Some(helm) = Helm::find() else { return };
    let values = json!({"settings": {
        "memory": {"max": "100MiB", "policy": "allkeys-lru"},
        "client.max_clients": 2_000_000,
        "databases.pin_zero": true,
        "mesh.join": ["a:1", "b:2"],
        "node.drained_file": "/run/keyval/$(POD)",
    }});
    let expected = [
        ("memory.max", "100MiB"),
        ("memory.policy", "allkeys-lru"),
        ("client.max_clients", "2000000"),
        ("databases.pin_zero", "true"),
        ("mesh.join", "a:1,b:2"),
        ("node.drained_file", "/run/keyval/$(POD)"),
    ];
    assert_settings(&helm, &values, &expected);
}

#[test]
fn credentials_are_random_unless_they_are_given() {
    let Some(helm) = Helm::find() else { return };
    let [first, second] = [(); 2].map(|()| helm.render(&json!({})).environment(0));
    for name in ["KEYVAL__CLIENT__PASSWORD", "KEYVAL__MESH__SECRET"] {
        assert!(first[name].len() >= 32 && first[name] != second[name], "{name}");
    }
    let given = helm.render(&json!({"auth": {"password": "a: \"b\" $(POD)"}})).environment(0);
    assert_eq!(given["KEYVAL__CLIENT__PASSWORD"], "a: \"b\" $(POD)");
}

#[test]
fn the_secrets_of_a_rotation_reach_the_pods_as_variables_or_as_files() {
    let Some(helm) = Helm::find() else { return };
    let (variables, files) = (helm.render(&json!({})), helm.render(&json!({"auth": {"reloadMeshSecret": true}})));
    let named = |list: &Value, name: &str| items(list).iter().find(|item| item["name"] == name).expect(name).clone();
    let volume = named(&files.pod()["volumes"], "mesh-secret");
    let mount = named(&files.container()["volumeMounts"], "mesh-secret");
    let environment = files.environment(0);
    for (name, key) in [
        ("KEYVAL__MESH__SECRET", "mesh-secret"),
        ("KEYVAL__MESH__NEXT_SECRET", "mesh-secret-next"),
        ("KEYVAL__MESH__PREVIOUS_SECRET", "mesh-secret-previous"),
    ] {
        assert_eq!(named(&variables.container()["env"], name)["valueFrom"]["secretKeyRef"]["key"], key);
        let item = items(&volume["secret"]["items"]).iter().find(|item| item["key"] == key).expect(key);
        let path = format!("{}/{}", text(&mount["mountPath"]), text(&item["path"]));
        assert_eq!((environment.get(name), environment.get(&format!("{name}_FILE"))), (None, Some(&path)));
    }
}

#[test]
fn only_the_pods_of_the_mesh_reach_the_peer_port() {
    let Some(helm) = Helm::find() else { return };
    let own_pods = json!([{"podSelector": {"matchLabels": {"app": "keyval"}}}]);
    for (values, rules) in [(json!({}), 3), (json!({"networkPolicy": {"clients": [], "console": []}}), 1)] {
        let manifest = helm.render(&values);
        let ingress = items(&manifest.spec("NetworkPolicy")["ingress"]);
        assert_eq!(ingress.len(), rules);
        for rule in ingress {
            assert!(!items(&rule["from"]).is_empty() && !items(&rule["ports"]).is_empty(), "{rule}");
            assert_eq!(items(&rule["ports"]).contains(&json!({"port": 16234})), rule["from"] == own_pods, "{rule}");
        }
    }
}

#[test]
fn options_reach_the_objects() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&all_options());
    let (stateful_set, pod, container) = (manifest.spec("StatefulSet"), manifest.pod(), manifest.container());
    assert!(manifest.0.iter().all(|object| object["kind"] != "Secret"));
    assert_eq!(container["env"][2]["valueFrom"]["secretKeyRef"], json!({"name": "mine", "key": "pw"}));
    assert_eq!(container["image"], "example.org/keyval:1");
    assert_eq!(container["readinessProbe"]["httpGet"]["scheme"], "HTTPS");
    assert_eq!(stateful_set["volumeClaimTemplates"][0]["spec"]["storageClassName"], "fast");
    let labels = &stateful_set["template"]["metadata"]["labels"];
    assert_eq!([&labels["team"], &labels["app"]], ["cache", "keyval"]);
    assert!(pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"].is_array());
    assert_eq!(pod["topologySpreadConstraints"][0]["whenUnsatisfiable"], "DoNotSchedule");
    for key in ["nodeSelector", "tolerations", "priorityClassName"] {
        assert_eq!(pod[key], all_options()[key]);
    }
    let monitor = manifest.spec("ServiceMonitor");
    assert_eq!(monitor["endpoints"][0]["scheme"], "https");
    for (label, value) in monitor["selector"]["matchLabels"].as_object().expect("labels") {
        assert_eq!(&manifest.find("Service", "keyval").expect("a Service")["metadata"]["labels"][label], value);
    }
}

#[test]
fn the_readiness_probe_logs_in_if_monitoring_is_protected() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&json!({"settings": {"acl.protect_monitoring": true}}));
    assert_eq!(manifest.container()["readinessProbe"]["exec"]["command"], json!(["keyval", "ctl", "health"]));
}

#[test]
fn bad_values_are_refused_by_name() {
    let Some(helm) = Helm::find() else { return };
    for (values, name) in [
        (json!({"replica": 3}), "replica"),
        (json!({"replicas": "three"}), "replicas"),
        (json!({"resources": {"limits": {"memory": "2 gigs"}}}), "memory"),
        (json!({"resources": {"limits": {"memory": "512m"}}}), "resources.limits.memory"),
        (json!({"memory": {"dataPercent": 90}}), "memory.dataPercent"),
        (json!({"settings": {"client": {"password": "x"}}}), "client.password"),
        (json!({"settings": {"mesh.found": true}}), "mesh.found"),
        (json!({"backup": {"schedule": "1h"}}), "backup.target"),
        (json!({"backup": {"target": "/var/lib/keyval/backups"}}), "no shared volume"),
        (json!({"serviceAccount": {"create": false, "annotations": {"a": "b"}}}), "serviceAccount.create"),
        (json!({"serviceAccount": {"create": false}, "zone": {"from": "nodeLabel"}}), "serviceAccount.name"),
    ] {
        let error = helm.run(&["template", "keyval"], &values).expect_err(name);
        assert!(error.contains(name), "{error}");
    }
}

#[test]
fn a_mirror_runs_in_one_pod_that_the_mesh_does_not_select() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&json!({"mirror": {"to": "east-1,east-2", "flags": ["--read-only"]}}));
    let template = &manifest.find("Deployment", "keyval-mirror").expect("a Deployment")["spec"]["template"];
    assert_ne!(template["metadata"]["labels"]["app"], manifest.spec("StatefulSet")["selector"]["matchLabels"]["app"]);
    assert_eq!(template["spec"]["containers"][0]["args"], json!(["--read-only"]));
    assert_eq!(template["spec"]["containers"][0]["env"][1], json!({"name": "KEYVAL_TO", "value": "east-1,east-2"}));
}
