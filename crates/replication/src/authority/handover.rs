//! Hands a range over to another replica without a gap in service (guards G20 and G21 in docs/internals/protocol.md).
//!
//! At the commander's request the head *parks*: it stops accepting writes for the rest of its epoch, and reports that once all its writes
//! are clean. If it can, it also *releases* the range: it stops replying, and sends `Released` to the other replicas. The head of the next
//! epoch may then reply at once, without waiting for the leases of this one to expire.
//!
//! Before a split or merge the head *seals* the log instead: it parks behind a last entry, which every replica acknowledges only once
//! its archive has it (guards S1 and S2). It goes on serving reads, and stays the head.

use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChainMessage;
use keyval_messages::ownership::{Cause, Chain, Replica};
use keyval_types::{Epoch, Instant, Stamp};

use super::Authority;
use crate::context::{Context, Effect, Peer};
use crate::membership::Membership;

/// How far a head has come in handing its range over to another replica. Within an epoch it only moves forward.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Handover(Stage);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    NotRequested,
    /// The commander has asked this head to hand over. It keeps accepting writes until every serving replica has sent an acknowledgement
    /// in the chain's current epoch, which shows that the replica has adopted that epoch. A next head that has not would have to wait for
    /// this head's lease to expire before it may serve (guard G21 in docs/internals/protocol.md).
    Requested,
    /// The head accepts no more writes in this epoch. `reported_at` is when it last reported that to the commander.
    Parked { reported_at: Option<Instant> },
    /// The commander has asked this head to seal its log.
    SealRequested,
    /// The seal is the last entry of this epoch. `reported_at` is as for `Parked`.
    Sealed { reported_at: Option<Instant> },
    /// The head accepts no more writes and sends no more replies in this epoch.
    Released { reported_at: Instant },
}

impl Handover {
    #[inline]
    fn accepts_writes(self) -> bool {
        matches!(self.0, Stage::NotRequested | Stage::Requested | Stage::SealRequested)
    }

    #[inline]
    pub fn is_released(self) -> bool {
        matches!(self.0, Stage::Released { .. }) && !planted::is(Bug::ReleasedAnswers)
    }

    /// When the head must tell the commander again that it has stopped accepting writes. None before the first report.
    #[inline]
    fn next_report(self, period: Duration) -> Option<Instant> {
        match self.0 {
            Stage::Parked { reported_at } | Stage::Sealed { reported_at } => reported_at.map(|at| at + period),
            Stage::Released { reported_at } => Some(reported_at + period),
            Stage::NotRequested | Stage::Requested | Stage::SealRequested => None,
        }
    }

    fn request(&mut self, stage: Stage) {
        // Only a later epoch ends a handover, so repeated requests are harmless (guard G20).
        if self.0 == Stage::NotRequested {
            self.0 = stage;
        }
    }
}

/// Tracks the `Released` message, with which a head promises to send no more replies, so that the next need not wait (guard G21).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Releases {
    /// The head of this epoch has sent `Released`, and so never replies in this epoch again.
    is_received: bool,
    /// The previous epoch and its head. If that head's `Released` still arrives, this head need not wait for its leases to expire.
    expected: Option<(Epoch, Peer)>,
}

impl Releases {
    /// Whether the head of the current epoch has promised to send no more replies.
    pub fn is_received(&self) -> bool {
        self.is_received
    }

    /// Expects a `Released` message from the head of the previous epoch.
    pub fn expect_from(&mut self, epoch: Epoch, head: &Replica) {
        self.expected = Some((epoch, (head.node, head.incarnation)));
    }
}

impl Authority {
    /// Starts a handover, at the commander's request.
    pub(crate) fn request_handover(&mut self, membership: &Membership) {
        if membership.is_head() {
            self.handover.request(Stage::Requested);
        }
    }

    /// Prepares a split or merge, at the commander's request. All members must be serving.
    pub(crate) fn request_seal(&mut self, membership: &Membership) {
        if membership.is_head() && !membership.has_joiner() {
            self.handover.request(Stage::SealRequested);
        }
    }

    /// Whether this head has yet to write the seal that the commander has asked for.
    #[inline]
    pub fn owes_seal(&self) -> bool {
        self.handover.0 == Stage::SealRequested
    }

    /// Stops accepting writes, because the seal is written.
    pub(crate) fn on_sealed(&mut self) {
        assert!(self.owes_seal(), "a log is sealed unasked");
        self.handover.0 = Stage::Sealed { reported_at: None };
    }

    /// Whether this head has yet to stop accepting writes for the handover that the commander has asked for.
    #[inline]
    pub(crate) fn owes_park(&self) -> bool {
        self.handover.0 == Stage::Requested
    }

    /// Stops accepting writes, because all serving replicas have adopted the epoch.
    pub(crate) fn park(&mut self) {
        assert!(self.owes_park(), "a head parks unasked");
        self.handover.0 = Stage::Parked { reported_at: None };
    }

    /// Whether this head accepts no more writes in this epoch, because it is handing its range over.
    #[inline]
    pub fn is_parked(&self) -> bool {
        !self.handover.accepts_writes()
    }

    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.handover.0, Stage::Sealed { .. })
    }

    /// Whether this head sends no more replies in this epoch.
    pub(crate) fn is_released(&self) -> bool {
        self.handover.is_released()
    }

    /// When a parked head must tell the commander so again. None before the first report.
    #[inline]
    pub(crate) fn next_report(&self, period: Duration) -> Option<Instant> {
        self.handover.next_report(period)
    }

    #[inline]
    pub(crate) fn is_report_due(&self, ctx: &impl Context) -> bool {
        self.is_parked()
            && self.next_report(ctx.env().mesh.timing().heartbeat_interval()).is_none_or(|at| ctx.instant() >= at)
    }

    /// Tells the commander that every replica has the seal.
    pub(crate) fn report_seal(&mut self, membership: &Membership, seal: Stamp, ctx: &mut impl Context) {
        self.handover.0 = Stage::Sealed { reported_at: Some(ctx.instant()) };
        ctx.emit(Effect::Sealed { shard: membership.id(), seal });
    }

    /// Tells the commander that the shard can be handed over, and releases it if possible.
    pub(crate) fn report_parked(&mut self, membership: &Membership, ctx: &mut impl Context) {
        let now = ctx.instant();
        let chain = membership.chain();
        // Once this head has waited out the leases of earlier heads, none of them can reply. So if it stops replying too, the next
        // head need not wait (guard G21).
        if self.handover.is_released() || !self.leases.is_waiting(now) && chain.serving().count() > 1 {
            self.handover.0 = Stage::Released { reported_at: now };
            let me = ctx.env().me;
            for other in chain.serving().filter(|replica| replica.node != me) {
                membership.send(other.node, ChainMessage::Released, ctx);
            }
        } else {
            self.handover.0 = Stage::Parked { reported_at: Some(now) };
        }
        ctx.emit(Effect::Parked { range: membership.id().first_range(), epoch: membership.epoch() });
    }

    /// Handles a `Released` message. That of the previous head can be late, because the new chain
    /// travels separately.
    pub(crate) fn on_released(&mut self, membership: &Membership, epoch: Epoch, sender: Peer, now: Instant) {
        if epoch != membership.epoch() {
            if self.releases.expected.take_if(|expected| *expected == (epoch, sender)).is_some() {
                self.leases.end_wait(now);
            }
        } else if membership.is_member() {
            let head = &membership.chain().holders[0];
            self.releases.is_received |= (head.node, head.incarnation) == sender;
        }
    }

    /// Whether this head directly follows that head of that epoch, whose `Released` has not arrived yet.
    pub fn has_succeeded(&self, head: Peer, epoch: Epoch) -> bool {
        self.releases.expected == Some((epoch, head))
    }

    /// Whether this head has been handed the shard, and the previous head's `Released` has not arrived yet.
    pub(super) fn awaits_release(&self, chain: &Chain) -> bool {
        self.releases.expected.is_some() && matches!(chain.cause, Cause::HandedOver { .. })
    }
}
