//! The Raft state machine of a node: elects the commander and replicates the log that builds the dictionary.
//!
//! The protocol is Raft (Ongaro and Ousterhout, 2014) as implemented by raft-rs, with pre-vote, check-quorum, joint consensus and
//! ReadIndex. The Raft leader is the mesh's *commander*. Every node applies the committed log to its dictionary and publishes the result
//! as one immutable value. This module adds the policy that raft-rs leaves to its user:
//!
//! - `timer`, `candidacy` and `rivalry`: when a node campaigns, and which candidate it prefers.
//! - `leader`: the commander's periodic duties, proposals and leadership transfer.
//! - `membership`: which nodes vote.
//! - `read_index`: how many requests share one confirmation of leadership.
//! - `validate`: which peer messages may reach raft-rs.
//! - `observations`: how events get into the history.
//!
//! Invariants:
//!
//! - Nothing leaves the node before the state that it depends on is durable. A write goes out as [`Effect::Persist`], and `ready` holds
//!   back votes, acknowledgements and a new commander's first messages until [`Input::Persisted`] arrives.
//! - A term is published only once it is durable, so the published term never decreases, even across a crash.
//! - Time comes only from `now`. After a long suspension a commander steps down, unless it is the only voter, and a follower waits one
//!   heartbeat interval before it campaigns.
//!
//! The types of raft-rs stay inside this module (`convert`). It reads an in-memory copy of the log (`storage`), and its log lines go to
//! `tracing` (`logging`). It panics when one of its invariants is broken, and that is meant to end the process.
//!
//! Other modules decide what commands do (`dictionary`), which are proposed (`ownership`), and which peers are reachable (`heartbeat`).

mod candidacy;
mod convert;
mod leader;
mod logging;
mod membership;
mod observations;
mod read_index;
mod ready;
mod recovery;
mod rivalry;
mod storage;
#[cfg(test)]
mod tests;
mod timer;
mod upgrade;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft::{RawNode, ReadOnlyOption, StateRole};

use keyval_dictionary::event_log::UnrecordedEvent;
use keyval_dictionary::history::History;
use keyval_dictionary::{Dictionary, ReportedLevels};
use keyval_messages::election::{
    ElectionMessage, HardState, JournalWrite, Membership, MessageKind, Recovered, Snapshot,
};
use keyval_messages::events::{Event, EventKind, Observations};
use keyval_messages::node::Proposal;
use keyval_messages::ownership::{Applied, Role};
use keyval_types::Machine;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, Now, Term, Timing, Version};
use keyval_wire::codec;

use keyval_dictionary::Published;
use leader::LeaderState;
use observations::Observer;
use ready::PendingWrites;
use storage::RaftStorage;
use timer::{ElectionTimer, TICKS};
use validate::{LocalState, Rejection};

/// The inputs of the `Election` state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The instant that `Machine::deadline` returned has passed.
    Timer,
    /// A Raft message has arrived from another roster member.
    Peer {
        /// The node that sent the Raft message.
        from: NodeId,
        /// The Raft message that was received.
        message: ElectionMessage,
    },
    /// The Raft journal write with this number, and all earlier ones, are durable.
    Persisted(u64),
    /// A journal write failed with this error.
    DiskFailed(String),
    /// Append a proposal to the log. Answered by `Effect::Proposed`.
    Propose {
        /// The caller's request id, unique within this incarnation.
        request: u64,
        /// The change to replicate.
        proposal: Proposal,
    },
    /// Confirm that this node is still the commander, with a quorum heartbeat (ReadIndex) sent after this request. Answered by
    /// `Confirmed` or `Again`.
    Confirm {
        /// The caller's id for this request, which the reply repeats.
        ask: u64,
    },
    /// Transfer leadership to another voter.
    StepDown {
        /// The successor, or `None` for the most suitable voter.
        to: Option<NodeId>,
    },
    /// The operator asserts that a majority of the voters is permanently lost. This node becomes the only voter, if its dictionary has
    /// exactly this version.
    TakeOver(Version),
    /// The roster members that the failure detector (`heartbeat`) currently finds reachable, including this node.
    Hears(BTreeSet<NodeId>),
    /// A peer's host refused a connection, so its process has probably exited.
    PortClosed(NodeId),
    /// Expire the election timeout now. Used by test scenarios.
    TimeOut,
    /// A handshake showed the highest feature level that a peer supports.
    PeerLevel {
        /// The peer that completed the handshake.
        node: NodeId,
        /// The incarnation that took part in the handshake.
        incarnation: Incarnation,
        /// The highest feature level that the peer supports, capped at the highest that this node supports.
        level: FeatureLevel,
    },
    /// Another state machine of this node has an event for the mesh's replicated event history.
    Observe(Event),
    /// A node, possibly this one, has sent the commander events to add to the replicated event history.
    Observed {
        /// The node that observed and sent the events.
        from: NodeId,
        /// The events to add to the history.
        observations: Observations,
    },
}

/// What the `Election` state machine asks its actor to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Write this to the Raft journal and sync it, then reply with `Input::Persisted`.
    Persist(JournalWrite),
    /// Send a Raft message to a roster member. It may be lost.
    Send {
        /// The node to send the Raft message to.
        to: NodeId,
        /// The Raft message to send.
        message: ElectionMessage,
    },
    /// Pass the changed consensus state (dictionary, term, commander, voters) to the rest of this node.
    Publish(Arc<Published>),
    /// The reply to `Input::Propose`.
    Proposed {
        /// The request id from `Input::Propose`.
        request: u64,
        /// The result of the proposal.
        outcome: Proposed,
    },
    /// A quorum has confirmed that this node is the commander, in a ReadIndex round that started after the `Input::Confirm`.
    Confirmed {
        /// The request id from `Input::Confirm`.
        ask: u64,
        /// The term in which this node is the commander.
        term: Term,
        /// This node's dictionary version. It includes everything that was committed when the leadership check started.
        version: Version,
    },
    /// Leadership could not be confirmed. The caller may retry later.
    Again {
        /// The request id from `Input::Confirm`.
        ask: u64,
    },
    /// Log an event for operators.
    Note(Event),
    /// Send events that this node has observed to the commander, for the replicated event history. The message may be lost.
    SendObservations {
        /// The commander, which may be this node.
        to: NodeId,
        /// The oldest events that this node has observed and that are not in the replicated history yet.
        observations: Observations,
    },
    /// The replicated event history has changed, or the list of events that this node is waiting to add to it has.
    History {
        /// The event history, as of the last log entry that this node has applied.
        history: Arc<History>,
        /// The events that this node has observed and that are not in the history yet, oldest first.
        unrecorded: Vec<UnrecordedEvent>,
    },
    /// The process must exit now, for this reason: a broken invariant or a failing disk.
    End(String),
    /// This node was removed from the roster, so its process must exit.
    Removed(String),
}

/// The result of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposed {
    /// The command is committed and applied.
    Applied(Applied),
    /// The command may be lost or may still be committed. Callers must not treat this as a failure.
    Unknown,
    /// The command was not appended: this node is not the commander, is transferring leadership, or has too much uncommitted data.
    NotCommander,
}

/// The configuration of the `Election` state machine.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of the local node.
    pub me: NodeId,
    /// The incarnation of this process.
    pub incarnation: Incarnation,
    /// This node's role. A witness votes, and campaigns only as a last resort.
    pub role: Role,
    /// The timeouts to use until a dictionary is known. After that, the dictionary's settings apply.
    pub timing: Timing,
    /// The maximum number of voters until a dictionary is known.
    pub voters: u8,
    /// Seeds the random election timeouts.
    pub seed: u64,
}

/// The first journal write of a node that founds a mesh: a snapshot of its dictionary with itself as the only voter. It must be durable
/// before the journal's contents are passed to [`Election::new`].
pub fn founding_save(dictionary: &Dictionary) -> JournalWrite {
    let seats = Membership { voters: dictionary.roster.keys().copied().collect(), ..Membership::default() };
    JournalWrite {
        number: 0,
        hard: Some(HardState { term: Term(1), vote: None, commit: 1 }),
        snapshot: Some(Snapshot { index: 1, term: Term(1), seats, data: codec::encode(dictionary) }),
        entries: Vec::new(),
    }
}

/// Creates the raft-rs node on top of the recovered state.
fn new_raft_node(config: &Config, storage: RaftStorage) -> RawNode<RaftStorage> {
    let config = raft::Config {
        id: config.me.0,
        election_tick: TICKS as usize,
        heartbeat_tick: TICKS as usize / 5,
        // So high that the election timer of raft-rs never fires. `ElectionTimer` replaces it.
        min_election_tick: 1_000_000,
        max_election_tick: 1_000_001,
        applied: storage.applied().index,
        max_size_per_msg: 256 << 10,
        max_uncommitted_size: 8 << 20,
        max_inflight_msgs: 64,
        check_quorum: true,
        pre_vote: true,
        read_only_option: ReadOnlyOption::Safe,
        ..raft::Config::default()
    };
    RawNode::new(&config, storage, &logging::logger()).expect("the Raft configuration is valid")
}

/// The state machine that runs Raft on one node: it elects the commander and applies the log to the dictionary.
pub struct Election {
    config: Config,
    /// The raft-rs state machine, which owns the in-memory log.
    node: RawNode<RaftStorage>,
    /// The journal writes in flight, and the messages that wait for them.
    writes: PendingWrites,
    /// Decides when this node campaigns.
    timer: ElectionTimer,
    /// Present while this node is the Raft leader.
    leader_state: Option<LeaderState>,
    /// The id of the last ReadIndex round of an earlier term, so that ids are never reused.
    last_round: u64,
    /// The instant up to which elapsed time has been converted into ticks for raft-rs.
    clock: Instant,
    /// When this process created the state machine.
    started: Instant,
    /// The timer deadline as of the last step. A step that comes much later than this shows that the process was suspended.
    due: Option<Instant>,
    /// The last commander that this node knew.
    last_leader: Option<NodeId>,
    /// The last term in which this node had a commander.
    last_leader_term: u64,
    /// Since when this node has known no commander.
    leaderless_since: Option<Instant>,
    /// On a witness: how many candidates it has refused, since it last had a commander, because their logs were older than its own.
    outdated_candidates: u32,
    /// The candidates that had enough priority at a pre-vote since the commander last changed, and the terms that they campaign for.
    accepted_candidates: BTreeMap<NodeId, Term>,
    /// The state that was last published.
    published: Option<Arc<Published>>,
    /// Why the process must exit. Once this is set, all inputs are ignored.
    exit_reason: Option<String>,
    /// Whether the exit is due to removal from the roster, which is not an error for a node that asked to leave.
    removed: bool,
    /// Whether `Effect::End` or `Effect::Removed` has been emitted.
    exit_reported: bool,
    /// The last index and term of the log with which the process started.
    recovered: (u64, u64),
    /// The highest feature level that this build supports.
    supported_level: FeatureLevel,
    /// The highest feature level of each peer, as learned from handshakes.
    reported_levels: ReportedLevels,
    /// The locally observed events that are waiting to enter the replicated event history.
    observer: Observer,
}

impl Machine for Election {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.observer.now = now;
        let now = now.instant;
        if self.exit_reason.is_none() {
            self.advance_clock(now, effects);
            self.handle_input(now, input, effects);
        }
        if self.exit_reason.is_none() {
            // Persist and apply the results of the input first, so that the timers act on current state.
            self.drain_ready(now, effects);
            self.send_observations(effects);
            self.run_timers(now, effects);
            self.drain_ready(now, effects);
            self.publish(effects);
            self.publish_history(effects);
            self.leave_if_removed(now);
        }
        self.due = self.next_deadline();
        if let Some(reason) = self.exit_reason.as_ref().filter(|_| !self.exit_reported) {
            effects.push(if self.removed { Effect::Removed(reason.clone()) } else { Effect::End(reason.clone()) });
            self.exit_reported = true;
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.due
    }
}

impl Election {
    /// Creates the state machine from its Raft journal. A new node has an empty journal and waits for the commander's snapshot.
    ///
    /// # Panics
    /// If `config.me` is 0, which raft-rs reserves for "no node".
    pub fn new(config: Config, recovered: Recovered, now: Now) -> Self {
        let (storage, exit_reason) = match RaftStorage::new(recovered) {
            Ok(storage) => (storage, None),
            Err(reason) => {
                let empty = RaftStorage::new(Recovered::default()).expect("an empty journal is consistent");
                (empty, Some(format!("the journal of this node: {reason}")))
            }
        };
        let (term, commit) = storage.recovered_term_and_commit();
        let node = new_raft_node(&config, storage);
        Self {
            writes: PendingWrites::new(term, commit),
            recovered: (node.raft.raft_log.last_index(), node.raft.raft_log.last_term()),
            timer: ElectionTimer::new(config.seed),
            config,
            node,
            leader_state: None,
            last_round: 0,
            clock: now.instant,
            started: now.instant,
            due: Some(now.instant),
            last_leader: None,
            last_leader_term: 0,
            leaderless_since: Some(now.instant),
            outdated_candidates: 0,
            accepted_candidates: BTreeMap::new(),
            published: None,
            exit_reason,
            removed: false,
            exit_reported: false,
            supported_level: FeatureLevel::HIGHEST,
            reported_levels: ReportedLevels::default(),
            observer: Observer::default(),
        }
    }

    /// The state that was last published, or `None` while this node has no dictionary.
    pub fn published(&self) -> Option<&Arc<Published>> {
        self.published.as_ref()
    }

    fn me(&self) -> NodeId {
        self.config.me
    }

    fn storage(&self) -> &RaftStorage {
        self.node.store()
    }

    fn dictionary(&self) -> Option<&Arc<Dictionary>> {
        self.storage().dictionary()
    }

    fn timing(&self) -> Timing {
        self.dictionary().map_or(self.config.timing, |dictionary| dictionary.settings.timing)
    }

    /// The timing of heartbeats and leadership confirmations. While the failure timeout changes, it has the shorter one.
    fn pace(&self) -> Timing {
        self.dictionary().map_or(self.config.timing, |dictionary| dictionary.holder_timing())
    }

    fn roster_size(&self) -> usize {
        self.dictionary().map_or(1, |dictionary| dictionary.roster.len())
    }

    fn version(&self) -> Version {
        self.dictionary().map_or(Version(0), |dictionary| dictionary.version)
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn leader(&self) -> Option<NodeId> {
        convert::node(self.node.raft.leader_id)
    }

    /// Whether this node is the leader and has applied an entry of its own term, and hence everything committed in earlier terms.
    fn is_commanding(&self) -> bool {
        self.is_leader() && self.storage().applied().term == self.node.raft.term
    }

    fn is_sole_voter(&self) -> bool {
        let seats = self.storage().seats();
        seats.voters == [self.me()] && seats.outgoing.is_empty()
    }

    fn name(&self, node: NodeId) -> String {
        self.dictionary().map_or_else(|| node.to_string(), |dictionary| dictionary.name_of(node))
    }

    fn event(&self, kind: EventKind, node: Option<NodeId>, text: String) -> Event {
        Event { kind, term: Term(self.node.raft.term), version: self.version(), node, ranges: Vec::new(), text }
    }

    /// Logs an event that only this node has observed, and queues it for the replicated event history.
    fn note(&mut self, kind: EventKind, node: Option<NodeId>, text: String, effects: &mut Vec<Effect>) {
        let event = self.event(kind, node, text);
        self.observe(&event);
        effects.push(Effect::Note(event));
    }

    fn exit(&mut self, reason: String) {
        if self.exit_reason.is_none() {
            self.exit_reason = Some(reason);
        }
    }

    fn handle_input(&mut self, now: Instant, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Timer => {}
            Input::Peer { from, message } => self.on_peer(now, from, message),
            Input::Persisted(number) => self.on_persisted(now, number, effects),
            Input::DiskFailed(reason) => self.exit(format!(
                "a write to the journal failed, and nothing that depends on it has left this node: {reason}. Check \
                 the disk of the data directory, then restart"
            )),
            Input::Propose { request, proposal } => self.on_propose(now, request, proposal, effects),
            Input::Confirm { ask } => self.on_confirm(ask, effects),
            Input::StepDown { to } => self.on_step_down(now, to, effects),
            Input::TakeOver(version) => self.take_over(now, version, effects),
            Input::Hears(nodes) => self.timer.set_reachable(nodes),
            Input::PortClosed(node) => self.on_port_closed(node),
            Input::TimeOut => self.campaign(effects),
            Input::PeerLevel { node, incarnation, level } => self.on_peer_level(node, incarnation, level),
            Input::Observe(event) => self.observe(&event),
            Input::Observed { from, observations } => self.on_observed(from, observations),
        }
    }

    fn on_peer(&mut self, now: Instant, from: NodeId, message: ElectionMessage) {
        if self.writes.is_saving_snapshot() || self.is_refused(from, &message) {
            return;
        }
        match self.check(from, &message) {
            Ok(()) => {}
            Err(Rejection::Fatal(reason)) => return self.exit(reason),
            Err(Rejection::Refused(why)) => {
                tracing::debug!(?from, kind = ?message.kind, why, "refused a message");
                return;
            }
        }
        let kind = message.kind;
        let of_this_term = message.term.0 == self.node.raft.term;
        if kind == MessageKind::RequestVoteResponse {
            self.timer.on_vote_response(now, from, &message);
            if let Some(others) = self.timer.votes_in(message.term) {
                rivalry::count_late_vote(&mut self.node.raft, &message, others);
            }
        }
        let is_vote_request = self.prepare_vote(from, &message);
        let message = convert::message_in(from, self.me(), message);
        if let Err(error) = self.node.raft.step(message) {
            tracing::debug!(?from, %error, "the Raft library refused a message");
        }
        if is_vote_request {
            self.reset_priority();
        }
        if of_this_term {
            self.note_response(now, from, kind);
        }
    }

    /// Whether a message must be dropped even if it is well formed.
    fn is_refused(&self, from: NodeId, message: &ElectionMessage) -> bool {
        match message.kind {
            // A witness is never the target of a leadership transfer.
            MessageKind::TimeoutNow => self.config.role == Role::Witness,
            // A removed node may not know of its removal yet, and must not disrupt the mesh.
            MessageKind::RequestVote | MessageKind::RequestPreVote => {
                self.dictionary().is_some_and(|dictionary| dictionary.gone.contains_key(&from))
            }
            _ => false,
        }
    }

    fn check(&self, from: NodeId, message: &ElectionMessage) -> Result<(), Rejection> {
        let log = &self.node.raft.raft_log;
        let term_at = |index| self.storage().term_at(index);
        let local = LocalState {
            me: self.me(),
            term: self.node.raft.term,
            commander: self.node.raft.leader_id,
            is_leader: self.is_leader(),
            committed: log.committed,
            last: log.last_index(),
            version: self.version(),
            term_at: &term_at,
        };
        validate::check(from, message, &local)
    }

    /// Runs the leader's periodic duties, or handles an expired election timeout.
    fn run_timers(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.writes.is_saving_snapshot() {
            return;
        }
        if self.is_leader() {
            return self.run_leader_duties(now, effects);
        }
        if (self.node.raft.election_elapsed as u64) < self.timeout_ticks() {
            return;
        }
        if self.node.raft.promotable() {
            self.campaign(effects);
        } else {
            self.forget_commander(effects);
        }
    }

    /// Publishes the consensus state if it has changed. Until a new term is durable, the old term is published without a commander.
    fn publish(&mut self, effects: &mut Vec<Effect>) {
        let level = self.dictionary().map_or(FeatureLevel::BASE, |dictionary| dictionary.feature_level());
        if level > self.supported_level {
            return self.end_unless_supported(level);
        }
        self.end_if_admitted_while_obsolete();
        if self.is_obsolete() && self.exit_reason.is_some() {
            return;
        }
        self.attach_reported_levels();
        let Some((dictionary, seats)) = self.publishable_state() else { return };
        let durable = self.writes.term_is_durable();
        let term = Term(self.writes.durable_term);
        let commander = self.leader().filter(|_| durable);
        let commanding = self.is_commanding() && durable && !self.is_witness() && !self.is_obsolete();
        let same = self.published.as_ref().is_some_and(|last| {
            Arc::ptr_eq(&last.dictionary, dictionary)
                && (last.term, last.commander, last.commanding) == (term, commander, commanding)
                && last.seats == *seats
        });
        if !same {
            let (dictionary, seats) = (Arc::clone(dictionary), seats.clone());
            let published = Arc::new(Published { dictionary, term, commander, commanding, seats });
            self.published = Some(Arc::clone(&published));
            effects.push(Effect::Publish(published));
        }
        self.reply_to_requests(effects);
    }

    /// The dictionary and membership that may be published. While a received snapshot is not durable yet, these are the previous ones.
    fn publishable_state(&self) -> Option<(&Arc<Dictionary>, &Membership)> {
        if self.writes.is_saving_snapshot() {
            return self.published.as_ref().map(|published| (&published.dictionary, &published.seats));
        }
        Some((self.dictionary()?, self.storage().seats()))
    }

    /// Exits once this node has applied its own removal, unless the mesh still needs it. A leader stays until it is replaced. A voter stays
    /// until it loses its vote or has had no commander for two failure timeouts.
    fn leave_if_removed(&mut self, now: Instant) {
        let me = self.me();
        if !self.is_removed() || self.is_leader() {
            return;
        }
        let silent = self.leaderless_since.is_some_and(|since| now.since(since) >= self.timing().failure_timeout * 2);
        if !self.storage().seats().is_voter(me) || silent {
            self.removed = true;
            self.exit(
                "this node was removed from the roster and has stopped serving. Start it with an empty data \
                 directory to join as a new one"
                    .into(),
            );
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        if self.exit_reason.is_some() {
            return None;
        }
        if self.writes.is_saving_snapshot() {
            return None;
        }
        let timing = self.timing();
        let own = match &self.leader_state {
            Some(leader_state) if self.is_leader() => Some(leader_state.deadline(&self.pace())),
            // A node that waits for the disk needs no timer: `Input::Persisted` triggers the next step.
            _ => self.needs_election_timer().then(|| {
                let left = self.timeout_ticks().saturating_sub(self.node.raft.election_elapsed as u64);
                self.clock + timer::span(left, &timing)
            }),
        };
        let removal =
            self.leaderless_since.filter(|_| self.is_removed()).map(|since| since + timing.failure_timeout * 2);
        [own, self.writes.deadline(), removal].into_iter().flatten().min()
    }

    /// Whether an expired election timeout would make this node campaign or forget its commander.
    fn needs_election_timer(&self) -> bool {
        if self.node.raft.promotable() { self.writes.is_drained() } else { self.leader().is_some() }
    }

    fn is_removed(&self) -> bool {
        self.dictionary().is_some_and(|dictionary| dictionary.gone.contains_key(&self.me()))
    }
}
