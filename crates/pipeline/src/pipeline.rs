//! The commands of one connection that have started and are not answered yet.

use std::time::Duration;

use bytes::BytesMut;
use keyval_commands::{Planner, Reach, errors};
use keyval_machines::store::{PREFETCH_GROUP, Store};
use keyval_messages::forwarding::MAX_BATCH_COMMANDS;
use keyval_messages::request::{Outcome, RangeRequest};
use keyval_types::{Instant, Now};

use crate::batch::Batch;
use crate::bundle::Bundle;
use crate::direct::Direct;
use crate::host::{Client, Host};
use crate::order::Ordering;
use crate::resending::{DirectWrites, Hold};
use crate::round::{self, Progress, Replies, Round};
use crate::routes::Destination;
use crate::worker::WorkerState;

/// No more commands are executed while this much output waits.
pub const MAX_UNREAD_BYTES: usize = 256 << 10;

/// How long another worker may take to return a bundle, on top of the store's write timeout.
const GRACE: Duration = Duration::from_secs(1);

/// The commands of one connection that have started and are not answered yet. They all come from one read: the driver starts no
/// others until [`Pipeline::is_done`].
#[derive(Debug)]
pub struct Pipeline {
    /// The replies in command order, and the requests for the router.
    pub batch: Batch,
    /// The commands that are bundled. Their replies follow those of `batch`.
    round: Option<Box<Round>>,
    /// Counts the rounds, so that a late reply to an earlier one is ignored.
    rounds: u32,
    direct: Option<Box<DirectWrites>>,
    hold: Hold,
}

/// The progress through the commands of one read.
#[derive(Debug)]
pub struct Turn {
    /// The current time, taken after the input arrived.
    pub now: Now,
    /// How many commands have been started.
    pub commands: usize,
    /// The name of the last command that [`Pipeline::start`] has started. Empty if there is none.
    pub last_command: &'static str,
    /// The id under which the store reports the outcomes of the direct writes, once replicated.
    pub ticket: u64,
    /// How many outcomes the store will report.
    pub waiting_writes: usize,
    /// The input is one command whose key is in the CPU cache already.
    pub is_prefetched: bool,
    /// How many bytes of replies the last read had, as an estimate for this one.
    pub expected_reply_bytes: usize,
    /// How many commands to parse ahead and prefetch keys for. It shrinks when the store declines one, so that little parsing is wasted.
    pub(crate) lookahead: usize,
    /// No commands are bundled until `commands` reaches this number, because an attempt found too few to bundle.
    pub(crate) unbundled_until: usize,
}

impl Turn {
    /// A turn in which no command has started.
    #[inline]
    pub fn new(now: Now, ticket: u64) -> Self {
        Self {
            now,
            commands: 0,
            last_command: "",
            ticket,
            waiting_writes: 0,
            is_prefetched: false,
            expected_reply_bytes: 0,
            lookahead: PREFETCH_GROUP,
            unbundled_until: 0,
        }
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
    pub client: Client,
    /// The replies that are ready for the client.
    pub output: &'a mut BytesMut,
    /// The owner of the pipeline.
    pub host: &'a mut H,
}

/// What the driver must do for a pipeline.
#[derive(Debug)]
pub enum Step {
    /// Execute a bundle on a worker, possibly this one, or forward it to a node. It then goes to [`Pipeline::on_bundle`].
    Send(Destination, Bundle),
    /// Take all replies of the bundled commands, and dispatch those that come back instead.
    Unpack(Replies),
    /// Submit requests to the router. Their replies go to [`Batch::answer`].
    Submit(Vec<RangeRequest>),
    /// Call [`Pipeline::replan`] after this pause, because a head has other key groups than those that planned a command.
    Replan(Duration),
}

impl Pipeline {
    /// The pipeline of a new connection.
    pub fn new(ordering: Ordering) -> Self {
        Self { batch: Batch::new(ordering), round: None, rounds: 0, direct: None, hold: Hold::default() }
    }

    /// Changes the ordering, unless commands are unfinished. Call it before each turn.
    #[inline]
    pub fn set_ordering(&mut self, ordering: Ordering) {
        if self.is_done() {
            self.batch.set_ordering(ordering);
        }
    }

    /// Whether all replies are in the output.
    #[inline]
    pub fn is_done(&self) -> bool {
        self.batch.is_done() && self.round.is_none()
    }

    /// Whether commands are bundled. No others may start until those are unpacked.
    #[inline]
    pub fn has_round(&self) -> bool {
        self.round.is_some()
    }

    /// Starts the commands at the front of `input` that can run from their raw bytes, here or elsewhere. Returns their length in
    /// bytes. The driver must parse the next command itself, unless [`Pipeline::has_round`].
    #[inline]
    pub fn start<H: Host>(&mut self, input: &[u8], turn: &mut Turn, context: &mut Context<'_, H>) -> usize {
        if self.batch.is_sealed() || self.round.is_some() {
            return 0;
        }
        let mut consumed = 0;
        if !context.worker.is_command_elsewhere(context.store, context.client, input) {
            let (batch, writes, hold) = (&mut self.batch, &mut self.direct, &mut self.hold);
            consumed = Direct { batch, writes, hold, turn, context }.execute(input);
        }
        let may_bundle = consumed < input.len() && turn.commands >= turn.unbundled_until;
        if may_bundle
            && self.batch.has_room(context.output)
            && let Some(round) = round::assemble(&input[consumed..], &self.batch, turn, context)
        {
            consumed += round.input_bytes();
            (self.round, self.rounds) = (Some(round), self.rounds.wrapping_add(1));
        }
        consumed
    }

    /// Takes the outcome of a direct write.
    #[inline]
    pub fn on_outcome(&mut self, place: u32, outcome: Outcome) {
        let Some(direct) = &mut self.direct else { return };
        direct.waiting -= 1;
        match outcome {
            Outcome::Replied(reply) => self.batch.answer_later(place as usize, reply),
            Outcome::Rejected(rejection) => self.batch.answer_later(place as usize, rejection.error()),
            // The head has applied the write, so no other outcome says that it is lost for good.
            Outcome::Uncertain | Outcome::NotApplied(_) => direct.lost.push(place),
        }
    }

    /// Takes back a bundle with its replies.
    #[inline]
    pub fn on_bundle(&mut self, bundle: Bundle) {
        if let Some(round) = self.round.as_mut().filter(|_| bundle.round == self.rounds) {
            round.take_back(bundle);
        }
    }

    /// Stops waiting for the bundles if a worker has stalled for longer than its store can take for a write.
    pub fn check_round(&mut self, now: Instant, store: &Store) {
        if self.round.as_ref().is_some_and(|round| now >= round.sent_at() + store.write_timeout() + GRACE) {
            self.abandon_round();
        }
    }

    /// Stops waiting for the bundles. The commands of those that have not returned get errors.
    pub fn abandon_round(&mut self) {
        self.round.iter_mut().for_each(|round| round.abandon());
    }

    /// What the driver must do next. None while the pipeline waits, or is done. `clock` is read only if the time matters.
    #[inline]
    pub fn next_step(&mut self, clock: impl Fn() -> Instant, worker: &mut WorkerState) -> Option<Step> {
        if let Some(direct) = self.direct.take_if(|direct| direct.waiting == 0) {
            self.finish_direct(direct, &clock, worker);
        }
        if let Some(round) = &mut self.round {
            let now = clock();
            // A request that is unsent or in flight now can only be a direct write in doubt, if the round has several stages.
            let earlier = match self.direct {
                Some(_) => Progress::Waiting,
                None if self.batch.has_requests() || self.batch.has_failure() => Progress::Troubled,
                None => Progress::Acknowledged,
            };
            if let Some((destination, mut bundle)) = round.next_bundle(earlier, now, (&mut self.hold, worker)) {
                bundle.round = self.rounds;
                return Some(Step::Send(destination, bundle));
            }
            if let Some(round) = self.round.take_if(|round| round.is_over(earlier)) {
                return Some(Step::Unpack(round.into_replies(now, worker.park)));
            }
        }
        // A direct write may have to be sent again, so no request may get ahead of it.
        if self.direct.is_some() {
            return None;
        }
        let requests = self.batch.take_requests();
        if self.round.is_none() && !self.batch.may_resend() {
            self.hold.release(worker);
        }
        requests.map(Step::Submit).or_else(|| self.batch.take_pause().map(Step::Replan))
    }

    /// Repeats the command of a [`Step::Replan`]. It is the only unanswered one, so the planner should have the newest key groups.
    pub fn replan(&mut self, planner: Planner<'_>, reach: Reach<'_>, now: Instant, worker: &WorkerState) {
        self.batch.replan(planner, reach, now, worker.park);
    }

    /// Hands the direct writes with an unknown outcome to the router, ahead of all other requests.
    #[inline]
    fn finish_direct(&mut self, mut direct: Box<DirectWrites>, clock: impl Fn() -> Instant, worker: &mut WorkerState) {
        direct.lost.sort_unstable();
        for place in direct.lost.iter().rev().copied() {
            match direct.resend(place).filter(|_| clock() < direct.since + worker.park) {
                Some(request) => self.batch.resend_first(place, request),
                None => self.batch.answer_later(place as usize, errors::uncertain()),
            }
        }
        let bytes = direct.clear();
        worker.spares.direct_writes.put(direct, bytes);
    }

    /// Whether the driver may parse and add one more command, as far as the size of the batch goes.
    #[inline]
    pub fn has_room_for_request(&self, output: &BytesMut) -> bool {
        self.round.is_none() && self.batch.requests() < MAX_BATCH_COMMANDS && self.batch.has_room_unless_sealed(output)
    }

    /// Ends the pipeline of a connection that has closed. Returns the bundled commands that have no reply, for the statistics.
    pub fn close(&mut self, now: Instant, worker: &mut WorkerState) -> Option<Replies> {
        self.hold.release(worker);
        self.round.take().map(|round| round.into_replies(now, worker.park))
    }
}
