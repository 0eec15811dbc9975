//! `--verify` compares what the two sides reply to clients, a page at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use keyval_messages::client::Reply;

use super::{Tool, mock, sources};
use crate::copying::rdb::data::{repeat, run};
use crate::copying::rdb::server::Program;
use crate::copying::rdb::{connect, start_mesh};

/// The differences that a run of `--verify` has listed, by key.
fn differences(tool: Tool) -> BTreeMap<String, String> {
    let lines = tool.fails_with("").lines();
    let pairs = lines.iter().filter_map(|line| line["key"].as_str().zip(line["difference"].as_str()));
    pairs.map(|(key, what)| (key.to_owned(), what.to_owned())).collect()
}

fn different_values(keys: &[&str]) -> BTreeMap<String, String> {
    keys.iter().map(|key| ((*key).to_owned(), "the values differ".to_owned())).collect()
}

/// The source is a mesh in disguise, which has every type. Its `DUMP` is that of another key, as if
/// the payload were decoded wrongly.
#[test]
fn a_value_that_was_decoded_wrongly_is_reported() {
    let source = start_mesh(1, 1);
    let mesh = start_mesh(1, 1);
    let at = &mesh.nodes[0].client;
    let values = [
        ("k:string", "SET KEY #"),
        ("k:list", "RPUSH KEY a #"),
        ("k:set", "SADD KEY a #"),
        ("k:zset", "ZADD KEY # a"),
        ("k:hash", "HSET KEY a #"),
        ("k:stream", "XADD KEY 1-1 a #"),
        ("k:json", "JSON.SET KEY $ [4096.0,#.0]"),
        ("k:bloom", "BF.ADD KEY item#"),
    ];
    let client = &mut connect(&source.nodes[0].client);
    for (key, write) in values {
        run(client, &write.replace("KEY", key).replace('#', "8192"));
        run(client, &write.replace("KEY", &format!("decoded:{key}")).replace('#', "8190"));
    }
    let disguise = |dump_prefix: &'static str| {
        mock::start(&source.nodes[0].client, move |arguments, forward| match &arguments[0][..] {
            b"INFO" => mock::replace(forward(arguments), "keyval_version", "other_version"),
            b"DUMP" => mock::with_prefix(dump_prefix, arguments, forward),
            _ => forward(arguments),
        })
    };
    let copy = |from: &str| Tool::start(from, at, &["--scan", "--replace", "--match", "k:*"]);
    let verify = |from: &str| Tool::start(from, at, &["--verify", "--match", "k:*"]);
    let wrong = disguise("decoded:");
    copy(&wrong).fails_with("8 keys differ");
    assert_eq!(differences(verify(&wrong)), different_values(&values.map(|(key, _)| key)));
    let right = disguise("");
    copy(&right).succeeds();
    assert_eq!(verify(&right).succeeds().last()["keys"], values.len());
}

#[test]
fn the_filters_of_valkey_are_compared_without_scandump() {
    let source = start_mesh(1, 1);
    let mesh = start_mesh(1, 1);
    let at = &mesh.nodes[0].client;
    let from = mock::start(&source.nodes[0].client, |arguments, forward| match &arguments[0][..] {
        b"INFO" => mock::replace(forward(arguments), "keyval_version", "other_version"),
        b"TYPE" => Reply::Simple("bloomfltr".into()),
        b"BF.SCANDUMP" => Reply::error("ERR unknown command"),
        _ => forward(arguments),
    });
    let create = format!("BF.INSERT f TIGHTENING 0.5 SEED {} ITEMS", "s".repeat(32));
    run(&mut connect(&source.nodes[0].client), &format!("{create} ada"));
    Tool::start(&from, at, &["--scan"]).succeeds();
    Tool::start(&from, at, &["--verify"]).succeeds();
    run(&mut connect(at), &format!("DEL f\n{create} grace"));
    assert_eq!(differences(Tool::start(&from, at, &["--verify"])), different_values(&["f"]));
}

#[test]
fn a_mirror_reports_a_target_that_replies_with_another_value_than_it_dumps() {
    let Some(path) = Program::Valkey.find() else { return };
    let mesh = start_mesh(1, 1);
    let server = sources::start(&path, &[]);
    let at = &mesh.nodes[0].client;
    run(&mut connect(at), "SET k 8192");
    run(&mut server.client(), "SET k 8192");
    let to = mock::start(&server.address, |arguments, forward| match &arguments[0][..] {
        b"GET" | b"GETRANGE" => Reply::text("8190"),
        _ => forward(arguments),
    });
    let tool = Tool::spawn(&["mirror", "--json", "--at", at, "--to", &to], &["--verify"]);
    assert_eq!(differences(tool), different_values(&["k"]));
}

#[test]
fn large_values_are_read_in_small_pages_and_to_their_end() {
    const ELEMENTS: usize = 12_000;
    let Some(path) = Program::Valkey.find() else { return };
    let mesh = start_mesh(1, 1);
    let server = sources::start(&path, &["--rdbcompression", "no"]);
    let at = &mesh.nodes[0].client;
    let client = &mut server.client();
    let padding = "x".repeat(100);
    for (write, element) in [("RPUSH list", "#"), ("SADD set", "#"), ("ZADD zset", "# #"), ("HSET hash", "# #")] {
        run(client, &format!("{write} {}", repeat(&format!("{element}{padding}"), ELEMENTS)));
    }
    let add = format!("for id = 1, {ELEMENTS} do redis.call('XADD', 'stream', id, 'f', '{padding}') end");
    client.call(&["EVAL", &add, "0"]).expect("the script runs");
    run(client, "SETRANGE string 2000000 x\nCOPY stream pending\nXGROUP CREATE pending g 0");
    run(client, "XREADGROUP GROUP g ada COUNT 2500 STREAMS pending >");
    Tool::start(&server.address, at, &["--scan"]).succeeds();

    let largest = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&largest);
    let from = mock::start(&server.address, move |arguments, forward| {
        let reply = forward(arguments);
        seen.fetch_max(mock::encode(&reply).len(), Ordering::Relaxed);
        reply
    });
    Tool::start(&from, at, &["--verify"]).succeeds();
    assert!(largest.load(Ordering::Relaxed) < 512 << 10, "{largest:?}");

    let last = format!("{ELEMENTS}{padding}");
    let changes = format!(
        "LSET list -1 y\nSREM set {last}\nSADD set y\nZINCRBY zset 1 {last}\nHSET hash {ELEMENTS} y\n\
         XDEL stream {ELEMENTS}\nSETRANGE string 2000000 y\nXCLAIM pending g grace 0 2500"
    );
    run(&mut connect(at), &changes);
    let mut expected = different_values(&["list", "set", "zset", "hash", "stream", "string"]);
    expected.insert("pending".into(), "the consumer groups differ".into());
    assert_eq!(differences(Tool::start(&from, at, &["--verify"])), expected);
}

#[test]
fn a_member_that_a_scan_returns_twice_is_no_difference() {
    let Some(path) = Program::Valkey.find() else { return };
    let mesh = start_mesh(1, 1);
    let server = sources::start(&path, &[]);
    let at = &mesh.nodes[0].client;
    run(&mut server.client(), "SADD set a");
    run(&mut connect(at), "SADD set a");
    // The first scan after each SCARD repeats the member, so a second reading does not help.
    let repeats = AtomicBool::new(false);
    let from = mock::start(&server.address, move |arguments, forward| {
        repeats.fetch_or(arguments[0] == "SCARD", Ordering::Relaxed);
        match arguments[0] == "SSCAN" && repeats.swap(false, Ordering::Relaxed) {
            true => Reply::Array(vec![Reply::text("0"), Reply::Array(vec![Reply::text("a"); 2])]),
            false => forward(arguments),
        }
    });
    Tool::start(&from, at, &["--verify"]).succeeds();
}

#[test]
fn the_keys_of_a_slot_that_is_moving_are_read_where_they_are() {
    let Some(path) = Program::Valkey.find() else { return };
    let mesh = start_mesh(1, 1);
    let cluster = sources::Cluster::start(&path);
    let [from, to, _] = &cluster.nodes[..] else { panic!("three nodes") };
    // The slot of `b` is 3300.
    let write = "RPUSH {b}moved 1 2\nSET {b}stays 1";
    run(&mut from.client(), write);
    run(&mut connect(&mesh.nodes[0].client), write);
    run(&mut to.client(), &format!("CLUSTER SETSLOT 3300 IMPORTING {}", cluster.id(0)));
    run(&mut from.client(), &format!("CLUSTER SETSLOT 3300 MIGRATING {}", cluster.id(1)));
    run(&mut from.client(), &format!("MIGRATE 127.0.0.1 {} {{b}}moved 0 60000", sources::port(to)));
    Tool::start(&from.address, &mesh.nodes[0].client, &["--verify"]).succeeds();
}
