//! Times a command from its dispatch to its reply, and a write on this worker's store until it is replicated.
//!
//! A command that is dispatched again restarts, so it is counted once. The time in which a command is blocked does not count.
//!
//! Pipelined commands wait together, so the slow log has to guess which caused the wait. Each expensive command is charged its whole
//! wait. A cheap one is charged only if all are cheap, and only the time since the reply before it.

use std::cell::RefCell;

use bytes::Bytes;
use keyval_dispatch::connection::awaits_earlier_commands;
use keyval_dispatch::statistics::{Excerpt, Outcome, ReplyKind, request_bytes};
use keyval_dispatch::{Spec, Work};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::Report;
use keyval_messages::response::code_of;
use keyval_pipeline::{Batch, Known};
use keyval_store::direct::DirectTransaction;
use keyval_types::Instant;

use super::exec::{EXEC_REQUEST_BYTES, Queued};
use super::{Measurement, Statistics, Summary, nanos_between};
use crate::actors::client::router::Coordinated;
use crate::actors::client::session::Session;
use crate::actors::client::session::actor::{Context, Handles};
use crate::actors::client::session::monitor;
use crate::actors::client::session::scripting::Suspension;
use crate::actors::store::meter::Metered;

/// A thread keeps this many unused [`InFlight`], unless their excerpts took more than [`MAX_SPARE_BYTES`].
const MAX_SPARES: usize = 128;
const MAX_SPARE_BYTES: usize = 64 << 10;

thread_local! {
    /// Unused `InFlight` records, pooled so that an idle connection holds none and a busy one allocates none.
    #[expect(clippy::vec_box, reason = "the boxes themselves are reused")]
    static SPARES: RefCell<Vec<Box<InFlight>>> = const { RefCell::new(Vec::new()) };
}

/// A session's commands that have started and have no reply yet.
#[derive(Default)]
pub struct InFlight {
    /// The command that is being dispatched, or that the session is suspended for.
    current: Option<Current>,
    /// The commands that wait in the session's batch for their replies.
    waiting: Vec<Command>,
    excerpts: Vec<u8>,
    /// When the session finished sending off the commands in `waiting`. `None` until then.
    submitted: Option<Instant>,
    /// When a command in `waiting` last got its reply.
    last_reply: Instant,
}

struct Command {
    metered: Metered,
    request_bytes: usize,
    excerpt: Excerpt,
    place: u32,
    /// When the command's timer was last started. `None` while the timer is stopped, as for a blocked or queued command.
    started: Option<Instant>,
    /// The nanoseconds that the command took before it began to wait for its reply, or before its timer was last stopped.
    own_ns: u64,
    /// For `EXEC`, the commands of the transaction.
    queued: Option<Box<[Queued]>>,
    /// The coordinator's statistics, if the command ran as a cross-range transaction.
    report: Option<Box<Report>>,
}

struct Current {
    command: Command,
    /// The command waits by design, as `WAIT` and `MESH FOLLOW` do, so its waiting time is not counted.
    is_open_ended: bool,
    /// The command is only being queued after `MULTI`. It is counted when `EXEC` runs it.
    is_queued: bool,
    is_refused: bool,
    /// The command's `MONITOR` lines, until they are sent.
    lines: Vec<Bytes>,
}

impl Statistics {
    #[inline]
    fn in_flight(&mut self) -> &mut InFlight {
        self.in_flight.get_or_insert_with(|| SPARES.with_borrow_mut(Vec::pop).unwrap_or_default())
    }

    /// Keeps `in_flight` in the session if it still tracks commands, and otherwise returns it to the thread's pool.
    fn keep_in_flight(&mut self, mut in_flight: Box<InFlight>) {
        if in_flight.current.is_some() || !in_flight.waiting.is_empty() {
            self.in_flight = Some(in_flight);
        } else if in_flight.excerpts.capacity() <= MAX_SPARE_BYTES {
            in_flight.excerpts.clear();
            SPARES.with_borrow_mut(|spares| spares.extend((spares.len() < MAX_SPARES).then_some(in_flight)));
        }
    }

    /// Starts timing a write that has run on this worker's store for `own_ns`, and now waits for replication.
    #[inline]
    pub(super) fn track_write(
        &mut self,
        (metered, arguments, request_bytes): (Metered, &[&[u8]], usize),
        place: u32,
        started: Instant,
        own_ns: u64,
    ) {
        let in_flight = self.in_flight();
        let (excerpt, started) = (Excerpt::new(arguments, &mut in_flight.excerpts), Some(started));
        in_flight.waiting.push(Command {
            metered,
            request_bytes,
            excerpt,
            place,
            started,
            own_ns,
            queued: None,
            report: None,
        });
        in_flight.submitted = None;
    }

    /// Starts timing a transaction that has run whole on this worker's store, and whose reply will arrive at `place`.
    pub fn await_direct_exec(
        &mut self,
        transaction: DirectTransaction<'_>,
        place: u32,
        (started, ended): (Instant, Instant),
    ) {
        let metered = self.count_direct_multi();
        self.in_flight();
        let in_flight = self.in_flight.as_deref_mut().expect("it was just made");
        let command = Command {
            metered,
            request_bytes: EXEC_REQUEST_BYTES,
            excerpt: Excerpt::new(&["EXEC"], &mut in_flight.excerpts),
            place,
            started: Some(started),
            own_ns: nanos_between(started, ended),
            queued: Some(Queued::of_direct(transaction, &self.worker, &mut in_flight.excerpts)),
            report: None,
        };
        in_flight.waiting.push(command);
        in_flight.submitted = None;
    }

    /// Marks the command being dispatched as refused, so that it is counted as rejected rather than failed.
    pub fn note_refusal(&mut self) {
        self.current().into_iter().for_each(|current| current.is_refused = true);
    }

    /// Stops the current command's timer while the command is blocked, and restarts it afterwards.
    pub fn note_blocked(&mut self, is_blocked: bool) {
        let now = self.node.environment.instant();
        let Some(Current { command, .. }) = self.current() else { return };
        command.own_ns += command.started.map_or(0, |started| nanos_between(started, now));
        command.started = (!is_blocked).then_some(now);
    }

    fn current(&mut self) -> Option<&mut Current> {
        self.in_flight.as_mut()?.current.as_mut()
    }

    /// Goes on timing the current command, which now waits in the batch.
    fn await_current(&mut self) {
        let Some(mut current) = self.in_flight().current.take() else { return };
        self.show_to_monitors(&current.lines);
        if current.is_open_ended {
            let started = current.command.started.take();
            current.command.own_ns = started.map_or(0, |it| nanos_between(it, self.node.environment.instant()));
        }
        let in_flight = self.in_flight();
        in_flight.waiting.push(current.command);
        in_flight.submitted = None;
    }

    #[inline]
    fn show_to_monitors(&self, lines: &[Bytes]) {
        lines.iter().for_each(|line| self.node.pubsub.show_command(line));
    }

    /// Stops timing the current command without counting it, because it will be dispatched again.
    pub fn forget_command(&mut self) {
        let Some(mut in_flight) = self.in_flight.take() else { return };
        in_flight.current = None;
        self.keep_in_flight(in_flight);
    }

    /// Counts the command being dispatched, if any. `reply` is `None` if the command has no reply, or if the reply is dropped.
    #[inline]
    pub fn end_command(&mut self, reply: Option<&Reply>) {
        if let Some(current) = self.in_flight.as_mut().and_then(|in_flight| in_flight.current.take())
            && let Some(in_flight) = self.in_flight.take()
        {
            self.record_current(current, reply, &in_flight.excerpts);
            self.keep_in_flight(in_flight);
        }
    }

    fn record_current(&self, current: Current, reply: Option<&Reply>, excerpts: &[u8]) {
        let Current { command, is_queued, is_refused, lines, .. } = current;
        let nanos = command.own_ns + command.started.map_or(0, |it| nanos_between(it, self.node.environment.instant()));
        let outcome = reply.map_or(ReplyKind::Success, ReplyKind::of).outcome(command.metered.id, nanos);
        if is_refused || outcome == Outcome::Rejected || is_queued && outcome == Outcome::Failed {
            self.sample_failure(reply.map_or(ReplyKind::Refusal, ReplyKind::of), &|| {
                command.excerpt.to_logged(excerpts)
            });
            return self.worker.activity().count(command.metered.id, Outcome::Rejected, 1, 0);
        }
        if is_queued {
            return;
        }
        // If `EXEC` was aborted, its queued commands have not run, so `MONITOR` shows only the last line, that of `EXEC`.
        let is_aborted = command.queued.is_some() && !matches!(reply, Some(Reply::Array(_)));
        self.show_to_monitors(&lines[if is_aborted { lines.len().saturating_sub(1) } else { 0 }..]);
        self.record_command(&command, reply.map_or(Known::Encoded(0), Known::Value), (nanos, nanos), excerpts);
    }

    /// Records when the waiting commands were sent off. The slow log charges their wait only from here, because the time before was
    /// spent on dispatching later commands of the pipeline.
    #[inline]
    pub fn note_submitted(&mut self, clock: impl FnOnce() -> Instant) {
        if let Some(in_flight) = self.in_flight.as_mut().filter(|it| it.submitted.is_none() && !it.waiting.is_empty()) {
            in_flight.last_reply = *in_flight.submitted.insert(clock());
        }
    }

    /// Counts the waiting commands whose replies have arrived. Call it before writing the replies, which removes them from the batch.
    #[inline]
    pub fn record_replies(&mut self, batch: &Batch) {
        if let Some(mut in_flight) = self.in_flight.take() {
            self.record_waiting(&mut in_flight, |place| batch.known_at(place));
            self.keep_in_flight(in_flight);
        }
    }

    /// Counts the commands of a connection that has closed before their replies.
    pub fn record_abandoned(&mut self, batch: &Batch) {
        self.end_command(None);
        if let Some(mut in_flight) = self.in_flight.take() {
            self.record_waiting(&mut in_flight, |place| batch.known_at(place).or(Some(Known::Encoded(0))));
        }
    }

    fn record_waiting<'a>(&self, in_flight: &mut InFlight, reply_at: impl Fn(u32) -> Option<Known<'a>>) {
        let InFlight { waiting, excerpts, submitted, last_reply, .. } = in_flight;
        let (are_all_cheap, mut clock) = (waiting.iter().all(|command| command.metered.is_cheap), None);
        waiting.retain(|command| {
            let Some(reply) = reply_at(command.place) else { return true };
            let now = *clock.get_or_insert_with(|| self.node.environment.instant());
            let previous_reply = std::mem::replace(last_reply, now);
            let times = command.started.map_or((command.own_ns, command.own_ns), |started| {
                let blamed_since = match submitted {
                    Some(submitted) if !command.metered.is_cheap => *submitted,
                    Some(_) if are_all_cheap => previous_reply,
                    _ => now,
                };
                (nanos_between(started, now), command.own_ns + nanos_between(blamed_since, now))
            });
            self.record_command(command, reply, times, excerpts);
            false
        });
    }

    #[inline]
    fn record_command(&self, command: &Command, reply: Known<'_>, (latency_ns, blame_ns): (u64, u64), excerpts: &[u8]) {
        let blame_ns = match (&command.queued, reply) {
            (Some(queued), Known::Value(Reply::Array(replies))) => {
                // A cross-range transaction is slow as a whole, so the log shows its `EXEC`.
                let shared_ns = Some(blame_ns).filter(|_| command.report.is_none());
                let (sizes, logged) =
                    (queued.iter().map(Queued::sized), |index: usize| queued[index].to_logged(excerpts));
                self.record_queued(sizes, replies, (latency_ns, shared_ns), logged)
                    .or(command.report.as_ref().map(|_| blame_ns))
            }
            (Some(_), Known::Value(reply)) if code_of(reply) == Some("EXECABORT") => None,
            _ => Some(blame_ns),
        };
        let reply = match reply {
            Known::Value(reply) => Summary::of(reply),
            Known::Encoded(bytes) => Summary::encoded(bytes),
        };
        let measurement =
            Measurement { command: command.metered, request_bytes: command.request_bytes, reply, latency_ns, blame_ns };
        self.record(measurement, || {
            let mut arguments = command.excerpt.to_logged(excerpts);
            if let Some(report) = &command.report {
                arguments.extend(command.queued.iter().flatten().take(1).flat_map(|first| first.to_logged(excerpts)));
                arguments.push(describe(report));
            }
            arguments
        });
    }
}

impl Session {
    /// Starts timing a command. Call it just before the command is dispatched.
    pub(in super::super) fn begin_command(&mut self, spec: &'static Spec, arguments: &[Bytes]) {
        // The node's own work, such as a backup, is no client's command.
        if self.core.client.is_internal() {
            return;
        }
        let is_exec = spec.name == "exec";
        let is_queued = self.transaction.queues(spec) && !is_exec && spec.name != "discard";
        let lines = if is_queued { Vec::new() } else { monitor::lines(&self.core, &self.transaction, spec, arguments) };
        let excerpts = &mut self.core.statistics.in_flight().excerpts;
        let command = Command {
            metered: self.core.worker.metered(spec, arguments.len()),
            request_bytes: request_bytes(arguments),
            excerpt: Excerpt::new(arguments, excerpts),
            place: self.core.pipeline.batch.next_place(),
            started: (!is_queued).then(|| self.core.node.environment.instant()),
            own_ns: 0,
            queued: is_exec.then(|| Queued::all(&self.transaction, &self.core.worker, excerpts)),
            report: None,
        };
        let is_open_ended = matches!(spec.work, Work::Mesh | Work::Head(_)) || awaits_earlier_commands(spec);
        self.core.statistics.in_flight().current =
            Some(Current { command, is_open_ended, is_queued, is_refused: false, lines });
    }

    /// Updates the statistics after a command has been dispatched: counts it if it has finished, or keeps timing it while it waits.
    pub(in super::super) fn after_dispatch(&mut self) {
        let statistics = &mut self.core.statistics;
        let Some(place) = statistics.current().map(|current| current.command.place) else { return };
        match self.core.suspension {
            Suspension::None if self.core.pipeline.batch.next_place() > place => statistics.await_current(),
            Suspension::None => statistics.end_command(None),
            Suspension::AfterBatch(_) => statistics.forget_command(),
            Suspension::Waiting if self.blocking.is_blocked() => {
                let lines = statistics.current().map(|current| std::mem::take(&mut current.lines));
                statistics.show_to_monitors(&lines.unwrap_or_default());
            }
            Suspension::Waiting => {}
        }
    }
}

/// Formats a cross-range transaction's statistics, which are appended to its slow log entry as an extra argument.
fn describe(Report { ranges, restarts, waits, waited, .. }: &Report) -> Bytes {
    format!("(cross-range: ranges={ranges} restarts={restarts} lock_waits={waits} waited_us={})", waited.as_micros())
        .into()
}

impl Handles<Coordinated> for Session {
    fn handle(&mut self, Coordinated(place, report): Coordinated, _: &mut Context) {
        let place = self.core.pipeline.batch.command_of(place);
        let mut waiting = self.core.statistics.in_flight.iter_mut().flat_map(|in_flight| &mut in_flight.waiting);
        if let Some(command) = waiting.find(|command| Some(command.place) == place) {
            command.report = Some(Box::new(report));
        }
    }
}
