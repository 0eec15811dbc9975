//! A worker's queue to the shards: it takes the commands that a session cannot run on its own store,
//! and returns their replies. Only the router sends a command again, holds it, or times it out.
//!
//! # Protocol
//!
//! The router follows the dictionary, and never decides who heads a shard. During a failover or a
//! move it holds commands rather than refusing them, so clients see latency instead of errors.
//!
//! A data command first travels *raw*, as the bytes that its client sent (`raw`). The commands that
//! the worker's connections have for one shard share a message, whether the shard is on another
//! node or on another worker. The store runs them in order, and replies once their writes are
//! replicated. It never holds a raw command: it *declines* the first that would have to wait, and
//! all after it.
//!
//! A command that was declined, or whose reply is lost, keeps its place and becomes a *request*
//! (`raw/retry`). A request is parsed and addressed to a range, and its head may hold it. What has no
//! raw form begins as a request: a very large command, a `SCAN`, a step of a blocking command, and
//! all that a coordinator sends. A request is either *sent*, or *parked* until its range has a
//! reachable head (`parking`).
//!
//! A message of either form is *lost* if its link breaks, if its head is dead or has been replaced
//! (`outcomes`), or if it stays unanswered for `client.park` and a second (`deadlines`). In a mesh of
//! several nodes every write is numbered, and the replicas keep its reply. So after a loss the
//! router sends the write again under its number, and the head either answers from its reply log or
//! runs it (`resending`).
//!
//! # Invariants
//!
//! - Every command gets exactly one reply.
//! - A write whose outcome is unknown is resent only under its number. Any other write is resent only
//!   if the receiver said that it was not applied, or if none of its bytes were sent (guard G25 in
//!   docs/internals/protocol.md). A read may be resent unless it could then see a later write.
//! - A command that is still parked after `client.park` is refused with an error that clients retry.
//!   A write that may have been applied gets `UNCERTAIN` instead (`refusals`).
//! - A raw blocking pop that has certainly taken no element goes back to its session, and never becomes a request.
//! - A command that waits for a live transaction does not time out. Each time its head says so, it
//!   gets `client.park` again.
//! - A session's raw commands for one shard keep their order, and so do its requests for one range.
//!   None is sent while an earlier one is parked or in flight in another message, because a store
//!   keeps the order of the commands that it refuses only within one message.
//! - A command that comes back not applied after a later one was applied is refused, not applied out
//!   of order. So is one that is behind a failed write (`order`).
//! - A command that its head cannot run keeps its place while the coordinator runs it as a
//!   transaction (`diversion`).
//!
//! The order across shards belongs to the connection's pipeline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::diversion::Diversions;
use self::raw::{RawEffect, RawInput, RawState, Retried};
use self::refusals::ParkReason;
use self::state::{CommandId, Destination, Entry, LinkState, Outgoing, Queues, RangeState, Sent, SubmittedCommands};
use crate::Machine;
use crate::large_transfers::LargeTransfers;
use keyval_dictionary::Adoption;
use keyval_dictionary::Dictionary;
use keyval_faults::planted::{self, Bug};
use keyval_messages::cross_range::{Overdue, Report};
use keyval_messages::ownership::Chain;
use keyval_messages::request::{Outcome, RangeRequest};
use keyval_messages::response::{Rejection, Response};
use keyval_replication::exactly_once::{Numbers, Sender};
use keyval_types::{Incarnation, Instant, NodeId, Now, RangeId};

mod deadlines;
pub(crate) mod diversion;
mod order;
mod outcomes;
mod parking;
pub mod raw;
mod refusals;
mod resending;
mod state;
#[cfg(test)]
mod tests;

pub use deadlines::{GRACE, hold_time};
pub(crate) use resending::LostPrepare;

/// The router's configuration.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The id of the local node.
    pub me: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// How long a command is held while its range has no reachable head (`client.park`).
    pub park: Duration,
}

/// The most commands that one router parks (holds until their range has a reachable head). Beyond it, new commands that would have
/// to wait are refused at once. Both limits let a thousand clients with 256 pipelined commands of 1 KiB each wait for one head.
const MAX_PARKED: usize = 1 << 19;
/// The most bytes of commands that one router holds while their ranges have no reachable head.
const MAX_PARKED_BYTES: usize = 512 << 20;
/// The most commands in one message that is forwarded to another node (`Effect::Carry`).
const MAX_MESSAGE_COMMANDS: usize = 512;
/// The most bytes of commands in one message that is forwarded to another node. A larger command travels alone.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The inputs of the router.
#[derive(Clone, Debug)]
pub enum Input {
    /// The instant that `Machine::deadline` returned has passed.
    Timer,
    /// New committed state (dictionary, term and commander), from the `heartbeat` state machine.
    Adopt(Arc<Adoption>),
    /// An input about raw commands.
    Raw(RawInput),
    /// A batch of requests from a session. Each gets one `Effect::Answer`, in any order.
    Submit {
        /// Identifies the batch. Unique within this router.
        ticket: u64,
        /// Identifies the session within this router. Its commands for one range are applied in submission order.
        session: u64,
        /// The client's commands, in the order in which it sent them. A command whose reply the session has lost has its id.
        requests: Vec<RangeRequest>,
        /// Whether a command may use keys of any slots, which those of the cluster port may not.
        is_from_client_port: bool,
        /// Whether this node may serve reads from its replica although another node heads the range.
        reads_here: bool,
    },
    /// The outcomes of commands that were sent to a local store.
    Outcomes {
        /// The batch id (`ticket`) from `Effect::Local`.
        ticket: u64,
        /// The index, within the batch, of the command that `outcomes[0]` belongs to.
        from: u32,
        /// One outcome per command, in order.
        outcomes: Vec<Outcome>,
    },
    /// The outcomes of commands that were forwarded to another node.
    Carried {
        /// The node that replied.
        peer: NodeId,
        /// The batch id from `Effect::Carry`.
        id: u64,
        /// The index, within the batch, of the command that `outcomes[0]` belongs to.
        from: u32,
        /// One outcome per command, in order.
        outcomes: Vec<Outcome>,
    },
    /// A forwarded batch could not be handed to the link, so none of its bytes were sent. This must arrive before the `LinkDown` of the
    /// same failure, or writes that are safe to resend get `UNCERTAIN`.
    NotSent {
        /// The node that the batch should have been forwarded to.
        peer: NodeId,
        /// The id of the message, which may have requests or raw commands.
        id: u64,
    },
    /// The connection that carries forwarded commands to a node broke. The outcomes of its unanswered commands are unknown.
    LinkDown(NodeId),
    /// The connection that carries forwarded commands to a node is established.
    LinkUp(NodeId),
    /// These nodes are busy transferring large values, so commands that wait for them get more time.
    LargeTransfers(Arc<LargeTransfers>),
    /// The session with this id no longer wants its commands run: those that the router still holds, or that a head returns as not
    /// applied, are refused. Those in doubt go on.
    Withdraw(u64),
    /// A store has found a leftover record of an unfinished cross-range transaction. Only the `Coordinator` that wraps the router
    /// handles this input.
    Overdue(Overdue),
}

/// The effects of the router.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// An effect about raw commands.
    Raw(RawEffect),
    /// Execute commands in the local stores. The actor splits them by worker if there are several.
    Local {
        /// Identifies the batch in `Input::Outcomes`. The router assigns it; it is not a session's ticket.
        ticket: u64,
        /// The commands for the local stores to execute.
        requests: Vec<RangeRequest>,
    },
    /// Forward commands to another node (`RelayMessage::Carry`).
    Carry {
        /// The node to forward the commands to.
        to: NodeId,
        /// Identifies the batch, and is never reused by this router. A node with several routers makes it unique across them.
        id: u64,
        /// The commands to forward.
        requests: Vec<RangeRequest>,
    },
    /// The reply to one command of a session's batch.
    Answer {
        /// The batch id (`ticket`) from `Input::Submit`.
        ticket: u64,
        /// The command's index in the batch.
        place: u32,
        /// The reply for the client, or why the session must run the command in another way.
        reply: Response,
    },
    /// Tell the failure detector (`heartbeat`) that client commands could not be delivered to the given node.
    Unreachable(NodeId),
    /// Ask the `ownership` state machine to create this range of a pinned (single-range) database. Repeated while commands wait for
    /// it.
    CreateRange(RangeId),
    /// A cross-range transaction has ended. Only the `Coordinator` that wraps the router emits this, just before the command's
    /// `Answer`.
    Coordinated {
        /// The batch id (`ticket`) from `Input::Submit`.
        ticket: u64,
        /// The command's index in the batch.
        place: u32,
        /// The transaction's statistics.
        report: Report,
    },
}

/// The state machine that sends each client command to the head of its range. Each worker thread has one.
#[derive(Debug)]
pub struct Router {
    config: Config,
    /// The name under which this router numbers commands.
    sender: Sender,
    numbers: Numbers,
    /// The latest committed state. None until the first dictionary arrives.
    adoption: Option<Arc<Adoption>>,
    /// The submitted batches that have unanswered commands, by batch number.
    batches: BTreeMap<u64, SubmittedCommands>,
    /// The messages of commands that were sent to a head and still await replies, by id, and so oldest first.
    sent: BTreeMap<u64, Sent>,
    /// The number of the last submitted batch.
    last_batch: u64,
    /// The id of the last message of commands that was assembled for a head.
    last_message: u64,
    /// Each session's outstanding commands for each range, tracked so that they are applied in order.
    queues: Queues,
    /// The retry backoff of each range, indexed by range id.
    range_states: Vec<RangeState>,
    /// All parked commands (those held until they can be sent to a head), by the deadline that each had when it was last
    /// checked. A deadline may have been extended since.
    parked: BTreeSet<(Instant, CommandId)>,
    /// The total size, in bytes, of the commands in `parked`.
    parked_bytes: usize,
    /// The range and session of each queue that has commands waiting to be sent.
    parked_queues: BTreeSet<(RangeId, u64)>,
    /// The queues, by range and session, whose last in-flight or last waiting command left during this `step`. When the step ends,
    /// their remaining commands are sent, and empty queues are removed.
    unblocked: Vec<(RangeId, u64)>,
    /// The writes that have failed during this `step`, each with its range and session, until the commands behind them are refused.
    failures: Vec<(CommandId, RangeId, u64)>,
    /// The ranges in backoff, ordered by the time of their next attempt.
    retries: BTreeSet<(Instant, RangeId)>,
    /// The paused queues, by the end of their pause, range and session.
    paused_queues: BTreeSet<(Instant, RangeId, u64)>,
    /// For each node that was recently unreachable: when to retry it.
    links: BTreeMap<NodeId, LinkState>,
    /// The nodes that are busy transferring a large value. Commands that wait for them get more time.
    large_transfers: Arc<LargeTransfers>,
    /// While overdue commands wait behind the transfer of a large value: when their deadlines are checked next.
    recheck_at: Option<Instant>,
    /// The id of the first sent message that has not been overdue yet. The earlier ones are in `extended`.
    first_unchecked: u64,
    /// When to look again at the sent messages that got more time, with their ids. Some may have been answered since.
    extended: BTreeSet<(Instant, u64)>,
    /// The prepares that have come into doubt, until the coordinator takes them.
    lost_prepares: Vec<LostPrepare>,
    diversions: Diversions,
    raw: RawState,
    /// The messages to send at the end of this step.
    outgoing: Vec<Outgoing>,
}

/// Whether a command is sent to its head, or held for later (parked).
enum Action {
    Send(Destination),
    Park(ParkReason),
}

impl Machine for Router {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.step_all(now, [input], effects);
    }

    fn deadline(&self) -> Option<Instant> {
        let retry = self.retries.first().map(|(at, _)| *at);
        let pause = self.paused_queues.first().map(|(at, ..)| *at);
        let paths = self.links.values().filter_map(LinkState::deadline);
        [self.next_timeout(), retry, pause].into_iter().flatten().chain(paths).min()
    }
}

impl Router {
    /// Handles several inputs as one step, so that their commands for one node share a message.
    pub(crate) fn step_all(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>, effects: &mut Vec<Effect>) {
        inputs.into_iter().for_each(|input| self.handle(now.instant, input, effects));
        self.resume_unblocked(now.instant, effects);
        while self.start_runs(effects) | self.retry_raw(now.instant, effects) {
            self.resume_unblocked(now.instant, effects);
        }
        self.flush_outgoing(now.instant, effects);
    }

    fn handle(&mut self, now: Instant, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Timer => self.on_timer(now, effects),
            Input::Adopt(adoption) => self.on_adopt(now, adoption, effects),
            Input::Submit { ticket, session, requests, is_from_client_port, reads_here } => {
                self.on_submit(now, (ticket, session), requests, (is_from_client_port, reads_here), None, effects);
            }
            Input::Raw(input) => self.on_raw(now, input, effects),
            Input::Outcomes { ticket, from, outcomes } => self.on_outcomes(now, None, ticket, from, outcomes, effects),
            Input::Carried { peer, id, from, outcomes } => {
                self.on_outcomes(now, Some(peer), id, from, outcomes, effects)
            }
            Input::NotSent { peer, id } => self.on_not_sent(now, peer, id, effects),
            Input::LinkDown(peer) => self.on_link_down(now, peer, effects),
            Input::LinkUp(peer) => self.on_link_up(now, peer, effects),
            Input::LargeTransfers(transfers) => self.large_transfers = transfers,
            Input::Withdraw(session) => self.on_withdraw(session, effects),
            Input::Overdue(_) => {}
        }
    }

    /// Creates the router of a node's first worker. It holds all commands until it receives its first dictionary.
    pub fn new(config: Config) -> Self {
        Self::of_worker(config, 0)
    }

    /// Creates the router of the worker with this index, which tells its numbers from those of the node's other routers.
    pub(crate) fn of_worker(config: Config, worker: usize) -> Self {
        Self {
            config,
            sender: Sender::router(config.me, config.incarnation, worker),
            numbers: Numbers::default(),
            adoption: None,
            batches: BTreeMap::new(),
            sent: BTreeMap::new(),
            last_batch: 0,
            last_message: 0,
            queues: Queues::default(),
            range_states: Vec::new(),
            parked: BTreeSet::new(),
            parked_bytes: 0,
            parked_queues: BTreeSet::new(),
            unblocked: Vec::new(),
            failures: Vec::new(),
            lost_prepares: Vec::new(),
            retries: BTreeSet::new(),
            paused_queues: BTreeSet::new(),
            links: BTreeMap::new(),
            large_transfers: Arc::default(),
            recheck_at: None,
            first_unchecked: 0,
            extended: BTreeSet::new(),
            diversions: Diversions::default(),
            raw: RawState::default(),
            outgoing: Vec::new(),
        }
    }

    fn on_submit(
        &mut self,
        now: Instant,
        (ticket, session): (u64, u64),
        requests: Vec<RangeRequest>,
        (is_from_client_port, reads_here): (bool, bool),
        retried: Option<Retried>,
        effects: &mut Vec<Effect>,
    ) {
        if requests.is_empty() {
            return;
        }
        self.last_batch += 1;
        let (batch, unanswered) = (self.last_batch, requests.len() as u32);
        let mut commands: Vec<_> =
            requests.into_iter().map(|request| Entry::new(RangeRequest { session, ..request })).collect();
        resending::choose_numbered(&mut commands);
        self.batches.insert(
            batch,
            SubmittedCommands {
                ticket,
                session,
                since: now,
                is_withdrawn: false,
                is_from_client_port,
                commands,
                unanswered,
                hold: None,
                failed: BTreeMap::new(),
                retried,
            },
        );
        for command in (0..unanswered).map(|index| CommandId { batch, index }) {
            if self.is_behind_failure(command) {
                self.refuse(command, Rejection::BehindFailure, effects);
                continue;
            }
            let range = self.request(command).range();
            let write = self.request(command).write;
            let is_next = !self.parked_queues.contains(&(range, session));
            // Only the head answers from the reply log.
            let is_new_read = !write && !self.entry(command).numbering.has_id();
            if is_next && is_new_read && reads_here && self.is_read_here(range) && self.send(command, Destination::Here)
            {
                continue;
            }
            match self.decide(now, range) {
                Action::Send(to) if is_next && self.send(command, to) => {}
                Action::Send(_) => self.park_new(now, command, ParkReason::Order, effects),
                Action::Park(reason) => self.park_new(now, command, reason, effects),
            }
        }
    }

    /// Decides whether to send or hold a command for a range, assuming that no earlier command must go first.
    fn decide(&mut self, now: Instant, range: RangeId) -> Action {
        let Some(to) = self.route(range) else { return Action::Park(ParkReason::Moving) };
        if to.node().and_then(|node| self.links.get(&node)).is_some_and(LinkState::is_blocked) {
            return Action::Park(ParkReason::Unreachable);
        }
        if self.range_state(range).not_before.is_some_and(|at| now < at) {
            return Action::Park(ParkReason::Moving);
        }
        Action::Send(to)
    }

    /// Whether this node may serve reads of a range as a replica that is not the head. If the store then cannot, the read goes to
    /// the head.
    fn is_read_here(&self, range: RangeId) -> bool {
        let is_allowed = self.dictionary().is_some_and(|known| known.settings.read_any.is_some());
        let Some(chain) = self.chain(range).filter(|_| is_allowed) else { return false };
        let heads = chain.head().is_some_and(|head| head.node == self.config.me);
        let serves = chain.replica(self.config.me, self.config.incarnation).is_some_and(|holder| holder.state.serves());
        serves && !heads
    }

    /// The head of a range in the adopted dictionary. There is no route while the listed head is known to be dead, or is an earlier
    /// incarnation of this node.
    fn route(&self, range: RangeId) -> Option<Destination> {
        let dictionary = self.dictionary()?;
        let head = self.chain(range)?.head()?;
        if head.node == self.config.me {
            return (head.incarnation == self.config.incarnation).then_some(Destination::Here);
        }
        let is_dead = dictionary.is_dead(head.node, head.incarnation);
        (!is_dead).then_some(Destination::There(head.node, head.incarnation))
    }

    fn range_state(&mut self, range: RangeId) -> &mut RangeState {
        let place = range.0 as usize;
        if self.range_states.len() <= place {
            self.range_states.resize_with(place + 1, RangeState::default);
        }
        &mut self.range_states[place]
    }

    fn dictionary(&self) -> Option<&Dictionary> {
        self.adoption.as_ref().map(|adoption| &*adoption.published.dictionary)
    }

    fn chain(&self, range: RangeId) -> Option<&Arc<Chain>> {
        self.dictionary()?.chains.get(usize::from(range.0))
    }

    fn entry(&self, command: CommandId) -> &Entry {
        &self.batches[&command.batch].commands[command.index as usize]
    }

    fn entry_mut(&mut self, command: CommandId) -> &mut Entry {
        &mut self.batches.get_mut(&command.batch).expect("the command is not answered").commands[command.index as usize]
    }

    /// The request of a command that has not been answered yet.
    fn request(&self, command: CommandId) -> &RangeRequest {
        self.entry(command).request.as_ref().expect("the command is not answered yet")
    }

    /// Adds a command to the message that goes to `to` at the end of this step. Returns false and does nothing if earlier commands
    /// of the same session and range are diverted or in flight in another message, since this one could overtake them.
    fn send(&mut self, command: CommandId, to: Destination) -> bool {
        let mut request = self.request(command).clone();
        // A read at a replica that is not the head needs no number, because the writes behind it wait for its reply.
        let has_id = self.needs_id(command) && self.route(request.range()) == Some(to);
        let (bytes, last) =
            (refusals::bytes_of(&request), self.outgoing.iter().rposition(|outgoing| outgoing.to == to));
        let place = last.filter(|place| to == Destination::Here || self.outgoing[*place].has_room_for(bytes));
        let message_id = place.map_or(self.last_message + 1, |place| self.outgoing[place].id);
        let queue = self.queues.get_or_create(request.range(), request.session);
        let follows_plain_read = queue.in_flight > 0 && queue.has_plain_read;
        if queue.in_flight > 0 && queue.message_id != message_id
            || queue.has_diverted_before(command)
            || follows_plain_read && has_id && !planted::is(Bug::ReadNotNumbered)
        {
            return false;
        }
        queue.has_plain_read = follows_plain_read || !request.write && !has_id;
        queue.in_flight += 1;
        queue.message_id = message_id;
        let place = place.unwrap_or_else(|| {
            self.last_message = message_id;
            self.outgoing.push(Outgoing::new(message_id, to));
            self.outgoing.len() - 1
        });
        if has_id {
            request.id = Some(self.next_id(command, request.range()));
        }
        self.entry_mut(command).was_sent = true;
        self.outgoing[place].add(command, request, bytes);
        true
    }

    fn flush_outgoing(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for Outgoing { id, to, requests, slots, .. } in self.outgoing.drain(..) {
            let outstanding = slots.len() as u32;
            let slots = slots.into_iter().map(Some).collect();
            self.sent.insert(id, Sent { to, at: now, slots, outstanding, raw: None });
            effects.push(match to {
                Destination::Here => Effect::Local { ticket: id, requests },
                Destination::There(node, _) => Effect::Carry { to: node, id, requests },
            });
        }
    }

    /// Replies to a command and forgets it. Any outcome that arrives for it later is ignored.
    fn answer(&mut self, command: CommandId, reply: impl Into<Response>, effects: &mut Vec<Effect>) {
        let Some(batch) = self.batches.get_mut(&command.batch) else { return };
        let answered = batch.commands[command.index as usize].request.take();
        assert!(answered.is_some(), "command {command:?} is answered twice");
        match &mut batch.retried {
            Some(retried) => retried.answer(command.index, reply.into()),
            None => effects.push(Effect::Answer { ticket: batch.ticket, place: command.index, reply: reply.into() }),
        }
        batch.unanswered -= 1;
        if batch.unanswered == 0 {
            if let Some(hold) = batch.hold {
                self.numbers.release(hold);
            }
            self.raw.to_retry.extend(batch.retried.take().map(|retried| retried.list));
            self.batches.remove(&command.batch);
        }
    }
}
