//! Decides whether a replica may reply to clients, and how a head gives that up in a handover.
//!
//! A head needs a lease from every other member, and from the commander if it is the only serving replica. A new head must also wait until
//! the leases of the previous one have expired. The store holds one set of leases. What they mean for a range is computed on demand, at most
//! once for each set and each epoch.

use crate::chain::{Around, Context, Parking, RangeReplica};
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
    pub(super) fn answers(&mut self, ctx: &Context) -> bool {
        self.heads() && !self.is_released() && self.has_right(ctx)
    }

    /// Whether this replica is past its lease wait, and holds a lease from every grantor.
    #[inline]
    pub(super) fn has_right(&mut self, ctx: &Context) -> bool {
        if self.right.round != Some(ctx.around.round) {
            let until = self.lease_until(ctx.around);
            self.right = Right { round: Some(ctx.around.round), until };
        }
        let now = looked_at(ctx);
        now >= self.quiet_until && now < self.right.until
    }

    /// The same check without the cache.
    pub(super) fn would_have_right(&self, now: Instant, around: &Around) -> bool {
        now >= self.quiet_until && now < self.lease_until(around)
    }

    /// Whether this replica may reply as the head at `now`. Bypasses the cache.
    pub fn would_answer(&self, now: Instant, around: &Around) -> bool {
        self.heads() && !self.is_released() && self.would_have_right(now, around)
    }

    /// Whether the cached lease expiry equals a freshly computed one.
    #[cfg(test)]
    pub(super) fn remembers_well(&self, around: &Around) -> bool {
        self.right.round != Some(around.round) || self.right.until == self.lease_until(around)
    }

    /// Whether a new head may execute commands during its lease wait, although it cannot reply yet. Their writes then replicate in the
    /// meantime. A head without serving peers would gain nothing.
    pub(super) fn works_ahead(&self, ctx: &Context) -> bool {
        self.heads() && ctx.instant() < self.quiet_until && self.chain.serving().count() > 1
    }

    pub(super) fn is_released(&self) -> bool {
        matches!(self.parking, Parking::Released { .. }) && !planted::is(Bug::ReleasedAnswers)
    }

    /// The earliest expiry among the required leases.
    #[inline(never)]
    fn lease_until(&self, around: &Around) -> Instant {
        // G24: after this instant the node has been out of touch with the commander for so long that it may be presumed dead.
        let mut until = around.leases.silent_after.unwrap_or(Instant(u64::MAX));
        // G12: all other members are grantors, including loading and leaving ones.
        let gives = |state| state == HolderState::Serving || !planted::is(Bug::LoadingGivesNone);
        for holder in self.chain.holders.iter().filter(|holder| holder.node != around.me && gives(holder.state)) {
            let given = around.leases.members.get(&holder.node).into_iter().flatten();
            // G1: a lease from another incarnation of the grantor is void.
            let given = given.filter(|lease| lease.giver == holder.incarnation);
            until = until.min(self.newest(given, around));
        }
        // A head without serving peers also needs the commander's lease: nothing else would stop it when it is partitioned.
        let alone = self.chain.serving().all(|holder| holder.node == around.me);
        if alone && planted::is(Bug::SoleUnleased) {
            until = Instant(u64::MAX);
        } else if alone {
            until = until.min(self.newest(around.leases.commander.iter(), around));
        }
        until
    }

    /// The latest expiry among the valid leases. A lease is valid if it was granted at a dictionary version that has the current chain
    /// and that this node has adopted. For a replica other than the head, that version must also allow replica reads.
    fn newest<'a>(&self, leases: impl Iterator<Item = &'a Lease>, around: &Around) -> Instant {
        let known =
            around.read_any.filter(|_| !self.heads()).map_or(self.chain.changed, |any| any.max(self.chain.changed));
        leases
            .filter(|lease| known <= lease.version && lease.version <= around.version)
            .map(|lease| lease.until)
            .max()
            .unwrap_or_default()
    }

    /// Starts a handover of this range, at the commander's request.
    pub fn park(&mut self) {
        // G20: only a later epoch ends a handover, so repeated requests are harmless.
        if self.heads() && self.parking == Parking::No {
            self.parking = Parking::Asked;
        }
    }

    /// Whether all serving replicas after this one have acknowledged the clean writes in this epoch.
    fn is_followed(&self) -> bool {
        let successor = self.successor.as_ref().filter(|successor| successor.serves);
        successor.is_none_or(|successor| successor.acks && successor.acked >= self.clean)
    }

    /// Whether all writes are clean and no reply is waiting, so that a head may report that it is parked.
    pub(super) fn is_at_rest(&self) -> bool {
        self.clean == self.applied.sequence && self.queue.waiting() == 0
    }

    /// G20: reports that the head has stopped accepting writes and that all are clean. Repeats every heartbeat until the epoch changes.
    /// Waiting replies are sent first.
    pub(super) fn say_parked(&mut self, ctx: &mut Context) {
        let now = ctx.instant();
        if self.parking == Parking::Asked && self.is_followed() {
            self.parking = Parking::Parked { said: None };
        }
        let last = match self.parking {
            Parking::No | Parking::Asked => return,
            Parking::Parked { said } => said,
            Parking::Released { said } => Some(said),
        };
        let due = last.is_none_or(|last| now >= last + ctx.around.timing.beat());
        if !due || !self.is_at_rest() {
            return;
        }
        // G21: after this head's lease wait no earlier head can reply. So if this one stops replying too, the next need not wait.
        let releases = self.is_released() || now >= self.quiet_until && self.chain.serving().count() > 1;
        self.parking = if releases { Parking::Released { said: now } } else { Parking::Parked { said: Some(now) } };
        if releases {
            let others: Vec<_> = self.chain.serving().map(|h| h.node).filter(|node| *node != ctx.around.me).collect();
            others.into_iter().for_each(|node| self.send(node, ChainMessage::Released, ctx));
        }
        ctx.effects.push(Effect::Parked { range: self.range, epoch: self.epoch });
    }
}

/// The instant at which leases are checked: that of this step, which is no earlier than the read of the value (G11).
fn looked_at(ctx: &Context) -> Instant {
    #[cfg(feature = "planted")]
    if planted::is(Bug::LeaseSeenBefore) {
        return ctx.around.step_before;
    }
    ctx.instant()
}
