//! Chain replication of one log: how a write travels from the head to the tail, when it may be acknowledged, and how a replica catches up.
//!
//! This module knows no command. It sees a write as a list of changed records, and reaches the data only through [`Dataset`]. The design
//! follows van Renesse and Schneider (OSDI 2004) and PacificA (Microsoft, 2008). The leases between replicas, the catch-up gate and the
//! comparison of stamps are our own. Comments cite the guards (safety rules) G1 to G37 of docs/internals/protocol.md.
//!
//! # Chains and epochs
//!
//! A *shard* is a set of ranges that share one log. Its replicas form a *chain*, from the *head* to the *tail*. They do not elect each other: the commander decides the chain and
//! commits it to the dictionary, from which alone a replica learns it. Each change of the chain has a higher *epoch*. A chain lists a
//! node with its *incarnation*, so a node that has restarted, and has lost its memory, is no member. Every message carries the sender's
//! epoch, and is dropped unless the receiver is in the same one and the sender is its neighbour (`frames`). A replica that adopts a new
//! epoch keeps its data and its log, and forgets all that it knew of its neighbours (`adopt`).
//!
//! If a shard loses all its replicas, the commander restarts it in a new *generation*, from the newest copy in any archive or empty.
//!
//! # Writes
//!
//! The head applies a write at once, and gives it a *stamp*: the epoch and the next sequence number. The write enters the *backlog* of recent
//! writes, and is forwarded from there. Each replica applies only the write that follows its last stamp, and passes it on. The tail
//! acknowledges, and each replica passes the acknowledgement back. A write that all serving replicas have is *clean* (committed, in Raft's
//! terms). Until then the write and its keys are *dirty*. The last clean write is the *commit point* (`write`).
//!
//! Each entry of the log changes one range. A write to several ranges is consecutive entries, which are sent, applied and archived
//! together. `range_log` has what the log knows about each range, and `regroup` splits and merges logs.
//!
//! A new head commits nothing by becoming the head. It has every write that was ever acknowledged, and perhaps some more, which become
//! clean like any other once the rest of the chain has them.
//!
//! # Leases
//!
//! A head that was cut off does not know that it was replaced, so it must stop replying by itself. It replies only while it holds a *lease*
//! from every other member, and from the commander if no other replica serves. Any successor is one of those grantors, and waits until the
//! lease that it gave has expired (`lease`). A head that hands its shard over on purpose says when it has stopped, so that the next need
//! not wait (`handover`). Other replicas may serve reads of clean keys, under the same leases (`replica_reads`).
//!
//! # Catching up
//!
//! After a new epoch or a broken link, two neighbours compare their last stamps. The predecessor resends what the successor has missed, from
//! its backlog (`reconcile`). If the backlog does not reach back that far, it streams a full copy while writes go on (`transfer`).
//! The receiver keeps its old copy meanwhile (`old_copy`). A receiver that only has a few writes too many is rewound instead.
//!
//! A new replica, the *joiner*, stands at the end of the chain, and at first no write waits for it. Once it is nearly caught up, its predecessor,
//! the *source*, closes the *catch-up gate*: it acknowledges only what the joiner has. Only then does it tell the commander, which lets the
//! joiner serve in the next epoch.
//!
//! # What travels with the log
//!
//! Every change also goes to the node's archive (`archive`), and some must be durable before they are acknowledged (`moves`). The reply to a
//! numbered write travels with that write, so that any later head can answer a resend without running it again (`replies`). Backups and
//! mirrors read the backlog (`followers`). A marker that follows the writes down the chain compares the replicas (`verify`).
//!
//! # Invariants
//!
//! - At any instant, at most one replica may reply as the head.
//! - A stamp identifies one write, and all writes before it.
//! - A serving replica has a complete copy and every clean write. It never discards a write.
//! - A serving replica has no write that its predecessor lacks.
//! - The commit point is never ahead of the last write, and the backlog ends with the last write.
//!
//! # Interface
//!
//! A command meets replication in three places. Besides these, execution reads the role and the chain, and serves followers from the log.
//!
//! | | methods |
//! |---|---|
//! | Admit: may this replica reply or write now? | [`Replication::may_reply`], [`Replication::accepts_writes`], [`Replication::verdict`] |
//! | Commit: this is the next write. | [`Replication::record_reply`] and [`Replication::append`] at the head, [`Dataset::apply`] at the other replicas |
//! | What is clean? | [`Replication::clean`], [`Replication::is_dirty`] |

mod adopt;
mod archive;
mod backlog;
mod backlog_age;
mod dataset;
mod dirty;
mod feed;
mod followers;
mod frames;
mod handover;
mod lease;
mod moves;
mod old_copy;
mod range_log;
pub(super) mod range_map;
mod reconcile;
mod regroup;
mod replica_reads;
pub(crate) mod replies;
mod transfer;
mod verify;
mod write;

use std::sync::Arc;

use keyval_control::dictionary::Shard;
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Cause, Chain, Replica, ReplicaState};
use keyval_types::{Epoch, Generation, Instant, RangeId, Sequence, ShardId, Stamp, Version};

pub(super) use adopt::Tenure;
pub use adopt::position_in;
pub(super) use archive::ArchiveQueue;
use archive::ArchiveState;
pub use archive::Archiving;
use backlog::Backlog;
pub(super) use backlog::command_bytes;
use backlog_age::BacklogAge;
use dataset::discard;
pub(crate) use dataset::{Dataset, apply_changes};
use dirty::Dirty;
use followers::Followers;
pub(super) use followers::{ExtendedBacklogs, OlderFollower};
use handover::{Handover, Releases};
pub(super) use lease::HeldLeases;
use lease::LeaseState;
use moves::MoveIntents;
use old_copy::OldCopy;
use range_log::RangeLog;
use reconcile::{Predecessor, Successor};
use regroup::Inexact;
pub(super) use replica_reads::ReplicaReads;
use replies::ReplyLog;
pub(super) use transfer::{Budget, Window};
use transfer::{Bypass, CatchUpGate};

use crate::chain::context::deadline::earliest;
use crate::chain::context::{Context, StoreContext};
use range_map::RangeMap;

/// One replica's log, and its role in the chain.
#[derive(Clone, Debug)]
pub(crate) struct Replication {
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
    /// No other node has, had or is loading a copy, and no follower is reading the shard.
    sole: bool,
    /// Whether the keyspaces reflect all writes up to `applied`. False while a full copy is being received.
    whole: bool,
    /// Present while a full copy replaces a complete one.
    old_copy: Option<Box<OldCopy>>,
    /// The first range, which is the id of the shard.
    id: ShardId,
    /// The commit point stands still until this instant, because a removed replica may serve reads until then (guard G26).
    clean_frozen_until: Instant,
    /// The shard's list of replicas, from the newest dictionary that this replica has processed.
    chain: Arc<Chain>,
    /// The epoch of `chain`, which every write and frame needs.
    epoch: Epoch,
    /// The keys written after the commit point (`clean`).
    dirty: Dirty,
    /// The recent writes, which end with `applied`.
    backlog: Backlog,
    /// Which of those are too old to keep.
    age: BacklogAge,
    /// The stamp at which the shard's log began.
    base: Stamp,
    ranges: RangeMap<RangeLog>,
    /// The next replica toward the tail.
    successor: Option<Successor>,
    /// The previous replica toward the head.
    predecessor: Option<Predecessor>,
    /// This replica's part in a full copy that bypasses a slow replica (guard H7).
    bypass: Bypass,
    /// The replies to numbered commands (guard G28).
    replies: ReplyLog,
    /// The newest version of the table of key groups that the head of this epoch has sent down the chain. Zero at the head.
    head_groups_version: u64,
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
    /// The intents whose end must be durable before it is acknowledged (guard K5).
    move_intents: MoveIntents,
    /// The backups and mirrors that read this head's log.
    followers: Followers,
    /// See [`Replication::stale_reads_until`].
    stale_reads_until: Instant,
    /// The approximate cost of a full copy in bytes, and the last write when it was computed.
    copy_size: (usize, Sequence),
    /// The shard that this is the log of. None for a fragment.
    shard: Option<Shard>,
    /// For a fragment: `role` in the shard that it comes from.
    role_in_parent: Option<(usize, ReplicaState)>,
    /// Present if the copy is good for nothing but a recovery that has no other.
    inexact: Option<Inexact>,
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

impl Replication {
    /// An empty log that has adopted no chain yet.
    pub fn new(shard: Shard) -> Self {
        let ranges = RangeMap::new(shard.ranges().iter().map(|range| (*range, RangeLog::default())));
        Self { base: shard.base(), shard: Some(shard), ..Self::of_ranges(ranges) }
    }

    /// A fragment that has nothing but its ranges.
    fn of_ranges(ranges: RangeMap<RangeLog>) -> Self {
        let id = ShardId::starting_at(ranges.first());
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
            leases: LeaseState::default(),
            role: None,
            handover: Handover::default(),
            applied: Stamp::default(),
            clean: Sequence(0),
            serving: 0,
            sole: false,
            whole: false,
            old_copy: None,
            id,
            clean_frozen_until: Instant(0),
            epoch: empty_chain.epoch,
            chain: Arc::new(empty_chain),
            dirty: Dirty::default(),
            backlog: Backlog::new(id),
            base: Stamp::default(),
            ranges,
            successor: None,
            predecessor: None,
            bypass: Bypass::None,
            replies: ReplyLog::default(),
            head_groups_version: 0,
            head_since: Version(0),
            gate: CatchUpGate::default(),
            releases: Releases::default(),
            archive: ArchiveState::default(),
            is_from_archive: false,
            retained_in: None,
            move_intents: MoveIntents::default(),
            followers: Followers::default(),
            stale_reads_until: Instant(0),
            copy_size: (0, Sequence(0)),
            age: BacklogAge::default(),
            shard: None,
            role_in_parent: None,
            inexact: None,
        }
    }

    /// The shard's list of replicas, from the newest dictionary that this replica has processed.
    pub fn chain(&self) -> &Arc<Chain> {
        &self.chain
    }

    /// The one place where chain and epoch change. Returns the previous chain.
    fn replace_chain(&mut self, chain: Arc<Chain>) -> Arc<Chain> {
        self.epoch = chain.epoch;
        std::mem::replace(&mut self.chain, chain)
    }

    /// The id of the shard.
    #[inline]
    pub fn id(&self) -> ShardId {
        self.id
    }

    #[inline]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The last write applied.
    #[inline]
    pub fn applied(&self) -> Stamp {
        self.applied
    }

    /// The commit point: every write up to here is on all serving replicas.
    #[inline]
    pub fn clean(&self) -> Sequence {
        self.clean
    }

    /// Whether every write that this replica has applied is on all serving replicas.
    #[inline]
    pub fn is_clean(&self) -> bool {
        self.clean == self.applied.sequence
    }

    /// Whether this head waits for a write to reach all replicas.
    pub fn is_replicating(&self, sequence: Sequence) -> bool {
        self.is_head() && self.clean < sequence
    }

    /// Whether the last write to this key may not be on all serving replicas yet.
    #[inline]
    pub fn is_dirty(&self, key: &[u8]) -> bool {
        self.dirty.has(key, self.clean)
    }

    /// Whether this replica is the head: first in the chain, and serving.
    pub fn is_head(&self) -> bool {
        matches!(self.role, Some((0, state)) if state.serves())
    }

    /// Whether this replica is serving, and so has every acknowledged write. A replica in the state `Leaving` still counts (guard G19).
    pub fn serves(&self) -> bool {
        self.role.is_some_and(|(_, state)| state.serves() || planted::is(Bug::LoadingServes))
    }

    #[inline]
    pub fn has_serving_successor(&self) -> bool {
        self.successor.as_ref().is_some_and(|successor| successor.serves)
    }

    /// Whether this head may lack only leases to advance its commit point, or to seal. No acknowledgement would trigger that, and the writes stay in the
    /// backlog until then.
    pub fn commit_waits_for_leases(&self) -> bool {
        !self.is_clean() && self.is_head() && !self.waits_for_successor() || self.handover.owes_seal()
    }

    pub fn backlog_bytes(&self) -> usize {
        self.backlog.bytes()
    }

    /// The progress of the log that has this range. The base of a log is no write, so it counts as the range's seal.
    pub fn progress(&self, range: RangeId) -> Progress {
        let seal = self.shard.as_ref().and_then(|shard| shard.seal_of(range));
        let seal = seal.filter(|_| self.chain.begun < self.base.epoch);
        Progress {
            epoch: self.epoch,
            generation: self.chain.generation,
            applied: seal.filter(|_| self.applied == self.base).unwrap_or(self.applied),
            clean: seal.filter(|_| self.clean == self.base.sequence).map_or(self.clean, |seal| seal.sequence),
            backlog: self.backlog.bytes_after(self.backlog.base().sequence),
        }
    }

    /// The state of the log. The fields that describe keys and clients are zero.
    pub fn inspect(&self, now: Instant, shared: &StoreContext) -> ReplicaSnapshot {
        ReplicaSnapshot {
            epoch: self.epoch,
            generation: self.chain.generation,
            state: self.role.map(|(_, state)| state),
            heads: self.is_head(),
            applied: self.applied,
            clean: self.clean,
            len: 0,
            digest: 0,
            whole: self.whole,
            answers: self.may_reply_at(now, shared),
            quiet_until: self.leases.wait_until(),
            parked: self.is_parked(),
            released: self.handover.is_released(),
            gate: self.gate.is_closed(),
            held: 0,
            waiting: 0,
        }
    }

    /// Continues full copies, advances the commit point, and acknowledges to the predecessor. This is the first part of a replica's step.
    pub fn advance(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        self.confirm_part(ctx);
        self.send_parts(dataset, ctx);
        self.close_gate(dataset, ctx);
        self.advance_clean(ctx);
        self.acknowledge(ctx);
    }

    /// Repeats what has not been answered, and drops old writes. This is the last part of a replica's step.
    pub fn finish_step(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        self.bypass_slow_predecessor(dataset, ctx);
        self.repeat_hello(dataset, ctx);
        self.trim_backlog(dataset, ctx);
        self.limit_old_copy(dataset, ctx);
        self.check();
    }

    /// When the log next needs a step. With `has_waiting`, something of a client waits, and with `has_waiting_replies` a reply.
    pub fn next_deadline(&self, has_waiting: bool, has_waiting_replies: bool, ctx: &Context) -> Option<Instant> {
        let timing = ctx.shared.mesh.timing();
        let beat = timing.heartbeat_interval();
        let waits_for_leases = has_waiting || self.commit_waits_for_leases();
        let lease_wait =
            (waits_for_leases && self.leases.is_waiting(ctx.instant())).then_some(self.leases.wait_until());
        let held_until = self.followers.held_until;
        let hold_end = (waits_for_leases && ctx.instant() < held_until).then_some(held_until);
        let unfreeze = self.is_clean_frozen(ctx).then_some(self.clean_frozen_until);
        let hello = self.predecessor.as_ref().and_then(|predecessor| predecessor.next_hello(timing));
        let caught_up = self.gate.reported_at().map(|reported_at| reported_at + beat);
        // A head repeats its ready-for-handover report only while no reply waits. Whatever ends such a wait causes another step.
        let parked = self.handover.next_report(beat).filter(|_| self.is_clean() && !has_waiting_replies);
        earliest([lease_wait, hold_end, unfreeze, hello, caught_up, parked, self.next_keepalive(ctx)])
    }

    /// Asserts the invariants after each step. A violation ends the process before it can damage data.
    fn check(&self) {
        debug_assert_eq!(self.epoch, self.chain.epoch, "{}", self.id);
        assert!(self.clean <= self.applied.sequence, "{}: clean is ahead of applied: {}", self.id, self.describe());
        assert!(!self.serves() || self.whole, "{}: serves without a complete copy: {}", self.id, self.describe());
        assert!(!self.whole || self.old_copy.is_none(), "{}: has two complete copies: {}", self.id, self.describe());
        assert!(
            !self.whole || self.backlog.last() == self.applied,
            "{}: backlog has a gap: {}",
            self.id,
            self.describe()
        );
        assert!(
            !self.gate.is_closed()
                || self.serves() && self.successor.as_ref().is_some_and(|successor| !successor.serves),
            "{}: a catch-up gate without a joiner: {}",
            self.id,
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

    /// The member at a position of the chain.
    fn neighbour(&self, place: Option<usize>) -> Option<&Replica> {
        self.chain.holders.get(place?)
    }

    /// Discards this replica's data.
    fn drop_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        self.drop_old_copy(ctx);
        self.drop_ranges_from(dataset, 0, ctx);
        self.reset_log(ctx);
    }

    /// Forgets the writes of a copy that is being replaced.
    fn reset_log(&mut self, ctx: &mut Context) {
        self.inexact = None;
        // Acknowledgements of the old copy do not apply to the next one, even in the same epoch (guard G7).
        if let Some(predecessor) = &mut self.predecessor {
            predecessor.acknowledged = Sequence(0);
            predecessor.durable = Sequence(0);
            predecessor.transfer.forget_kept_ranges();
        }
        self.archive.begin_copy(&mut ctx.shared.archive);
        self.archive.forget_awaited();
        self.move_intents = MoveIntents::default();
        self.is_from_archive = false;
        self.whole = false;
        self.applied = Stamp::default();
        self.clean = Sequence(0);
        self.backlog.begin_after(self.applied);
        self.dirty.clear();
        self.clear_replies(&mut ctx.shared.replies);
    }

    /// Discards the keys of the ranges from the index `position` on, in memory and in the archive,
    /// unless the old copy needs them.
    fn drop_ranges_from(&mut self, dataset: &mut impl Dataset, position: usize, ctx: &mut Context) {
        for range in &self.ranges.ranges()[position..] {
            ctx.before_replacement(*range, dataset.keyspace(*range));
            if let Some(old) = &mut self.old_copy {
                old.set_aside(*range, dataset.keyspace_mut(*range));
            }
            discard(dataset.keyspace_mut(*range), ctx);
            ctx.shared.indexes.reset(*range);
        }
        self.ranges.values_mut()[position..].iter_mut().for_each(|log| log.begin_at(Stamp::default()));
        self.clear_archive_from(position, ctx);
    }

    /// Discards a partly transferred copy (guards G6 and G18).
    fn drop_partial_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        if self.whole || !planted::is(Bug::HalfCopyKept) {
            self.retire_copy(dataset, ctx);
        }
    }

    /// Destroys the log and its archived copy, once the node is not a member and the copy is no longer needed.
    pub fn free(mut self, ctx: &mut Context) {
        assert!(self.role.is_none(), "{}: freed while in use: {}", self.id, self.describe());
        self.clear_replies(&mut ctx.shared.replies);
        self.drop_old_copy(ctx);
        if ctx.shared.limits.archiving != Archiving::Off {
            for range in self.ranges() {
                ctx.shared.archive.forget(*range, ctx.now.instant, &ctx.shared.limits);
            }
        }
    }

    /// What distinguishes two states in the exhaustive model. Every field is named, so that the author of a new one must decide whether it
    /// does. `ahead` turns an instant into its distance from now.
    #[cfg(test)]
    pub fn model_state<T: std::fmt::Debug>(
        &self,
        shared: &StoreContext,
        has_reply_log: bool,
        ahead: impl Fn(Instant) -> T,
    ) -> String {
        assert!(self.leases.is_cache_fresh(&self.chain, self.is_head(), shared), "the cached lease expiry is stale");
        #[rustfmt::skip]
        let Self {
            leases, clean_frozen_until, role, handover, applied, clean, whole, dirty, backlog, successor, predecessor, epoch, gate,
            releases, is_from_archive, retained_in, followers, replies, head_since, old_copy,
            // These fields are derived or serve the archive, and the model has no key groups and no reads across ranges.
            serving: _, sole: _, id: _, chain: _, archive: _, head_groups_version: _, move_intents: _, stale_reads_until: _,
            // The model has one range, which is never regrouped, and no slow links.
            bypass: _,
            base: _, ranges: _, copy_size: _, age: _, shard: _, role_in_parent: _, inexact: _,
        } = self;
        let waits = [leases.wait_until(), *clean_frozen_until].map(ahead);
        let reply_log = has_reply_log.then_some((replies, head_since));
        format!(
            "{waits:?}{role:?}{handover:?}{applied:?}{clean:?}{whole}{dirty:?}{backlog:?}{successor:?}{predecessor:?}{epoch:?}\
             {gate:?}{releases:?}{is_from_archive}{retained_in:?}{followers:?}{reply_log:?}{old_copy:?}"
        )
    }
}
