//! Clients that move units between accounts whose total is zero.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::{PATIENCE, connect, pipeline, show, try_pipeline};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until};
use crate::support::background_threads::{BackgroundThreads, StopSignal};

pub const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];

/// The transfers so far.
#[derive(Default)]
pub struct Progress {
    acknowledged: AtomicUsize,
    failed: AtomicUsize,
}

impl Progress {
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::Relaxed)
    }

    pub fn failed(&self) -> usize {
        self.failed.load(Ordering::Relaxed)
    }

    pub fn wait_for_more(&self, count: usize) {
        let target = self.acknowledged() + count;
        until("more transfers", PATIENCE, || self.acknowledged() >= target);
    }
}

/// Runs `work` while one client for each of `nodes` transfers. A client ends early if its connection breaks.
pub fn during_transfers(mesh: &Mesh, nodes: &[usize], work: impl FnOnce(&Progress)) -> Progress {
    let progress = Progress::default();
    thread::scope(|scope| {
        let (_shift, stop_signal) = BackgroundThreads::start();
        for (number, node) in nodes.iter().enumerate() {
            let (client, stop_signal, progress) = (connect(mesh, *node), stop_signal.clone(), &progress);
            scope.spawn(move || transfer(client, number, &stop_signal, progress));
        }
        progress.wait_for_more(20);
        work(&progress);
    });
    progress
}

/// Neighbouring clients take their keys in opposite orders. `count` gets one unit for each transfer.
fn transfer(mut client: Client, number: usize, stop_signal: &StopSignal, progress: &Progress) {
    for round in (number / 2..).take_while(|_| !stop_signal.is_set()) {
        let [from, to] = [number % 2, 1 - number % 2].map(|offset| ACCOUNTS[(round + offset) % ACCOUNTS.len()]);
        let lines = match round % 3 {
            0 => format!(
                "EVAL \"redis.call('DECR',KEYS[1])redis.call('INCR',ARGV[1])return{{redis.call('INCR','count')}}\" 1 {from} {to}"
            ),
            _ => format!("MULTI;DECR {from};INCR {to};INCR count;EXEC"),
        };
        let Ok(replies) = try_pipeline(&mut client, &lines) else { return };
        match replies[..] {
            [Reply::Array(_)] => progress.acknowledged.fetch_add(1, Ordering::Relaxed),
            _ => {
                eprintln!("{lines}: {replies:?}");
                progress.failed.fetch_add(1, Ordering::Relaxed)
            }
        };
    }
}

/// Asserts that the total is zero, and returns the number of applied transfers.
#[track_caller]
pub fn audit(mesh: &Mesh, node: usize) -> usize {
    let replies = try_pipeline(&mut connect(mesh, node), "MULTI;MGET a b c d;INCRBY count 0;EXEC").expect("replies");
    let text = show(&replies).replace(['[', ']'], "");
    let numbers: Vec<i64> =
        text.split(' ').map(|word| word.parse().unwrap_or_else(|_| panic!("{replies:?}"))).collect();
    assert_eq!(numbers[..ACCOUNTS.len()].iter().sum::<i64>(), 0, "{text}");
    numbers[ACCOUNTS.len()] as usize
}

/// Waits until a transaction can write every account.
pub fn until_unlocked(mesh: &Mesh, node: usize) {
    let (mut client, lines) =
        (connect(mesh, node), "MULTI;INCRBY a 0;INCRBY b 0;INCRBY c 0;INCRBY d 0;INCRBY count 0;EXEC");
    until("the accounts are unlocked", PATIENCE, || pipeline(&mut client, lines).starts_with('['));
}
