//! All nodes are killed right after an acknowledgement, again and again: what is lost is what the README's table says.
//!
//! Most of a round is waiting for an election. So `KEYVAL_MESHES` meshes share the rounds, side by side.

use std::thread;
use std::time::{Duration, Instant};

use crate::mesh::{Mesh, Plan};
use crate::{number_from_environment, rounds};

/// `archive.window`.
const WINDOW: Duration = Duration::from_millis(200);

/// Writes, kills all, and starts them again. Gives how old the oldest write was that is lost, if one is.
fn lose(mesh: &mut Mesh, round: usize) -> Option<Duration> {
    // The end comes at any time within a window.
    let span = WINDOW * 3 + WINDOW * (round * 37 % 100) as u32 / 100;
    let (mut client, value) = (mesh.client(0), round.to_string());
    let (begun, mut acknowledged) = (Instant::now(), Vec::new());
    while begun.elapsed() < span {
        thread::sleep(Duration::from_millis(2)); // not a guess: the pace of this client
        let key = format!("k{}", acknowledged.len());
        assert_eq!(client.ask(&["SET", &key, &value]).expect("a reply").text().as_deref(), Some("OK"));
        acknowledged.push((key, Instant::now()));
    }
    let killed = Instant::now();
    mesh.kill_all();
    mesh.start_again();
    mesh.until_well(0, 3, Duration::from_secs(30));
    let mut client = mesh.client(1);
    let mut is_lost = |key: &str| client.ask(&["GET", key]).expect("a reply").text().as_ref() != Some(&value);
    acknowledged.iter().find(|(key, _)| is_lost(key)).map(|(_, at)| killed - *at)
}

/// The same for all rounds: the oldest of all.
fn oldest_loss(mode: &str) -> Option<Duration> {
    let (rounds, meshes) = (rounds(2), number_from_environment("KEYVAL_MESHES", 1) as usize);
    let play = |first: usize| -> Vec<Duration> {
        let mut mesh = Mesh::of(Plan::of(3, 2).beside_others().with("KEYVAL__ARCHIVE__MODE", mode));
        mesh.until_well(0, 3, Duration::from_secs(30));
        (first..rounds).step_by(meshes).filter_map(|round| lose(&mut mesh, round)).collect()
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
fn written_through_nothing_is_lost() {
    assert_eq!(oldest_loss("through"), None);
}

#[test]
fn written_behind_the_last_moment_is_lost_at_most() {
    // As long again for a disk that other stories keep busy.
    assert!(oldest_loss("behind") < Some(WINDOW * 2));
}
