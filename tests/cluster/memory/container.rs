//! Nodes in a container with a memory limit, which a directory of cgroup files stands in for.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::values::{Noise, noise};

const PATIENCE: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;

/// Writes the files of a version 2 cgroup whose parent has this limit.
pub fn set_limit(root: &Path, limit: &str) {
    for (name, text) in [
        ("proc/self/cgroup", "0::/pod/node\n"),
        ("proc/self/mountinfo", "46 36 0:42 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"),
        ("sys/fs/cgroup/pod/memory.max", limit),
        ("sys/fs/cgroup/pod/node/memory.max", "max\n"),
    ] {
        let path = root.join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, text).expect("written");
    }
}

fn plan(nodes: usize, root: &Path) -> Plan {
    Plan::of(nodes, 1)
        .with("KEYVAL_CGROUP_ROOT", root.to_str().expect("UTF-8"))
        .with("KEYVAL__NODE__WORKERS", "1")
        .with("KEYVAL__MESH__RANGES", "16")
        .with("KEYVAL__FAILURE_TIMEOUT", "1s")
}

fn reports_too_little_memory(mesh: &Mesh) -> bool {
    mesh.ctl(0, &["status"]).expect("a status").to_string().contains("memory-overcommitted")
}

#[test]
fn local_nodes_divide_the_limit_and_report_settings_that_exceed_it() {
    let root = tempfile::tempdir().expect("a folder");
    set_limit(root.path(), &(1024 * MIB).to_string());
    let mesh = Mesh::of(plan(2, root.path()));
    for node in 0..2 {
        let max = mesh.info(node, "memory", "maxmemory");
        assert!((200 * MIB..342 * MIB).contains(&max), "{max}");
    }
    assert!(!reports_too_little_memory(&mesh));

    let checked = mesh.command(&mesh.nodes[0], "").args(["--check", "--set=memory.max=1GiB"]).output();
    let checked = checked.expect("keyval starts");
    let log = String::from_utf8_lossy(&checked.stderr);
    assert!(checked.status.success() && log.contains("client.memory_limit = 128MiB"), "{checked:?}");
    assert!(log.contains("more than the container's memory limit of 1GiB"), "{log}");

    let reply = mesh.ask(0, &["CONFIG", "SET", "maxmemory", "500mb"]).expect("a reply");
    assert_eq!(reply, Reply::Simple("OK".into()));
    until("status reports the new limit", PATIENCE, || reports_too_little_memory(&mesh));
    until("a rolling restart may go on", PATIENCE, || mesh.may_go_on(0));
}

#[test]
fn a_node_that_holds_more_than_its_derived_limit_keeps_all_keys() {
    const KEYS: usize = 64;
    let root = tempfile::tempdir().expect("a folder");
    set_limit(root.path(), "max\n");
    let mut mesh = Mesh::without_nodes(plan(1, root.path()).with("KEYVAL__ARCHIVE__MODE", "through"));
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    assert_eq!(mesh.info(0, "memory", "maxmemory"), 0);
    let value = |key: usize| noise(key as u64, 100_000);
    let mut client = mesh.client(0);
    for key in 0..KEYS {
        assert_eq!(client.ask(&["SET", &key.to_string(), &value(key)]).expect("a reply"), Reply::Simple("OK".into()));
    }

    set_limit(root.path(), &(32 * MIB).to_string());
    mesh.kill(0);
    mesh.ended(0);
    mesh.restart(0);
    let has =
        |key: usize| matches!(mesh.ask(0, &["GET", &key.to_string()]), Ok(Reply::Bulk(found)) if found == value(key));
    until("all keys are loaded", PATIENCE, || (0..KEYS).all(has));
    assert_eq!(mesh.info(0, "memory", "maxmemory"), 4 * MIB);
    let is_refused =
        || matches!(mesh.ask(0, &["SET", "new", &value(KEYS)]), Ok(Reply::Error(why)) if why.starts_with("OOM"));
    until("growth is refused", PATIENCE, is_refused);
    assert!((0..KEYS).all(has));
}

#[test]
fn a_node_follows_its_containers_limit_in_both_directions() {
    let root = tempfile::tempdir().expect("a folder");
    set_limit(root.path(), &(96 * MIB).to_string());
    let mesh = Mesh::of(plan(1, root.path()));
    let mut client = mesh.client(0);
    let mut keys = 0..;
    let mut is_refused = || {
        let reply = client.ask(&["SET", &keys.next().expect("a key").to_string(), &Noise(100_000).to_string()]);
        matches!(reply.expect("a reply"), Reply::Error(why) if why.starts_with("OOM"))
    };
    until("the node is full", PATIENCE, &mut is_refused);
    let first_max = mesh.info(0, "memory", "maxmemory");

    set_limit(root.path(), &(2048 * MIB).to_string());
    until("writes are accepted", Duration::from_secs(20), || !is_refused());
    assert!(mesh.info(0, "memory", "maxmemory") > 1024 * MIB);
    let clients = mesh.ask(0, &["CONFIG", "GET", "client.memory_limit"]).expect("a reply");
    assert_eq!(clients.field("client.memory_limit"), Some(Reply::Bulk("256MiB".into())));

    fs::write(root.path().join("sys/fs/cgroup/pod/node/memory.high"), (80 * MIB).to_string()).expect("written");
    until("the limit is lower than at first", PATIENCE, || mesh.info(0, "memory", "maxmemory") < first_max);
    until("growth is refused", PATIENCE, &mut is_refused);
}
