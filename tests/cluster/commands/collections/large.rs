//! Large collections through a move, a failover, a restart of the whole mesh, a backup and a restore.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::sample::{Sample, TYPES, call};
use super::{TIMEOUT, connect, plan, start};
use crate::client::Reply;
use crate::copying::backup::{keyval, verify};
use crate::mesh::{Mesh, Plan, until};

#[test]
fn collections_of_20_000_elements_survive_a_move_a_failover_a_restart_and_a_restore() {
    // The debug build needs a longer timeout.
    assert_survive(&plan(2).spread().with("KEYVAL__FAILURE_TIMEOUT", "2s"), 20_000);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn collections_of_a_million_elements_survive_a_move_a_failover_a_restart_and_a_restore() {
    assert_survive(&Plan::of(1, 2).spread().hasty().with("KEYVAL__MESH__RANGES", "16"), 1_000_000);
}

fn assert_survive(plan: &Plan, length: usize) {
    let plan = plan.clone().with("KEYVAL__ARCHIVE__MODE", "behind");
    let folder = tempfile::tempdir().expect("a folder");
    let mut mesh = start(plan.clone(), 2);
    let mut sample = Sample::write(&mesh, "large", length);

    let nodes = move_while_writing(&mut mesh, &mut sample);
    without_failover(&mesh, nodes[0], "reading", || sample.assert_served_by(&mesh, nodes[0]));
    let digest = replica_digest(&mesh, nodes[0]);

    kill_head(&mut mesh, &sample, &nodes);
    assert_eq!(replica_digest(&mesh, nodes[0]), digest);

    restart_all(&mut mesh, &nodes);
    assert_eq!(replica_digest(&mesh, nodes[0]), digest);

    let made =
        without_failover(&mesh, nodes[0], "a backup", || run(&mesh, nodes[0], &["ctl", "backup"], folder.path()));
    without_failover(&mesh, nodes[0], "deleting", || delete(&mesh, nodes[0], &sample));
    drop(mesh);

    let mesh = start(plan, 2);
    let restored = without_failover(&mesh, 0, "a restore", || run(&mesh, 0, &["restore"], folder.path()));
    let exported = run(&mesh, 0, &["ctl", "export", "--cbor"], Path::new("/dev/null"));
    assert_eq!((&restored["digest"], &exported["digest"]), (&made["digest"], &made["digest"]));
    assert_eq!((&exported["keys"], &verify(&mesh)["well"]), (&TYPES.len().into(), &true.into()));
    sample.assert_served_by(&mesh, 1);
}

/// Adds two nodes and drains the sample's head. Returns the remaining nodes.
fn move_while_writing(mesh: &mut Mesh, sample: &mut Sample) -> [usize; 3] {
    let (key, length) = (sample.key("hash"), sample.length);
    let leaver = mesh.holders(0, &key)[0];
    let stayer = 1 - leaver;
    let (suspicions_before, client) = (suspicions(mesh), &mut connect(mesh, stayer));
    let nodes = [stayer, mesh.add(stayer), mesh.add(stayer)];
    let mut write_until = |what: &str, condition: &dyn Fn() -> bool| {
        until(what, TIMEOUT, || {
            sample.grow(client);
            condition()
        })
    };
    write_until("the new nodes are up", &|| mesh.ctl(stayer, &["status"]).is_some_and(|it| it["nodes"]["up"] == 4));
    let drain = mesh.ctl(stayer, &["drain", &mesh.nodes[leaver].name]).expect("a reply");
    assert!(drain["error"].is_null(), "{drain}");
    write_until("the drained node has left", &|| mesh.is_gone(leaver));
    write_until("no range is moving", &|| {
        let status = mesh.ctl(stayer, &["status"]).expect("a status");
        status["progress"].is_null() && status["ranges"]["loading"] == 0 && status["ranges"]["leaving"] == 0
    });
    mesh.until_well(stayer, 3, TIMEOUT);
    assert_eq!(suspicions(mesh), suspicions_before, "the move caused a failover");
    let replicas = mesh.holders(stayer, &key);
    assert!(replicas.len() == 2 && replicas.iter().any(|node| *node >= 2), "replicas on {replicas:?}");
    assert!(sample.length > length + 2, "there were writes during the move");
    nodes
}

fn kill_head(mesh: &mut Mesh, sample: &Sample, nodes: &[usize]) {
    let (key, suspicions_before) = (sample.key("hash"), suspicions(mesh));
    let head = mesh.holders(nodes[0], &key)[0];
    let survivor = *nodes.iter().find(|node| **node != head).expect("there are three");
    mesh.kill(head);
    until("another replica is the head", TIMEOUT, || {
        matches!(mesh.ask(survivor, &["EXISTS", &key]), Ok(Reply::Integer(1)))
    });
    sample.assert_served_by(mesh, survivor);
    assert_ne!(suspicions(mesh), suspicions_before, "the logs show a failover");
    mesh.restart(head);
    mesh.until_well(survivor, nodes.len(), TIMEOUT);
}

pub(super) fn restart_all(mesh: &mut Mesh, nodes: &[usize]) {
    until("all writes are archived", TIMEOUT, || {
        nodes.iter().all(|node| mesh.info(*node, "persistence", "archive_behind_bytes") == 0)
    });
    nodes.iter().for_each(|node| mesh.kill(*node));
    nodes.iter().for_each(|node| mesh.restart(*node));
    nodes.iter().for_each(|node| mesh.until_well(*node, nodes.len(), TIMEOUT));
}

/// Waits until the elements are freed too.
fn delete(mesh: &Mesh, node: usize, sample: &Sample) {
    let replicas = mesh.holders(node, &sample.key("hash"));
    let used =
        |node: usize| mesh.info(node, "memory", "used_memory") - mesh.info(node, "memory", "mem_not_counted_for_evict");
    let before: Vec<u64> = replicas.iter().map(|node| used(*node)).collect();
    let keys = TYPES.map(|type_name| sample.key(type_name)).join(" ");
    assert_eq!(call(&mut connect(mesh, node), &format!("DEL {keys}")), Reply::Integer(TYPES.len() as i64));
    until("the memory is freed", TIMEOUT, || {
        replicas.iter().zip(&before).all(|(node, before)| used(*node) < before / 10)
    });
}

/// The digest on which all replicas agree.
fn replica_digest(mesh: &Mesh, node: usize) -> Value {
    let mut verified = Value::Null;
    until("every replica has been compared", TIMEOUT, || {
        verified = mesh.ctl(node, &["verify"]).unwrap_or_default();
        assert!(!verified.to_string().contains("\"compared\":\"differ"), "{verified}");
        verified["well"] == true
    });
    assert_eq!(verified["keys"], TYPES.len());
    verified["digest"].take()
}

pub(super) fn run(mesh: &Mesh, node: usize, command: &[&str], path: &Path) -> Value {
    keyval(&[command, &[path.to_str().expect("text"), "--json", "--at", &mesh.nodes[node].client]].concat())
}

#[track_caller]
fn without_failover<T>(mesh: &Mesh, node: usize, what: &str, work: impl FnOnce() -> T) -> T {
    let state = || (suspicions(mesh), mesh.commander(&[node]));
    let before = state();
    let result = work();
    assert_eq!(state(), before, "{what} caused a failover");
    result
}

/// The log lines that report a suspected node.
fn suspicions(mesh: &Mesh) -> Vec<String> {
    let logs: String = mesh.nodes.iter().map(|node| fs::read_to_string(&node.log).expect("a log")).collect();
    logs.lines().filter(|line| line.contains(" is suspect")).map(str::to_owned).collect()
}
