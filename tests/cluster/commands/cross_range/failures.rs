//! Contention, and coordinators or clients that go away while they hold locks.

use super::bank::{audit, during_transfers, until_unlocked};
use super::*;

/// Locks `a`, `b` and `c`, and then runs until its time limit.
const ENDLESS: &str = "EVAL \"redis.call('MSET','a','torn','b','torn','c','torn') while true do end\" 2 a b";

#[test]
fn many_clients_with_opposite_key_orders_all_succeed() {
    let mesh = three_nodes();
    let progress = during_transfers(&mesh, &[0, 1, 2].repeat(4), |progress| {
        for node in [0, 1, 2].repeat(3) {
            progress.wait_for_more(30);
            audit(&mesh, node);
        }
    });
    assert_eq!((audit(&mesh, 0), progress.failed()), (progress.acknowledged(), 0));
}

#[test]
fn the_keys_of_a_killed_coordinator_are_freed_with_whole_transfers() {
    let mesh = three_nodes();
    let progress = during_transfers(&mesh, &[2; 8], |_| mesh.kill(2));
    until_unlocked(&mesh, 0);
    assert!((0..=8).contains(&(audit(&mesh, 1) as i64 - progress.acknowledged() as i64)));
}

#[test]
fn a_frozen_coordinator_loses_its_keys_and_tears_nothing_when_it_resumes() {
    let mesh = three_nodes();
    let progress = during_transfers(&mesh, &[2; 8], |progress| {
        mesh.pause(2);
        until_unlocked(&mesh, 0);
        audit(&mesh, 1);
        mesh.resume(2);
        progress.wait_for_more(20);
    });
    until_unlocked(&mesh, 0);
    assert!((progress.acknowledged()..=progress.acknowledged() + progress.failed()).contains(&audit(&mesh, 2)));
}

#[test]
fn the_script_of_a_client_that_disconnects_leaves_no_lock_and_no_change() {
    let mesh = three_nodes();
    let (mut client, mut other) = (connect(&mesh, 0), connect(&mesh, 1));
    send(&mut client, ENDLESS).expect("the node reads");
    drop(client);
    let lines = "MULTI;INCR a;INCR b;INCR c;EXEC";
    for count in 1..=3 {
        expect(&mut other, &[(lines, &format!("[{count} {count} {count}]"))]);
    }
}
