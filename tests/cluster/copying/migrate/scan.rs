//! A copy without a replication stream succeeds only if it has missed no write.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::workload::Workload;
use super::{Tool, assert_migrated, mock, sources};
use crate::copying::rdb::data::{DATABASES, run, write_every_type};
use crate::copying::rdb::server::{Program, Server};
use crate::copying::rdb::start_mesh;

fn start_without_psync() -> Option<Server> {
    Some(sources::start(&Program::Valkey.find()?, &["--rename-command", "PSYNC", ""]))
}

#[test]
fn a_source_without_replication_is_scanned_and_the_copy_is_called_not_live() {
    let Some(server) = start_without_psync() else { return };
    let mesh = start_mesh(1, 1);
    write_every_type(&mut server.client());
    let tool = Tool::start(&server.address, &mesh.nodes[0].client, &[]).succeeds();
    assert!(tool.stderr().contains("not live"), "{}", tool.stderr());
    assert_eq!(tool.last()["live"], false);
    assert_migrated(&server.address, &mesh, 0, &DATABASES);
}

#[test]
fn a_source_without_replication_is_migrated_only_once_its_writers_have_stopped() {
    let Some(server) = start_without_psync() else { return };
    let mesh = start_mesh(1, 1);
    let at = &mesh.nodes[0].client;
    let workload = Workload::start(&server.address, false, &["INCR @counter"]);
    let tool = Tool::start(&server.address, at, &[]).fails_with("stop all its writers");
    assert_eq!(tool.last()["phase"], "failed");
    workload.stop();
    Tool::start(&server.address, at, &["--replace"]).succeeds();
    assert_migrated(&server.address, &mesh, 0, &[0]);
}

#[test]
fn one_missed_write_of_any_kind_fails_a_copy_without_replication() {
    let Some(server) = start_without_psync() else { return };
    let mesh = start_mesh(1, 1);
    let cases = [
        ("SET a 2", "--scan", 1),
        ("SET b 1", "--cut-over", 1),
        ("DEL a", "--scan", 1),
        ("EXPIRE a 100000", "--scan", 1),
        ("MOVE a 5", "--scan", 2),
        ("SET a 2", "--cache", 1),
        ("SET b 1", "--cache", 1),
    ];
    for (write, flag, keys) in cases {
        run(&mut server.client(), "FLUSHALL\nSET a 1");
        let is_due = AtomicBool::new(true);
        let from = mock::start(&server.address, move |arguments, forward| {
            let reply = forward(arguments);
            // The expiry time is the last thing that the copy reads of a key.
            if arguments[0] == "PEXPIRETIME" && is_due.swap(false, Ordering::Relaxed) {
                forward(&write.split(' ').map(Bytes::from).collect::<Vec<_>>());
            }
            reply
        });
        Tool::start(&from, &mesh.nodes[0].client, &["--replace", flag]).fails_with(&format!("{keys} keys differ"));
    }
}

#[test]
fn keys_and_fields_that_expire_during_a_copy_are_no_missed_writes() {
    let Some(server) = start_without_psync() else { return };
    let mesh = start_mesh(1, 1);
    let script = "for i = 1, 5000 do
        redis.call('SET', i, 'v', 'PX', 2 * i)
        redis.call('HSETEX', 'hash', 'PX', 2 * i, 'FIELDS', 1, i, 'v')
    end";
    server.client().call(&["EVAL", script, "0"]).expect("the script runs");
    run(&mut server.client(), "SELECT 2\nSET brief v PX 700");
    let tool = Tool::start(&server.address, &mesh.nodes[0].client, &[]).succeeds();
    assert!(tool.last()["keys"].as_u64() > Some(0), "{}", tool.last());
}

#[test]
fn a_key_that_expires_earlier_in_the_source_is_no_missed_write() {
    let Some(server) = start_without_psync() else { return };
    let mesh = start_mesh(1, 1);
    run(&mut server.client(), "SET a 1 EX 1800");
    // By a clock that is years ahead, the key expires between the copy and the comparison.
    let clock_ahead = mock::start(&server.address, |arguments, forward| match &arguments[0][..] {
        b"INFO" => mock::replace(forward(arguments), "server_time_usec:1", "server_time_usec:2"),
        b"TYPE" => Reply::Simple("none".into()),
        _ => forward(arguments),
    });
    // Redis 6 tells only the time that is left, so a slow copy of a key lives longer.
    let is_first = AtomicBool::new(true);
    let inexact = mock::start(&server.address, move |arguments, forward| match &arguments[0][..] {
        b"INFO" => mock::replace(forward(arguments), "redis_version:7", "redis_version:6"),
        b"PTTL" => Reply::Integer(if is_first.swap(false, Ordering::Relaxed) { 3_500 } else { 900 }),
        _ => forward(arguments),
    });
    for from in [clock_ahead, inexact] {
        assert_eq!(Tool::start(&from, &mesh.nodes[0].client, &["--scan", "--replace"]).succeeds().last()["keys"], 1);
    }
}
