//! The load generator: a few threads with many connections, each of which sends a batch and reads all replies before the next.
//!
//! It is used instead of `redis-benchmark` for three reasons. It shares the machine with the servers, so it must be cheap. Every
//! server, including the echo and etcd, must see the same client. And every reply is checked.
//!
//! The loop is closed, so slower replies lower the rate. Latency runs from the write of a batch to each of its replies.

mod connection;
pub(super) mod etcd;
pub(super) mod order;
pub(super) mod protocol;
pub(super) mod template;
mod thread;

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::machine::{self, Cores};
use super::servers::{Cpu, Peer};
use order::Order;
use protocol::Dialect;
use thread::Thread;

/// Where connections go, and what is said there.
#[derive(Clone, Debug)]
pub(super) struct Aim {
    /// `host:port`.
    pub(super) door: String,
    /// Its commands.
    pub(super) order: Order,
}

/// A load.
#[derive(Clone, Debug)]
pub(super) struct Load {
    /// Connections are dealt out among these.
    pub(super) aims: Vec<Aim>,
    pub(super) dialect: Dialect,
    pub(super) connections: usize,
    /// So many commands are a batch.
    pub(super) pipeline: usize,
    /// A connection more, which asks once a millisecond.
    pub(super) probe: Option<Probe>,
}

/// Asks one command a thousand times a second, beside the load; or alone, where that has no connections.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) door: String,
    pub(super) dialect: Dialect,
    pub(super) order: Order,
}

/// For how long.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    /// Not counted.
    pub(super) warm_up: Duration,
    pub(super) measured: Duration,
}

/// What has been seen of a load.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// Completed in the time that was measured.
    pub(super) commands: u64,
    pub(super) elapsed: Duration,
    /// Of the servers' processes together.
    pub(super) server_cpu: Duration,
    pub(super) client_cpu: Duration,
    pub(super) latency: Histogram<u64>,
    pub(super) probe: Histogram<u64>,
    /// The longest wait within each thousand commands, in nanoseconds: one thread's after the other's.
    pub(super) longest: Vec<u64>,
}

/// When a run ends.
#[derive(Clone, Copy)]
enum Until<'a> {
    Over(Span),
    /// All commands of all orders were answered.
    Answered,
    /// This is no longer true.
    Stopped(&'a AtomicBool),
}

/// Which part of a run it is; all threads look.
struct Phase(AtomicU8);

const WARM_UP: u8 = 0;
const MEASURED: u8 = 1;
const OVER: u8 = 2;

impl Phase {
    fn now(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Load {
    /// A load on the first address of `peer`.
    pub(super) fn at(peer: &Peer, order: Order, dialect: Dialect, pipeline: usize, connections: usize) -> Self {
        Self { aims: vec![Aim { door: peer.doors[0].clone(), order }], dialect, connections, pipeline, probe: None }
    }

    /// Runs for a span of time, beside the servers whose time is counted.
    pub(super) fn run(&self, span: Span, servers: &Cpu, cores: &Cores) -> Result<Seen, String> {
        self.play(Until::Over(span), servers, cores)
    }

    /// Runs for as long as this is true; the first moments count, too.
    pub(super) fn run_while(&self, going: &AtomicBool, servers: &Cpu, cores: &Cores) -> Result<Seen, String> {
        self.play(Until::Stopped(going), servers, cores)
    }

    /// Runs until all commands of all orders were answered; fails where it ends with fewer.
    pub(super) fn run_through(&self, servers: &Cpu, cores: &Cores) -> Result<Seen, String> {
        let all: usize = self.aims.iter().map(|aim| aim.order.len()).sum();
        let seen = self.play(Until::Answered, servers, cores)?;
        if seen.commands != all as u64 {
            return Err(format!("{}: {} of {all} commands were answered", self.aims[0].door, seen.commands));
        }
        Ok(seen)
    }

    fn play(&self, until: Until<'_>, servers: &Cpu, cores: &Cores) -> Result<Seen, String> {
        let threads = cores.client.len().min(self.connections).max(1);
        let phase = Phase(AtomicU8::new(if matches!(until, Until::Over(_)) { WARM_UP } else { MEASURED }));
        let (ready, go) = (Barrier::new(threads + 1), Barrier::new(threads + 1));
        std::thread::scope(|scope| {
            let start = |place: usize| {
                let (phase, ready, go) = (&phase, &ready, &go);
                scope.spawn(move || {
                    // Connecting is not measured, and no thread begins before the others.
                    let thread = machine::pin(&cores.client).and_then(|()| Thread::new(self, place, threads));
                    ready.wait();
                    go.wait();
                    thread?.play(phase)
                })
            };
            let workers: Vec<_> = (0..threads).map(start).collect();
            ready.wait();
            let counters = || servers.spent().map(|spent| (Instant::now(), spent, machine::own_cpu()));
            // Without a warm-up every command counts, so the counters are read before the first one is sent.
            let mut start = counters();
            go.wait();
            let ended = || workers.iter().any(std::thread::ScopedJoinHandle::is_finished);
            if let Until::Over(span) = until {
                pass(span.warm_up, ended);
                phase.0.store(MEASURED, Ordering::Relaxed);
                start = counters();
            }
            let (began, before, mine) = start?;
            match until {
                Until::Over(span) => pass(span.measured, ended),
                Until::Stopped(going) => pass(Duration::MAX, || ended() || !going.load(Ordering::Relaxed)),
                Until::Answered => {
                    pass(Duration::MAX, || workers.iter().all(std::thread::ScopedJoinHandle::is_finished))
                }
            }
            // One that has failed is seen below.
            let (elapsed, after, mine) = (began.elapsed(), servers.spent()?, machine::own_cpu().saturating_sub(mine));
            phase.0.store(OVER, Ordering::Relaxed);
            let mut seen = Seen {
                commands: 0,
                elapsed,
                server_cpu: after.saturating_sub(before),
                client_cpu: mine,
                latency: thread::histogram(),
                probe: thread::histogram(),
                longest: Vec::new(),
            };
            for worker in workers {
                let part = worker.join().map_err(|_| "a load thread panicked".to_owned())??;
                seen.commands += part.commands;
                seen.longest.extend(part.longest);
                seen.latency.add(&part.latency).expect("of one form");
                seen.probe.add(&part.probe).expect("of one form");
            }
            Ok(seen)
        })
    }
}

/// Lets time pass, unless it is over before.
fn pass(span: Duration, over: impl Fn() -> bool) {
    let began = Instant::now();
    while !over() && began.elapsed() < span {
        std::thread::sleep(Duration::from_millis(5).min(span.saturating_sub(began.elapsed()))); // between looks
    }
}
