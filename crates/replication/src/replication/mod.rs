//! The protocol: the steps of one replica that involve several of its parts.

mod adopt;
mod archiving;
mod durability;
mod followers;
mod frames;
mod handover;
mod inspection;
mod joining;
mod receive;
mod recovery;
mod regroup;
mod replies;
mod rewind;
mod salvage;
mod trim;
mod verify;
mod write;

use std::fmt;
use std::sync::Arc;

use keyval_dictionary::Shard;
use keyval_messages::ownership::Chain;
use keyval_types::{Epoch, Instant, RangeId, Sequence, ShardId, Stamp};

pub use self::durability::MAX_UNSYNCED_AGE;
pub use self::inspection::{Progress, ReplicaSnapshot};
use crate::archive::{ArchiveState, Durability};
use crate::authority::Authority;
use crate::context::Context;
use crate::copy::CopyState;
use crate::dataset::Dataset;
use crate::deadline::earliest;
use crate::downstream::{Downstream, Source};
use crate::followers::Followers;
use crate::log::Log;
use crate::membership::Membership;
use crate::replies::ReplyLog;
use crate::upstream::Upstream;

/// One replica's log, and its role in the chain.
#[derive(Clone, Debug)]
pub struct Replication {
    membership: Membership,
    log: Log,
    authority: Authority,
    copy: CopyState,
    downstream: Downstream,
    upstream: Upstream,
    /// The replies to numbered commands (guard G28).
    replies: ReplyLog,
    followers: Followers,
    archive: ArchiveState,
    durability: Durability,
}

impl Replication {
    /// An empty log that has adopted no chain yet.
    fn new(shard: Shard) -> Self {
        Self {
            log: Log::new(&shard),
            archive: ArchiveState::new(shard.ranges()),
            membership: Membership::new(shard),
            authority: Authority::default(),
            copy: CopyState::default(),
            downstream: Downstream::default(),
            upstream: Upstream::default(),
            replies: ReplyLog::default(),
            followers: Followers::default(),
            durability: Durability::default(),
        }
    }

    /// The shard, its chain, and this replica's role.
    #[inline]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The entries.
    #[inline]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The leases, and the state of a handover.
    #[inline]
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// The state of the data.
    #[inline]
    pub fn copy(&self) -> &CopyState {
        &self.copy
    }

    /// The replicas that this one sends to.
    #[inline]
    pub fn downstream(&self) -> &Downstream {
        &self.downstream
    }

    /// The backups and mirrors that read this log.
    #[inline]
    pub fn followers(&mut self) -> &mut Followers {
        &mut self.followers
    }

    /// The id of the shard, or the first range of a fragment.
    #[inline]
    pub fn id(&self) -> ShardId {
        self.membership.id()
    }

    /// The shard's list of replicas, from the newest dictionary that this replica has processed.
    #[inline]
    pub fn chain(&self) -> &Arc<Chain> {
        self.membership.chain()
    }

    /// The epoch of that chain.
    #[inline]
    pub fn epoch(&self) -> Epoch {
        self.membership.epoch()
    }

    /// Whether this replica is the head: first in the chain, and serving.
    #[inline]
    pub fn is_head(&self) -> bool {
        self.membership.is_head()
    }

    /// Whether this replica is serving, and so has every acknowledged write. A replica in the state `Leaving` still counts (guard G19).
    #[inline]
    pub fn serves(&self) -> bool {
        self.membership.serves()
    }

    /// The ranges of the shard, in ascending order.
    #[inline]
    pub fn ranges(&self) -> &[RangeId] {
        self.log.ranges()
    }

    /// The last write applied.
    #[inline]
    pub fn applied(&self) -> Stamp {
        self.log.applied()
    }

    /// The commit point: every write up to here is on all serving replicas.
    #[inline]
    pub fn clean(&self) -> Sequence {
        self.log.clean()
    }

    /// Whether every write that this replica has applied is on all serving replicas.
    #[inline]
    pub fn is_clean(&self) -> bool {
        self.log.is_clean()
    }

    /// Lends `downstream` what it sends from.
    #[inline(always)]
    fn as_source(&mut self) -> (&mut Downstream, Source<'_>) {
        let Self { membership, log, copy, replies, downstream, .. } = self;
        (downstream, Source { membership, log, replies, is_whole: copy.is_whole() })
    }

    /// Continues full copies, advances the commit point, and acknowledges to the predecessor. This is the first part of a replica's step.
    pub fn advance(&mut self, dataset: &impl Dataset, ctx: &mut impl Context) {
        self.upstream.confirm_part(&self.membership, ctx);
        self.send_parts(dataset, ctx);
        self.downstream.close_gate(&self.membership, &self.log, dataset, ctx);
        self.advance_clean(ctx);
        self.acknowledge(ctx);
    }

    /// Repeats what has not been answered, and drops old writes. This is the last part of a replica's step.
    ///
    /// # Panics
    /// If an invariant does not hold. That ends the process before it can damage data.
    pub fn finish_step(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        if !self.copy.is_whole() && self.upstream.begin_bypass(&self.membership, ctx) {
            self.drop_partial_copy(dataset, ctx);
            self.send_hello(ctx);
        }
        // The predecessor has not answered in time, or a full copy has stalled.
        if self.upstream.next_hello(ctx.env().mesh.timing()).is_some_and(|next| ctx.instant() >= next) {
            self.abandon_partial_copy(dataset, ctx);
            self.send_hello(ctx);
        }
        self.trim_backlog(dataset, ctx);
        self.copy.limit_old(self.epoch(), dataset, ctx);

        self.membership.check();
        self.log.check(&self.membership, self.copy.is_whole());
        self.authority.check(&self.membership);
        self.copy.check(&self.membership);
        self.downstream.check(&self.membership);
    }

    /// When the log next needs a step. With `has_waiting`, something of a client waits, and with `has_waiting_replies` a reply.
    pub fn next_deadline(&self, has_waiting: bool, has_waiting_replies: bool, ctx: &impl Context) -> Option<Instant> {
        let now = ctx.instant();
        let timing = ctx.env().mesh.timing();
        let beat = timing.heartbeat_interval();
        let waits_for_leases = has_waiting || self.commit_waits_for_leases();
        let lease_wait = Some(self.authority.quiet_until()).filter(|until| waits_for_leases && now < *until);
        let hold_end = Some(self.followers.held_until()).filter(|until| waits_for_leases && now < *until);
        let unfreeze = self.authority.clean_frozen_until(now);
        let hello = self.upstream.next_hello(timing);
        let caught_up = self.downstream.caught_up_at().map(|reported_at| reported_at + beat);
        // A head repeats its ready-for-handover report only while no reply waits. Whatever ends such a wait causes another step.
        let parked = self.authority.next_report(beat).filter(|_| self.is_clean() && !has_waiting_replies);
        let keepalive = self.downstream.keepalive_at(ctx).filter(|at| *at > now);
        earliest([lease_wait, hold_end, unfreeze, hello, caught_up, parked, keepalive])
    }
}

impl fmt::Display for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.membership, self.log)
    }
}
