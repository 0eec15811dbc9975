//! Hands a range over to another replica without a gap in service (guards G20 and G21 in docs/internals/protocol.md).
//!
//! At the commander's request the head *parks*: it stops accepting writes for the rest of its epoch, and reports that once all its writes
//! are clean. If it can, it also *releases* the range: it stops replying, and sends `Released` to the other replicas. The head of the next
//! epoch may then reply at once, without waiting for the leases of this one to expire.
//!
//! Before a split or merge the head *seals* the log instead: it parks behind a last entry, which every replica acknowledges only once
//! its archive has it (guards S1 and S2). It goes on serving reads, and stays the head.

use std::time::Duration;

use crate::chain::context::Context;
use crate::chain::replication::Replication;
use crate::store::Effect;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChainMessage, Write};
use keyval_messages::ownership::{Cause, Replica};
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{Epoch, Incarnation, Instant, NodeId};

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
    pub fn accepts_writes(self) -> bool {
        matches!(self.0, Stage::NotRequested | Stage::Requested | Stage::SealRequested)
    }

    pub fn is_released(self) -> bool {
        matches!(self.0, Stage::Released { .. }) && !planted::is(Bug::ReleasedAnswers)
    }

    /// When the head must tell the commander again that it has stopped accepting writes. None before the first report.
    pub fn next_report(self, period: Duration) -> Option<Instant> {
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

    /// Whether the head has yet to write the seal that the commander has asked for.
    pub fn owes_seal(self) -> bool {
        self.0 == Stage::SealRequested
    }

    fn is_report_due(self, ctx: &Context) -> bool {
        !self.accepts_writes()
            && self.next_report(ctx.shared.mesh.timing().heartbeat_interval()).is_none_or(|at| ctx.instant() >= at)
    }
}

/// Tracks the `Released` message, with which a head promises to send no more replies, so that the next need not wait (guard G21).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Releases {
    /// The head of this epoch has sent `Released`, and so never replies in this epoch again.
    is_received: bool,
    /// The previous epoch and its head. If that head's `Released` still arrives, this head need not wait for its leases to expire.
    expected: Option<(Epoch, NodeId, Incarnation)>,
}

impl Releases {
    /// Whether the head of the current epoch has promised to send no more replies.
    pub fn is_received(&self) -> bool {
        self.is_received
    }

    /// Records a `Released` message of the current epoch, if it comes from that epoch's head.
    pub fn receive(&mut self, head: &Replica, from: NodeId, incarnation: Incarnation) {
        self.is_received |= (head.node, head.incarnation) == (from, incarnation);
    }

    /// Expects a `Released` message from the head of the previous epoch.
    pub fn expect_from(&mut self, epoch: Epoch, head: &Replica) {
        self.expected = Some((epoch, head.node, head.incarnation));
    }

    /// Whether a `Released` message of another epoch is the expected one. It can be late because the new chain travels separately.
    pub fn receive_late(&mut self, epoch: Epoch, from: NodeId, incarnation: Incarnation) -> bool {
        self.expected.take_if(|expected| *expected == (epoch, from, incarnation)).is_some()
    }
}

impl Replication {
    /// Starts a handover of this range, at the commander's request.
    pub fn park(&mut self) {
        if self.is_head() {
            self.handover.request(Stage::Requested);
        }
    }

    /// Prepares a split or merge, at the commander's request. All members must be serving.
    pub fn request_seal(&mut self) {
        if self.is_head() && self.serving == self.chain.holders.len() {
            self.handover.request(Stage::SealRequested);
        }
    }

    /// Whether this head has yet to write the seal that the commander has asked for.
    #[inline]
    pub fn owes_seal(&self) -> bool {
        self.handover.owes_seal()
    }

    /// Writes the seal, once it is requested and the other replicas are ready to acknowledge it.
    #[inline]
    pub fn seal_if_requested(&mut self, ctx: &mut Context) {
        if self.handover.owes_seal() && self.successors_have_acked() && self.accepts_writes(ctx) {
            let seal = Write { changes: Vec::new(), recipe: None };
            self.append(Target { range: self.id.first_range(), ending: Ending::Seal }, WriteRef::Apart(&seal), ctx);
            self.handover.0 = Stage::Sealed { reported_at: None };
            self.advance_clean(ctx);
        }
    }

    /// Whether all serving replicas after this one have acknowledged, in this epoch, the writes up to the commit point.
    fn successors_have_acked(&self) -> bool {
        let successor = self.successor.as_ref().filter(|successor| successor.serves);
        successor.is_none_or(|successor| successor.has_acked && successor.acked >= self.clean)
    }

    /// Whether this head directly follows that head of that epoch, whose `Released` has not arrived yet.
    pub fn has_succeeded(&self, (node, incarnation): (NodeId, Incarnation), epoch: Epoch) -> bool {
        self.releases.expected == Some((epoch, node, incarnation))
    }

    /// Whether this head has been handed the shard, and the previous head's `Released` has not arrived yet.
    pub(super) fn awaits_release(&self) -> bool {
        self.releases.expected.is_some() && matches!(self.chain.cause, Cause::HandedOver { .. })
    }

    /// Whether this head accepts no more writes in this epoch, because it is handing its range over.
    #[inline]
    pub fn is_parked(&self) -> bool {
        !self.handover.accepts_writes()
    }

    /// Tells the commander that the head is ready for a handover: it accepts no more writes, all are replicated, and their replies
    /// are sent (guard G20). Repeats every heartbeat until the epoch changes. `prepare_successor` sends the next head what it needs
    /// besides the log.
    pub fn report_parked(
        &mut self,
        has_waiting_replies: bool,
        prepare_successor: fn(&Self, &mut Context),
        ctx: &mut Context,
    ) {
        let now = ctx.instant();
        if self.handover.0 == Stage::Requested && self.successors_have_acked() {
            self.handover.0 = Stage::Parked { reported_at: None };
        }
        let is_sealed = matches!(self.handover.0, Stage::Sealed { .. });
        let is_clean = self.is_clean() || is_sealed && planted::is(Bug::SealNotClean);
        if !self.handover.is_report_due(ctx) || !is_clean || has_waiting_replies && !is_sealed {
            return;
        }
        if is_sealed {
            self.handover.0 = Stage::Sealed { reported_at: Some(now) };
            return ctx.effects.push(Effect::Sealed { shard: self.id, seal: self.applied });
        }
        if !self.handover.is_released() {
            prepare_successor(self, ctx);
        }
        // Once this head has waited out the leases of earlier heads, none of them can reply. So if it stops replying too, the next
        // head need not wait (guard G21).
        let releases = self.handover.is_released() || !self.leases.is_waiting(now) && self.chain.serving().count() > 1;
        self.handover.0 =
            if releases { Stage::Released { reported_at: now } } else { Stage::Parked { reported_at: Some(now) } };
        if releases {
            let others: Vec<_> = self.chain.serving().map(|h| h.node).filter(|node| *node != ctx.shared.me).collect();
            others.into_iter().for_each(|node| self.send(node, ChainMessage::Released, ctx));
        }
        ctx.effects.push(Effect::Parked { range: self.id.first_range(), epoch: self.epoch });
    }
}
