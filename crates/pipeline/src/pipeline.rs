//! The commands of one connection that have started and are not answered yet.

use std::time::Duration;

use bytes::BytesMut;
use keyval_dispatch::{Planning, errors};
use keyval_engine::commands::DataCommand;
use keyval_messages::batch::MAX_BATCH_COMMANDS;
use keyval_messages::client::CommandArgsVec;
use keyval_messages::request::{Outcome, RangeRequest};
use keyval_store::direct::{ClientOptions, ParsedCommand};
use keyval_store::router::raw::RawCommands;
use keyval_store::store::{PREFETCH_GROUP, Store};
use keyval_types::{Instant, Now};

use crate::batch::Batch;
use crate::direct_writes::DirectWrites;
use crate::host::Host;
use crate::order::Ordering;
use crate::start::Start;
use crate::worker::WorkerState;

/// No more commands are executed while this much output waits.
pub const MAX_UNREAD_BYTES: usize = 256 << 10;

/// The commands of one connection that have started and are not answered yet. They all come from one read: the driver starts no
/// others until [`Pipeline::is_done`].
#[derive(Debug)]
pub struct Pipeline {
    /// The replies in command order, and the commands for the router.
    pub batch: Batch,
    writes: DirectWrites,
}

/// The progress through the commands of one read.
#[derive(Debug)]
pub struct Turn {
    /// The current time, taken after the input arrived.
    pub now: Now,
    /// How many commands have been started.
    pub commands: usize,
    /// The name of the last command that has started from its raw bytes. Empty if there is none.
    pub last_command: &'static str,
    /// The id under which the store reports the outcomes of the direct writes, once replicated.
    pub ticket: u64,
    /// How many commands to parse ahead. It shrinks when one does not start, so that little parsing is wasted.
    pub(crate) lookahead: usize,
}

impl Turn {
    /// A turn in which no command has started.
    #[inline]
    pub fn new(now: Now, ticket: u64) -> Self {
        Self { now, commands: 0, last_command: "", ticket, lookahead: PREFETCH_GROUP }
    }
}

/// What a pipeline borrows while it starts commands.
#[derive(Debug)]
pub struct Context<'a, H> {
    /// The store of the connection's worker.
    pub store: &'a mut Store,
    /// What the worker's pipelines share.
    pub worker: &'a mut WorkerState,
    /// The state of the connection.
    pub client: ClientOptions,
    /// The replies that are ready for the client.
    pub output: &'a mut BytesMut,
    /// The owner of the pipeline.
    pub host: &'a mut H,
}

/// What the driver must do for a pipeline.
#[derive(Debug)]
pub enum PipelineStep {
    /// Name the session in these commands, and submit them to the router. They come back to
    /// [`Batch::answer_queued`].
    Queue(Box<RawCommands>),
    /// Count a raw command that was refused behind a failure. The router never gets it.
    Refused {
        /// The entry in the command table.
        command: &'static DataCommand,
        /// The number of arguments, counting the name.
        arguments: u16,
    },
    /// Submit requests to the router. Their replies go to [`Batch::answer`].
    Submit(Vec<RangeRequest>),
    /// Call [`Pipeline::replan`] after this pause, because a head has other key groups than those that planned a command.
    Replan(Duration),
    /// Dispatch this blocking command again, once the batch is done. Its direct pop was lost, and has no reply.
    Block(Box<CommandArgsVec>),
}

impl Pipeline {
    /// The pipeline of a new connection.
    pub fn new(ordering: Ordering) -> Self {
        Self { batch: Batch::new(ordering), writes: DirectWrites::default() }
    }

    /// Changes the ordering, unless commands are unfinished. While `is_throttled`, only one command
    /// at a time may wait. Call it before each turn.
    #[inline]
    pub fn begin_turn(&mut self, ordering: Ordering, is_throttled: bool) {
        self.batch.is_throttled = is_throttled;
        if self.is_done() {
            self.batch.stages.ordering = ordering;
        }
    }

    /// Whether all replies are in the output.
    #[inline]
    pub fn is_done(&self) -> bool {
        self.batch.is_done()
    }

    /// Whether a direct write waits for replication.
    #[inline]
    pub fn has_direct_writes(&self) -> bool {
        self.writes.waiting > 0
    }

    /// Whether the store or the router has yet to answer a command.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.has_direct_writes() || self.batch.has_queued() || self.batch.has_requests()
    }

    /// Starts the commands at the front of `input` that can run from their raw bytes, here or elsewhere. Returns their length in
    /// bytes. The driver must parse the next command itself.
    #[inline]
    pub fn start<H: Host>(&mut self, input: &[u8], turn: &mut Turn, context: &mut Context<'_, H>) -> usize {
        if self.batch.is_sealed() {
            return 0;
        }
        Start { batch: &mut self.batch, writes: &mut self.writes, turn, context }.all(input)
    }

    /// Like [`Pipeline::start`], for one command. It must have been parsed for the same client, under
    /// the dictionary that the store still has.
    #[inline]
    pub fn start_parsed<H: Host>(
        &mut self,
        command: ParsedCommand<'_>,
        turn: &mut Turn,
        context: &mut Context<'_, H>,
    ) -> usize {
        let mut consumed = 0;
        let mut start = Start { batch: &mut self.batch, writes: &mut self.writes, turn, context };
        start.group(std::iter::once(command), &mut consumed);
        consumed
    }

    /// Takes the outcome of a direct write.
    #[inline]
    pub fn on_outcome(&mut self, place: u32, outcome: Outcome) {
        self.writes.waiting = self.writes.waiting.checked_sub(1).expect("every direct write has one outcome");
        let reply = match outcome {
            Outcome::Replied(reply) => reply,
            Outcome::Rejected(rejection) => rejection.error(),
            // The head has applied the write, so no other outcome says that it is lost for good.
            Outcome::Uncertain | Outcome::NotApplied(_) if self.writes.note_lost(place) => return,
            Outcome::Uncertain | Outcome::NotApplied(_) => errors::uncertain(),
        };
        self.batch.answer_later(place as usize, reply);
    }

    /// What the driver must do next. None while the pipeline waits, or is done. `clock` is read only if the time matters.
    #[inline]
    pub fn next_step(&mut self, clock: impl Fn() -> Instant, worker: &mut WorkerState) -> Option<PipelineStep> {
        self.writes.finish(worker, |lost| self.batch.resend(lost));
        if let Some(step) = self.batch.take_queued(self.writes.waiting > 0, clock) {
            return Some(step);
        }
        if self.has_direct_writes() || self.batch.has_queued() {
            return None;
        }
        self.writes.release(worker);
        if let Some(arguments) = self.batch.pop.take_unserved() {
            return Some(PipelineStep::Block(arguments));
        }
        match self.batch.take_requests() {
            Some(requests) => Some(PipelineStep::Submit(requests)),
            None => self.batch.take_pause().map(PipelineStep::Replan),
        }
    }

    /// Repeats the command of a [`PipelineStep::Replan`]. It is the only unanswered one, so the planner should have the newest key groups.
    pub fn replan(&mut self, planning: Planning<'_>, now: Instant, worker: &WorkerState) {
        self.batch.replan(planning, now, worker.config.park);
    }

    /// Whether the driver may parse and add one more command, as far as the size of the batch goes.
    #[inline]
    pub fn has_room_for_request(&self, output: &BytesMut) -> bool {
        self.batch.requests() < MAX_BATCH_COMMANDS && self.batch.has_room_unless_sealed(output)
    }

    /// Fails every unanswered command because the node is shutting down: writes with `UNCERTAIN`, reads
    /// with `TRYAGAIN`.
    pub fn fail_unanswered(&mut self) {
        self.writes.give_up();
        self.batch.fail_unanswered();
    }

    /// Ends the pipeline of a connection that has closed, or that leaves this worker.
    pub fn close(&mut self, worker: &mut WorkerState) {
        self.writes.release(worker);
    }
}
