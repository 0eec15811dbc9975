//! Routes each client command to the head of its range, on this node or another, and returns the reply.
//!
//! The router follows the dictionary and never decides who heads a range. During a failover or a move it holds commands rather than
//! refusing them, so clients see latency instead of errors. A command is either *parked* (certainly not applied) or *sent* (only the
//! receiver knows its outcome).
//!
//! - A write is resent only if the receiver said that it was not applied, or if none of its bytes were sent (G25). A read may always be
//!   resent, and so may a transaction with an id (`resending`).
//! - A command that is still parked after `client.park` is refused with an error that clients retry. A sent write whose reply will never
//!   come gets `UNCERTAIN`, which no client retries automatically.
//! - The commands of one session for one range form a *queue*, and keep their order. None is sent while an earlier one is parked or in
//!   flight in another message, because a store keeps the order of the commands that it refuses only within one message.
//! - A command that comes back not applied after a later one of its queue was applied is refused, not applied out of order.
//!
//! `parking` holds and resumes commands, `outcomes` handles replies and broken links, `deadlines` handles timeouts, `refusals` builds the
//! errors, and `redirects` limits `MOVED` replies. Sessions decide which range a command belongs to, and `chain` whether a head may serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::lessons::Lessons;
use self::refusals::Why;
use self::traffic::{Batch, Destination, Entry, Lines, Outgoing, Path, Route, Sent, Traffic, Which};
use crate::Machine;
use crate::heartbeat::Adoption;
use crate::large_transfers::LargeTransfers;
use keyval_messages::client::{Outcome, Reply, Request};
use keyval_messages::cross_range::{Overdue, Report};
use keyval_types::{Incarnation, Instant, NodeId, Now, RangeId};

pub(crate) mod deadlines;
mod lessons;
mod outcomes;
mod parking;
pub(crate) mod refusals;
mod resending;
#[cfg(test)]
mod tests;
mod traffic;

/// The router's configuration.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// This node.
    pub me: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// How long a command is held while its range has no reachable head (`client.park`).
    pub park: Duration,
}

/// The most commands parked in one router. Beyond it, new commands that would be parked are refused at once.
const PARKED: usize = 65_536;
/// The most bytes parked in one router.
const PARKED_BYTES: usize = 64 << 20;
/// The most commands of one `Carry`.
const CARRY: usize = 512;
/// The most bytes of one `Carry`; a larger command travels alone.
const CARRY_BYTES: usize = 1 << 20;

/// The inputs of the router.
#[derive(Clone, Debug)]
pub enum Input {
    /// The machine's deadline has passed.
    Timer,
    /// New committed state, from the heartbeat machine.
    Adopt(Arc<Adoption>),
    /// A batch of commands from a session. Each gets one `Effect::Answer`, in any order.
    Submit {
        /// Identifies the batch. Unique within this router.
        ticket: u64,
        /// Identifies the session within this router. Its commands for one range are applied in submission order.
        session: u64,
        /// The commands.
        requests: Vec<Request>,
        /// Whether to forward commands that another node heads (client port), or to reply `MOVED` (cluster port).
        passes_on: bool,
        /// Whether this node may serve reads from its replica although another node heads the range.
        reads_here: bool,
    },
    /// The outcomes of commands that were sent to a local store.
    Outcomes {
        /// The ticket from `Effect::Local`.
        ticket: u64,
        /// The index in the batch of the first outcome's command.
        from: u32,
        /// One outcome per command, in order.
        outcomes: Vec<Outcome>,
    },
    /// The outcomes of commands that were forwarded to another node.
    Carried {
        /// The node that replied.
        peer: NodeId,
        /// The id from `Effect::Carry`.
        id: u64,
        /// The index in the batch of the first outcome's command.
        from: u32,
        /// One outcome per command, in order.
        outcomes: Vec<Outcome>,
    },
    /// A forwarded batch could not be handed to the link, so none of its bytes were sent. This must arrive before the `LinkDown` of the
    /// same failure, or writes that are safe to resend get `UNCERTAIN`.
    NotSent {
        /// The intended receiver.
        peer: NodeId,
        /// The id from `Effect::Carry`.
        id: u64,
    },
    /// The data link to a node broke. The outcomes of its unanswered commands are unknown.
    LinkDown(NodeId),
    /// The data link to a node is connected.
    LinkUp(NodeId),
    /// These nodes are busy with large values.
    LargeTransfers(Arc<LargeTransfers>),
    /// This session no longer wants its commands: those that are parked, or come back not applied, are refused.
    Withdraw(u64),
    /// A store has found a record of an unfinished transaction. Only a coordinator takes this input.
    Overdue(Overdue),
}

/// The effects of the router.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Execute commands in the local stores. The actor splits them by worker if there are several.
    Local {
        /// Identifies the batch in `Input::Outcomes`. The router assigns it; it is not a session's ticket.
        ticket: u64,
        /// The commands.
        requests: Vec<Request>,
    },
    /// Forward commands to another node (`RelayMessage::Carry`).
    Carry {
        /// The receiver.
        to: NodeId,
        /// Identifies the batch, and is never reused by this router. A node with several routers makes it unique across them.
        id: u64,
        /// The commands.
        requests: Vec<Request>,
    },
    /// The reply to one command of a session's batch.
    Answer {
        /// The ticket from `Input::Submit`.
        ticket: u64,
        /// The command's index in the batch.
        place: u32,
        /// The reply for the client.
        reply: Reply,
    },
    /// To the heartbeat machine: client commands could not be delivered to this node.
    Unreachable(NodeId),
    /// Commands wait for this pinned range, which does not exist (to the ownership machine). Repeated while they do.
    CreateRange(RangeId),
    /// A cross-range transaction has ended. Only a coordinator has this effect, ahead of the command's answer.
    Coordinated {
        /// The ticket from `Input::Submit`.
        ticket: u64,
        /// The command's index in the batch.
        place: u32,
        /// The transaction's statistics.
        report: Report,
    },
}

/// The router. Each worker thread has one.
#[derive(Debug)]
pub struct Door {
    config: Config,
    adoption: Option<Arc<Adoption>>,
    /// The submitted batches that have unanswered commands, by batch number.
    batches: BTreeMap<u64, Batch>,
    /// The sent messages that have outstanding outcomes, by id, and so oldest first.
    sent: BTreeMap<u64, Sent>,
    batch: u64,
    carry: u64,
    lines: Lines,
    /// The cached route and the backoff of each range, indexed by range id.
    traffic: Vec<Traffic>,
    /// All parked commands, oldest first, which is also the order of their deadlines.
    parked: BTreeSet<Which>,
    parked_bytes: usize,
    /// The queues that have parked commands, by range and session.
    standing: BTreeSet<(RangeId, u64)>,
    /// The queues whose last in-flight or last parked command left in this step. At its end they are resumed, or removed if empty.
    eased: Vec<(RangeId, u64)>,
    /// The ranges in backoff, ordered by the time of their next attempt.
    retries: BTreeSet<(Instant, RangeId)>,
    paths: BTreeMap<NodeId, Path>,
    lessons: Lessons,
    large_transfers: Arc<LargeTransfers>,
    /// While overdue commands wait for a large value: when the deadlines are checked next.
    recheck_at: Option<Instant>,
    /// The messages to send at the end of this step.
    outgoing: Vec<Outgoing>,
}

/// What to do with a new command.
enum Turn {
    Send(Destination),
    Park(Why),
    Moved(NodeId),
}

impl Machine for Door {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let now = now.instant;
        match input {
            Input::Timer => self.on_timer(now, effects),
            Input::Adopt(adoption) => self.on_adopt(now, adoption, effects),
            Input::Submit { ticket, session, requests, passes_on, reads_here } => {
                self.on_submit(now, (ticket, session), requests, (passes_on, reads_here), effects);
            }
            Input::Outcomes { ticket, from, outcomes } => self.on_outcomes(now, None, ticket, from, outcomes, effects),
            Input::Carried { peer, id, from, outcomes } => {
                self.on_outcomes(now, Some(peer), id, from, outcomes, effects)
            }
            Input::NotSent { peer, id } => self.on_not_sent(now, peer, id, effects),
            Input::LinkDown(peer) => self.on_link_down(now, peer, effects),
            Input::LinkUp(peer) => self.on_link_up(now, peer, effects),
            Input::LargeTransfers(transfers) => self.large_transfers = transfers,
            Input::Withdraw(session) => self.on_withdraw(now, session, effects),
            Input::Overdue(_) => {}
        }
        self.resume_eased(now, effects);
        self.perform_send(now, effects);
    }

    fn deadline(&self) -> Option<Instant> {
        let retry = self.retries.first().map(|(at, _)| *at);
        let paths = self.paths.values().filter_map(Path::deadline);
        [self.next_timeout(), retry].into_iter().flatten().chain(paths).min()
    }
}

impl Door {
    /// Creates a router. It parks all commands until it adopts its first dictionary.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            adoption: None,
            batches: BTreeMap::new(),
            sent: BTreeMap::new(),
            batch: 0,
            carry: 0,
            lines: Lines::default(),
            traffic: Vec::new(),
            parked: BTreeSet::new(),
            parked_bytes: 0,
            standing: BTreeSet::new(),
            eased: Vec::new(),
            retries: BTreeSet::new(),
            paths: BTreeMap::new(),
            lessons: Lessons::default(),
            large_transfers: Arc::default(),
            recheck_at: None,
            outgoing: Vec::new(),
        }
    }

    fn on_submit(
        &mut self,
        now: Instant,
        (ticket, session): (u64, u64),
        mut requests: Vec<Request>,
        (passes_on, reads_here): (bool, bool),
        effects: &mut Vec<Effect>,
    ) {
        if requests.is_empty() {
            return;
        }
        self.batch += 1;
        let (batch, open) = (self.batch, requests.len() as u32);
        let resendable = self.make_resendable(batch, session, &mut requests);
        let asked: Vec<(RangeId, bool)> = requests.iter().map(|request| (request.range, !request.write)).collect();
        let commands = requests.into_iter().map(|request| Entry::new(Request { session, ..request })).collect();
        let end = now + self.config.park;
        self.batches.insert(batch, Batch { ticket, session, end, passes_on, commands, open, resendable });
        for (place, (range, reads)) in asked.into_iter().enumerate() {
            let which = Which { batch, place: place as u32 };
            let is_next = !self.standing.contains(&(range, session));
            if is_next && reads && reads_here && self.is_read_here(range) && self.send(which, Destination::Here) {
                continue;
            }
            match self.turn(now, session, range, passes_on || self.is_pinned(range)) {
                Turn::Send(to) if is_next && self.send(which, to) => {}
                Turn::Send(_) => self.park_new(now, which, Why::Order, effects),
                Turn::Park(why) => self.park_new(now, which, why, effects),
                Turn::Moved(node) => self.send_back(now, which, node, effects),
            }
        }
    }

    /// What to do with a new command of this session for this range, if no earlier one is in its way.
    fn turn(&mut self, now: Instant, session: u64, range: RangeId, passes_on: bool) -> Turn {
        let Route::To(to) = self.remembered_route(range) else { return Turn::Park(Why::Moving) };
        if let Destination::There(node, _) = to {
            if !passes_on && !self.lessons.spares(now, session, range) {
                return if self.is_unsettled(now, node) { Turn::Park(Why::Unreachable) } else { Turn::Moved(node) };
            }
            if self.paths.get(&node).is_some_and(Path::is_blocked) {
                return Turn::Park(Why::Unreachable);
            }
        }
        if self.traffic_of(range).not_before.is_some_and(|at| now < at) {
            return Turn::Park(Why::Moving);
        }
        Turn::Send(to)
    }

    /// Whether this node may serve reads of a range as a replica that is not the head. If the store then cannot, the read goes to the head.
    fn is_read_here(&self, range: RangeId) -> bool {
        let Some(adoption) = &self.adoption else { return false };
        let dictionary = &adoption.published.dictionary;
        let Some(chain) = dictionary.chains.get(range.0 as usize).filter(|_| dictionary.settings.read_any.is_some())
        else {
            return false;
        };
        let (me, life) = (self.config.me, self.config.incarnation);
        let heads = chain.head().is_some_and(|head| head.node == me);
        let serves = chain.holder(me, life).is_some_and(|holder| holder.state.serves());
        serves && !heads
    }

    /// The head of a range in the adopted dictionary. There is no route while the listed head is known to be dead, or is an earlier
    /// incarnation of this node.
    fn route(&self, range: RangeId) -> Route {
        let Some(adoption) = &self.adoption else { return Route::Nobody };
        let dictionary = &adoption.published.dictionary;
        let head = dictionary.chains.get(range.0 as usize).and_then(|chain| chain.head());
        match head {
            Some(head) if head.node == self.config.me && head.incarnation == self.config.incarnation => {
                Route::To(Destination::Here)
            }
            Some(head) if head.node != self.config.me && self.may_live(head.node, head.incarnation) => {
                Route::To(Destination::There(head.node, head.incarnation))
            }
            _ => Route::Nobody,
        }
    }

    /// Like `route`, but cached until the next adoption, because looking up one of a thousand chains causes cache misses.
    fn remembered_route(&mut self, range: RangeId) -> Route {
        let route = self.traffic_of(range).route.unwrap_or_else(|| self.route(range));
        debug_assert_eq!(route, self.route(range), "{range}");
        *self.traffic_of(range).route.insert(route)
    }

    /// Cluster clients cannot be redirected to a pinned range, because it has no slots. Both ports forward its commands.
    fn is_pinned(&self, range: RangeId) -> bool {
        self.adoption.as_ref().is_some_and(|adoption| adoption.published.dictionary.key_map_of(range).is_pinned())
    }

    /// Whether this incarnation is on the roster and not known to be dead.
    fn may_live(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.adoption.as_ref().is_some_and(|adoption| !adoption.published.dictionary.is_dead(node, incarnation))
    }

    fn traffic_of(&mut self, range: RangeId) -> &mut Traffic {
        let place = range.0 as usize;
        if self.traffic.len() <= place {
            self.traffic.resize_with(place + 1, Traffic::default);
        }
        &mut self.traffic[place]
    }

    /// The request of a command that has not been answered yet.
    fn request(&self, which: Which) -> &Request {
        self.batches[&which.batch].commands[which.place as usize].request.as_ref().expect("it is not answered")
    }

    /// Adds a command to the message that goes to `to` at the end of this step. Returns false and does nothing if earlier commands of its
    /// queue are in flight in a message that it cannot join.
    fn send(&mut self, which: Which, to: Destination) -> bool {
        let batch = &self.batches[&which.batch];
        let request = batch.commands[which.place as usize].request.clone().expect("it is not answered");
        let is_exclusive = batch.resendable.is_some();
        let (bytes, last) =
            (refusals::bytes_of(&request), self.outgoing.iter().rposition(|outgoing| outgoing.to == to));
        let place = last.filter(|place| to == Destination::Here || self.outgoing[*place].takes(bytes));
        let carry = place.map_or(self.carry + 1, |place| self.outgoing[place].id);
        let line = self.lines.of(request.range, request.session);
        if line.flying > 0 && (line.carry != carry || line.is_exclusive || is_exclusive) {
            return false;
        }
        (line.flying, line.carry, line.is_exclusive) = (line.flying + 1, carry, is_exclusive);
        let place = place.unwrap_or_else(|| {
            self.carry = carry;
            self.outgoing.push(Outgoing::new(carry, to));
            self.outgoing.len() - 1
        });
        self.outgoing[place].add(which, request, bytes);
        true
    }

    fn perform_send(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for Outgoing { id, to, requests, slots, .. } in self.outgoing.drain(..) {
            let open = slots.len() as u32;
            self.sent.insert(id, Sent { to, at: now, slots: slots.into_iter().map(Some).collect(), open });
            effects.push(match to {
                Destination::Here => Effect::Local { ticket: id, requests },
                Destination::There(node, _) => Effect::Carry { to: node, id, requests },
            });
        }
    }

    /// Replies to a command and forgets it. Any outcome that arrives for it later is ignored.
    fn answer(&mut self, which: Which, reply: Reply, effects: &mut Vec<Effect>) {
        let Some(batch) = self.batches.get_mut(&which.batch) else { return };
        let answered = batch.commands[which.place as usize].request.take();
        assert!(answered.is_some(), "command {which:?} is answered twice");
        effects.push(Effect::Answer { ticket: batch.ticket, place: which.place, reply });
        batch.open -= 1;
        if batch.open == 0 {
            self.batches.remove(&which.batch);
        }
    }
}
