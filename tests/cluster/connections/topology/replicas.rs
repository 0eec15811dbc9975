//! With `compatibility` 0.6, cluster clients see a packed mesh as one primary with replicas.

use std::process::Command;

use super::PATIENCE;
use crate::client::Client;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, expect, plan, show, start};
use crate::placement::shards::{self, until_packed};
use crate::security::libraries::valkey_cli;

fn cluster_port(mesh: &Mesh, node: usize) -> Client {
    connect(&mesh.nodes[node].cluster, 0)
}

/// The flags and the primary's id in a node's line of `CLUSTER NODES`.
fn role_in(nodes: &str, id: &str) -> String {
    let line = nodes.lines().find(|line| line.starts_with(id)).unwrap_or_else(|| panic!("no {id} in {nodes}"));
    line.split(' ').skip(2).take(2).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_has(reply: &str, part: &str) {
    assert!(reply.contains(part), "no {part:?} in {reply}");
}

/// A packed mesh, with its head, its other replica and the node without a copy, on which all nodes
/// agree.
fn packed_mesh() -> (Mesh, [usize; 3]) {
    let mesh = start(plan(3, 2).with_spread("auto").with_fixed_heads());
    until_packed(&mesh);
    mesh.ctl(0, &["compatibility", "0.6"]).expect("a report");
    until("all nodes have the value", PATIENCE, || {
        (0..3).all(|node| ask(&mut cluster_port(&mesh, node), "CONFIG GET compatibility") == "[compatibility 0.6]")
    });
    let mut holders = Vec::new();
    until("all nodes know two serving replicas", PATIENCE, || {
        holders = mesh.holder_states(0, "a");
        let is_settled = holders.len() == 2 && holders.iter().all(|(_, state)| state == "serving");
        is_settled && (1..3).all(|node| mesh.holder_states(node, "a") == holders)
    });
    mesh.until_redirecting();
    let [head, tail] = [holders[0].0, holders[1].0];
    (mesh, [head, tail, 3 - head - tail])
}

#[test]
fn the_other_drones_are_replicas_of_the_head_until_the_mesh_spreads() {
    let (mesh, [head, tail, spare]) = packed_mesh();
    let ids = [0, 1, 2].map(|node| ask(&mut cluster_port(&mesh, node), "CLUSTER MYID"));
    let endpoint = |node: usize| mesh.nodes[node].cluster.replace(':', " ");
    let follows_head = format!("slave {}", ids[head]);

    let primary = &mut cluster_port(&mesh, head);
    let slots = ask(primary, "CLUSTER SLOTS");
    assert!(slots.starts_with(&format!("[[0 16383 [{} ", endpoint(head))), "{slots}");
    let nodes = ask(primary, "CLUSTER NODES");
    assert_eq!(role_in(&nodes, &ids[head]), "myself,master -");
    for node in [tail, spare] {
        assert_has(&slots, &format!("[{} {} []]", endpoint(node), ids[node]));
        assert_eq!(role_in(&nodes, &ids[node]), follows_head);
        assert_has(&ask(primary, &format!("CLUSTER REPLICAS {}", ids[head])), &ids[node]);
    }
    let shards = ask(primary, "CLUSTER SHARDS");
    assert_eq!(["slots", "role master", "role replica"].map(|part| shards.matches(part).count()), [1, 1, 2]);
    assert_has(&ask(primary, "CLUSTER INFO"), "cluster_known_nodes:3\r\ncluster_size:1\r\n");
    assert_has(&ask(primary, "INFO replication"), "role:master\r\nconnected_slaves:1\r\nslave0:ip=");
    expect(primary, &[("ROLE", &format!("[master 1 [[{} 1]]]", endpoint(tail))), ("WAIT 1 0", "1")]);
    expect(primary, &[(&format!("CLUSTER REPLICAS {}", ids[tail]), "-ERR The specified node is not a master")]);

    for node in [tail, spare] {
        let replica = &mut cluster_port(&mesh, node);
        assert_eq!(role_in(&ask(replica, "CLUSTER NODES"), &ids[node]), format!("myself,{follows_head}"));
        assert_has(&ask(replica, "INFO replication"), "role:slave\r\nmaster_host:");
        assert_has(&ask(replica, "HELLO 2"), " role replica ");
        let role = format!("[slave {} connected 1]", endpoint(head));
        expect(replica, &[("ROLE", &role), ("CLUSTER MYSHARDID", &ids[head])]);
        expect(&mut connect(&mesh.nodes[node].client, 0), &[("ROLE", "[master 0 []]")]);
    }

    shards::set_spread(&mesh, "always");
    shards::until_settled(&mesh);
    expect(&mut mesh.client(0), &[("MSET a 1 b 2 c 3 d 4 e 5 f 6", "OK")]);
    until("each node is a primary, and counts its own keys", PATIENCE, || {
        let replies = |line| [0, 1, 2].map(|node| ask(&mut cluster_port(&mesh, node), line));
        let keys: usize = replies("DBSIZE").iter().filter_map(|size| size.parse::<usize>().ok()).sum();
        keys == 6 && replies("ROLE") == ["[master 0 []]"; 3]
    });
}

#[test]
fn a_replica_answers_for_its_primary_and_is_not_offered_once_it_fails() {
    let (mesh, [head, tail, spare]) = packed_mesh();
    let primary = &mut cluster_port(&mesh, head);
    let moved = format!("-MOVED 15495 {}", mesh.nodes[head].cluster);
    for node in [tail, spare] {
        expect(primary, &[("SET a 1", "OK")]);
        let replica = &mut cluster_port(&mesh, node);
        expect(replica, &[("DBSIZE", "1"), ("SCAN 0", "[0 [a]]"), ("KEYS *", "[a]"), ("RANDOMKEY", "a")]);
        assert_has(&ask(replica, "INFO keyspace"), "db0:keys=1,");
        expect(replica, &[("GET a", &moved), ("READONLY", "OK"), ("GET a", "1"), ("SET a 2", &moved)]);
        assert!(ask(replica, "MGET a b").starts_with("-CROSSSLOT"));
        let sha = show(replica.ask(&["SCRIPT", "LOAD", &format!("return {node}")]).expect("a reply"));
        expect(primary, &[(&format!("EVALSHA {sha} 1 a"), &node.to_string())]);
        expect(replica, &[("READWRITE", "OK"), ("GET a", &moved), ("FLUSHALL", "OK")]);
        expect(primary, &[("GET a", "nil")]);
    }

    let id = ask(&mut cluster_port(&mesh, spare), "CLUSTER MYID");
    mesh.kill(spare);
    until("the replica is not offered", PATIENCE, || !ask(primary, "CLUSTER SLOTS").contains(&id));
    assert!(role_in(&ask(primary, "CLUSTER NODES"), &id).starts_with("slave,fail "));
}

#[test]
fn the_tools_of_valkey_find_a_cluster_where_an_early_go_redis_does_not() {
    let Some(cli) = valkey_cli() else { return };
    let mesh = start(plan(3, 2).with_spread("auto"));
    until_packed(&mesh);
    let node = &mesh.nodes[1];
    let run = |program: &str, address: &str, arguments: &str| {
        let (host, port) = address.rsplit_once(':').expect("a port");
        let mut command = Command::new(cli.with_file_name(program));
        let output = command.args(["-h", host, "-p", port]).args(arguments.split(' ')).output().expect("it starts");
        assert!(output.status.success(), "{program} {arguments}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    for address in [&node.client, &node.cluster] {
        for line in ["-3 CLUSTER INFO", "-3 cluster info"] {
            assert_has(&run("valkey-cli", address, line), "cluster_state:ok");
        }
    }
    assert_has(&run("valkey-cli", &node.cluster, &format!("--cluster check {}", node.cluster)), "1 additional replica");
    let benchmark = run("valkey-benchmark", &node.cluster, "--cluster -t set,get -n 50 -c 2 -q");
    assert_eq!(benchmark.matches("requests per second").count(), 2, "{benchmark}");

    let mut go_redis = super::Subscriber::open(&node.client, b"hello 3\r\ncluster info\r\nPING\r\n");
    let mut lines = std::iter::repeat_with(|| go_redis.line()).take_while(|line| line != "+PONG");
    assert!(lines.any(|line| line == "-ERR This instance has cluster support disabled"));
}
