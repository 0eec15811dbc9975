//! Chain replication: how a write travels from the head of a range to its tail, and when it may be acknowledged.
//!
//! The head gives a write a stamp (epoch, sequence), applies it and forwards it. Each replica applies the write that follows its last stamp
//! and passes it on. The tail's acknowledgement travels back. A write that all serving replicas have is *clean*. The design follows van
//! Renesse and Schneider (OSDI 2004) and PacificA (Microsoft, 2008). The leases between replicas, the gate before a joiner and the comparison
//! of stamps are our own. Comments cite the guards G1 to G26 of docs/protocol.md.
//!
//! - A command runs at once and in order. Its reply waits until everything that it reflects is clean and the leases are valid.
//! - The head has every write that was ever acknowledged, so its reads are current as long as it is still the head when it replies.
//! - The commander decides the members of a chain. A replica learns them from the dictionary alone, and fences every message with the epoch.
//!
//! `execute` is the path of a command, `write` commits and forwards, and `queue` holds what has to wait. `adopt` changes epochs, `lease` decides
//! who may reply, and `anywhere` allows reads at other replicas. `reconcile` repairs a replica from the `backlog`; `transfer` streams a whole
//! copy, paced by `budget` and `window`, with `large` values in pieces. `memory` and `expiry` delete keys, `garbage` frees them, and `keep`
//! feeds the archive. `recipe` replicates a command instead of its values, `verify` compares replicas, and `follow` serves backups. `around`
//! holds the state that the ranges of a store share. `blocking` wakes blocked clients, and `cross_range` locks keys for transactions.

mod adopt;
mod announce;
mod anywhere;
mod around;
mod backlog;
mod blocking;
mod budget;
mod cross_range;
mod execute;
mod expiry;
mod follow;
mod garbage;
mod keep;
mod key_count;
mod large;
mod lease;
mod memory;
mod pinned_memory;
mod prefetch;
mod queue;
mod recipe;
mod reconcile;
mod script;
mod sweep;
mod transfer;
mod verify;
mod watch;
mod window;
mod write;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::store::Effect;
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChainFrame, ChainMessage, Change, ChangeRef};
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Cause, Chain, Holder, HolderState};
use keyval_types::{Epoch, Generation, Incarnation, Instant, NodeId, Now, RangeId, Sequence, Stamp, Version};

#[allow(deprecated)]
pub use crate::store::deprecated::{Told, Written};
pub use adopt::place_in;
pub(super) use announce::Listening;
use announce::Unannounced;
pub(super) use around::{Around, Context};
pub use around::{Limits, Transfers};
use backlog::{Backlog, Dirty};
pub use blocking::RECEIPT_LIFETIME;
use blocking::{Purge, Waiters};
pub(super) use budget::Budget;
use cross_range::Locks;
pub(super) use cross_range::{Counters, DECISION_LIFETIME};
pub(super) use execute::{Invocation, Operation, ReplyTo, Status};
pub(super) use expiry::Expiry;
pub(super) use garbage::Garbage;
pub use keep::Archiving;
pub(super) use keep::Keeping;
use keep::Tape;
pub use key_count::key_count_request;
use large::Piece;
use lease::Right;
pub use memory::{FULL, Gone};
pub(super) use memory::{Memory, Turn};
pub(super) use prefetch::Touch;
pub(super) use queue::PendingRequest;
use queue::Queue;
use reconcile::{Predecessor, Successor};
use script::Loan;
pub(super) use script::ScriptState;
pub use script::{ScriptJob, kill_request};
use sweep::Sweep;
use transfer::Gate;
pub(super) use watch::Watches;
pub(super) use window::Window;

/// Whether a head answers and numbers (G20, G21).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Parking {
    No,
    /// It is to. Who is to lead next must have been in this epoch, or would be quiet for the time of a lease (G21): so it numbers on
    /// until all who serve behind it have said something in this epoch.
    Asked,
    /// It numbers no more in this epoch; since when it has said so, if it has.
    Parked {
        said: Option<Instant>,
    },
    /// It answers no more in this epoch either.
    Released {
        said: Instant,
    },
}

impl Parking {
    fn numbers(self) -> bool {
        matches!(self, Self::No | Self::Asked)
    }
}

/// This node's replica of one range, and its role in the chain. The field order is the memory layout.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub(super) struct RangeReplica {
    // What every command looks at comes first: few cache lines of a thousand ranges are near when they are asked for.
    right: Right,
    /// Before this instant this node does not lead the range (G13, G14).
    quiet_until: Instant,
    /// What this incarnation is in the chain, and at which place. None for a former member (G1).
    role: Option<(usize, HolderState)>,
    parking: Parking,
    applied: Stamp,
    /// Every write up to here is held by all Serving members, and by a gated joiner.
    clean: Sequence,
    /// How many members serve.
    serving: usize,
    /// Nobody else has or had a copy, or makes one.
    sole: bool,
    /// Whether the keyspace is all that was written up to `applied`. Not so while it is being streamed.
    whole: bool,
    range: RangeId,
    /// What the keyspace took when it was last counted.
    weight: usize,
    /// Before this instant nothing more becomes clean: one who does not have it may still be read (G26).
    held_back_until: Instant,
    /// Present while a long script has the keyspace.
    loan: Option<Box<Loan>>,
    /// Present while clients are blocked on keys of this head.
    waiters: Option<Box<Waiters>>,
    /// Present while this head takes part in cross-range transactions.
    locks: Option<Box<Locks>>,
    /// Present while announcements wait for their writes.
    unannounced: Option<Box<Unannounced>>,
    keyspace: Keyspace,
    queue: Queue,
    /// That of the chain, which each write and each frame asks for: the chain lies far away.
    epoch: Epoch,
    dirty: Dirty,
    backlog: Backlog,
    successor: Option<Successor>,
    predecessor: Option<Predecessor>,
    /// The newest chain adopted.
    chain: Arc<Chain>,
    gate: Option<Gate>,
    /// The head of this epoch has said that it never answers in it again (G21).
    head_released: bool,
    /// The head of the epoch before, which may yet say that it has released the range to this one: epoch and life.
    awaited: Option<(Epoch, NodeId, Incarnation)>,
    tape: Tape,
    is_recalled: bool,
    /// While the range stands in this epoch the commander may have it go on with this copy.
    kept_in: Option<Epoch>,
    /// Until then somebody outside of the chain may ask for writes.
    followed_until: Option<Instant>,
    /// Its turn to delete keys whose time has come, where some are left of which it has come.
    expires_at: Option<Instant>,
    /// How many keys had an end when it was given that turn, or last deleted some out of turn.
    ending: usize,
    sweep: Sweep,
    /// Present while this head has receipts.
    purge: Option<Purge>,
    /// When the store looks at this range again: where it wants to be looked at, or before.
    pub alarm: Option<Instant>,
}

/// What can be seen of a range from outside, for checkers, `explain` and tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspect {
    /// The newest epoch adopted.
    pub epoch: Epoch,
    /// The generation of the copy.
    pub generation: Generation,
    /// What this incarnation is in the chain; none for a former member that keeps its copy.
    pub state: Option<HolderState>,
    /// Whether it is the first of the chain and serves.
    pub heads: bool,
    /// The last write applied.
    pub applied: Stamp,
    /// Every write up to here is held by all who serve.
    pub clean: Sequence,
    /// How many keys there are.
    pub len: usize,
    /// Digest of all keys and values.
    pub digest: u64,
    /// Whether the copy is complete, rather than half streamed.
    pub whole: bool,
    /// Whether it could answer at this instant.
    pub answers: bool,
    /// Before this instant it does not lead the range.
    pub quiet_until: Instant,
    /// Whether it numbers no more in this epoch.
    pub parked: bool,
    /// Whether it has released the range to the next head.
    pub released: bool,
    /// Whether it is bound to a joiner.
    pub gate: bool,
    /// Commands held, not numbered.
    pub held: usize,
    /// Answers that wait until they may be given.
    pub waiting: usize,
}

/// How far a copy of a range has come, for checkers that look often: what of [`Inspect`] costs nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The newest epoch adopted.
    pub epoch: Epoch,
    /// The generation of the copy.
    pub generation: Generation,
    /// The last write applied.
    pub applied: Stamp,
    /// Every write up to here is held by all who serve.
    pub clean: Sequence,
    /// Bytes of the recent writes that are kept.
    pub backlog: usize,
}

impl RangeReplica {
    /// What a node holds of a range that it knows nothing of yet.
    pub fn new(range: RangeId) -> Self {
        let nobody = Chain {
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
            epoch: nobody.epoch,
            chain: Arc::new(nobody),
            role: None,
            serving: 0,
            sole: false,
            loan: None,
            waiters: None,
            locks: None,
            unannounced: None,
            keyspace: Keyspace::new(),
            weight: 0,
            whole: false,
            applied: Stamp::default(),
            clean: Sequence(0),
            backlog: Backlog::default(),
            dirty: Dirty::default(),
            quiet_until: Instant(0),
            held_back_until: Instant(0),
            predecessor: None,
            successor: None,
            gate: None,
            parking: Parking::No,
            head_released: false,
            awaited: None,
            right: Right::default(),
            queue: Queue::default(),
            tape: Tape::default(),
            is_recalled: false,
            kept_in: None,
            followed_until: None,
            expires_at: None,
            ending: 0,
            sweep: Sweep::default(),
            purge: None,
            alarm: None,
        }
    }

    /// The newest chain adopted.
    pub fn chain(&self) -> &Arc<Chain> {
        &self.chain
    }

    /// The one place where chain and epoch change. Gives the chain before.
    fn replace_chain(&mut self, chain: Arc<Chain>) -> Arc<Chain> {
        self.epoch = chain.epoch;
        std::mem::replace(&mut self.chain, chain)
    }

    /// Which range.
    pub fn range(&self) -> RangeId {
        self.range
    }

    /// What is held, key by key.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Whether this incarnation is the first of the chain and serves.
    pub fn heads(&self) -> bool {
        matches!(self.role, Some((0, state)) if state.serves())
    }

    /// Whether this incarnation has every acknowledged write. Leaving counts as Serving in every guard (G19).
    pub fn serves(&self) -> bool {
        self.role.is_some_and(|(_, state)| state.serves() || planted::is(Bug::LoadingServes))
    }

    /// Changes the copy alone: no write, of which others would hear.
    pub fn tamper(&mut self, change: &Change) {
        self.keyspace.apply(change);
    }

    /// How many keys there are.
    pub fn keys(&self) -> usize {
        self.keyspace.len()
    }

    /// About how much memory the range takes.
    pub fn bytes(&self) -> usize {
        self.keyspace.bytes() + self.keyspace.orphan_bytes() + self.backlog.bytes()
    }

    /// A digest of all keys and values.
    pub fn digest(&self) -> u64 {
        self.keyspace.digest()
    }

    /// Whether a command, an answer or an announcement waits here.
    pub fn has_waiting(&self) -> bool {
        !self.queue.is_empty() || self.has_announcements() || self.has_lock_waiters()
    }

    /// Whether leases, or the end of the quiet time, would change anything here: somebody waits, or all that keeps writes
    /// from being clean is that this head may not say so yet. Nobody else would ever tell it, and what is dirty is kept.
    pub fn waits_for_right(&self) -> bool {
        self.has_waiting() || self.clean < self.applied.sequence && self.heads() && !self.waits_for_successor()
    }

    /// How far the copy has come.
    pub fn progress(&self) -> Progress {
        Progress {
            epoch: self.epoch,
            generation: self.chain.generation,
            applied: self.applied,
            clean: self.clean,
            backlog: self.backlog.bytes_after(self.backlog.base().sequence),
        }
    }

    /// What can be seen from outside.
    pub fn inspect(&self, now: Now, around: &Around) -> Inspect {
        Inspect {
            epoch: self.epoch,
            generation: self.chain.generation,
            state: self.role.map(|(_, state)| state),
            heads: self.heads(),
            applied: self.applied,
            clean: self.clean,
            len: self.keyspace.len(),
            digest: self.keyspace.digest(),
            whole: self.whole,
            answers: self.would_answer(now.instant, around),
            quiet_until: self.quiet_until,
            parked: !self.parking.numbers(),
            released: self.is_released(),
            gate: self.gate.is_some(),
            held: self.queue.held(),
            waiting: self.queue.waiting(),
        }
    }

    /// Executes or holds a request at the head. Returns whether the range must be settled.
    pub fn submit(&mut self, pending: PendingRequest, ctx: &mut Context) -> bool {
        if self.is_lent() && self.kill_script(&pending.request) {
            pending.answer(Reply::ok(), ctx);
            return false;
        }
        let before = self.applied;
        // Held writes may be waiting for the transaction that this request finishes.
        let is_held_back = self.queue.holds_back(&pending) && !cross_range::is_participant_request(&pending.request);
        let blocked = if is_held_back { Err(pending) } else { self.execute_request(pending, ctx) };
        if let Err(pending) = blocked {
            self.queue.hold(pending, ctx);
        }
        self.applied != before || self.has_waiting() || self.waiters.is_some() || self.locks.is_some()
    }

    /// Another node says something about this range.
    pub fn hear(&mut self, from: NodeId, incarnation: Incarnation, frame: ChainFrame, ctx: &mut Context) {
        // G3: a higher epoch is not believed before the dictionary says it. G4: a lower one is of a chain that has gone.
        // Either way the next Hello, in the epoch of both, makes good what is missed here.
        if planted::is(Bug::OldEpoch) && frame.epoch < self.epoch {
            return self.hear_old(frame.message, ctx);
        }
        if frame.epoch != self.epoch {
            if let ChainMessage::Released = frame.message {
                self.on_late_release(frame.epoch, from, incarnation, ctx);
            }
            return;
        }
        // G1: this incarnation is no member, or no longer, and has no neighbours.
        if self.role.is_none() {
            return;
        }
        if let ChainMessage::Released = frame.message {
            let head = self.chain.holders[0];
            self.head_released |= (head.node, head.incarnation) == (from, incarnation);
            return;
        }
        // G4: only neighbours speak to each other, each in the life that is listed.
        if self.predecessor.as_ref().is_some_and(|it| (it.node, it.life) == (from, incarnation)) {
            self.hear_predecessor(frame.message, ctx);
        } else if self.successor.as_ref().is_some_and(|it| (it.node, it.life) == (from, incarnation)) {
            self.hear_successor(frame.message, ctx);
        }
    }

    /// What no member should hear: planted.
    fn hear_old(&mut self, message: ChainMessage, ctx: &mut Context) {
        match message {
            ChainMessage::Hello { .. } | ChainMessage::Ack { .. } | ChainMessage::Received { .. } => {
                self.hear_successor(message, ctx);
            }
            _ => self.hear_predecessor(message, ctx),
        }
    }

    fn hear_predecessor(&mut self, message: ChainMessage, ctx: &mut Context) {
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
            // These are said to a predecessor only.
            ChainMessage::Hello { .. } | ChainMessage::Ack { .. } | ChainMessage::Received { .. } => {}
            ChainMessage::Released => {}
        }
    }

    fn hear_successor(&mut self, message: ChainMessage, ctx: &mut Context) {
        match message {
            ChainMessage::Hello { applied, refused } => self.on_hello(applied, refused, ctx),
            ChainMessage::Ack { sequence, unkept } => self.on_ack(sequence, unkept, ctx),
            ChainMessage::Received { streaming, part } => self.on_received(streaming, part, ctx),
            // These are said to a successor only.
            ChainMessage::Forward { .. } | ChainMessage::Chunk { .. } | ChainMessage::Streamed { .. } => {}
            ChainMessage::Records { .. } | ChainMessage::ElementPiece { .. } => {}
            ChainMessage::Piece { .. } | ChainMessage::Mark { .. } | ChainMessage::Released => {}
        }
    }

    /// Does all that has become possible, and sends in one go what came together in this step. Says when the range wants to
    /// be looked at again, if nothing else happens.
    pub fn settle(&mut self, ctx: &mut Context) -> Option<Instant> {
        self.weigh(ctx.around);
        self.say_received(ctx);
        self.stream(ctx);
        self.bind(ctx);
        self.advance(ctx);
        self.acknowledge(ctx);
        self.release(ctx);
        self.expire_in_turn(ctx);
        self.sweep(ctx);
        let before = self.applied;
        self.resume(ctx);
        let transactions =
            (self.has_transactions() && (self.heads() || self.locks.is_some())).then(|| self.settle_transactions(ctx));
        self.purge_receipts(ctx);
        self.wake_waiters(ctx);
        if self.applied != before {
            // It may be more than is kept for a joiner.
            self.stream(ctx);
        }
        self.forward(ctx);
        self.announce(ctx);
        // What has waited for too long may be all that keeps a parked head from being at rest.
        if self.deadlines_suspended_until(ctx).is_none() {
            self.queue.give_up(ctx);
        }
        self.say_parked(ctx);
        self.repeat_hello(ctx);
        self.trim(ctx);
        self.check();
        self.next_alarm(ctx).into_iter().chain(transactions.flatten()).min()
    }

    fn next_alarm(&mut self, ctx: &mut Context) -> Option<Instant> {
        let now = ctx.instant();
        let beat = ctx.around.timing.beat();
        let quiet = (self.waits_for_right() && now < self.quiet_until).then_some(self.quiet_until);
        let held_back = self.is_held_back(ctx).then_some(self.held_back_until);
        let hello = self.predecessor.as_ref().and_then(|predecessor| predecessor.next_hello(&ctx.around.timing));
        let caught_up = self.gate.as_ref().and_then(Gate::said).map(|said| said + beat);
        let parked = match self.parking {
            Parking::Parked { said: Some(said) } | Parking::Released { said } => Some(said + beat),
            Parking::No | Parking::Asked | Parking::Parked { said: None } => None,
        };
        // A read in the quiet time keeps a parked head from saying it again; what ends the wait brings the next look.
        let parked = parked.filter(|_| self.is_at_rest());
        let (turn, expiry, sweep) = (self.next_turn(ctx), self.next_expiry(ctx), self.next_sweep(ctx));
        let timeout =
            self.queue.next_deadline(ctx.around).map(|at| at.max(self.deadlines_suspended_until(ctx).unwrap_or(at)));
        let blocking = self.next_blocking_deadline();
        [timeout, quiet, held_back, hello, caught_up, parked, turn, expiry, sweep, blocking].into_iter().flatten().min()
    }

    /// What must be true after each step; a false belief ends the process rather than the data.
    fn check(&self) {
        debug_assert_eq!(self.epoch, self.chain.epoch, "{}", self.range);
        assert!(self.clean <= self.applied.sequence, "{}: clean is ahead of applied: {}", self.range, self.words());
        assert!(!self.serves() || self.whole, "{}: serves without a whole copy: {}", self.range, self.words());
        assert!(
            !self.whole || self.backlog.last() == self.applied,
            "{}: backlog has a gap: {}",
            self.range,
            self.words()
        );
        assert!(
            self.gate.is_none() || self.serves() && self.successor.as_ref().is_some_and(|successor| !successor.serves),
            "{}: a gate without a joiner behind it: {}",
            self.range,
            self.words()
        );
    }

    /// This range in words, for the message of a broken belief.
    fn words(&self) -> String {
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

    /// The member before or behind a place.
    fn neighbour(&self, place: Option<usize>) -> Option<&Holder> {
        self.chain.holders.get(place?)
    }

    /// Gives the copy up.
    fn drop_copy(&mut self, ctx: &mut Context) {
        self.empty_keyspace(ctx);
        self.keep(ChangeRef::Clear, ctx);
        // G7: what was acknowledged of it says nothing about the next, even in the same epoch.
        if let Some(predecessor) = &mut self.predecessor {
            (predecessor.acknowledged, predecessor.kept) = (Sequence(0), Sequence(0));
        }
        self.begin_copy(ctx);
        self.is_recalled = false;
        self.whole = false;
        self.applied = Stamp::default();
        self.clean = Sequence(0);
        self.backlog.begin_after(self.applied);
        self.dirty.clear();
    }

    /// Gives up what was streamed so far (G6, G18).
    fn drop_half_copy(&mut self, ctx: &mut Context) {
        if self.whole || !planted::is(Bug::HalfCopyKept) {
            self.drop_copy(ctx);
        }
    }

    /// Forgets all keys. What they held is freed a little at a time.
    fn empty_keyspace(&mut self, ctx: &mut Context) {
        ctx.around.garbage.add_keyspace(std::mem::take(&mut self.keyspace));
    }

    /// Gives everything up: the node is no member, and nobody wants its copy any more.
    pub fn free(mut self, ctx: &mut Context) {
        assert!(self.role.is_none() && self.queue.is_empty(), "{}: freed while in use: {}", self.range, self.words());
        self.weigh_nothing(ctx.around);
        ctx.around.garbage.add_keyspace(std::mem::take(&mut self.keyspace));
        self.forget_archived(ctx);
    }
}
