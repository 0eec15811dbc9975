//! Live migrations under constant writes.

use std::path::Path;

use keyval_types::Slot;
use rustix::process::Signal;

use super::sources::{self, Cluster, port, until_reply_has};
use super::workload::{COMMON, REDIS_8, STANDALONE, Workload};
use super::{Tool, assert_migrated};
use crate::copying::rdb::contents::{assert_same, contents};
use crate::copying::rdb::data::{DATABASES, expire_fields, run, write_every_type};
use crate::copying::rdb::server::Program;
use crate::copying::rdb::{TIMEOUT, connect, start_mesh};
use crate::mesh::{Mesh, until};

#[test]
fn redis_8_is_migrated_under_writes() {
    let Some(path) = Program::Redis8.find() else { return };
    let (mesh, server) = (start_mesh(2, 1), sources::start(&path, &["--repl-diskless-sync", "no"]));
    write_every_type(&mut server.client());
    expire_fields(&mut server.client());
    let workload = Workload::start(&server.address, false, &[COMMON, STANDALONE, REDIS_8]);
    let mut tool = Tool::follow(&format!("redis://{}", server.address), &mesh.nodes[0].client, &[]);
    let library = "#!lua name=late\nredis.register_function('two', function() return 2 end)";
    server.client().call(&["FUNCTION", "LOAD", library]).unwrap();
    run(&mut server.client(), "FUNCTION DELETE sample\nRENAME large-RPUSH renamed");
    tool.until_more_writes(1500);
    workload.stop();
    assert!(!tool.cut_over().has_restarted());
    assert_migrated(&server.address, &mesh, 1, &DATABASES);
}

#[test]
fn valkey_is_migrated_under_writes_while_a_node_is_killed() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(3, 2), sources::start(&path, &[]));
    run(&mut server.client(), "HSET h a 1\nHEXPIRE h 100000 FIELDS 1 a");
    let workload = Workload::start(&server.address, false, &[COMMON, STANDALONE]);
    let mut tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    tool.until_more_writes(500);
    mesh.kill(0);
    tool.until_more_writes(1000);
    workload.stop();
    assert!(!tool.cut_over().has_restarted());
    assert_migrated(&server.address, &mesh, 1, &DATABASES);
}

#[test]
fn commands_on_several_slots_keep_their_order_in_a_pinned_database_0() {
    let Some(path) = Program::Valkey.find() else { return };
    let plan = crate::commands::collections::plan(1).with("KEYVAL__FAILURE_TIMEOUT", "2s");
    let mesh = crate::commands::collections::start(plan.with("KEYVAL__DATABASES__PIN_ZERO", "true"), 2);
    let server = sources::start(&path, &[]);
    let tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    let relay: String = (0..100).map(|key| format!("RPUSH k{key} {key}\nRENAME k{key} k{}\n", key + 1)).collect();
    run(&mut server.client(), &format!("MULTI\n{relay}EXEC"));
    assert_eq!(tool.cut_over().last()["recopied"], 0);
    assert_migrated(&server.address, &mesh, 1, &[0]);
}

/// Runs `change` during the migration of a cluster. It returns how many of the nodes are primaries.
fn migrate_cluster(program: Program, change: impl FnOnce(&mut Cluster, &Path, &Workload) -> usize) -> Option<Tool> {
    let path = program.find()?;
    let (mesh, mut cluster) = (start_mesh(2, 1), Cluster::start(&path));
    let (seed, at) = (cluster.nodes[1].address.clone(), &mesh.nodes[0].client);
    let workload = Workload::start(&seed, true, &[COMMON]);
    let mut tool = Tool::follow(&seed, at, &[]);
    tool.until_more_writes(500);
    let primaries = change(&mut cluster, &path, &workload);
    tool.until_more_writes(500);
    workload.stop();
    let tool = tool.cut_over();
    assert_same(&contents(at, &[0]), &cluster.contents(primaries), "the mesh");
    Tool::start(&seed, at, &["--verify"]).succeeds();
    Some(tool)
}

/// The slot of the workload's prefix `{0}`, which is on the third node.
fn busy_slot() -> u16 {
    Slot::of_key(b"0").0
}

#[test]
fn a_valkey_cluster_is_migrated_under_writes_while_a_slot_moves_and_a_shard_is_flushed() {
    let tool = migrate_cluster(Program::Valkey, |cluster, _, workload| {
        cluster.move_slot(busy_slot(), 2, 0);
        workload.between_steps(|| run(&mut cluster.nodes[1].client(), "FLUSHALL"));
        3
    });
    assert!(tool.is_none_or(|tool| !tool.has_restarted()));
}

#[test]
fn an_atomic_slot_migration_of_valkey_is_followed() {
    migrate_cluster(Program::Valkey, |cluster, _, _| {
        let script = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {0} {0} NODE {1}", busy_slot(), cluster.id(0));
        run(&mut cluster.nodes[2].client(), &script);
        until("the slot has moved", TIMEOUT, || cluster.nodes[0].client().call(&["GET", "{0}a"]).is_ok());
        3
    });
}

#[test]
fn an_atomic_slot_migration_of_redis_is_followed() {
    migrate_cluster(Program::Redis8, |cluster, _, _| {
        run(&mut cluster.nodes[0].client(), &format!("CLUSTER MIGRATION IMPORT {0} {0}", busy_slot()));
        until("the slot has moved", TIMEOUT, || cluster.nodes[0].client().call(&["GET", "{0}a"]).is_ok());
        3
    });
}

#[test]
fn a_new_shard_makes_the_copy_start_again() {
    let tool = migrate_cluster(Program::Valkey, |cluster, path, _| {
        cluster.add(path);
        cluster.move_slot(busy_slot(), 2, 3);
        4
    });
    assert!(tool.is_none_or(|tool| tool.has_restarted()));
}

#[test]
fn the_failover_of_a_shard_is_followed() {
    migrate_cluster(Program::Valkey, |cluster, path, _| {
        let primary = cluster.id(2);
        let replica = cluster.add(path);
        run(&mut replica.client(), &format!("CLUSTER REPLICATE {primary}"));
        until_reply_has(replica, &["INFO", "replication"], "master_link_status:up");
        let promoted = format!("master_port:{}", port(replica));
        until("the replica is promoted", TIMEOUT, || {
            let _ = cluster.nodes[3].client().ask(&["CLUSTER", "FAILOVER"]);
            cluster.nodes[2].client().text(&["INFO", "replication"]).is_ok_and(|info| info.contains(&promoted))
        });
        cluster.nodes.swap(2, 3);
        3
    });
}

fn has_key(mesh: &Mesh, key: &str) -> bool {
    connect(&mesh.nodes[0].client).text(&["GET", key]).is_ok()
}

#[test]
fn keys_and_fields_that_expire_in_the_mesh_while_the_stream_lags_are_restored() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let client = &mut server.client();
    run(client, "SET loaded 5 EX 6\nHSET hash a 5 b 5\nHEXPIRE hash 6 FIELDS 1 a");
    let tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    run(client, "SET streamed 5 EX 5");
    until("the key has arrived", TIMEOUT, || has_key(&mesh, "streamed"));
    tool.signal(Signal::STOP);
    run(
        client,
        "INCR loaded\nPERSIST loaded\nCOPY streamed {streamed}2\nPERSIST {streamed}2\nHPERSIST hash FIELDS 1 a",
    );
    until("the keys have expired in the mesh", TIMEOUT, || !has_key(&mesh, "streamed") && !has_key(&mesh, "loaded"));
    tool.signal(Signal::CONT);
    tool.cut_over();
    assert_migrated(&server.address, &mesh, 0, &[0]);
}

#[test]
fn only_the_matching_keys_go_to_the_mapped_database() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let (at, flags) = (&mesh.nodes[0].client, ["--db", "0:1", "--match", "app:*"]);
    run(&mut connect(at), "SET app:mine 1\nSELECT 1\nSET mine 1");
    run(&mut server.client(), "SET app:flushed 1\nSET other 1");
    let tool = Tool::follow(&server.address, at, &flags);
    let others = Workload::start(&server.address, false, &["INCR other"]);
    run(&mut server.client(), "FLUSHALL\nMSET app:a 1 b 2 app:gone 3\nRENAME b app:b\nRENAME app:gone c");
    tool.cut_over();
    others.stop();
    let keys: Vec<_> = contents(at, &[0, 1]).into_keys().filter_map(|(database, key)| Some((database?, key))).collect();
    assert_eq!(keys, [(0, "app:mine"), (1, "app:a"), (1, "app:b"), (1, "mine")].map(|(db, key)| (db, key.into())));
    Tool::start(&server.address, at, &[&flags[..], &["--verify"]].concat()).succeeds();
}

#[test]
fn expiry_on_the_source_does_not_hold_up_the_cut_over_and_wait_does_not_count_the_tool() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let client = &mut server.client();
    (1..600).for_each(|number| run(client, &format!("SET k{number} v PX {}", number * 200)));
    for number in 1..300 {
        let expire = |key: &str| format!("HSETEX {key} PX {} FIELDS 1 f{number} v", number * 400);
        run(client, &format!("{}\n{}", expire("shared"), expire(&format!("h{number}"))));
    }
    let tool = Tool::follow(&server.address, &mesh.nodes[0].client, &[]);
    run(client, "SET a 1");
    assert_eq!(client.call(&["WAIT", "1", "1500"]).unwrap(), keyval_messages::client::Reply::Integer(0));
    tool.cut_over();
    Tool::start(&server.address, &mesh.nodes[0].client, &["--verify"]).succeeds();
}
