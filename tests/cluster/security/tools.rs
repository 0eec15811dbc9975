//! `keyval local`, `ctl`, `restore` and `chaos` over TLS.

use rcgen::SanType;
use serde_json::Value;

use super::certificates::Authority;
use super::*;

#[test]
fn local_ctl_and_restore_work_over_tls() {
    let ca = Authority::new("ca");
    let name = SanType::DnsName("db.example".try_into().unwrap());
    let (identity, client) = (ca.issue("node", |params| params.subject_alt_names = vec![name]), ca.client("client"));
    let settings = ca.settings(&identity);
    let plan = settings.iter().fold(plan(2), |plan, (key, value)| plan.with(key, value));
    let mesh = Mesh::of(plan.with("KEYVAL__TLS__REQUIRE_CLIENT_CERT", "true"));
    let (address, url) = (&mesh.nodes[0].client, format!("rediss://{}", mesh.nodes[0].client));
    let flags = ["--at", &url, "--cacert", &ca.file, "--cert", &client.cert, "--key", &client.key];
    let run = |arguments: &[&str]| succeeded(keyval(&[arguments, &flags, &["--tls-name", "db.example"]].concat(), &[]));

    assert_fails_with(&keyval(&["ctl", "--at", address, "status"], &[]), &["requires TLS"]);
    assert_fails_with(&keyval(&["ctl", "--at", &url, "status"], &[]), &["--cacert"]);
    assert_fails_with(&keyval(&[&["ctl", "status"], &flags[..]].concat(), &[]), &["--tls-name"]);
    // As in a container's health check.
    succeeded(keyval(&["ctl", "--at", address, "health"], &settings));
    assert!(run(&["ctl", "status"]).contains("required; this node's certificate expires at 2100-01-01"));

    let mut connection = ca.access(Some(&identity)).connect(&mesh, 1).unwrap();
    connection.call(&["SET", "key", "value"]).unwrap();
    let backup = ca.path("backup");
    run(&["ctl", "backup", &backup]);
    connection.call(&["FLUSHALL"]).unwrap();
    run(&["restore", &backup]);
    assert_eq!(connection.call(&["GET", "key"]).unwrap(), bulk("value"));
    let mut chaos = crate::mesh::lab();
    succeeded(chaos.args(["chaos", "--for", "1s", "--tls-name", "db.example"]).args(flags).output().unwrap());
}

#[test]
#[ignore = "alone: make test-long"]
fn chaos_cuts_encrypted_peer_links() {
    let ca = Authority::new("ca");
    let identity = ca.node("node");
    let flags = ["--cacert", &ca.file, "--cert", &identity.cert, "--key", &identity.key];
    let arguments = ["chaos", "--nodes", "3", "--for", "10s", "--seed", "3", "--faults", "cut", "--json"];
    let output = crate::mesh::lab().args(arguments).args(flags).env("KEYVAL__MESH__RANGES", "16").output().unwrap();
    let outcome: Value = serde_json::from_str(&succeeded(output)).unwrap();
    assert!(outcome["good"] == true && outcome["faults"][0].is_object(), "{outcome}");
}

#[test]
fn the_chaos_proxy_finds_the_caller_in_a_client_hello() {
    let ca = Authority::new("ca");
    let identity = ca.node("node");
    let files = keyval_tls::NodeFiles { cert: identity.cert.into(), key: Some(identity.key.into()), ca: None };
    let name = keyval_tls::server_name_for(0xabc);
    let mut hello = Vec::new();
    rustls::ClientConnection::new(files.load().unwrap().to_peers, name).unwrap().write_tls(&mut hello).unwrap();
    assert_eq!(keyval_tls::caller_of(&hello), Some(0xabc));
}
