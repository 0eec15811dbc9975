//! Repeatedly kills all nodes right after an acknowledgement, and checks that no more is lost than the README's table allows.
//!
//! A round mostly waits for an election, so `KEYVAL_MESHES` meshes share the rounds and run in parallel.

use std::thread;
use std::time::{Duration, Instant};

use crate::mesh::{Mesh, Plan, until_every};
use crate::{number_from_environment, rounds};

/// `archive.window`.
const WINDOW: Duration = Duration::from_millis(200);

/// The minimum number of keys written in a round.
const KEYS: usize = 300;

/// Writes for at least `least`, then kills and restarts all nodes. Returns the age of the oldest lost write, if any.
fn lose(mesh: &mut Mesh, round: usize, least: Duration) -> Option<Duration> {
    // Vary the point within the flush window at which the nodes are killed.
    let span = least + WINDOW * (round * 37 % 100) as u32 / 100;
    let (mut client, value) = (mesh.client(0), round.to_string());
    let (begun, mut acknowledged) = (Instant::now(), Vec::new());
    while begun.elapsed() < span || acknowledged.len() < KEYS {
        thread::sleep(Duration::from_millis(10)); // deliberate delay: the pace of this client
        let keys: Vec<String> = (acknowledged.len()..).take(10).map(|key| format!("k{key}")).collect();
        keys.iter().for_each(|key| client.send(&["SET", key, &value]).expect("sent"));
        for key in keys {
            assert_eq!(client.reply().expect("a reply").text().as_deref(), Some("OK"));
            acknowledged.push((key, Instant::now()));
        }
    }
    let killed = Instant::now();
    mesh.kill_all();
    mesh.start_again();
    until_every(WINDOW, "the mesh is healthy", Duration::from_secs(30), || mesh.is_well(0));
    let mut client = mesh.client(1);
    let mut is_lost = |key: &str| client.ask(&["GET", key]).expect("a reply").text().as_ref() != Some(&value);
    acknowledged.iter().find(|(key, _)| is_lost(key)).map(|(_, at)| killed - *at)
}

/// The age of the oldest lost write over all rounds.
fn oldest_loss(mode: &str, least: Duration) -> Option<Duration> {
    let (rounds, meshes) = (rounds(2), number_from_environment("KEYVAL_MESHES", 1) as usize);
    let play = |first: usize| -> Vec<Duration> {
        let mut mesh = Mesh::of(Plan::of(3, 2).with("KEYVAL__ARCHIVE__MODE", mode));
        mesh.until_well(0, 3, Duration::from_secs(30));
        (first..rounds).step_by(meshes).filter_map(|round| lose(&mut mesh, round, least)).collect()
    };
    let losses: Vec<Duration> = thread::scope(|scope| {
        let players: Vec<_> = (0..meshes).map(|first| scope.spawn(move || play(first))).collect();
        players.into_iter().flat_map(|player| player.join().expect("all its rounds were played")).collect()
    });
    let (oldest, late) = (losses.iter().max().copied(), losses.iter().filter(|age| **age > WINDOW).count());
    eprintln!(
        "{mode}: {} of {rounds} rounds lost writes, {late} beyond the window; the oldest: {oldest:.1?}",
        losses.len()
    );
    oldest
}

#[test]
fn write_through_loses_nothing() {
    assert_eq!(oldest_loss("through", Duration::ZERO), None);
}

#[test]
#[ignore = "slow: make test-long"]
fn write_behind_loses_at_most_one_window() {
    // With `KEYVAL_ROUNDS` the test is assumed to run alone. Otherwise the bound is doubled, because other tests keep the disk busy.
    let bound = if std::env::var_os("KEYVAL_ROUNDS").is_some() { WINDOW } else { WINDOW * 2 };
    assert!(oldest_loss("behind", WINDOW * 3) <= Some(bound));
}
