//! How far a replica's copy of the data may be trusted, and why the node keeps it.
//!
//! A copy is *whole* if its keyspaces reflect all writes up to the log's last, and otherwise
//! *partial*. A whole copy is *inexact* if it matches no stamp of the log. `old` has what a partial
//! copy keeps of the one that it replaces.
//!
//! # Invariants
//!
//! - A serving replica has a whole copy.
//! - A whole copy has no old copy beside it.
//! - Only a whole copy can be inexact.

mod old;

use keyval_messages::ownership::{MemberState, Replica};
use keyval_types::{Epoch, NodeId, RangeId, Stamp};

pub(crate) use self::old::{Keys, OldCopy};
use crate::context::Environment;
use crate::log::Log;
use crate::membership::Membership;

/// The state of a replica's copy. A new one is partial and empty.
#[derive(Clone, Debug, Default)]
pub struct CopyState {
    is_whole: bool,
    /// The copy was loaded from an archive, and this incarnation has not been a member of the chain since.
    is_from_archive: bool,
    /// Present if the copy is good for nothing but a recovery that has no other.
    inexact: Option<Inexact>,
    /// Present while a full copy replaces a whole one.
    old: Option<Box<OldCopy>>,
    /// The copy is kept during this epoch even outside the chain, because the commander may restart the range from it.
    retained_in: Option<Epoch>,
}

/// Why a copy matches no stamp of its shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Inexact {
    /// Some ranges lack the last writes of their earlier shards.
    BeforeSeals,
    /// Some ranges are missing.
    Incomplete,
    /// Some ranges are from a full copy that has not finished, or from another archive.
    PartlyReplaced,
}

impl CopyState {
    /// Makes the copy whole.
    pub(crate) fn complete(&mut self, inexact: Option<Inexact>) {
        self.is_whole = true;
        self.inexact = inexact;
    }

    /// Makes the copy partial, because its keys are being replaced.
    pub(crate) fn reset(&mut self) {
        self.is_whole = false;
        self.is_from_archive = false;
        self.inexact = None;
    }

    /// Records that the copy, or a part of it, was loaded from an archive.
    pub(crate) fn on_loaded(&mut self) {
        self.is_from_archive = true;
    }

    /// Records that the chain lists this incarnation.
    pub(crate) fn on_joined(&mut self) {
        self.is_from_archive = false;
    }

    /// Keeps this copy, even outside the chain, for as long as the shard stays in `epoch`.
    pub(crate) fn retain_in(&mut self, epoch: Epoch) {
        self.retained_in = Some(epoch);
    }

    /// The state of a fragment of this copy.
    pub(crate) fn of_fragment(&self) -> Self {
        Self { is_whole: self.is_whole, is_from_archive: self.is_from_archive, ..Self::default() }
    }

    #[inline]
    pub(crate) fn is_whole(&self) -> bool {
        self.is_whole
    }

    pub(crate) fn is_inexact(&self) -> bool {
        self.inexact.is_some()
    }

    #[inline]
    pub(crate) fn is_from_archive(&self) -> bool {
        self.is_from_archive
    }

    /// Whether the copy has all keys of a range as of the range's stamp.
    pub(crate) fn has_range(&self, log: &Log, range: RangeId) -> bool {
        self.is_whole && !log.is_missing(range)
    }

    /// Whether this node has all keys of a range as of some write, in memory or in its archive.
    pub(crate) fn keeps(&self, log: &Log, range: RangeId) -> bool {
        self.has_range(log, range) || self.has_old_range(range)
    }

    /// Whether the copy is whole and has a write from after the range last restarted empty. Epoch and sequence number identify
    /// one write across all restarts, so such a copy can be compared with any other.
    pub(crate) fn has_valid_writes(&self, membership: &Membership, log: &Log) -> bool {
        self.is_whole
            && self.inexact.is_none()
            && !membership.chain().predates_reset(log.applied())
            && log.applied() != Stamp::default()
    }

    /// The stamp by which the commander ranks this copy or the old one in a recovery (guard S6), if
    /// either is valid. The copy is then kept, since the commander may restart the shard from it.
    pub(crate) fn offer(&mut self, membership: &Membership, log: &Log, me: NodeId) -> Option<Stamp> {
        let last = self.last_complete_write(log);
        if !self.is_whole && !self.has_old() || membership.chain().predates_reset(last) {
            return None;
        }
        self.retain_in(membership.epoch());
        let has_all = log.ranges().iter().all(|range| self.keeps(log, *range));
        // A replica that has served has ranges from different instants only if it has salvaged some (guard D5).
        let has_served = membership.chain().serving().any(|replica| replica.node == me);
        let is_mixed = has_served && self.inexact == Some(Inexact::PartlyReplaced);
        Some(if has_all && !is_mixed { last } else { membership.incomplete_stamp() })
    }

    /// Whether a copy loaded from the archive may still be needed: the chain lists this node or is under-replicated, or this node has just
    /// restarted and will soon get its ranges back.
    pub(crate) fn may_be_needed(&self, membership: &Membership, env: &Environment) -> bool {
        let listed = membership.chain().holders.iter().any(|holder| holder.node == env.me);
        // A suspected replica does not count, because it may turn out to be dead.
        let serves = |holder: &&Replica| {
            let member = env.mesh.dictionary().and_then(|known| known.member(holder.node));
            member.is_some_and(|it| {
                it.node.incarnation == holder.incarnation && !it.is_dead() && it.standing != MemberState::Suspect
            })
        };
        let lacking = membership.chain().serving().filter(serves).count() < env.mesh.factor();
        let is_retained = self.retained_in == Some(membership.epoch());
        self.is_from_archive && self.is_whole && (listed || lacking || is_retained || env.retain_until.is_some())
    }

    #[inline]
    pub(crate) fn check(&self, membership: &Membership) {
        assert!(self.is_whole || !membership.serves(), "{membership}: serves without a complete copy");
        assert!(!self.is_whole || self.old.is_none(), "{membership}: has two complete copies");
        debug_assert!(self.is_whole || self.inexact.is_none(), "{membership}: a partial copy is inexact");
    }
}
