//! Runs clients on threads of their own while a test injects faults, and reports every reply that was not the expected one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use super::PATIENCE;
use crate::client::Client;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{connect, show};
use crate::support::background_threads::BackgroundThreads;

/// The most distinct failures that a test prints.
const MAX_REPORTED: usize = 30;

/// What went wrong in a round: error replies as they are, and a description of anything else.
pub type Failures = Vec<String>;

/// A client that repeats its work.
pub trait Worker: Send {
    /// After a failure the state of the client's keys is unknown, so it gets no further round.
    fn round(&mut self) -> Result<(), Failures>;
}

/// How far the clients have come.
pub struct Progress {
    rounds: Vec<AtomicUsize>,
    has_stopped: Vec<AtomicBool>,
}

impl Progress {
    /// Waits until each client has failed, or has completed a round that it began after this call.
    pub fn wait(&self) {
        let rounds = |client: usize| self.rounds[client].load(Ordering::Relaxed);
        let goals: Vec<usize> = (0..self.rounds.len()).map(|client| rounds(client) + 2).collect();
        until("every client completes a round", PATIENCE, || {
            let mut clients = goals.iter().zip(&self.has_stopped).enumerate();
            clients.all(|(client, (goal, has_stopped))| rounds(client) >= *goal || has_stopped.load(Ordering::Relaxed))
        });
    }
}

/// Keeps the workers busy before, during and after `faults`, and asserts that none fails.
pub fn run(workers: &mut [impl Worker], faults: impl FnOnce(&Progress)) {
    let progress = &Progress {
        rounds: workers.iter().map(|_| AtomicUsize::new(0)).collect(),
        has_stopped: workers.iter().map(|_| AtomicBool::new(false)).collect(),
    };
    let failures: Failures = thread::scope(|scope| {
        let (background, stop_signal) = BackgroundThreads::start();
        let mut threads = Vec::new();
        for (number, worker) in workers.iter_mut().enumerate() {
            let stop_signal = stop_signal.clone();
            threads.push(scope.spawn(move || {
                let mut result = Ok(());
                while result.is_ok() && !stop_signal.is_set() {
                    result = worker.round();
                    progress.rounds[number].fetch_add(1, Ordering::Relaxed);
                }
                progress.has_stopped[number].store(true, Ordering::Relaxed);
                result.err().unwrap_or_default()
            }));
        }
        progress.wait();
        faults(progress);
        progress.wait();
        drop(background);
        threads.into_iter().flat_map(|thread| thread.join().expect("no client panics")).collect()
    });
    assert_none(&failures);
}

/// Fails with the distinct failures and their counts, the most frequent first.
pub fn assert_none(failures: &[String]) {
    let mut counts = BTreeMap::<&str, usize>::new();
    for failure in failures {
        *counts.entry(failure).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let lines: Vec<_> = counts.iter().take(MAX_REPORTED).map(|(text, count)| format!("{count:>7} x {text}")).collect();
    assert!(failures.is_empty(), "{} failures, {} distinct:\n{}", failures.len(), counts.len(), lines.join("\n"));
}

/// A connection whose failures end a round instead of the test.
pub struct Connection(Client);

impl Connection {
    pub fn open(mesh: &Mesh, node: usize, database: usize) -> Self {
        keyval_os::limits::raise_open_file_limit();
        Self(connect(&mesh.nodes[node].client, database))
    }

    /// Sends the commands in one write, as RESP arrays, so that they can run from their raw bytes.
    pub fn send(&mut self, lines: &[String]) -> Result<(), Failures> {
        self.0.send_lines(lines).map_err(|error| vec![format!("cannot send: {error}")])
    }

    /// The next reply in one line. An error begins with `-`.
    pub fn receive(&mut self) -> Result<String, Failures> {
        self.0.reply().map(show).map_err(|error| vec![format!("no reply: {error}")])
    }

    pub fn ask(&mut self, line: String) -> Result<String, Failures> {
        self.send(&[line])?;
        self.receive()
    }

    /// Sends the commands as one pipeline, and compares each reply with the text beside its command.
    pub fn expect(&mut self, exchanges: Vec<(String, String)>) -> Result<(), Failures> {
        let (lines, expected): (Vec<String>, Vec<String>) = exchanges.into_iter().unzip();
        self.send(&lines)?;
        let mut failures = Vec::new();
        for (line, expected) in lines.iter().zip(expected) {
            let reply = self.receive().map_err(|silence| vec![format!("{line}: {}", silence.concat())])?;
            if reply != expected {
                failures.push(describe(line, &reply, &expected));
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(failures) }
    }
}

/// An error is named only with its command's name, so that equal errors are counted together.
pub fn describe(line: &str, reply: &str, expected: &str) -> String {
    match reply.strip_prefix('-') {
        Some(error) => format!("{}: {error}", line.split(' ').next().unwrap_or_default()),
        None => format!("{line}: {reply} instead of {expected}"),
    }
}
