//! The chart's volumes, service account, zones and backups.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::{env, fs};

use serde_json::{Value, json};

use crate::helm::{Helm, NAMESPACE};
use crate::support::{items, run, text, try_run};

#[test]
fn extra_volumes_are_mounted_and_can_hold_the_backups() {
    let Some(helm) = Helm::find() else { return };
    let volume = json!({"name": "nas", "nfs": {"server": "nas", "path": "/keyval"}});
    let mount = json!({"name": "nas", "mountPath": "/mnt/nas"});
    let values = json!({"extraVolumes": [volume], "extraVolumeMounts": [mount], "backup": {"target": "/mnt/nas/shop"}});
    let manifest = helm.render(&values);
    assert!(items(&manifest.pod()["volumes"]).contains(&volume));
    assert!(items(&manifest.container()["volumeMounts"]).contains(&mount));
}

#[test]
fn pods_run_under_the_created_account_or_an_existing_one() {
    let Some(helm) = Helm::find() else { return };
    let annotations = json!({"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/backups"});
    let created = helm.render(&json!({"serviceAccount": {"annotations": annotations}}));
    assert_eq!(created.find("ServiceAccount", "keyval").expect("an account")["metadata"]["annotations"], annotations);
    assert_eq!(created.pod()["serviceAccountName"], "keyval");
    assert!(created.0.iter().all(|object| object["kind"] != "ClusterRole"));
    for (name, expected) in [("mine", json!("mine")), ("", Value::Null)] {
        let existing = helm.render(&json!({"serviceAccount": {"create": false, "name": name}}));
        assert!(existing.0.iter().all(|object| object["kind"] != "ServiceAccount"));
        assert_eq!(existing.pod()["serviceAccountName"], expected);
    }
}

#[test]
fn backups_go_to_a_bucket_with_a_secret_or_to_a_claim() {
    let Some(helm) = Helm::find() else { return };
    let values = json!({"schedule": "1h", "target": "s3://backups/shop", "keep": 14, "existingSecret": "aws"});
    let manifest = helm.render(&json!({"backup": values}));
    let environment = manifest.environment(0);
    let settings = ["SCHEDULE", "TARGET", "KEEP"].map(|key| environment[&format!("KEYVAL__BACKUP__{key}")].as_str());
    assert_eq!(settings, ["1h", "s3://backups/shop", "14"]);
    assert_eq!(
        manifest.container()["envFrom"],
        json!([{"configMapRef": {"name": "keyval-join"}}, {"secretRef": {"name": "aws"}}])
    );

    let manifest = helm.render(&json!({"backup": {"schedule": "1h", "existingClaim": "shared"}}));
    let mount = json!({"name": "backups", "mountPath": manifest.environment(0)["KEYVAL__BACKUP__TARGET"]});
    let volume = json!({"name": "backups", "persistentVolumeClaim": {"claimName": "shared"}});
    assert!(items(&manifest.container()["volumeMounts"]).contains(&mount));
    assert!(items(&manifest.pod()["volumes"]).contains(&volume));
}

#[test]
fn a_zone_in_the_settings_replaces_the_label() {
    let Some(helm) = Helm::find() else { return };
    assert_eq!(helm.render(&json!({"settings": {"node.zone": "here"}})).environment(0)["KEYVAL__NODE__ZONE"], "here");
    assert!(!helm.render(&json!({"zone": {"from": "none"}})).environment(0).contains_key("KEYVAL__NODE__ZONE"));
}

/// Runs the scripts of both containers, with shell scripts in the place of `curl` and `keyval`.
#[test]
fn the_init_container_gives_the_node_the_zone_of_its_host() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&json!({"zone": {"from": "nodeLabel"}}));
    let binding = manifest.find("ClusterRoleBinding", "shop:keyval:zone").expect("a binding");
    assert_eq!(binding["subjects"], json!([{"kind": "ServiceAccount", "name": "keyval", "namespace": NAMESPACE}]));

    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().to_str().unwrap();
    for (name, script) in [("curl", r#"echo "${REPLY:?}""#), ("keyval", r#"echo "$KEYVAL__NODE__ZONE""#), ("token", "")]
    {
        let path = folder.path().join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let shell = |container: &Value| {
        let script = text(&container["args"][0]).replace("$$", "$").replace("/run/keyval", root);
        let mut command = Command::new(text(&container["command"][0]));
        command.arg(text(&container["command"][1])).arg(script);
        command.env("PATH", format!("{root}:{}", env::var("PATH").unwrap()));
        command.env("ACCESS", root).env("ZONE_FILE", format!("{root}/zone"));
        command
    };
    let init = &manifest.pod()["initContainers"][0];
    let labelled = json!({"metadata": {
        "labels": {"topology.kubernetes.io/zone": "eu-west-1b", "z": "other"},
        "managedFields": [{"f:topology.kubernetes.io/zone": {}}],
    }});
    for (reply, zone) in
        [(labelled.to_string(), "eu-west-1b"), (format!("{labelled:#}"), "eu-west-1b"), ("{}".into(), "")]
    {
        run(shell(init).env("REPLY", reply));
        assert_eq!(run(&mut shell(manifest.container())).trim(), zone);
    }
    assert!(try_run(shell(init).env("REPLY", "")).is_err(), "a pod must not start without its zone if the API fails");
}
