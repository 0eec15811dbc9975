//! Commands and transactions of the sizes that programs send, and `SCAN` of a small database.

use std::fs;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::clients::programs::process::Program;
use crate::commands::cross_range::{connect, expect, plan, start};
use crate::mesh::{Mesh, Plan};

const PATIENCE: Duration = Duration::from_secs(120);

fn ask_with(client: &mut Client, command: &[&str], items: impl Iterator<Item = String>) -> Reply {
    let items: Vec<String> = items.collect();
    let arguments: Vec<&str> = command.iter().copied().chain(items.iter().map(String::as_str)).collect();
    client.ask(&arguments).expect("a reply")
}

#[test]
fn a_command_may_have_a_quarter_of_a_million_arguments() {
    let mesh = start(plan(1, 1));
    let client = &mut connect(&mesh, 0);
    let repeated = |item: &str| std::iter::repeat_n(item.to_owned(), 250_000);
    assert_eq!(ask_with(client, &["SADD", "set"], repeated("member")), Reply::Integer(1));
    assert_eq!(ask_with(client, &["EXISTS", "absent"], repeated("set")), Reply::Integer(250_000));
}

#[test]
fn one_call_of_scan_returns_a_small_database() {
    let mesh = start(plan(1, 1).with("KEYVAL__MESH__RANGES", "256"));
    let client = &mut connect(&mesh, 0);
    expect(client, &[("SCAN 0", "[0 []]"), ("MSET a 1 b 2 c 3", "OK")]);
    for key in ["a", "b", "c"] {
        let (scan, page) = (format!("SCAN 0 MATCH {key} COUNT 1000"), format!("[0 [{key}]]"));
        expect(client, &[(&scan, &page), (&format!("MULTI;{scan};EXEC"), &format!("[{page}]"))]);
    }
}

/// The failure timeout and `client.park` have their defaults, and the commands take several times as long.
#[test]
#[ignore = "alone: make test-long"]
fn the_longest_command_is_replicated_and_no_node_fails() {
    const MEMBERS: usize = (4 << 20) / 2 - 1;
    let mesh = Mesh::of(Plan::of(3, 2).hasty().with("KEYVAL__MESH__RANGES", "16"));
    mesh.until_settled(0, PATIENCE);
    let holders = mesh.holders(0, "z");
    let outsider = (0..3).find(|node| !holders.contains(node)).expect("a node without a replica");
    let client = &mut Client::connect(&mesh.nodes[outsider].client, PATIENCE).expect("a connection");
    let members = (0..MEMBERS).flat_map(|number| [number.to_string(), format!("m{number}")]);
    assert_eq!(ask_with(client, &["ZADD", "z"], members), Reply::Integer(MEMBERS as i64));
    for node in &mesh.nodes {
        let log = fs::read_to_string(&node.log).expect("a log");
        assert!(!log.contains(" is suspect"), "{log}");
    }
    let head = mesh.holders(0, "z")[0];
    let client = &mut Client::connect(&mesh.nodes[mesh.others(head)[0]].client, PATIENCE).expect("a connection");
    mesh.kill(head);
    crate::mesh::until("the other replica has all members", PATIENCE, || {
        client.ask(&["ZCARD", "z"]).expect("a reply") == Reply::Integer(MEMBERS as i64)
    });
}

#[test]
#[ignore = "alone: make test-long"]
fn redis_py_sends_large_commands_and_pipelines() {
    let Some(program) = Program::find("python/large_commands.py") else { return };
    let mesh = start(plan(3, 2));
    for database in [0, 1] {
        let url = format!("redis://{}/{database}", mesh.nodes[0].client);
        program.start(&[], &[("REDIS_URL", &url)], mesh.folder()).finish();
    }
}
