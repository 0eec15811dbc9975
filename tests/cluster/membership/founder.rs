//! A founder that starts with an empty data directory, before the other nodes.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, binary, until};

const TIMEOUT: Duration = Duration::from_secs(30);

const FOUND: &str = "KEYVAL__MESH__FOUND";
const JOIN: &str = "KEYVAL__MESH__JOIN";

fn plan() -> Plan {
    Plan::of(3, 2).with("KEYVAL__MESH__RANGES", "16")
}

fn mesh_id(mesh: &Mesh, node: usize) -> Option<String> {
    mesh.ask(node, &["HELLO"]).ok()?.field("mesh")?.text()
}

fn problems(mesh: &Mesh, node: usize) -> Option<Vec<Value>> {
    mesh.ctl(node, &["status"])?["problems"].as_array().cloned()
}

fn problem(mesh: &Mesh, node: usize, code: &str) -> Option<Value> {
    problems(mesh, node)?.into_iter().find(|problem| problem["code"] == code)
}

fn write(mesh: &Mesh, node: usize, key: &str) {
    until("the node accepts a write", TIMEOUT, || {
        mesh.ask(node, &["SET", key, key]).is_ok_and(|reply| reply == Reply::Simple("OK".into()))
    });
}

fn log(mesh: &Mesh, node: usize) -> String {
    fs::read_to_string(&mesh.nodes[node].log).expect("a log")
}

#[test]
fn an_empty_founder_yields_to_the_mesh_that_holds_the_data() {
    let plan = plan().with("KEYVAL__ARCHIVE__MODE", "through").with("KEYVAL__ARCHIVE__WAIT_FOR_MEMBERS", "2s");
    let mut mesh = Mesh::of(plan);
    mesh.until_settled(0, TIMEOUT);
    until("all nodes vote", TIMEOUT, || (0..3).all(|node| problems(&mesh, node).is_some_and(|all| all.is_empty())));
    let keys: Vec<String> = (0..40).map(|number| format!("old:{number}")).collect();
    keys.iter().for_each(|key| write(&mesh, 0, key));
    let old_mesh = mesh_id(&mesh, 0).expect("a mesh");
    mesh.kill_all();

    let data_dir = mesh.nodes[0].data_dir.clone();
    fs::remove_dir_all(&data_dir).expect("a data directory");
    // In this mode, only the final flush is sure to archive the founder's write.
    let settings = [(FOUND, "true"), ("KEYVAL__ARCHIVE__MODE", "behind")];
    mesh.nodes[0].settings.extend(settings.map(|(key, value)| (key.to_owned(), value.to_owned())));
    mesh.restart(0);
    write(&mesh, 0, "stray-write");
    assert_ne!(mesh_id(&mesh, 0).expect("a mesh"), old_mesh);

    mesh.restart(1);
    mesh.restart(2);
    until("the founder joins the older mesh", TIMEOUT, || mesh_id(&mesh, 0).is_some_and(|id| id == old_mesh));
    for key in &keys {
        until("the old key is served", TIMEOUT, || {
            mesh.ask(0, &["GET", key.as_str()]).is_ok_and(|reply| reply == Reply::Bulk(key.clone()))
        });
    }
    for node in [1, 2] {
        assert_eq!(mesh_id(&mesh, node).as_ref(), Some(&old_mesh));
        until("the other mesh is no longer reported", TIMEOUT, || problem(&mesh, node, "wrong-mesh").is_none());
    }

    let mut entries = fs::read_dir(&data_dir).expect("a data directory").flatten();
    let aside = entries.find(|entry| entry.file_name().to_string_lossy().starts_with("removed-"));
    let aside = aside.expect("the old files are set aside").path();
    assert!(log(&mesh, 0).contains(&format!("keyval dump {} --keys FILE", aside.display())));
    let dump = Command::new(binary()).arg("dump").arg(&aside).args(["--keys", "-"]).output().expect("dump starts");
    assert!(String::from_utf8_lossy(&dump.stdout).contains("stray-write"), "{dump:?}");
}

#[test]
fn a_founder_that_started_alone_keeps_its_mesh_once_the_others_have_joined() {
    let mut mesh = Mesh::without_nodes(plan());
    let older = mesh.add(0);
    write(&mesh, older, "older");
    mesh.kill(older);

    let join = [1, 2, 3].map(|node| mesh.peer_address(node)).join(",");
    let founder = mesh.add_with(0, &[(FOUND, "true"), (JOIN, join.as_str())]);
    write(&mesh, founder, "kept");
    let own_mesh = mesh_id(&mesh, founder).expect("a mesh");
    let marker = mesh.nodes[founder].data_dir.join("unconfirmed-mesh");
    assert!(marker.exists());
    mesh.add(founder);
    let member = mesh.add(founder);
    mesh.until_well(founder, 3, TIMEOUT);
    until("the mesh is confirmed", TIMEOUT, || !marker.exists());

    mesh.kill(member);
    let address = mesh.peer_address(member);
    let node = &mut mesh.nodes[older];
    (node.peer, node.announced) = (address.clone(), address);
    node.settings.insert(JOIN.to_owned(), String::new());
    mesh.restart(older);
    until("the founder reports the older mesh", TIMEOUT, || {
        problem(&mesh, founder, "wrong-mesh").is_some_and(|problem| problem["grave"] == true)
    });
    write(&mesh, founder, "still-served");
    assert_eq!(mesh_id(&mesh, founder), Some(own_mesh));

    mesh.kill(older);
    until("the report ends", TIMEOUT, || problem(&mesh, founder, "wrong-mesh").is_none());
    assert_eq!(log(&mesh, founder).matches("belongs to an older mesh").count(), 1);
}

#[test]
fn with_found_needs_all_a_founder_waits_for_every_join_address() {
    let mut mesh = Mesh::without_nodes(plan());
    let join = [0, 2].map(|node| mesh.peer_address(node)).join(",");
    let settings = [(FOUND, "true"), ("KEYVAL__MESH__FOUND_NEEDS_ALL", "true"), (JOIN, join.as_str())];
    let founder = mesh.add_with(0, &settings);
    until("the founder runs", TIMEOUT, || problem(&mesh, founder, "no-mesh").is_some());

    // An unrelated founder without the setting shows that the usual wait has passed.
    let unused = mesh.peer_address(9);
    let unrelated = mesh.add_with(0, &[(FOUND, "true"), (JOIN, unused.as_str())]);
    write(&mesh, unrelated, "founded");
    assert!(problem(&mesh, founder, "no-mesh").is_some());

    mesh.add(founder);
    until("both nodes are in a mesh", TIMEOUT, || mesh.roster_size(founder) == Some(2));
}
