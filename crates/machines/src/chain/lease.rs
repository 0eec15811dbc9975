//! Decides whether a replica may reply to clients, and how a head gives that up in a handover.
//!
//! A head needs a lease from every other member, and from the commander if it is the only serving replica. A new head must also wait until
//! the leases of the previous one have expired. The store holds one set of leases. What they mean for a range is computed on demand, at most
//! once for each set and each epoch.

use crate::chain::{Context, Handover, RangeReplica, StoreContext};
use crate::heartbeat::Lease;
use crate::store::Effect;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChainMessage;
use keyval_messages::ownership::HolderState;
use keyval_types::Instant;

/// The instant until which the leases allow replies, cached for one set of leases and one dictionary version.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Right {
    round: Option<u64>,
    until: Instant,
}

impl RangeReplica {
    /// G11: whether this replica may reply as the head now. It must not have released the range, must be past its lease wait, and must
    /// hold a lease from every grantor. Call this after reading the value.
    #[inline]
    pub(super) fn may_reply(&mut self, ctx: &Context) -> bool {
        self.is_head() && !self.is_released() && self.has_valid_leases(ctx)
    }

    /// Whether this replica is past its lease wait, and holds a lease from every grantor.
    #[inline]
    pub(super) fn has_valid_leases(&mut self, ctx: &Context) -> bool {
        if self.right.round != Some(ctx.shared.round) {
            let until = self.lease_until(ctx.shared);
            self.right = Right { round: Some(ctx.shared.round), until };
        }
        let now = lease_check_instant(ctx);
        now >= self.quiet_until && now < self.right.until
    }

    /// The same check without the cache.
    pub(super) fn has_valid_leases_at(&self, now: Instant, shared: &StoreContext) -> bool {
        now >= self.quiet_until && now < self.lease_until(shared)
    }

    /// Whether this replica may reply as the head at `now`. Bypasses the cache.
    pub fn may_reply_at(&self, now: Instant, shared: &StoreContext) -> bool {
        self.is_head() && !self.is_released() && self.has_valid_leases_at(now, shared)
    }

    /// Whether the cached lease expiry equals a freshly computed one.
    #[cfg(test)]
    pub(super) fn lease_cache_is_fresh(&self, shared: &StoreContext) -> bool {
        self.right.round != Some(shared.round) || self.right.until == self.lease_until(shared)
    }

    /// Whether a new head may execute commands during its lease wait, although it cannot reply yet. Their writes then replicate in the
    /// meantime. A head without serving peers would gain nothing.
    pub(super) fn may_execute_early(&self, ctx: &Context) -> bool {
        self.is_head() && ctx.instant() < self.quiet_until && self.chain.serving().count() > 1
    }

    pub(super) fn is_released(&self) -> bool {
        matches!(self.handover, Handover::Released { .. }) && !planted::is(Bug::ReleasedAnswers)
    }

    /// The earliest expiry among the required leases.
    #[inline(never)]
    fn lease_until(&self, shared: &StoreContext) -> Instant {
        // G24: after this instant the node has been out of touch with the commander for so long that it may be presumed dead.
        let mut until = shared.leases.silent_after.unwrap_or(Instant(u64::MAX));
        // G12: all other members are grantors, including loading and leaving ones.
        let is_grantor = |state| state == HolderState::Serving || !planted::is(Bug::LoadingGivesNone);
        for holder in self.chain.holders.iter().filter(|holder| holder.node != shared.me && is_grantor(holder.state)) {
            let granted = shared.leases.members.get(&holder.node).into_iter().flatten();
            // G1: a lease from another incarnation of the grantor is void.
            let granted = granted.filter(|lease| lease.giver == holder.incarnation);
            until = until.min(self.newest(granted, shared));
        }
        // A head without serving peers also needs the commander's lease: nothing else would stop it when it is partitioned.
        let alone = self.chain.serving().all(|holder| holder.node == shared.me);
        if alone && planted::is(Bug::SoleUnleased) {
            until = Instant(u64::MAX);
        } else if alone {
            until = until.min(self.newest(shared.leases.commander.iter(), shared));
        }
        until
    }

    /// The latest expiry among the valid leases. A lease is valid if it was granted at a dictionary version that has the current chain
    /// and that this node has adopted. For a replica other than the head, that version must also allow replica reads.
    fn newest<'a>(&self, leases: impl Iterator<Item = &'a Lease>, shared: &StoreContext) -> Instant {
        let known =
            shared.read_any.filter(|_| !self.is_head()).map_or(self.chain.changed, |any| any.max(self.chain.changed));
        leases
            .filter(|lease| known <= lease.version && lease.version <= shared.version)
            .map(|lease| lease.until)
            .max()
            .unwrap_or_default()
    }

    /// Starts a handover of this range, at the commander's request.
    pub fn park(&mut self) {
        // G20: only a later epoch ends a handover, so repeated requests are harmless.
        if self.is_head() && self.handover == Handover::No {
            self.handover = Handover::Asked;
        }
    }

    /// Whether all serving replicas after this one have acknowledged the clean writes in this epoch.
    fn successors_have_acked(&self) -> bool {
        let successor = self.successor.as_ref().filter(|successor| successor.serves);
        successor.is_none_or(|successor| successor.has_acked && successor.acked >= self.clean)
    }

    /// Whether all writes are clean and no reply is waiting, so that a head may report that it is parked.
    pub(super) fn is_drained(&self) -> bool {
        self.clean == self.applied.sequence && self.queue.waiting() == 0
    }

    /// G20: reports that the head has stopped accepting writes and that all are clean. Repeats every heartbeat until the epoch changes.
    /// Waiting replies are sent first.
    pub(super) fn report_parked(&mut self, ctx: &mut Context) {
        let now = ctx.instant();
        if self.handover == Handover::Asked && self.successors_have_acked() {
            self.handover = Handover::Parked { reported_at: None };
        }
        let last = match self.handover {
            Handover::No | Handover::Asked => return,
            Handover::Parked { reported_at } => reported_at,
            Handover::Released { reported_at } => Some(reported_at),
        };
        let due = last.is_none_or(|last| now >= last + ctx.shared.timing.beat());
        if !due || !self.is_drained() {
            return;
        }
        // G21: after this head's lease wait no earlier head can reply. So if this one stops replying too, the next need not wait.
        let releases = self.is_released() || now >= self.quiet_until && self.chain.serving().count() > 1;
        self.handover = if releases {
            Handover::Released { reported_at: now }
        } else {
            Handover::Parked { reported_at: Some(now) }
        };
        if releases {
            let others: Vec<_> = self.chain.serving().map(|h| h.node).filter(|node| *node != ctx.shared.me).collect();
            others.into_iter().for_each(|node| self.send(node, ChainMessage::Released, ctx));
        }
        ctx.effects.push(Effect::Parked { range: self.range, epoch: self.epoch });
    }
}

/// The instant at which leases are checked: that of this step, which is no earlier than the read of the value (G11).
fn lease_check_instant(ctx: &Context) -> Instant {
    #[cfg(feature = "planted")]
    if planted::is(Bug::LeaseSeenBefore) {
        return ctx.shared.step_before;
    }
    ctx.instant()
}
