//! Bloom filters through a move, a failover, a restart of the whole mesh, a backup and every form of export.

use super::large::{restart_all, run};
use super::sample::{call, flatten};
use super::{TIMEOUT, connect, plan, start};
use crate::client::Reply;
use crate::mesh::{Mesh, until};

/// A packed filter, one that has scaled, and one that was created as Valkey replicates it. They share a range.
const KEYS: [&str; 3] = ["{f}packed", "{f}scaled", "{f}valkey"];

const BATCH: usize = 1_000;

/// The command that writes each kind of file, the one that loads it, and its name.
const FILES: [(&[&str], &[&str], &str); 3] = [
    (&["ctl", "backup"], &["restore"], "backup"),
    (&["ctl", "export"], &["ctl", "import"], "export.jsonl"),
    (&["ctl", "export", "--cbor"], &["ctl", "import", "--cbor"], "export.cbor"),
];

#[test]
fn filters_survive_a_move_a_failover_a_restart_a_backup_and_an_export() {
    assert_survive(1_000, 3_000);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn filters_of_100_megabytes_survive_a_move_a_failover_a_restart_a_backup_and_an_export() {
    assert_survive(75_000_000, 200_000);
}

fn assert_survive(capacity: usize, items: usize) {
    let plan = plan(2).spread().with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__ARCHIVE__MODE", "behind");
    let mut mesh = start(plan, 2);
    write(&mesh, capacity, items);
    let expected = answers(&mesh, 0, items);

    let leaver = mesh.holders(0, KEYS[0])[0];
    let stayer = 1 - leaver;
    let nodes = [stayer, mesh.add(stayer), mesh.add(stayer)];
    until("the new nodes are up", TIMEOUT, || mesh.ctl(stayer, &["status"]).is_some_and(|it| it["nodes"]["up"] == 4));
    let drain = mesh.ctl(stayer, &["drain", &mesh.nodes[leaver].name]).expect("a reply");
    assert!(drain["error"].is_null(), "{drain}");
    until("the drained node has left", TIMEOUT, || mesh.is_gone(leaver));
    until("no range is moving", TIMEOUT, || {
        let status = mesh.ctl(stayer, &["status"]).expect("a status");
        status["progress"].is_null() && status["ranges"]["loading"] == 0 && status["ranges"]["leaving"] == 0
    });
    mesh.until_well(stayer, nodes.len(), TIMEOUT);
    assert!(answers(&mesh, stayer, items) == expected, "after a move");

    let head = mesh.holders(stayer, KEYS[0])[0];
    let survivor = nodes.into_iter().find(|node| *node != head).expect("there are three");
    mesh.kill(head);
    until_served(&mesh, survivor);
    assert!(answers(&mesh, survivor, items) == expected, "after a failover");
    mesh.restart(head);
    mesh.until_well(survivor, nodes.len(), TIMEOUT);

    restart_all(&mut mesh, &nodes);
    until_served(&mesh, stayer);
    assert!(answers(&mesh, stayer, items) == expected, "after a restart");

    for (save, load, name) in FILES {
        let path = mesh.folder().join(name);
        run(&mesh, stayer, save, &path);
        call(&mut connect(&mesh, stayer), "FLUSHALL");
        run(&mesh, stayer, load, &path);
        assert!(answers(&mesh, stayer, items) == expected, "from {name}");
    }

    // An RDB file is for one kind of server.
    let path = mesh.folder().join("export.rdb");
    call(&mut connect(&mesh, stayer), &format!("DEL {}", KEYS[2]));
    let expected = answers(&mesh, stayer, items);
    run(&mesh, stayer, &["ctl", "export", "--rdb", "--for", "redis"], &path);
    call(&mut connect(&mesh, stayer), "FLUSHALL");
    run(&mesh, stayer, &["ctl", "import"], &path);
    assert!(answers(&mesh, stayer, items) == expected, "from an RDB file");
}

fn until_served(mesh: &Mesh, node: usize) {
    until("the range is served", TIMEOUT, || matches!(mesh.ask(node, &["EXISTS", KEYS[0]]), Ok(Reply::Integer(1))));
}

fn batch(first: usize) -> String {
    (first..first + BATCH).map(|number| format!(" item:{number}")).collect()
}

fn write(mesh: &Mesh, capacity: usize, items: usize) {
    let (client, [packed, scaled, valkey]) = (&mut connect(mesh, 0), KEYS);
    call(client, &format!("BF.MADD {packed} item:0 item:1"));
    call(client, &format!("PEXPIREAT {packed} 4102444800000"));
    call(client, &format!("BF.RESERVE {scaled} 0.01 {capacity}"));
    call(client, &format!("BF.INSERT {valkey} CAPACITY 1000 ERROR 0.01 TIGHTENING 0.5 SEED {}", "s".repeat(32)));
    for first in (0..items).step_by(BATCH) {
        for key in [scaled, valkey] {
            call(client, &format!("BF.MADD {key}{}", batch(first)));
            let found = flatten(call(client, &format!("BF.MEXISTS {key}{}", batch(first))));
            assert!(found.iter().all(|answer| answer == "1"));
        }
    }
}

/// Each filter's count, its expiry, and its answers for the items that were added and for some that were not.
fn answers(mesh: &Mesh, node: usize, items: usize) -> Vec<String> {
    let (client, mut answers) = (&mut connect(mesh, node), Vec::new());
    for key in KEYS {
        let checks = (0..items + BATCH).step_by(BATCH).map(|first| format!("BF.MEXISTS {key}{}", batch(first)));
        for command in [format!("BF.CARD {key}"), format!("PEXPIRETIME {key}")].into_iter().chain(checks) {
            answers.extend(flatten(call(client, &command)));
        }
    }
    answers
}
