//! Clients that use the keys of a group, and check every reply.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use super::{PATIENCE, scan};
use crate::client::Client;
use crate::commands::cross_range::loads::texts;
use crate::commands::cross_range::{connect, expect, pipeline};
use crate::mesh::{Mesh, until};
use crate::support::background_threads::{BackgroundThreads, StopSignal};

const WRITERS: usize = 3;

/// The keys that the clients leave behind: four of each writer, and their total.
pub const KEYS_LEFT: usize = 4 * WRITERS + 1;

/// The rounds that each client has completed: the writers, the consumer and the scanner.
#[derive(Default)]
pub struct Progress([AtomicUsize; WRITERS + 2]);

impl Progress {
    fn rounds(&self) -> [usize; WRITERS + 2] {
        self.0.each_ref().map(|rounds| rounds.load(Ordering::Relaxed))
    }

    /// Waits until every client has completed another round.
    pub fn wait_for_all(&self) {
        let before = self.rounds();
        until("every client makes progress", PATIENCE, || {
            self.rounds().iter().zip(before).all(|(now, then)| *now > then)
        });
    }
}

/// Runs `work` while clients on all three nodes increment, push, block, run transactions and list the `kept` unchanging keys.
pub fn during_traffic(mesh: &Mesh, kept: usize, work: impl FnOnce(&Progress)) {
    let (progress, (background, stop_signal)) = (Progress::default(), BackgroundThreads::start());
    thread::scope(|scope| {
        let (rounds, stop_signal) = (&progress.0, &stop_signal);
        for (writer, rounds) in rounds.iter().enumerate().take(WRITERS) {
            scope.spawn(move || write(connect(mesh, writer), writer, stop_signal, rounds));
        }
        scope.spawn(move || consume(connect(mesh, 1), &rounds[WRITERS]));
        scope.spawn(move || list_keys(connect(mesh, 2), kept, stop_signal, &rounds[WRITERS + 1]));
        progress.wait_for_all();
        work(&progress);
        progress.wait_for_all();
        drop(background);
    });
    let rounds = progress.rounds();
    assert_eq!(rounds[WRITERS], rounds[0], "the consumer has every job");
    let total: usize = rounds[..WRITERS].iter().sum();
    expect(&mut connect(mesh, 0), &[("GET app:total", &total.to_string())]);
}

/// Writer 0 also produces the consumer's jobs.
fn write(mut client: Client, writer: usize, stop_signal: &StopSignal, rounds: &AtomicUsize) {
    let lines = format!(
        "INCR app:count:{writer};RPUSH app:list:{writer} x;MULTI;INCR app:inside:{writer};INCR outside:{writer};EXEC;\
         GET app:count:{writer}"
    );
    for round in (1..).take_while(|_| !stop_signal.is_set()) {
        assert_eq!(pipeline(&mut client, &lines), format!("{round} {round} [{round} {round}] {round}"));
        assert_counts(&mut client, "INCR app:total");
        if writer == 0 {
            assert_counts(&mut client, &format!("RPUSH app:jobs {round}"));
        }
        rounds.store(round, Ordering::Relaxed);
        thread::sleep(Duration::from_millis(10)); // deliberate delay: leaves CPU for the move, and lets the consumer block
    }
    if writer == 0 {
        assert_counts(&mut client, "RPUSH app:jobs end");
    }
}

#[track_caller]
fn assert_counts(client: &mut Client, line: &str) {
    let reply = pipeline(client, line);
    assert!(reply.parse::<u64>().is_ok(), "{line}: {reply}");
}

/// Blocks on one key and on two in turn.
fn consume(mut client: Client, rounds: &AtomicUsize) {
    for job in 1_usize.. {
        let reply = pipeline(&mut client, ["BLPOP app:jobs 0", "BLPOP outside:jobs app:jobs 0"][job % 2]);
        if reply == "[app:jobs end]" {
            return;
        }
        assert_eq!(reply, format!("[app:jobs {job}]"));
        rounds.store(job, Ordering::Relaxed);
    }
}

fn list_keys(mut client: Client, kept: usize, stop_signal: &StopSignal, rounds: &AtomicUsize) {
    while !stop_signal.is_set() {
        assert_eq!(scan(&mut client, "app:kept:*").len(), kept, "SCAN finds every key");
        let listed = client.ask(&["KEYS", "app:kept:*"]).expect("a reply");
        assert_eq!(texts(&listed).len(), kept, "KEYS lists each key once");
        rounds.fetch_add(1, Ordering::Relaxed);
        thread::sleep(Duration::from_millis(100)); // deliberate delay: KEYS locks every range during a move
    }
}
