//! Under a flood of writes, one replica is paused, the head of its ranges is killed, and the paused replica resumes with stale
//! state. No acknowledged write may be lost.

use std::thread;
use std::time::Duration;

use crate::mesh::{Mesh, Plan};
use crate::rounds;
use crate::support::checked_load::{Flood, missing};

const SHORT: Duration = Duration::from_millis(200);
const LONG: Duration = Duration::from_secs(2);

#[test]
#[ignore = "slow: make test-long"]
fn two_required_copies_lose_no_write_in_a_short_pause() {
    assert_no_write_is_lost(Plan::of(3, 2).spread().with("KEYVAL__REPLICATION__MIN_COPIES", "2"), SHORT)
}

#[test]
#[ignore = "slow: make test-long"]
fn two_required_copies_lose_no_write_in_a_long_pause() {
    assert_no_write_is_lost(Plan::of(3, 2).spread().with("KEYVAL__REPLICATION__MIN_COPIES", "2"), LONG)
}

#[test]
#[ignore = "slow: make test-long"]
fn three_copies_lose_no_write_in_a_short_pause() {
    assert_no_write_is_lost(Plan::of(3, 3), SHORT)
}

#[test]
#[ignore = "slow: make test-long"]
fn three_copies_lose_no_write_in_a_long_pause() {
    assert_no_write_is_lost(Plan::of(3, 3), LONG)
}

fn assert_no_write_is_lost(plan: Plan, pause: Duration) {
    let what = format!("{} copies, a pause of {pause:?}", plan.copies);
    let mut mesh = Mesh::of(plan);
    let rounds = rounds(1);
    for round in 0..rounds {
        mesh.until_well(0, 3, Duration::from_secs(120));
        mesh.until_settled(0, Duration::from_secs(60));
        let (commander, _) = mesh.commander(&[0, 1, 2]);
        // Each of the three is paused in turn, and each heads ranges that the other two hold.
        let paused = (commander + 1 + round) % 3;
        let killed = (paused + 1) % 3;
        let left = (paused + 2) % 3;

        let flood = Flood::begin(&mesh);
        flood.until_more(5_000);
        mesh.pause(paused);
        thread::sleep(pause / 2); // deliberate delay: the pause itself
        mesh.kill(killed);
        thread::sleep(pause / 2); // deliberate delay: the pause itself
        mesh.resume(paused);
        flood.until_more(5_000);
        let acknowledged = flood.end();

        // A range that only the killed node served waits for it, because a silent node is not presumed dead. The range then continues
        // from the newest remaining copy.
        mesh.restart(killed);
        mesh.until_well(left, 3, Duration::from_secs(120));
        let lost = missing(&mesh, left, &acknowledged);
        eprintln!("{what}, round {round}: {} writes acknowledged, {} lost", acknowledged.len(), lost.len());
        assert!(lost.is_empty(), "{what}: {} of {} are lost: {lost:?}", lost.len(), acknowledged.len());
        // The next round writes the same keys.
        mesh.ask(left, &["FLUSHALL"]).expect("a reply");
    }
}
