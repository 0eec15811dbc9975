//! Times the commands that run straight on this worker's store. To save clock reads, consecutive cheap commands are timed together
//! and each gets the average. Any other command is timed alone.

use keyval_dispatch::statistics::{CommandId, Excerpt, Outcome, ReplyKind};
use keyval_engine::commands::Call;
use keyval_store::store::PREFETCH_GROUP;
use keyval_types::Instant;
use smallvec::SmallVec;

use super::{Measurement, Statistics, Summary, nanos_between};
use crate::actors::store::meter::Metered;

type Arguments<'a> = &'a [&'a [u8]];

/// The commands that have run on this worker's store since the clock was last read. They are timed together.
pub struct Run<'a> {
    since: Instant,
    /// The cheap commands that have succeeded, and are not counted yet.
    calls: SmallVec<[(CommandId, Arguments<'a>); PREFETCH_GROUP]>,
    /// How many commands besides those in `calls` have run since `since`. The elapsed time is averaged over both.
    others: u64,
}

impl Run<'_> {
    #[inline]
    pub fn new(since: Instant) -> Self {
        Self { since, calls: SmallVec::new(), others: 0 }
    }
}

impl Statistics {
    /// Call before a command runs on this worker's store. An expensive one is timed alone, so the commands before it are counted now.
    #[inline(always)]
    pub fn begin_direct(&self, call: Call<'_>, run: &mut Run<'_>) -> Metered {
        let command = self.worker.metered(call.command, call.args.len());
        if !command.is_cheap {
            self.end_run(run);
        }
        command
    }

    /// Records a command that has run on this worker's store and replied at once.
    #[inline(always)]
    pub fn end_direct<'a>(
        &self,
        (command, call, request_bytes): (Metered, Call<'a>, usize),
        reply: Summary,
        run: &mut Run<'a>,
    ) {
        let is_plain =
            reply.kind == ReplyKind::Success && !self.node.activity.logs.is_large(request_bytes.max(reply.bytes));
        if command.is_cheap && is_plain {
            return run.calls.push((command.id, call.args.0));
        }
        run.others += 1;
        let nanos = self.read_clock(run);
        let measurement = Measurement { command, request_bytes, reply, latency_ns: nanos, blame_ns: Some(nanos) };
        self.record(measurement, || Excerpt::logged(call.args.0));
    }

    /// Records a write that has run on this worker's store, and whose reply will arrive at position `place` of the batch.
    #[inline(always)]
    pub fn await_direct(
        &mut self,
        (command, call, request_bytes): (Metered, Call<'_>, usize),
        place: u32,
        run: &mut Run<'_>,
    ) {
        let started = run.since;
        run.others += 1;
        let own_ns = if command.is_cheap { 0 } else { self.read_clock(run) };
        self.track_write((command, call.args.0, request_bytes), place, started, own_ns);
    }

    /// Counts the commands executed since the clock was last read, if any. Returns the latest clock reading.
    #[inline]
    pub fn end_run(&self, run: &mut Run<'_>) -> Instant {
        if !run.calls.is_empty() || run.others > 0 {
            self.read_clock(run);
        }
        run.since
    }

    /// Reads the clock, counts the commands executed since the last reading, and resets `run`. Returns their average nanoseconds.
    fn read_clock(&self, run: &mut Run<'_>) -> u64 {
        let now = self.node.environment.instant();
        let nanos = nanos_between(run.since, now) / (run.calls.len() as u64 + run.others);
        self.worker.activity().executions.note(run.since, now);
        for calls in run.calls.chunk_by(|one, next| one.0 == next.0) {
            self.count(calls[0].0, Outcome::Succeeded, calls.len() as u64, nanos);
        }
        if self.node.activity.logs.is_slow(nanos) {
            for (id, arguments) in &run.calls {
                let (command, reply) = (Metered { id: *id, is_cheap: true }, Summary::encoded(0));
                let measurement =
                    Measurement { command, request_bytes: 0, reply, latency_ns: nanos, blame_ns: Some(nanos) };
                self.log_command(measurement, Excerpt::logged(arguments));
            }
        }
        run.calls.clear();
        (run.since, run.others) = (now, 0);
        nanos
    }
}
