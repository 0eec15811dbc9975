//! A replica's side toward the tail: it forwards writes to its successor, takes the
//! acknowledgements, and brings a joiner up to date.
//!
//! `successor` has the state of that neighbour. `forward` sends writes from the backlog, `transfer`
//! a full copy, and `rewind` only the records that differ. `gate` makes writes wait for a joiner.
//! Guards are those of docs/internals/protocol.md.
//!
//! # Invariants
//!
//! - Nothing here changes the log. All state is that of one epoch, except the checkpoint of a full copy.
//! - The gate is closed only at a serving replica whose successor is a joiner, and stays closed
//!   until the epoch ends (guards G15 and G16).
//! - A serving successor never gets a full copy (guard G5).
//! - No commit waits for the joiner of a bypass (guard H7).

mod budget;
mod forward;
mod gate;
mod large;
mod rewind;
mod sender;
mod successor;
mod transfer;
mod window;

use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_types::{Instant, NodeId, Sequence, Stamp, Timing};

pub use self::budget::Budget;
use self::gate::CatchUpGate;
pub(crate) use self::large::Piece;
use self::successor::Successor;
pub use self::window::Window;
use crate::context::{Context, Effect, Peer};
use crate::dataset::Dataset;
use crate::log::Log;
use crate::membership::Membership;
use crate::replies::ReplyLog;

/// A transfer that is silent for this long counts as lost. This is a fallback for link failures that go unnoticed, so it is longer than
/// one large value takes on a slow link.
pub(crate) fn stall_timeout(timing: &Timing) -> Duration {
    timing.voter_timeout() * 6
}

/// What a replica sends from.
pub(crate) struct Source<'a> {
    pub membership: &'a Membership,
    pub log: &'a Log,
    /// It remembers how far its entries have been forwarded.
    pub replies: &'a mut ReplyLog,
    /// Whether the replica's own copy is complete.
    pub is_whole: bool,
}

/// The replicas that this one sends to.
#[derive(Clone, Debug, Default)]
pub struct Downstream {
    successor: Option<Successor>,
    gate: CatchUpGate,
    /// The joiner of a bypass, which takes its full copy from this replica without being its successor.
    distant_joiner: Option<Box<Successor>>,
}

impl Downstream {
    /// Starts an epoch. A full copy is resumed only between the same two replicas, in one
    /// generation (guard G18).
    pub(crate) fn begin_epoch(&mut self, membership: &Membership, is_same_generation: bool, ctx: &mut impl Context) {
        self.cancel_transfer(ctx);
        let Self { successor, distant_joiner, .. } = std::mem::take(self);
        let mut before = distant_joiner.map(|joiner| *joiner).or(successor).filter(|_| is_same_generation);
        if let Some(distant) = membership.distant_joiner()
            && let Some(known) = before.take_if(|known| known.node() == distant.node)
        {
            self.distant_joiner = Some(Box::new(Successor::new(distant, Some(known))));
        }
        self.successor = membership.next().map(|next| Successor::new(next, before));
    }

    /// Probes whether the successor's last write is the same as this replica's.
    pub(crate) fn probe(&mut self, source: &mut Source, ctx: &mut impl Context) {
        let Some(successor) = self.successor.as_mut().filter(|_| source.is_whole) else { return };
        if successor.transfer().may_drop_copy() {
            return self.restart_transfer(source, ctx);
        }
        successor.begin_probe(source.log.applied());
        self.send_empty_forward(source, source.log.applied(), ctx);
    }

    /// Handles the successor's `Hello`, which names its last write and the last full copy that it has given up.
    pub(crate) fn on_hello(
        &mut self,
        source: &mut Source,
        dataset: &impl Dataset,
        (applied, refused): (Stamp, u32),
        ctx: &mut impl Context,
    ) {
        let Some(successor) = &mut self.successor else { return };
        successor.transfer_mut().note_seen(refused);
        // The `Hello` describes data that the successor will drop when a full copy that is already in flight arrives, so it cannot
        // be trusted (guard G7).
        if successor.transfer().may_drop_copy() {
            return self.start_transfer(source, refused, ctx);
        }
        let Some(successor) = &self.successor else { return };
        // A serving replica keeps all that it has acknowledged, so a `Hello` that reports less is from an earlier connection.
        if successor.serves() && applied.sequence < successor.acked() {
            return;
        }
        // Fault injection: it is always safe to send a joining replica a full copy, as long as writes do not wait for it yet.
        let is_forced = !successor.serves() && !self.gate.is_closed() && sites::fires(Site::StreamAnew);
        let log = source.log;
        if log.backlog().knows(applied) && !is_forced && !self.prefers_full_copy(log, dataset, applied, ctx) {
            // A duplicate `Hello` is ignored. If the resent writes were lost, another follows soon.
            if !successor.has_repair_in_flight(applied, ctx.instant(), ctx.env().mesh.timing()) {
                self.repair(source, dataset, applied, ctx);
            }
            return;
        }
        // A serving replica never has a write that its predecessor lacks, and never lacks a committed one (guards G5 and G6).
        assert!(
            !successor.serves(),
            "{}: node {} serves with {applied}, which its predecessor does not have: {log}",
            source.membership,
            successor.node(),
        );
        // This joining replica was reported as caught up, so it lacks nothing and may be promoted at any moment. The `Hello` is stale.
        if self.gate.reported_at().is_some() {
            return;
        }
        if !self.ask_for_divergence(source, applied, refused, ctx) {
            self.start_transfer(source, refused, ctx);
        }
    }

    /// Whether a joining replica that lacks more than one batch of writes should get a full copy although the backlog would do.
    /// That is so if it has no data, or if the shard is smaller than the writes that it missed.
    fn prefers_full_copy(&self, log: &Log, dataset: &impl Dataset, applied: Stamp, ctx: &impl Context) -> bool {
        let Some(successor) = self.successor.as_ref().filter(|it| !it.serves() && !self.gate.is_closed()) else {
            return false;
        };
        let missed = log.backlog().bytes_after(applied.sequence);
        let has_none = applied == Stamp::default();
        let is_old = !successor.transfer().has_started() && missed > log.copy_bytes(dataset);
        missed > ctx.env().limits.chunk_bytes && (has_none || is_old)
    }

    /// Handles an acknowledgement: the successor and all replicas after it have the writes up to `sequence`.
    #[inline]
    pub(crate) fn on_ack(&mut self, source: &mut Source, sequence: Sequence, unkept: u64, ctx: &mut impl Context) {
        if self.successor.as_mut().is_some_and(|successor| successor.on_ack(sequence, unkept, source.log, ctx)) {
            self.probe(source, ctx);
        }
    }

    /// Resynchronises with a node after a new link.
    pub(crate) fn on_link_up(&mut self, source: &mut Source, node: NodeId, ctx: &mut impl Context) {
        if self.successor.as_ref().is_some_and(|successor| successor.node() == node) {
            self.probe(source, ctx);
        }
        self.probe_distant_joiner(source.membership, node, ctx);
    }

    /// Handles a broken link to a node. If writes wait for a joining replica on that node, they go on waiting (guard G16).
    pub(crate) fn on_link_down(&mut self, node: NodeId, ctx: &mut impl Context) {
        if let Some(successor) = self.successor.as_mut().filter(|successor| successor.node() == node) {
            successor.on_link_down(ctx);
            if planted::is(Bug::GateBreaks) {
                self.gate = CatchUpGate::default();
            }
        }
        if self.is_distant_joiner(node) {
            self.cancel_transfer(ctx);
        }
    }

    /// Makes writes wait for a joining replica once it is nearly caught up (guard G15). Once it has caught up, reports that to the
    /// commander every heartbeat (guard G17).
    #[inline]
    pub(crate) fn close_gate(
        &mut self,
        membership: &Membership,
        log: &Log,
        dataset: &impl Dataset,
        ctx: &mut impl Context,
    ) {
        let Some(joiner) = self.successor.as_ref().filter(|successor| !successor.serves() && membership.serves())
        else {
            return;
        };
        if joiner.is_nearly_caught_up() {
            // Writes must wait for the joining replica before it is reported as caught up. Those acknowledged without it end at
            // `applied`.
            self.gate.close(log.applied().sequence);
        }
        if self.gate.take_report(joiner.durably_acked(), ctx.instant(), ctx.env().mesh.timing().heartbeat_interval()) {
            let holder = membership.chain().holders.last().expect("the joiner is listed");
            ctx.emit(Effect::CaughtUp {
                range: membership.id().first_range(),
                epoch: membership.epoch(),
                joiner: holder.node,
                incarnation: holder.incarnation,
                bytes: log.ranges().iter().map(|range| dataset.keyspace(*range).bytes() as u64).sum(),
            });
        }
    }

    /// When the joiner was last reported to the commander as caught up.
    #[inline]
    pub(crate) fn caught_up_at(&self) -> Option<Instant> {
        self.gate.reported_at()
    }

    pub(crate) fn is_gate_closed(&self) -> bool {
        self.gate.is_closed()
    }

    #[inline]
    pub(crate) fn successor(&self) -> Option<Peer> {
        self.successor.as_ref().map(Successor::peer)
    }

    /// Whether this replica sends writes or a full copy to a node.
    pub(crate) fn sends_to(&self, node: NodeId) -> bool {
        self.successor.as_ref().is_some_and(|successor| successor.node() == node) || self.is_distant_joiner(node)
    }

    /// Whether a serving replica follows this one.
    #[inline]
    pub fn has_serving_successor(&self) -> bool {
        self.successor.as_ref().is_some_and(Successor::serves)
    }

    #[inline]
    pub(crate) fn has_joining_successor(&self) -> bool {
        self.successor.as_ref().is_some_and(|successor| !successor.serves())
    }

    /// Whether the commit point depends on the successor: that replica is serving, or is joining and nearly caught up (guard G15).
    #[inline]
    pub fn waits_for_successor(&self) -> bool {
        self.awaited_ack().is_some()
    }

    /// The last write that the successor has acknowledged, if the commit point depends on that.
    #[inline]
    pub(crate) fn awaited_ack(&self) -> Option<Sequence> {
        let successor = self.successor.as_ref()?;
        let is_bound = self.gate.is_closed() && !planted::is(Bug::GateUnbound);
        ((successor.serves() || is_bound) && !planted::is(Bug::EarlyAck)).then_some(successor.acked())
    }

    /// The last write that the successor and all after it have synced, if the commit point depends on the successor.
    #[inline]
    pub(crate) fn awaited_sync(&self) -> Option<Sequence> {
        self.successor.as_ref().filter(|_| self.waits_for_successor()).map(Successor::durably_acked)
    }

    /// Whether all serving replicas after this one have acknowledged a write in this epoch.
    pub(crate) fn have_all_acked(&self, sequence: Sequence) -> bool {
        let serving = self.successor.as_ref().filter(|successor| successor.serves());
        serving.is_none_or(|successor| successor.has_acked(sequence))
    }

    /// The successor's node, if that serves and has been sent exactly the writes up to `applied`.
    pub(crate) fn successor_at(&self, applied: Stamp) -> Option<NodeId> {
        let successor = self.successor.as_ref()?;
        (successor.serves() && successor.is_synced() && successor.sent() == applied).then_some(successor.node())
    }

    /// The last write up to `clean` that the backlog may drop, because it has been sent.
    pub(crate) fn backlog_floor(&self, clean: Sequence) -> Sequence {
        let copied = self.joiner().and_then(|joiner| joiner.transfer().backlog_floor());
        let forwarded = self.successor.as_ref().filter(|it| it.is_synced()).map(|it| it.sent().sequence);
        copied.into_iter().chain(forwarded).fold(clean, Sequence::min)
    }

    #[inline]
    pub(crate) fn check(&self, membership: &Membership) {
        assert!(
            !self.gate.is_closed() || membership.serves() && self.has_joining_successor(),
            "{membership}: a catch-up gate without a joiner"
        );
    }
}
