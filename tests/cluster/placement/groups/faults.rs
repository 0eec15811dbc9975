//! A move survives the death of the group's head and of all nodes.

use super::{PATIENCE, assert_kept, assert_replicas_agree, fill_kept, head, start_move, until_state};
use crate::commands::cross_range::{connect, expect, plan, start};
use crate::mesh::{Mesh, until};

/// Kills all nodes during a move that began when all keys were in the archives, and starts them again.
pub fn crash_during_move(mesh: &mut Mesh, moving: &str, meanwhile: impl FnOnce(&Mesh)) {
    until("all writes are archived", PATIENCE, || {
        (0..3).all(|node| mesh.info(node, "persistence", "archive_behind_bytes") == 0)
    });
    start_move(mesh, 0, moving);
    meanwhile(mesh);
    mesh.kill_all();
    mesh.start_again();
    until_state(mesh, 0, if moving == "joining" { "settled" } else { "gone" });
    mesh.until_well(0, 3, PATIENCE);
}

#[test]
fn a_move_survives_a_kill_of_its_head_and_a_restart_of_the_mesh() {
    const KEPT: usize = 4_000;
    let mut mesh = start(plan(3, 2).with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__ARCHIVE__MODE", "behind"));
    fill_kept(&mesh, KEPT);

    start_move(&mesh, 0, "joining");
    let victim = head(&mesh, 0);
    let survivor = mesh.others(victim)[0];
    mesh.kill(victim);
    until_state(&mesh, survivor, "settled");
    assert_kept(&mesh, survivor, KEPT);
    mesh.restart(victim);
    (0..3).for_each(|node| mesh.until_well(node, 3, PATIENCE));

    crash_during_move(&mut mesh, "leaving", |_| ());
    assert_kept(&mesh, 1, KEPT);
    expect(&mut connect(&mesh, 2), &[("DBSIZE", &KEPT.to_string())]);
    assert_replicas_agree(&mesh);
}
