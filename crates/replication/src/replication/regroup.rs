//! Splits and merges logs (guards S1 to S6 in docs/internals/protocol.md).
//!
//! The head *seals* each shard that is to end: it writes a last entry, and reports once every
//! replica has that in its memory and its archive (`authority::handover`). The commander then commits the new
//! shards, with the seal of each range and the *base* stamp at which their logs begin. A replica
//! that adopts them cuts its logs into *fragments*, one for each new shard, and assembles each new
//! log from its fragments. No key is copied, and no message is sent.
//!
//! The ranges that a node loads from an archive are assembled in the same way. Their stamps tell
//! what the result is worth:
//!
//! | The ranges' stamps | The copy |
//! |---|---|
//! | Each is the range's seal. | It is at the base. |
//! | Any is of the shard's first epoch or later. | It is at the highest of them. |
//! | Otherwise, or if a range is missing or is from an unfinished full copy | It is *inexact*: it matches no stamp of the log. |
//!
//! An inexact copy never catches up from a backlog. In a recovery it ranks below every exact one,
//! unless an unfinished full copy has only made some of its ranges newer.

use keyval_dictionary::Shard;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::ownership::Chain;
use keyval_types::{RangeId, ShardId, Stamp};

use super::Replication;
use crate::archive::Durability;
use crate::context::{Context, Resources};
use crate::copy::CopyState;
use crate::dataset::Dataset;
use crate::downstream::Downstream;
use crate::log::Log;
use crate::replies::ReplyLog;
use crate::upstream::Upstream;

impl Replication {
    /// Cuts the log into one fragment for each shard that has some of its ranges, in the order of
    /// their ids. The archive must have been handed all changes.
    pub fn into_fragments(mut self, shard_of: impl Fn(RangeId) -> ShardId, ctx: &mut impl Context) -> Vec<Self> {
        assert!(self.archive.is_flushed(), "{self}: regrouped with unflushed changes");
        self.downstream.cancel_transfer(ctx);
        if self.followers.is_active() && self.log.backlog_bytes() > 0 {
            self.log.keep_earlier_backlog();
            self.followers.on_earlier_backlog_kept(ctx.instant());
        }
        let shared_replies = &mut ctx.resources_mut().replies;
        let entries = self.replies.take(self.log.in_flight(&self.membership), shared_replies);
        let fragment = |(log, archive): (Log, _)| {
            // Nothing tells which range an entry of the reply log is for, so each fragment gets all.
            let mut replies = ReplyLog::default();
            if !planted::is(Bug::RepliesNotInherited) {
                replies.replace(entries.clone(), shared_replies);
            }
            Self {
                membership: self.membership.of_fragment(log.ranges()[0]),
                log,
                authority: self.authority.of_fragment(),
                copy: self.copy.of_fragment(),
                downstream: Downstream::default(),
                upstream: Upstream::default(),
                replies,
                followers: self.followers.without_mirror(),
                archive,
                durability: Durability::default(),
            }
        };
        self.log
            .into_fragments(&shard_of)
            .into_iter()
            .zip(self.archive.into_fragments(&shard_of))
            .map(fragment)
            .collect()
    }

    /// Takes the log out of this store's accounts, before it moves to another worker.
    pub fn leave_store(&self, resources: &mut Resources) {
        assert!(!self.membership.is_member() && self.archive.is_flushed(), "{self}: moves while in use");
        resources.replies.release(&self.replies);
    }

    /// Adds a log that has come from another worker to this store's accounts.
    pub fn enter_store(&self, resources: &mut Resources) {
        resources.replies.charge(&self.replies);
    }

    /// Builds a shard's log from all that this node has of its ranges. `unloaded` has those that
    /// are only in its archive. The caller adopts the shard's chain next. Also returns whether the
    /// node keeps its role in the parents.
    pub fn assemble(
        shard: &Shard,
        mut fragments: Vec<Self>,
        unloaded: Vec<(RangeId, Stamp)>,
        ctx: &mut impl Context,
    ) -> (Self, bool) {
        let mut replies = Vec::new();
        for Self { membership, log, replies: entries, .. } in &mut fragments {
            replies.push((entries.take(log.in_flight(membership), &mut ctx.resources_mut().replies), log.applied()));
        }
        fragments.retain(|fragment| fragment.copy.is_whole());
        let mut assembled = Self { copy: CopyState::with_unloaded(unloaded), ..Self::new(shard.clone()) };
        assembled.durability.begin_copy(&mut ctx.resources_mut().archive);
        let Some(newest) = fragments.iter().max_by_key(|fragment| fragment.epoch()) else {
            // The archive may still have an older copy.
            shard.ranges().iter().for_each(|range| assembled.archive_change(*range, ChangeRef::Clear, ctx));
            return (assembled, false);
        };
        let generation = fragments.iter().map(|it| it.chain().generation).max().unwrap_or_default();
        assembled.membership.start_from(Chain { generation, ..Chain::clone(newest.chain()) });
        let role = newest.membership.role_in_parent().filter(|(_, state)| state.serves());
        let were_sealed = fragments.iter().all(|it| {
            it.membership.role_in_parent() == role
                && shard.seal_of(it.id().first_range()) == Some(it.applied())
                && it.epoch() == it.applied().epoch
        });
        let is_archived = fragments.iter().all(|fragment| fragment.copy.is_from_archive());
        assembled.absorb(fragments);

        let continued_role = role.filter(|_| were_sealed && !assembled.copy.is_inexact());
        let applied = assembled.applied().sequence;
        if continued_role.is_some() || is_archived {
            assembled.durability.assume_durable(applied);
        } else if !assembled.copy.is_inexact() {
            assembled.schedule_flush(ctx);
        }
        if let Some(role) = continued_role {
            // Every member has the seals, and the base adds nothing to them (guard S1).
            assembled.membership.continue_as(role);
            assembled.log.commit_base();
            assembled.replies.replace(ReplyLog::merge(&replies, applied), &mut ctx.resources_mut().replies);
        }
        (assembled, continued_role.is_some())
    }

    /// Takes over the fragments' ranges, and the waits that they still have to serve.
    fn absorb(&mut self, fragments: Vec<Self>) {
        for fragment in &fragments {
            self.authority.inherit(&fragment.authority);
            self.followers.inherit(&fragment.followers);
            if fragment.copy.is_from_archive() {
                self.copy.on_loaded();
            }
        }
        let (logs, archives) = fragments.into_iter().map(|fragment| (fragment.log, fragment.archive)).unzip();
        self.log.take_ranges(logs);
        self.archive.take_ranges(archives);
        self.resume_from_ranges();
    }

    /// Retires an inexact copy once its node joins the chain (guard S5). If the shard restarts
    /// from that copy instead, it gets a stamp that no other copy has.
    pub(super) fn resolve_inexact_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        if !self.copy.is_inexact() || !self.membership.is_member() {
            return;
        }
        if !self.serves() {
            return self.retire_copy(dataset, ctx);
        }
        let stamp =
            Stamp { epoch: self.epoch(), sequence: self.applied().sequence.max(self.log.base().sequence).next() };
        self.durability.begin_copy(&mut ctx.resources_mut().archive);
        for range in self.ranges().to_vec() {
            if self.log.is_missing(range) {
                self.archive_change(range, ChangeRef::Clear, ctx);
            }
            self.log.begin_range_at(range, stamp);
        }
        self.resume_from_ranges();
        self.schedule_flush(ctx);
    }
}
