//! A mesh of the previous release is upgraded node by node while clients write.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use keyval_types::FeatureLevel;
use serde_json::Value;

use crate::client::{Client, Reply};
use crate::connections::topology::fixed_roles::check_roles;
use crate::copying::backup::verify;
use crate::mesh::{Mesh, Plan, binary, until, until_every};
use crate::support::background_threads::{BackgroundThreads, StopSignal};
use crate::upgrades::releases::{Release, V0_7};

const NODES: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// The keys whose writes were acknowledged, for each node that they were sent to. A key is its own value.
type Acknowledged = [Mutex<Vec<String>>; NODES];

fn plan() -> Plan {
    Plan::of(NODES, 2).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__MESH__RANGES", "64")
}

fn write_until_stopped(address: &str, acknowledged: &Mutex<Vec<String>>, stop_signal: &StopSignal) {
    let mut connection = None;
    for number in (0u64..).take_while(|_| !stop_signal.is_set()) {
        let key = format!("{address}:{number}");
        connection = connection.or_else(|| Client::connect(address, Duration::from_secs(5)).ok());
        match connection.as_mut().map(|client| client.ask(&["SET", &key, &key])) {
            Some(Ok(Reply::Simple(_))) => acknowledged.lock().expect("no panic").push(key),
            Some(Ok(_)) => {}
            _ => {
                connection = None;
                thread::sleep(POLL); // deliberate delay: the pause between connection attempts
            }
        }
    }
}

/// Waits until the mesh is healthy and every node has acknowledged more writes.
fn settle(mesh: &Mesh, acknowledged: &Acknowledged) {
    for (node, keys) in acknowledged.iter().enumerate() {
        mesh.until_well(node, NODES, TIMEOUT);
        let count = || keys.lock().expect("no panic").len();
        let before = count();
        until("writes are acknowledged", TIMEOUT, || count() >= before + 200);
    }
    until_every(POLL, "every range has all its replicas", TIMEOUT, || (0..NODES).all(|node| mesh.may_go_on(node)));
}

/// Stops a node as an operator would, and starts another build on its data directory.
pub fn replace(mesh: &mut Mesh, node: usize, build: &Path) {
    mesh.terminate(node);
    until("the node has stopped", TIMEOUT, || mesh.is_gone(node));
    mesh.binary = build.into();
    mesh.restart(node);
}

/// Has the commander of three nodes hand over to this one.
pub fn make_commander(mesh: &Mesh, node: usize) {
    until_every(POLL * 5, "the node commands", TIMEOUT, || {
        let _ = mesh.ask(node, &["MESH", "STEPDOWN", &mesh.nodes[node].name]);
        (0..NODES).all(|at| mesh.commander_seen_by(at).is_some_and(|(commander, _)| commander == node))
    });
}

fn level(mesh: &Mesh, at: usize) -> Value {
    mesh.ctl(at, &["status"]).unwrap_or_default()["feature_level"].take()
}

/// Waits until these nodes keep the mesh at the release's feature level. Nobody does if this build has no higher level.
fn assert_held_back_by(mesh: &Mesh, release: Release, at: usize, names: &[&str]) {
    let names = if release.level < FeatureLevel::HIGHEST { names } else { &[] };
    until_every(POLL, &format!("{names:?} hold the level back"), TIMEOUT, || {
        let level = level(mesh, at);
        assert_eq!(level["committed"], release.level.0);
        level["held_back_by"].as_array().into_iter().flatten().map(|node| &node["name"]).eq(names)
    });
}

/// Has each node coordinate a script over several ranges and types, and checks that no earlier run is lost.
fn run_cross_range_scripts(mesh: &Mesh, runs: &mut usize) {
    let script = "return redis.call('INCR', 'runs') + redis.call('RPUSH', 'log', 'x') + redis.call('HINCRBY', 'totals', 'runs', 1)";
    for node in 0..NODES {
        *runs += 1;
        let reply = mesh.ask(node, &["EVAL", script, "0"]).expect("a reply");
        assert_eq!(reply.text(), Some((3 * *runs).to_string()), "{reply:?}");
    }
}

pub fn assert_exits_with(mesh: &mut Mesh, node: usize, message: &str) {
    assert!(mesh.ended(node).is_some_and(|code| code != 0));
    let log = fs::read_to_string(&mesh.nodes[node].log).expect("a log");
    let line = log.lines().rfind(|line| line.contains(message));
    eprintln!("{}", line.unwrap_or_else(|| panic!("no {message:?} in {log}")));
}

/// Moves from a release to the current build, with a rollback and with commanders of both builds on the way.
fn upgrade(mesh: &mut Mesh, release: Release, acknowledged: &Acknowledged) {
    let (old, new) = (release.binary(), PathBuf::from(binary()));
    let mut runs = 0;
    let mut replace = |mesh: &mut Mesh, node, build| {
        replace(mesh, node, build);
        settle(mesh, acknowledged);
        run_cross_range_scripts(mesh, &mut runs);
        mesh.nodes.iter().for_each(|node| check_roles(node, &mesh.nodes));
    };
    make_commander(mesh, 0);
    replace(mesh, 1, &new);
    assert_eq!(mesh.commander(&[0, 1, 2]).0, 0, "an old commander has admitted the upgraded node");
    assert_held_back_by(mesh, release, 1, &["node-1", "node-3"]);

    make_commander(mesh, 1);
    replace(mesh, 2, &new);
    assert_held_back_by(mesh, release, 2, &["node-1"]);
    replace(mesh, 2, &old);
    assert_held_back_by(mesh, release, 1, &["node-1", "node-3"]);

    make_commander(mesh, 2);
    replace(mesh, 0, &new);
    assert_held_back_by(mesh, release, 0, &["node-3"]);
    replace(mesh, 2, &new);
    until("the level is committed", TIMEOUT, || {
        (0..NODES).all(|node| level(mesh, node)["committed"] == FeatureLevel::HIGHEST.0)
    });
    settle(mesh, acknowledged);
}

fn assert_upgrades_without_losing_a_write(release: Release) {
    let (old, new) = (release.binary(), PathBuf::from(binary()));
    let raises_level = release.level < FeatureLevel::HIGHEST;
    let mut mesh = Mesh::without_nodes(plan());
    mesh.binary.clone_from(&old);
    for _ in 0..NODES {
        mesh.add(0);
    }
    mesh.until_well(0, NODES, TIMEOUT);
    mesh.until_settled(0, TIMEOUT);

    let acknowledged = Acknowledged::default();
    thread::scope(|scope| {
        let (_load, stop_signal) = BackgroundThreads::start();
        for (node, keys) in mesh.nodes.iter().zip(&acknowledged) {
            let (address, stop_signal) = (node.client.clone(), stop_signal.clone());
            scope.spawn(move || write_until_stopped(&address, keys, &stop_signal));
        }
        settle(&mesh, &acknowledged);
        upgrade(&mut mesh, release, &acknowledged);

        replace(&mut mesh, 0, &old);
        if raises_level {
            // The old build now stops at the snapshot, and the node is unharmed by the attempt.
            assert_exits_with(&mut mesh, 0, "upgrade this node");
            mesh.binary = new;
            mesh.restart(0);
        }
        settle(&mesh, &acknowledged);
    });

    for (node, keys) in acknowledged.into_iter().enumerate() {
        let (mut client, keys) = (mesh.client((node + 1) % NODES), keys.into_inner().expect("no panic"));
        eprintln!("node {node} acknowledged {} writes", keys.len());
        for batch in keys.chunks(200) {
            batch.iter().for_each(|key| client.send(&["GET", key]).expect("it is sent"));
            for key in batch {
                assert_eq!(client.reply().expect("a reply").text().as_ref(), Some(key), "an acknowledged write");
            }
        }
    }
    assert_eq!(verify(&mesh)["well"], true);

    mesh.binary = old;
    let joiner = mesh.add(0);
    if raises_level {
        assert_exits_with(&mut mesh, joiner, "BadVersion");
        assert_eq!(mesh.roster_size(0), Some(NODES));
    } else {
        mesh.until_well(joiner, NODES + 1, TIMEOUT);
    }
}

#[test]
#[ignore = "upgrade: make test-long"]
fn a_mesh_of_0_7_0_is_upgraded_node_by_node_without_losing_a_write() {
    assert_upgrades_without_losing_a_write(V0_7);
}

#[test]
#[ignore = "upgrade: make test-long"]
fn the_released_build_refuses_a_snapshot_of_a_higher_level() {
    let mut mesh = Mesh::without_nodes(plan());
    mesh.add(0);
    until("the mesh is founded", TIMEOUT, || level(&mesh, 0)["committed"] == FeatureLevel::HIGHEST.0);
    replace(&mut mesh, 0, &V0_7.binary());
    assert_exits_with(&mut mesh, 0, "upgrade this node");
}
