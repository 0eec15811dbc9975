//! The load generator: a few threads with many connections, each of which sends a batch and reads all replies before the next.
//!
//! It is used instead of `redis-benchmark` for three reasons. It shares the machine with the servers, so it must be cheap. Every
//! server, including the echo and etcd, must see the same client. And every reply is checked.
//!
//! The loop is closed, so slower replies lower the rate. Latency runs from the write of a batch to each of its replies.

mod connection;
pub(super) mod etcd;
pub(super) mod protocol;
pub(super) mod sequence;
pub(super) mod template;
mod thread;

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::machine::{self, Cores};
use super::servers::{Cpu, Peer};
use protocol::Codec;
use sequence::Sequence;
use thread::Thread;

/// A server address, and the commands to send there.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// `host:port`.
    pub(super) address: String,
    pub(super) sequence: Sequence,
}

/// A workload, and the connections that apply it.
#[derive(Clone, Debug)]
pub(super) struct Load {
    /// Connections are distributed evenly over these.
    pub(super) targets: Vec<Target>,
    pub(super) codec: Codec,
    pub(super) connections: usize,
    /// The number of commands in a batch.
    pub(super) pipeline: usize,
    /// An extra connection that samples latency.
    pub(super) probe: Option<Probe>,
}

/// Sends one command every millisecond, beside the load's other connections if it has any.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) address: String,
    pub(super) codec: Codec,
    pub(super) sequence: Sequence,
}

/// The durations of a timed run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    /// The time before the measurement starts.
    pub(super) warm_up: Duration,
    pub(super) measured: Duration,
}

/// What a run has measured.
#[derive(Clone, Debug)]
pub(super) struct Measurement {
    /// The commands completed during the measurement.
    pub(super) commands: u64,
    /// The commands completed during the whole run.
    pub(super) all_commands: u64,
    /// The commands that got an error reply during the whole run. They do not count as completed.
    pub(super) errors: u64,
    pub(super) elapsed: Duration,
    /// The CPU time of all server processes.
    pub(super) server_cpu: Duration,
    pub(super) client_cpu: Duration,
    /// The servers' user-space instructions per command, if they were counted.
    pub(super) instructions: Option<f64>,
    pub(super) latency: Histogram<u64>,
    pub(super) probe: Histogram<u64>,
    /// The longest wait in each thousand commands, in nanoseconds, concatenated over the threads.
    pub(super) longest: Vec<u64>,
}

impl Measurement {
    /// A measurement without commands.
    pub(super) fn new(elapsed: Duration, server_cpu: Duration) -> Self {
        Self {
            commands: 0,
            all_commands: 0,
            errors: 0,
            elapsed,
            server_cpu,
            client_cpu: Duration::ZERO,
            instructions: None,
            latency: thread::histogram(),
            probe: thread::histogram(),
            longest: Vec::new(),
        }
    }
}

/// When a run ends.
#[derive(Clone, Copy)]
enum Until<'a> {
    Over(Span),
    /// Every command of every sequence has its reply.
    Answered,
    /// This flag has become false.
    Stopped(&'a AtomicBool),
}

/// The phase of a run, shared by all its threads.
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
    pub(super) fn at(peer: &Peer, sequence: Sequence, codec: Codec, pipeline: usize, connections: usize) -> Self {
        Self {
            targets: vec![Target { address: peer.addresses[0].clone(), sequence }],
            codec,
            connections,
            pipeline,
            probe: None,
        }
    }

    /// Runs for a fixed time, and measures the CPU time of `servers`.
    pub(super) fn run(&self, span: Span, servers: &Cpu, cores: &Cores) -> Result<Measurement, String> {
        self.play(Until::Over(span), servers, cores)
    }

    /// Runs while the flag is true, without a warm-up.
    pub(super) fn run_while(&self, going: &AtomicBool, servers: &Cpu, cores: &Cores) -> Result<Measurement, String> {
        self.play(Until::Stopped(going), servers, cores)
    }

    /// Runs until every command has its reply, and fails if the run ends earlier.
    pub(super) fn run_through(&self, servers: &Cpu, cores: &Cores) -> Result<Measurement, String> {
        let all: usize = self.targets.iter().map(|target| target.sequence.len()).sum();
        let seen = self.play(Until::Answered, servers, cores)?;
        if seen.commands != all as u64 {
            return Err(format!("{}: {} of {all} commands were answered", self.targets[0].address, seen.commands));
        }
        Ok(seen)
    }

    fn play(&self, until: Until<'_>, servers: &Cpu, cores: &Cores) -> Result<Measurement, String> {
        let threads = cores.client.len().min(self.connections).max(1);
        let phase = Phase(AtomicU8::new(if matches!(until, Until::Over(_)) { WARM_UP } else { MEASURED }));
        let (ready, go) = (Barrier::new(threads + 1), Barrier::new(threads + 1));
        std::thread::scope(|scope| {
            let start = |place: usize| {
                let (phase, ready, go) = (&phase, &ready, &go);
                scope.spawn(move || {
                    // Connecting is not measured, and all threads start together.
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
            // A thread that has failed is reported below.
            let (elapsed, after, mine) = (began.elapsed(), servers.spent()?, machine::own_cpu().saturating_sub(mine));
            phase.0.store(OVER, Ordering::Relaxed);
            let mut seen = Measurement { client_cpu: mine, ..Measurement::new(elapsed, after.saturating_sub(before)) };
            for worker in workers {
                let part = worker.join().map_err(|_| "a load thread panicked".to_owned())??;
                seen.commands += part.commands;
                seen.all_commands += part.all_commands;
                seen.errors += part.errors;
                seen.longest.extend(part.longest);
                seen.latency.add(&part.latency).expect("of one form");
                seen.probe.add(&part.probe).expect("of one form");
            }
            Ok(seen)
        })
    }
}

/// Sleeps for `span`, or until `over` returns true.
fn pass(span: Duration, over: impl Fn() -> bool) {
    let began = Instant::now();
    while !over() && began.elapsed() < span {
        std::thread::sleep(Duration::from_millis(5).min(span.saturating_sub(began.elapsed()))); // polling interval
    }
}
