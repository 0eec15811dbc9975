//! Chain replication: how a write travels from the head of a range to its tail, and when it may be acknowledged.
//!
//! The head gives a write a *stamp* (epoch, sequence number), applies it and forwards it. Each replica applies the write that follows its
//! last stamp and passes it on. The tail's acknowledgement travels back. A write that all serving replicas have is *clean* (committed, in
//! Raft's terms); until then the write and its keys are *dirty*. A *joiner* is a new replica at the end of the chain that is still loading
//! its copy from its predecessor, the *source*. The design follows van Renesse and Schneider (OSDI 2004) and PacificA (Microsoft, 2008). The
//! leases between replicas, the catch-up gate for a joiner and the comparison of stamps are our own. Comments cite the guards (safety rules)
//! G1 to G33 of docs/internals/protocol.md.
//!
//! - A command runs at once and in order. Its reply waits until every write that it reflects is clean and the leases are valid.
//! - The head has every write that was ever acknowledged, so its reads are current as long as it is still the head when it replies.
//! - The commander decides the members of a chain. A replica learns them from the dictionary alone, and fences every message with the epoch.
//!
//! | topic | modules |
//! |---|---|
//! | commands | `request` decodes them, `execute` runs them, `replies` keeps them from running twice, `write` commits and forwards, `queue` holds those that wait, `command_replay` replicates them verbatim |
//! | authority | `adopt` changes epochs, `lease` decides who may reply, `handover` changes the head, `replica_reads` allows reads elsewhere |
//! | catching up | `reconcile` resends missed writes from the `backlog`, `transfer` streams a full copy |
//! | memory | `memory` accounts, `evict` and `expiry` delete keys, `sweep` deletes orphaned elements, `garbage` frees dropped copies |
//! | durability | `archiving` feeds the archive, `follow` serves backups, `verify` compares replicas |
//! | features | `blocking` wakes blocked clients, `cross_range` locks keys for transactions, `groups` fences keys that move, `watch`, `script`, `announce` |
//!
//! `context` holds the state that the ranges of a store share.

mod adopt;
mod announce;
mod archiving;
mod backlog;
mod blocking;
mod command_replay;
mod context;
mod cross_range;
mod evict;
mod execute;
mod expiry;
mod follow;
mod garbage;
mod groups;
mod handover;
mod key_count;
mod lease;
mod memory;
mod mirror;
mod prefetch;
mod queue;
mod reconcile;
mod replica_reads;
pub(crate) mod replies;
mod request;
mod script;
mod sweep;
mod transfer;
mod verify;
mod watch;
mod write;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::store::Effect;
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChainFrame, ChainMessage, Change, ChangeRef};
use keyval_messages::client::{NotApplied, Reply};
use keyval_messages::ownership::{Cause, Chain, Replica, ReplicaState};
use keyval_types::{Epoch, Generation, Incarnation, Instant, NodeId, Now, RangeId, Sequence, Stamp, Version};

pub use adopt::position_in;
use announce::Unannounced;
use archiving::ArchiveState;
pub use archiving::Archiving;
use backlog::{Backlog, Dirty};
pub use blocking::RECEIPT_LIFETIME;
use blocking::{Purge, Waiters};
pub(super) use context::{Context, StoreContext};
pub use context::{Limits, TransferCounters};
pub(super) use cross_range::DECISION_LIFETIME;
use cross_range::{Locks, RangeTimes};
pub(super) use cross_range::{aged_request, split_aged_reply};
pub(super) use execute::{Invocation, Operation, ReplyTo, Status};
use groups::GroupState;
use handover::{Handover, Releases};
pub use key_count::key_count_request;
use lease::LeaseState;
pub(crate) use memory::{Allowance, Debt, Limit, Memory, Policies, Pool, Pressure, Quota, Usage};
pub use memory::{FULL_LEVEL, RemovedKeys};
pub(super) use prefetch::AccessKind;
pub(super) use queue::PendingRequest;
use queue::Queue;
use reconcile::{Predecessor, Successor};
use replies::ReplyLog;
use request::RequestKind;
use script::Loan;
pub(crate) use script::ScriptState;
pub use script::{ScriptJob, kill_request};
use sweep::Sweep;
use transfer::{CatchUpGate, Piece};

pub use crate::deprecated::chain::*;

/// This node's replica of one range, and its role in the chain. The field order is the memory layout.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub(super) struct RangeReplica {
    // The fields that every command reads come first: with a thousand ranges, most of a replica's cache lines are cold.
    /// The interval in which the leases allow this replica to reply.
    leases: LeaseState,
    /// This incarnation's position and state in the chain. None if it is not a member (guard G1).
    role: Option<(usize, ReplicaState)>,
    /// The progress of a handover, at the head.
    handover: Handover,
    /// The stamp (epoch and sequence number) of the last write applied.
    applied: Stamp,
    /// The commit point: every write up to here is on all serving replicas, and on a joining one once `gate` is closed.
    clean: Sequence,
    /// The number of serving replicas.
    serving: usize,
    /// No other node has, had or is loading a copy, and no backup is reading the range.
    sole: bool,
    /// Whether the keyspace reflects all writes up to `applied`. False while a full copy is being received.
    whole: bool,
    /// The range that this is a replica of.
    range: RangeId,
    /// This replica's part in the store's memory use.
    memory: Usage,
    /// The commit point stands still until this instant, because a removed replica may serve reads until then (guard G26).
    clean_frozen_until: Instant,
    /// Present while a long script has borrowed the keyspace to run on its own thread.
    loan: Option<Box<Loan>>,
    /// Present while clients are blocked on keys of this head.
    waiters: Option<Box<Waiters>>,
    /// The locks of cross-range transactions, at the head.
    locks: Locks,
    /// Present while published messages, notifications or invalidations wait for their writes to reach all replicas.
    unannounced: Option<Box<Unannounced>>,
    /// The range's list of replicas, from the newest dictionary that this replica has processed.
    chain: Arc<Chain>,
    /// The keys and values.
    keyspace: Keyspace,
    /// The commands that wait to run, and the replies that wait to be sent.
    queue: Queue,
    /// The epoch of `chain`, cached because every write and frame needs it and the chain is another cache miss away.
    epoch: Epoch,
    /// When the store's timer for this range fires: at the range's next deadline, or earlier.
    pub alarm: Option<Instant>,
    /// This range's next turn to delete expired keys, while it has some left over.
    expiry_turn: Option<Instant>,
    /// When the keys last changed, for reads across ranges.
    times: RangeTimes,
    /// The keys written after the commit point (`clean`).
    dirty: Dirty,
    /// The recent writes, which end with `applied`.
    backlog: Backlog,
    /// The next replica toward the tail.
    successor: Option<Successor>,
    /// The previous replica toward the head.
    predecessor: Option<Predecessor>,
    /// The replies to numbered commands (guard G28).
    replies: ReplyLog,
    /// What this replica keeps for key groups.
    groups: GroupState,
    /// The version of the chain with which this replica's latest unbroken tenure as the head began (guard G30).
    head_since: Version,
    /// Closed once this replica acknowledges only writes that the joining replica after it has too (guard G15).
    gate: CatchUpGate,
    /// Whether the head of this epoch or the previous one has promised to send no more replies, in a handover (guard G21).
    releases: Releases,
    /// This replica's changes that are not archived yet, and how far the archive has synced.
    archive: ArchiveState,
    /// The copy was loaded from an archive, and this incarnation has not been a member of the chain since.
    is_from_archive: bool,
    /// The copy is kept during this epoch even outside the chain, because the commander may restart the range from it.
    retained_in: Option<Epoch>,
    /// Until this instant a backup may ask for recent writes.
    followed_until: Option<Instant>,
    /// The last write that a mirror has read, until `followed_until`.
    mirrored: Option<Sequence>,
    /// The number of keys with a TTL when `expiry_turn` was scheduled, or when expired keys were last deleted ahead of it.
    ttl_key_count: usize,
    /// The progress of deleting the elements of deleted collections.
    sweep: Sweep,
    /// When to delete old receipts (stored replies for retried commands). Present while this head has any.
    purge: Option<Purge>,
}

/// A snapshot of a replica's state, for checkers, `explain` and tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSnapshot {
    /// The newest epoch of the range that this replica has learnt from the dictionary.
    pub epoch: Epoch,
    /// The generation of the copy, which rises whenever the range restarts after losing all replicas.
    pub generation: Generation,
    /// This incarnation's state in the chain. None for a former member that keeps its copy.
    pub state: Option<ReplicaState>,
    /// Whether the replica is the head: first in the chain, and serving.
    pub heads: bool,
    /// The last write applied.
    pub applied: Stamp,
    /// Every write up to here is on all serving replicas.
    pub clean: Sequence,
    /// The number of keys.
    pub len: usize,
    /// Digest of all keys and values.
    pub digest: u64,
    /// Whether the copy is complete, rather than partly transferred.
    pub whole: bool,
    /// Whether the replica may reply as the head at this instant.
    pub answers: bool,
    /// The replica sends no replies before this instant, when an earlier head's leases have expired.
    pub quiet_until: Instant,
    /// Whether the head has stopped accepting writes in this epoch, for a handover.
    pub parked: bool,
    /// Whether the head has also stopped replying, so that the next head may start at once.
    pub released: bool,
    /// Whether the replica waits for a joining replica's acknowledgement before it acknowledges a write (guard G15).
    pub gate: bool,
    /// The number of commands that wait to run.
    pub held: usize,
    /// The number of replies that wait for replication or for leases.
    pub waiting: usize,
}

/// The replication progress of a replica: the cheap part of [`ReplicaSnapshot`], for checkers that poll often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The newest epoch of the range that this replica has learnt from the dictionary.
    pub epoch: Epoch,
    /// The generation of the copy, which rises whenever the range restarts after losing all replicas.
    pub generation: Generation,
    /// The last write applied.
    pub applied: Stamp,
    /// Every write up to here is on all serving replicas.
    pub clean: Sequence,
    /// The bytes of recent writes in the backlog.
    pub backlog: usize,
}

impl RangeReplica {
    /// An empty replica that has adopted no chain yet.
    pub fn new(range: RangeId) -> Self {
        let empty_chain = Chain {
            epoch: Epoch(0),
            generation: Generation(0),
            changed: Version(0),
            holders: Vec::new(),
            former: Vec::new(),
            revived: None,
            begun: Epoch(0),
            cause: Cause::Founded,
        };
        Self {
            range,
            epoch: empty_chain.epoch,
            chain: Arc::new(empty_chain),
            role: None,
            serving: 0,
            sole: false,
            loan: None,
            waiters: None,
            locks: Locks::default(),
            unannounced: None,
            keyspace: Keyspace::new(),
            memory: Usage::default(),
            whole: false,
            applied: Stamp::default(),
            clean: Sequence(0),
            backlog: Backlog::default(),
            times: RangeTimes::default(),
            dirty: Dirty::default(),
            clean_frozen_until: Instant(0),
            predecessor: None,
            successor: None,
            replies: ReplyLog::default(),
            groups: GroupState::default(),
            head_since: Version(0),
            gate: CatchUpGate::default(),
            handover: Handover::default(),
            releases: Releases::default(),
            leases: LeaseState::default(),
            queue: Queue::default(),
            archive: ArchiveState::default(),
            is_from_archive: false,
            retained_in: None,
            followed_until: None,
            mirrored: None,
            expiry_turn: None,
            ttl_key_count: 0,
            sweep: Sweep::default(),
            purge: None,
            alarm: None,
        }
    }

    /// The range's list of replicas, from the newest dictionary that this replica has processed.
    pub fn chain(&self) -> &Arc<Chain> {
        &self.chain
    }

    /// The one place where chain and epoch change. Returns the previous chain.
    fn replace_chain(&mut self, chain: Arc<Chain>) -> Arc<Chain> {
        self.epoch = chain.epoch;
        std::mem::replace(&mut self.chain, chain)
    }

    pub fn range(&self) -> RangeId {
        self.range
    }

    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Whether this replica is the head: first in the chain, and serving.
    pub fn is_head(&self) -> bool {
        matches!(self.role, Some((0, state)) if state.serves())
    }

    /// Whether this replica is serving, and so has every acknowledged write. A replica in the state `Leaving` still counts (guard G19).
    pub fn serves(&self) -> bool {
        self.role.is_some_and(|(_, state)| state.serves() || planted::is(Bug::LoadingServes))
    }

    /// Whether every write that this replica has applied is on all serving replicas.
    #[inline]
    pub fn is_clean(&self) -> bool {
        self.clean == self.applied.sequence
    }

    /// Corrupts this copy, for tests: the change is neither replicated nor archived.
    pub fn tamper(&mut self, change: &Change) {
        self.keyspace.apply(change);
    }

    /// The number of keys.
    pub fn keys(&self) -> usize {
        self.keyspace.len()
    }

    /// The approximate memory of the replica, including its backlog.
    pub fn bytes(&self) -> usize {
        self.keyspace.bytes() + self.keyspace.orphan_bytes() + self.backlog.bytes()
    }

    /// A digest of all keys and values.
    pub fn digest(&self) -> u64 {
        self.keyspace.digest()
    }

    /// Whether a command, a reply, or a pub/sub message or invalidation is waiting in this range.
    pub fn has_waiting(&self) -> bool {
        !self.queue.is_empty() || self.has_announcements() || self.locks.has_waiters()
    }

    /// Whether new leases, or the expiry of an earlier head's, could unblock anything: a client is waiting, or this head lacks only
    /// leases to advance its commit point. No acknowledgement would trigger the latter, and the writes stay in the backlog until
    /// then.
    pub fn waits_for_leases(&self) -> bool {
        self.has_waiting() || self.clean < self.applied.sequence && self.is_head() && !self.waits_for_successor()
    }

    pub fn progress(&self) -> Progress {
        Progress {
            epoch: self.epoch,
            generation: self.chain.generation,
            applied: self.applied,
            clean: self.clean,
            backlog: self.backlog.bytes_after(self.backlog.base().sequence),
        }
    }

    /// A snapshot of the replica's state.
    pub fn inspect(&self, now: Now, shared: &StoreContext) -> ReplicaSnapshot {
        ReplicaSnapshot {
            epoch: self.epoch,
            generation: self.chain.generation,
            state: self.role.map(|(_, state)| state),
            heads: self.is_head(),
            applied: self.applied,
            clean: self.clean,
            len: self.keyspace.len(),
            digest: self.keyspace.digest(),
            whole: self.whole,
            answers: self.may_reply_at(now.instant, shared),
            quiet_until: self.leases.wait_until(),
            parked: !self.handover.accepts_writes(),
            released: self.handover.is_released(),
            gate: self.gate.is_closed(),
            held: self.queue.held(),
            waiting: self.queue.waiting(),
        }
    }

    /// Executes or queues a request at the head. Returns whether the caller must call `settle`.
    pub fn submit(&mut self, pending: PendingRequest, ctx: &mut Context) -> bool {
        if self.predates_tenure(pending.id.as_ref()) {
            pending.refuse_with_session(NotApplied::NotHead(self.epoch), ctx);
            return false;
        }
        if matches!(pending.kind, RequestKind::Kill) && self.kill_scripts(ctx) {
            pending.answer(Reply::ok(), ctx);
            return false;
        }
        let before = self.applied;
        let is_participant = matches!(pending.kind, RequestKind::Participant(_));
        ctx.shared.transactions.requests += u64::from(is_participant);
        // A cross-range transaction's request skips the queue, because the queued writes may be waiting for that transaction to finish.
        let is_behind_held = self.queue.holds_back(&pending) && !is_participant;
        let blocked = if is_behind_held { Err(pending) } else { self.execute_request(pending, ctx) };
        if let Err(pending) = blocked {
            self.queue.hold(pending, ctx);
        }
        self.applied != before || self.has_waiting() || self.waiters.is_some() || self.locks.is_active()
    }

    /// Handles a replication message from another node.
    pub fn on_frame(&mut self, from: NodeId, incarnation: Incarnation, frame: ChainFrame, ctx: &mut Context) {
        // Frames of other epochs are dropped: a higher epoch counts only once the dictionary has it (guard G3), and a lower one is
        // stale (guard G4). The neighbours resynchronise with `Hello` once they share an epoch, which recovers whatever is lost
        // here.
        if planted::is(Bug::OldEpoch) && frame.epoch < self.epoch {
            return self.on_stale_message(frame.message, ctx);
        }
        if frame.epoch != self.epoch {
            if let ChainMessage::Released = frame.message
                && self.releases.receive_late(frame.epoch, from, incarnation)
            {
                self.leases.end_wait(ctx.instant());
            }
            return;
        }
        // This incarnation is not a member, so it has no neighbours (guard G1).
        if self.role.is_none() {
            return;
        }
        if let ChainMessage::Released = frame.message {
            self.releases.receive(&self.chain.holders[0], from, incarnation);
            return;
        }
        // Only messages from a neighbour, in its listed incarnation, are accepted (guard G4).
        if self.predecessor.as_ref().is_some_and(|it| (it.node, it.incarnation) == (from, incarnation)) {
            self.on_predecessor_message(frame.message, ctx);
        } else if self.successor.as_ref().is_some_and(|it| (it.node, it.incarnation) == (from, incarnation)) {
            self.on_successor_message(frame.message, ctx);
        }
    }

    /// Handles a message of an old epoch. Only a bug that the simulator injects gets here.
    fn on_stale_message(&mut self, message: ChainMessage, ctx: &mut Context) {
        match message {
            ChainMessage::Hello { .. } | ChainMessage::Ack { .. } | ChainMessage::Received { .. } => {
                self.on_successor_message(message, ctx);
            }
            _ => self.on_predecessor_message(message, ctx),
        }
    }

    fn on_predecessor_message(&mut self, message: ChainMessage, ctx: &mut Context) {
        match message {
            ChainMessage::Forward { previous, writes } => self.on_forward(previous, writes, ctx),
            ChainMessage::Chunk { streaming, part, entries, complete } => {
                self.on_chunk(streaming, part, entries, complete, ctx);
            }
            ChainMessage::Piece { streaming, part, key, offset, data, last, expires_ms, size } => {
                let piece = Piece { key, offset, data, end: last.then_some(expires_ms), size, is_element: false };
                self.on_piece(streaming, part, piece, ctx);
            }
            ChainMessage::Records { streaming, part, records, complete } => {
                self.on_records(streaming, part, &records, complete, ctx);
            }
            ChainMessage::ElementPiece { streaming, part, key, offset, data, last, expires_ms, size } => {
                let piece = Piece { key, offset, data, end: last.then_some(expires_ms), size, is_element: true };
                self.on_piece(streaming, part, piece, ctx);
            }
            ChainMessage::Streamed { streaming, part, previous, writes } => {
                self.on_streamed(streaming, part, (previous, writes), ctx);
            }
            ChainMessage::Mark { asker, id, from, to } => self.on_mark(asker, id, (from, to), ctx),
            // These messages only travel toward the head, so they are ignored when they come from the predecessor.
            ChainMessage::Hello { .. } | ChainMessage::Ack { .. } | ChainMessage::Received { .. } => {}
            ChainMessage::Released => {}
        }
    }

    fn on_successor_message(&mut self, message: ChainMessage, ctx: &mut Context) {
        match message {
            ChainMessage::Hello { applied, refused } => self.on_hello(applied, refused, ctx),
            ChainMessage::Ack { sequence, unkept } => self.on_ack(sequence, unkept, ctx),
            ChainMessage::Received { streaming, part } => self.on_received(streaming, part, ctx),
            // These messages only travel toward the tail, so they are ignored when they come from the successor.
            ChainMessage::Forward { .. } | ChainMessage::Chunk { .. } | ChainMessage::Streamed { .. } => {}
            ChainMessage::Records { .. } | ChainMessage::ElementPiece { .. } => {}
            ChainMessage::Piece { .. } | ChainMessage::Mark { .. } | ChainMessage::Released => {}
        }
    }

    /// Does all work that the store's latest input has unblocked, and sends the resulting messages in batches. Returns the next deadline.
    pub fn settle(&mut self, ctx: &mut Context) -> Option<Instant> {
        self.update_memory_use(ctx.shared);
        self.confirm_part(ctx);
        self.send_parts(ctx);
        self.close_gate(ctx);
        self.advance_clean(ctx);
        self.acknowledge(ctx);
        self.send_replies(ctx);
        self.expire_in_turn(ctx);
        self.sweep(ctx);
        let before = self.applied;
        self.run_held(ctx);
        let transactions = (self.has_transactions() && (self.is_head() || self.locks.is_active()))
            .then(|| self.settle_transactions(ctx));
        self.purge_receipts(ctx);
        self.wake_waiters(ctx);
        if self.applied != before {
            // The new writes must also go to a joining replica that is receiving a full copy, and may exceed the buffer for it.
            self.send_parts(ctx);
        }
        self.forward(ctx);
        self.announce(ctx);
        // Timeouts come before `report_parked`: an overdue reply may be all that keeps the head from being ready for a handover.
        if self.deadlines_suspended_until(ctx).is_none() {
            self.queue.expire_overdue(ctx);
        }
        self.report_parked(ctx);
        self.repeat_hello(ctx);
        self.trim_backlog(ctx);
        self.check();
        self.next_alarm(ctx).into_iter().chain(transactions.flatten()).min()
    }

    fn next_alarm(&mut self, ctx: &mut Context) -> Option<Instant> {
        let now = ctx.instant();
        let beat = ctx.shared.mesh.timing().heartbeat_interval();
        let lease_wait = (self.waits_for_leases() && self.leases.is_waiting(now)).then_some(self.leases.wait_until());
        let unfreeze = self.is_clean_frozen(ctx).then_some(self.clean_frozen_until);
        let hello = self.predecessor.as_ref().and_then(|predecessor| predecessor.next_hello(ctx.shared.mesh.timing()));
        let caught_up = self.gate.reported_at().map(|reported_at| reported_at + beat);
        // A head repeats its ready-for-handover report only while no reply waits. Whatever ends such a wait calls `settle` again.
        let parked = self.handover.next_report(beat).filter(|_| self.is_drained());
        let (turn, expiry, sweep) = (self.next_keepalive(ctx), self.next_expiry(ctx), self.next_sweep(ctx));
        let timeout =
            self.queue.next_deadline(ctx.shared).map(|at| at.max(self.deadlines_suspended_until(ctx).unwrap_or(at)));
        let blocking = self.next_blocking_deadline();
        [timeout, lease_wait, unfreeze, hello, caught_up, parked, turn, expiry, sweep, blocking]
            .into_iter()
            .flatten()
            .min()
    }

    /// Asserts the invariants after each step. A violation ends the process before it can damage data.
    fn check(&self) {
        debug_assert_eq!(self.epoch, self.chain.epoch, "{}", self.range);
        assert!(self.clean <= self.applied.sequence, "{}: clean is ahead of applied: {}", self.range, self.describe());
        assert!(!self.serves() || self.whole, "{}: serves without a complete copy: {}", self.range, self.describe());
        assert!(
            !self.whole || self.backlog.last() == self.applied,
            "{}: backlog has a gap: {}",
            self.range,
            self.describe()
        );
        assert!(
            !self.gate.is_closed()
                || self.serves() && self.successor.as_ref().is_some_and(|successor| !successor.serves),
            "{}: a catch-up gate without a joiner: {}",
            self.range,
            self.describe()
        );
    }

    /// The replica's state as text, for assertion messages.
    fn describe(&self) -> String {
        format!(
            "epoch {}, generation {}, {:?} of {:?}, applied {}, clean {}, backlog from {}",
            self.epoch,
            self.chain.generation,
            self.role,
            self.chain.holders,
            self.applied,
            self.clean,
            self.backlog.base()
        )
    }

    fn send(&self, to: NodeId, message: ChainMessage, ctx: &mut Context) {
        let frame = ChainFrame { range: self.range, epoch: self.epoch, message };
        ctx.effects.push(Effect::Send { to, frame });
    }

    /// The member at a position of the chain.
    fn neighbour(&self, place: Option<usize>) -> Option<&Replica> {
        self.chain.holders.get(place?)
    }

    /// Discards this replica's data.
    fn drop_copy(&mut self, ctx: &mut Context) {
        self.empty_keyspace(ctx);
        self.archive_change(ChangeRef::Clear, ctx);
        // Acknowledgements of the old copy do not apply to the next one, even in the same epoch (guard G7).
        if let Some(predecessor) = &mut self.predecessor {
            (predecessor.acknowledged, predecessor.durable) = (Sequence(0), Sequence(0));
        }
        self.begin_copy(ctx);
        self.forget_awaited();
        self.is_from_archive = false;
        self.whole = false;
        self.applied = Stamp::default();
        self.clean = Sequence(0);
        self.backlog.begin_after(self.applied);
        self.dirty.clear();
        self.clear_replies(&mut ctx.shared.replies);
    }

    /// Discards a partly transferred copy (guards G6 and G18).
    fn drop_partial_copy(&mut self, ctx: &mut Context) {
        if self.whole || !planted::is(Bug::HalfCopyKept) {
            self.drop_copy(ctx);
        }
    }

    /// Removes all keys. Their memory is freed incrementally.
    fn empty_keyspace(&mut self, ctx: &mut Context) {
        ctx.shared.garbage.add_keyspace(std::mem::take(&mut self.keyspace));
    }

    /// Destroys the replica, once the node is not a member and the copy is no longer needed.
    pub fn free(mut self, ctx: &mut Context) {
        assert!(
            self.role.is_none() && self.queue.is_empty(),
            "{}: freed while in use: {}",
            self.range,
            self.describe()
        );
        self.release_memory(ctx.shared);
        self.clear_replies(&mut ctx.shared.replies);
        ctx.shared.garbage.add_keyspace(std::mem::take(&mut self.keyspace));
        self.forget_archived(ctx);
    }
}
