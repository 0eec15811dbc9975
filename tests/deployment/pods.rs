//! Local processes that run the chart's command, environment and probes.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::container::Container;
use crate::helm::{Helm, Manifest};
use crate::support::{items, take_turn, text, until};

const NAMES: [&str; 3] = ["keyval-0", "keyval-1", "keyval-2"];

/// Runs one of the container's probes as the kubelet would.
fn passes(manifest: &Manifest, probe: &str, pod: &Container) -> bool {
    let probe = &manifest.container()[probe];
    let port = |name: &Value| {
        let port = items(&manifest.container()["ports"]).iter().find(|port| port["name"] == *name).expect("a port");
        port["containerPort"].as_u64().expect("a number") as u16
    };
    if let Some(get) = probe.get("httpGet") {
        http_get(&pod.address(port(&get["port"])), text(&get["path"]))
            .is_ok_and(|reply| reply.starts_with("HTTP/1.1 200"))
    } else if let Some(socket) = probe.get("tcpSocket") {
        pod.accepts_connections(port(&socket["port"]))
    } else {
        pod.exec(&items(&probe["exec"]["command"]).iter().map(text).collect::<Vec<_>>()).is_ok()
    }
}

fn http_get(address: &str, path: &str) -> std::io::Result<String> {
    let (mut stream, mut reply) = (TcpStream::connect(address)?, String::new());
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut reply).map(|_| reply)
}

fn wait_until_ready(manifest: &Manifest, pod: &Container) {
    until("the startup probe passes", || passes(manifest, "startupProbe", pod));
    until("the readiness probe passes", || passes(manifest, "readinessProbe", pod));
}

fn start_mesh(manifest: &Manifest) -> [Container; 3] {
    let mut pods = [0, 1, 2].map(|ordinal| manifest.local_pod(ordinal));
    pods.iter_mut().for_each(Container::start);
    pods[0].wait_for_roster(&NAMES);
    pods[0].write_keys();
    pods
}

/// Without an archive, a pod that is killed too early takes the last replica of a range with it.
#[test]
fn the_probes_keep_a_rolling_update_safe() {
    let Some(helm) = Helm::find() else { return };
    let (manifest, _turn) = (helm.render(&json!({"settings": {"archive.mode": "off"}})), take_turn());
    let mut pods = start_mesh(&manifest);
    for pod in pods.iter_mut().rev() {
        pod.kill();
        pod.start();
        wait_until_ready(&manifest, pod);
    }
    pods[1].assert_has_keys();
}

#[test]
fn the_replicas_of_each_range_are_in_different_zones() {
    assert_pod_1_holds_every_range(&json!({"settings": {"node.host": "one"}}));
}

#[test]
fn the_replicas_of_each_range_are_on_different_hosts() {
    for spread in ["auto", "always"] {
        assert_pod_1_holds_every_range(&json!({"zone": {"from": "none"}, "settings": {"placement.spread": spread}}));
    }
}

/// Pods 0 and 2 share a zone and a host.
fn assert_pod_1_holds_every_range(values: &Value) {
    let Some(helm) = Helm::find() else { return };
    let (manifest, _turn) = (helm.render(values), take_turn());
    let pods = start_mesh(&manifest);
    until("every range spans both domains", || {
        let map = pods[0].exec(&["keyval", "ctl", "--json", "map"]).unwrap_or_default();
        let map: Value = serde_json::from_str(&map).unwrap_or_default();
        let spans_domains = |run: &Value| {
            items(&run["holders"]).len() == 2 && items(&run["holders"]).iter().any(|holder| holder["name"] == NAMES[1])
        };
        !items(&map["runs"]).is_empty() && items(&map["runs"]).iter().all(spans_domains)
    });
}

#[test]
fn a_dead_pod_leaves_the_others_ready() {
    let Some(helm) = Helm::find() else { return };
    let (manifest, _turn) = (helm.render(&json!({})), take_turn());
    let mut pods = start_mesh(&manifest);
    pods[2].kill();
    for pod in &pods[..2] {
        until("the pod is missed", || {
            pod.exec(&["keyval", "ctl", "status"]).is_err_and(|out| out.contains("node-suspect"))
        });
        wait_until_ready(&manifest, pod);
    }
}

#[test]
fn a_pod_without_a_mesh_is_alive_but_not_ready() {
    let Some(helm) = Helm::find() else { return };
    let (manifest, _turn) = (helm.render(&json!({})), take_turn());
    let mut pod = manifest.local_pod(1);
    pod.start();
    until("it answers", || pod.exec(&["keyval", "ctl", "ready"]).is_err_and(|out| out.contains("keyval-1 is joining")));
    let probes = ["livenessProbe", "startupProbe", "readinessProbe"].map(|probe| passes(&manifest, probe, &pod));
    assert_eq!(probes, [true, false, false]);
}

#[test]
fn a_drained_pod_stays_away_until_it_is_scaled_down_and_up() {
    let Some(helm) = Helm::find() else { return };
    let (manifest, _turn) = (helm.render(&json!({})), take_turn());
    let [first, _second, mut last] = start_mesh(&manifest);
    first.exec(&["keyval", "ctl", "drain", NAMES[2]]).unwrap();
    last.wait_until_idle();

    last.start();
    last.wait_until_idle();
    until("the liveness probe passes", || passes(&manifest, "livenessProbe", &last));
    assert!(!passes(&manifest, "readinessProbe", &last));
    first.wait_for_roster(&NAMES[..2]);

    last.stop();
    for mount in items(&manifest.container()["volumeMounts"]).iter().filter(|mount| mount["name"] != "data") {
        let _ = fs::remove_dir_all(last.path(text(&mount["mountPath"])));
    }
    last.start();
    first.wait_for_roster(&NAMES);
    last.assert_has_keys();
}

#[test]
fn the_startup_probe_works_with_a_certificate_that_names_only_the_service() {
    let Some(helm) = Helm::find() else { return };
    let manifest = helm.render(&json!({"replicas": 1, "tls": {"existingSecret": "certificate", "caKey": ""}}));
    let (mut pod, _turn) = (manifest.local_pod(0), take_turn());
    let issued = rcgen::generate_simple_self_signed(["keyval-client.shop.svc.cluster.local".to_owned()]).unwrap();
    let folder = pod.path("/etc/keyval/tls");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("tls.crt"), issued.cert.pem()).unwrap();
    fs::write(folder.join("tls.key"), issued.signing_key.serialize_pem()).unwrap();
    pod.start();
    until("the startup probe passes", || passes(&manifest, "startupProbe", &pod));
    assert!(pod.exec(&["keyval", "ctl", "--json", "status"]).unwrap().contains(r#""mode":"required""#));
}
