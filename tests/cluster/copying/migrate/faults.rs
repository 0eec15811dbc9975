//! Broken links, failovers of the source, and interruptions.

use rustix::process::Signal;

use super::sources::{self, port, start_replica, until_reply_has};
use super::workload::{COMMON, Workload};
use super::{Tool, assert_migrated};
use crate::commands::collections;
use crate::copying::rdb::data::run;
use crate::copying::rdb::server::Program;
use crate::copying::rdb::{connect, start_mesh};

#[test]
fn the_stream_resumes_after_a_broken_link_a_switchover_and_the_death_of_the_primary() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, first) = (start_mesh(1, 1), sources::start(&path, &[]));
    let second = start_replica(&path, &first);
    let mut tool = Tool::follow(&second.address, &mesh.nodes[0].client, &[]);
    let workload = Workload::start(&first.address, false, &[COMMON]);
    tool.until_more_writes(200);
    run(&mut first.client(), "CLIENT KILL TYPE replica");
    tool.until_more_writes(200);
    workload.stop();

    until_reply_has(&second, &["INFO", "replication"], "master_link_status:up");
    run(&mut first.client(), &format!("FAILOVER TO 127.0.0.1 {}", port(&second)));
    until_reply_has(&first, &["INFO", "replication"], "master_link_status:up");
    let workload = Workload::start(&second.address, false, &[COMMON]);
    tool.until_more_writes(500);
    workload.stop();

    run(&mut second.client(), "SET last 1\nWAIT 1 60000");
    drop(second);
    run(&mut first.client(), "REPLICAOF NO ONE\nINCR last");
    assert!(!tool.cut_over().has_restarted());
    assert_migrated(&first.address, &mesh, 0, &[0]);
}

#[test]
fn a_stream_that_cannot_resume_starts_again_without_the_keys_that_are_gone() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &["--enable-debug-command", "yes"]));
    run(&mut server.client(), "SET kept 1\nSET gone 1\nSELECT 3\nSET gone 1");
    let tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    run(
        &mut server.client(),
        "MULTI\nCLIENT KILL TYPE replica\nDEBUG CHANGE-REPL-ID\nFLUSHALL\nMSET kept 2 new 1\nEXEC",
    );
    assert!(tool.cut_over().has_restarted());
    assert_migrated(&server.address, &mesh, 0, &[0, 3]);
}

#[test]
fn swapped_databases_are_copied_again() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    run(&mut server.client(), "SET a 1");
    let tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    run(&mut server.client(), "SWAPDB 0 1\nSET b 1");
    tool.cut_over();
    assert_migrated(&server.address, &mesh, 0, &[0, 1]);
}

#[test]
fn a_source_that_comes_back_empty_does_not_empty_the_mesh() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &["--enable-debug-command", "yes"]));
    run(&mut server.client(), "SET a 1");
    let tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    run(&mut server.client(), "MULTI\nCLIENT KILL TYPE replica\nDEBUG CHANGE-REPL-ID\nFLUSHALL\nEXEC");
    tool.fails_with("come back empty");
    assert_eq!(connect(&mesh.nodes[0].client).text(&["GET", "a"]).unwrap(), "1");
}

#[test]
fn a_source_that_comes_back_with_few_keys_does_not_replace_the_mesh() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &["--enable-debug-command", "yes"]));
    run(&mut server.client(), "DEBUG POPULATE 1000");
    let tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    run(&mut server.client(), "MULTI\nCLIENT KILL TYPE replica\nDEBUG CHANGE-REPL-ID\nFLUSHALL\nINCR hits\nEXEC");
    tool.fails_with("has 1 keys instead of 1000");
    assert_eq!(connect(&mesh.nodes[0].client).text(&["GET", "key:7"]).unwrap(), "value:7");
}

#[test]
#[ignore = "slow: make test-long"]
fn a_cut_over_fails_if_the_mesh_is_down() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let mut tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    run(&mut server.client(), "SET a 1");
    tool.until("the write is applied", |line| line["commands"] == 1 && line["lag_bytes"] == 0);
    mesh.kill(0);
    tool.signal(Signal::USR1);
    tool.fails_with("the mesh: ");
}

#[test]
fn a_source_over_maxmemory_is_scanned_and_verified_and_copying_again_waits() {
    let Some(path) = Program::Redis7.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let at = &mesh.nodes[0].client;
    let tool = Tool::follow(&server.address, at, &[]);
    run(&mut server.client(), "MULTI\nRPUSH a 2 1\nSORT a STORE b\nCONFIG SET maxmemory 1\nEXEC");
    until_reply_has(&server, &["INFO", "errorstats"], "errorstat_OOM");
    run(&mut server.client(), "CONFIG SET maxmemory 0");
    tool.cut_over();
    run(&mut server.client(), "CONFIG SET maxmemory 1");
    Tool::start(&server.address, at, &["--verify"]).succeeds();
    assert_eq!(Tool::start(&server.address, at, &["--scan", "--replace"]).succeeds().last()["keys"], 2);
}

#[test]
fn an_interrupted_migration_fails_and_runs_again_only_with_replace() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let at = &mesh.nodes[0].client;
    run(&mut server.client(), "RPUSH list a\nSET gone 1\nSELECT 4\nSET gone 1");
    let tool = Tool::follow(&server.address, at, &[]);
    tool.signal(Signal::INT);
    assert_eq!(tool.fails_with("interrupted").last()["phase"], "failed");
    run(&mut server.client(), "RPUSH list b\nDEL gone\nSELECT 4\nDEL gone");
    Tool::start(&server.address, at, &["--cut-over"]).fails_with("already has keys");
    assert_eq!(connect(at).text(&["GET", "gone"]).unwrap(), "1");
    Tool::start(&server.address, at, &["--cut-over", "--replace"]).succeeds();
    assert_migrated(&server.address, &mesh, 0, &[0, 4]);
}

#[test]
#[ignore = "slow: make test-long"]
fn writes_that_a_frozen_node_holds_are_not_applied_twice() {
    let Some(path) = Program::Valkey.find() else { return };
    // The tool sends writes only to heads, and in a spread mesh every node is one.
    let mesh = collections::start(collections::plan(2).spread().with("KEYVAL__FAILURE_TIMEOUT", "2s"), 3);
    let server = sources::start(&path, &[]);
    let workload = Workload::start(&server.address, false, &[COMMON]);
    let mut tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    tool.until_more_writes(500);
    mesh.pause(2);
    tool.until("the lag grows", |line| line["lag_ms"].as_u64() > Some(5_000));
    tool.until("the lag is gone", |line| line["lag_ms"].as_u64() < Some(2_000));
    mesh.resume(2);
    tool.until_more_writes(1000);
    workload.stop();
    tool.cut_over();
    assert_migrated(&server.address, &mesh, 1, &[0]);
}
