//! How Valkey's own tools see a packed mesh.

use std::process::Command;

use crate::placement::pinned::{plan, start};
use crate::placement::shards::until_packed;
use crate::security::libraries::valkey_cli;

#[track_caller]
fn assert_has(reply: &str, part: &str) {
    assert!(reply.contains(part), "no {part:?} in {reply}");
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
