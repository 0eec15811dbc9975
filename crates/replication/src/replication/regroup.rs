//! Splits and merges logs (guards S1 to S6 in docs/internals/protocol.md).
//!
//! The head *seals* each shard that is to end: it writes a last entry, and reports once every
//! replica has that in its memory and its archive (`handover`). The commander then commits the new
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

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_control::dictionary::Shard;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::ownership::Chain;
use keyval_types::{RangeId, ShardId, Stamp};

use super::old_copy::OldCopy;
use super::range_log::RangeLog;
use super::replies::ReplyLog;
use super::{Dataset, Replication};
use crate::chain::context::Context;
use crate::chain::replication::range_map::RangeMap;

impl Replication {
    /// Whether this is the log of exactly this shard.
    pub fn is_log_of(&self, shard: &Shard) -> bool {
        self.shard.as_ref() == Some(shard)
    }

    /// Whether this is a part of an earlier shard's log. It serves nothing until it is assembled.
    #[inline]
    pub fn is_fragment(&self) -> bool {
        self.shard.is_none()
    }

    /// Whether the copy has all keys of a range as of the range's stamp.
    pub fn has_copy_of(&self, range: RangeId) -> bool {
        self.whole && !self.ranges[range].is_missing
    }

    /// Cuts the log into one fragment for each shard that has some of its ranges, in the order of
    /// their ids. The archive must have been handed all changes.
    pub fn into_fragments(mut self, shard_of: impl Fn(RangeId) -> ShardId, ctx: &mut Context) -> Vec<Self> {
        assert!(self.archive.is_flushed(), "{}: regrouped with unflushed changes", self.id());
        self.cancel_transfer(ctx);
        self.keep_earlier_backlog(ctx);
        // Nothing tells which range an entry of the reply log is for, so each fragment gets all.
        let replies = self.take_replies(&mut ctx.shared.replies);
        let fragment = |ranges| {
            let mut fragment = Self {
                leases: self.leases,
                role_in_parent: self.role.or(self.role_in_parent),
                applied: self.applied,
                whole: self.whole,
                clean_frozen_until: self.clean_frozen_until,
                is_from_archive: self.is_from_archive,
                followers: self.followers.without_mirror(),
                stale_reads_until: self.stale_reads_until,
                ..Self::of_ranges(ranges)
            };
            fragment.replace_chain(Arc::clone(&self.chain));
            fragment.restart_backlog();
            if !planted::is(Bug::RepliesNotInherited) {
                fragment.put_replies(replies.clone(), &mut ctx.shared.replies);
            }
            fragment
        };
        self.ranges.split_by(shard_of).into_iter().map(fragment).collect()
    }

    /// Takes the log out of this store's accounts, before it moves to another worker.
    pub fn leave_store(&self, ctx: &mut Context) {
        assert!(self.role.is_none() && self.archive.is_flushed(), "{}: moves while in use", self.id());
        ctx.shared.replies.release(&self.replies);
    }

    pub fn enter_store(&self, ctx: &mut Context) {
        ctx.shared.replies.charge(&self.replies);
    }

    /// Builds a shard's log from all that this node has of its ranges. The caller adopts the
    /// shard's chain next. Also returns whether the node keeps its role in the parents.
    pub fn assemble(
        shard: &Shard,
        mut fragments: Vec<Self>,
        unloaded: Vec<(RangeId, Stamp)>,
        ctx: &mut Context,
    ) -> (Self, bool) {
        let replies: Vec<_> =
            fragments.iter_mut().map(|it| (it.take_replies(&mut ctx.shared.replies), it.applied)).collect();
        fragments.retain(|fragment| fragment.whole);
        let mut log = Self { old_copy: OldCopy::of_archive(unloaded), ..Self::new(shard.clone()) };
        let Some(newest) = fragments.iter().max_by_key(|fragment| fragment.epoch) else {
            log.start_archiving(ctx);
            return (log, false);
        };
        let generation = fragments.iter().map(|it| it.chain.generation).max().unwrap_or_default();
        log.replace_chain(Arc::new(Chain { generation, ..Chain::clone(&newest.chain) }));
        let role = newest.role_in_parent.filter(|(_, state)| state.serves());
        let were_sealed = fragments.iter().all(|it| {
            it.role_in_parent == role
                && shard.seal_of(it.id().first_range()) == Some(it.applied)
                && it.epoch == it.applied.epoch
        });
        let is_archived = fragments.iter().all(|fragment| fragment.is_from_archive);

        let mut ranges = BTreeMap::new();
        for fragment in fragments {
            log.inherit(&fragment);
            ranges.extend(fragment.ranges.into_entries());
        }
        let missing = || RangeLog { is_missing: true, ..RangeLog::default() };
        log.ranges = RangeMap::new(shard.ranges().iter().map(|id| (*id, ranges.remove(id).unwrap_or_else(missing))));
        log.resume_from_ranges();

        let continues = role.is_some() && were_sealed && log.inexact.is_none();
        log.archive.begin_copy(&mut ctx.shared.archive);
        if continues || is_archived {
            log.archive.assume_durable(log.applied.sequence);
        } else if log.inexact.is_none() {
            log.schedule_flush(ctx);
        }
        if continues {
            // Every member has the seals, and the base adds nothing to them (guard S1).
            log.role = role;
            log.clean = log.applied.sequence;
            log.dirty.clear();
            log.put_replies(ReplyLog::merge(&replies, log.applied.sequence), &mut ctx.shared.replies);
        }
        (log, continues)
    }

    /// Takes over the waits that a fragment still has to serve.
    fn inherit(&mut self, fragment: &Self) {
        self.leases.extend_wait(fragment.leases.wait_until());
        self.clean_frozen_until = self.clean_frozen_until.max(fragment.clean_frozen_until);
        self.note_stale_reads(fragment.stale_reads_until);
        self.is_from_archive |= fragment.is_from_archive;
        self.followers.inherit(&fragment.followers);
    }

    /// Continues the log after the copies of its ranges, whose commit point is unknown.
    pub(super) fn resume_from_ranges(&mut self) {
        let logs = || self.ranges.iter();
        let highest = logs().map(|(_, log)| log.stamp).max().unwrap_or_default();
        let seal_of = |range| self.shard.as_ref().and_then(|shard| shard.seal_of(range));
        let is_at_base = logs().all(|(range, log)| Some(log.stamp) == seal_of(range));
        self.inexact = match () {
            () if logs().any(|(_, log)| log.is_missing) => Some(Inexact::Incomplete),
            () if logs().any(|(_, log)| Shard::is_incomplete_stamp(log.stamp)) => Some(Inexact::PartlyReplaced),
            // Without any stamp the copy is empty, as after a restart from nothing.
            () if is_at_base || highest.epoch >= self.base.epoch || highest == Stamp::default() => None,
            () => Some(Inexact::BeforeSeals),
        };
        self.applied = if is_at_base { self.base } else { highest };
        if planted::is(Bug::OldCopyAtBase) && self.inexact.take().is_some() {
            self.applied = self.applied.max(self.base);
        }
        self.whole = true;
        self.restart_backlog();
        self.dirty.note_all(self.applied.sequence);
    }

    /// The stamp by which the commander ranks this copy in a recovery (guard S6).
    pub(super) fn rank(&self) -> Stamp {
        let has_all = self.ranges().iter().all(|range| self.keeps(*range));
        if has_all { self.last_complete_write() } else { Shard::incomplete_stamp(&self.chain) }
    }

    /// Retires an inexact copy once its node joins the chain (guard S5). If the shard restarts
    /// from that copy instead, it gets a stamp that no other copy has.
    pub(super) fn resolve_inexact_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        if self.inexact.is_none() || self.role.is_none() {
            return;
        }
        if !self.serves() {
            return self.retire_copy(dataset, ctx);
        }
        let stamp = Stamp { epoch: self.epoch, sequence: self.applied.sequence.max(self.base.sequence).next() };
        for range in self.ranges().to_vec() {
            if self.ranges[range].is_missing {
                self.archive_change(range, ChangeRef::Clear, ctx);
            }
            self.ranges[range].begin_at(stamp);
        }
        self.resume_from_ranges();
        self.schedule_flush(ctx);
    }
}

/// Why a copy matches no stamp of its shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inexact {
    /// Some ranges lack the last writes of their earlier shards.
    BeforeSeals,
    /// Some ranges are missing.
    Incomplete,
    /// Some ranges are from a full copy that has not finished, and are newer than the others.
    PartlyReplaced,
}
