//! The `RedisCluster` of redis-py and of phpredis on a packed mesh, whose head fails or moves.

use super::process::{Process, Program};
use super::{PATIENCE, url};
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, plan, start};
use crate::placement::shards::until_packed;

const PROGRAM: &str = "python/cluster_client.py";

fn packed_mesh() -> Mesh {
    let plan = plan(3, 2).with_spread("auto").with_fixed_heads();
    let mesh = start(plan.with("KEYVAL__REPLICATION__REPAIR_AFTER", "2s"));
    until_packed(&mesh);
    mesh
}

/// Starts a client that is given one node, and that reads from the `primary` or from the
/// `replicas`.
fn start_client(program: &Program, mesh: &Mesh, node: usize, reads_from: &str) -> Process {
    program.start(&[reads_from], &[("REDIS_URL", &url(&mesh.nodes[node].cluster, 0))], mesh.folder())
}

/// Has the client take a step, and returns the result.
fn step(client: &mut Process, name: &str) -> String {
    let before = client.output().len();
    client.send_line(name);
    until(name, PATIENCE, || {
        assert_eq!(client.exit_status(), None, "the client has exited in the step {name}");
        client.output().len() > before
    });
    client.output().remove(before)
}

/// Waits until `at` knows that two other nodes have the keys. A `former` head that kept its copy
/// would get its place back.
fn until_replaced(mesh: &Mesh, at: usize, former: usize) {
    until("the head is replaced", PATIENCE, || {
        let holders = mesh.holder_states(at, "key");
        holders.len() == 2 && holders.iter().all(|(node, state)| *node != former && state == "serving")
    });
}

#[test]
fn redis_py_fails_over_when_the_head_is_killed() {
    let Some(program) = Program::find(PROGRAM) else { return };
    let mesh = packed_mesh();
    let head = mesh.holders(0, "key")[0];
    let mut writer = start_client(&program, &mesh, head, "primary");
    let mut reader = start_client(&program, &mesh, mesh.others(head)[0], "replicas");
    assert_eq!(step(&mut writer, "write"), "500");
    assert_eq!(step(&mut reader, "read"), "500");

    mesh.kill(head);
    for client in [&mut writer, &mut reader] {
        assert_eq!(step(client, "recover"), "key:0");
        assert_eq!(step(client, "read"), "500");
    }
    assert_eq!(step(&mut writer, "write"), "500");
    assert_eq!(step(&mut writer, "scan"), "500");
}

#[test]
fn redis_py_finds_all_keys_after_the_head_has_moved() {
    let Some(program) = Program::find(PROGRAM) else { return };
    let mesh = packed_mesh();
    let head = mesh.holders(0, "key")[0];
    let other = mesh.others(head)[0];
    // Each step has its own client, because a client may learn of the new head from any reply.
    let steps = [("scan", "500"), ("keys", "500"), ("dbsize", "500"), ("script", "1"), ("flushall", "True")];
    let mut clients = steps.map(|_| start_client(&program, &mesh, head, "primary"));
    assert_eq!(step(&mut clients[0], "write"), "500");
    for client in &mut clients {
        assert_eq!(step(client, "dbsize"), "500");
    }

    mesh.pause(head);
    until_replaced(&mesh, other, head);
    mesh.resume(head);
    until_replaced(&mesh, head, head);
    mesh.until_well(other, 3, PATIENCE);

    for (client, (name, expected)) in clients.iter_mut().zip(steps) {
        assert_eq!(step(client, name), expected, "{name}");
    }
    assert_eq!(ask(&mut connect(&mesh.nodes[other].client, 0), "DBSIZE"), "0");
    assert_ne!(mesh.holders(other, "key")[0], head, "the head has not returned");
}

/// phpredis asks only the other primaries for a new slot map.
#[test]
#[ignore = "slow: make test-long"]
fn phpredis_outlives_the_head_of_a_packed_mesh() {
    let Some(program) = Program::find("php/phpredis_cluster.php") else { return };
    let mesh = packed_mesh();
    let head = mesh.holders(0, "key")[0];
    let seeds: Vec<&str> = mesh.nodes.iter().map(|node| node.cluster.as_str()).collect();
    let client = program.start(&[], &[("SEEDS", &seeds.join(","))], mesh.folder());
    let until_every_key_is_written = || {
        let before = client.output().len();
        until("each key is written twice without an error", PATIENCE, || {
            client.output()[before..].iter().rev().take_while(|line| *line == "written").count() >= 40
        });
    };
    until_every_key_is_written();
    assert_eq!(client.output().iter().find(|line| *line != "written"), None);

    mesh.kill(head);
    until_every_key_is_written();
}
