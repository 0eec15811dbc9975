//! Synchronises neighbours after a new epoch or a reconnect, by comparing the stamps (epoch and sequence number) of their last writes.
//!
//! A replica sends `Hello` with its last stamp to its predecessor. The predecessor looks that stamp up in its backlog and sends the writes
//! after it. A joiner whose stamp is not found is rewound, or gets a full copy. In the other direction, a predecessor *probes* with an empty `Forward`
//! whether its own last stamp is also the successor's. So it does not matter which of the two adopts the epoch first, or notices a broken link.

use std::time::Duration;

use crate::chain::context::Context;
use crate::chain::replication::transfer::{CatchUpGate, DivergenceRequest, TransferReceiver, TransferSender};
use crate::chain::replication::{Dataset, Replication};
use keyval_control::dictionary::Shard;
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::ChainMessage;
use keyval_messages::ownership::Replica;
use keyval_messages::writes::{WriteRef, Writes};
use keyval_types::{Incarnation, Instant, NodeId, Sequence, Stamp, Timing};

/// How long each whole MiB of resent writes is first given to arrive.
const TRANSIT_PER_MIB: Duration = Duration::from_millis(64);

/// A resend of the writes that the successor has missed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repair {
    /// The write after which the others were resent.
    pub from: Stamp,
    sent_at: Instant,
    /// How long the writes may take beyond a heartbeat interval. The successor repeats its `Hello`
    /// while large writes are on their way, and each resend would queue behind them. So this grows
    /// with their size, and doubles whenever the same writes are resent.
    transit: Duration,
}

impl Repair {
    fn new(from: Stamp, bytes: usize, now: Instant, previous: Option<Self>) -> Self {
        let by_size = TRANSIT_PER_MIB * (bytes >> 20) as u32;
        let transit = match previous {
            Some(previous) if previous.from == from => by_size.max(previous.transit * 2),
            _ => by_size,
        };
        Self { from, sent_at: now, transit }
    }

    /// Whether a `Hello` that reports `applied` may have been sent before these writes arrived.
    fn answers(&self, applied: Stamp, now: Instant, timing: &Timing) -> bool {
        self.from == applied && now < self.sent_at + timing.heartbeat_interval() + self.transit
    }
}

/// The state of replication from the previous replica in the chain, for one epoch.
#[derive(Clone, Debug)]
pub(super) struct Predecessor {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Whether this replica's last write was matched with the predecessor's log in this epoch, and since the link last broke.
    pub is_synced: bool,
    /// When this replica last sent `Hello`, which reports its last write, if that is still unanswered.
    hello_sent_at: Option<Instant>,
    /// The last write acknowledged to the predecessor in this epoch.
    pub acknowledged: Sequence,
    /// The last write reported to the predecessor as durable.
    pub durable: Sequence,
    /// Whether the predecessor expects an acknowledgement even if there is no new write to acknowledge.
    pub ack_requested: bool,
    /// The state of receiving a full copy of the range from the predecessor.
    pub transfer: TransferReceiver,
}

/// The state of replication to the next replica in the chain, for one epoch.
#[derive(Clone, Debug)]
pub(super) struct Successor {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Whether the successor is serving, rather than still loading its copy.
    pub serves: bool,
    /// Whether the successor's last write is known. Only then are new writes forwarded (guard G7 in docs/internals/protocol.md).
    pub is_synced: bool,
    /// The write of which this replica has asked the successor, with an empty `Forward`, whether it is its last. None once answered.
    pub probed: Option<Stamp>,
    /// The last resend of missed writes.
    pub repaired: Option<Repair>,
    /// Present once a joining successor has been asked where its log parts from this one.
    pub divergence_request: Option<DivergenceRequest>,
    /// The bytes of missed writes sent so far, while a joining replica catches up under the bandwidth limit. None otherwise.
    pub throttled_bytes: Option<usize>,
    /// The last write sent to the successor.
    pub sent: Stamp,
    /// The last write of the latest `Forward` for whose acknowledgement a few further writes may wait.
    pub partial_batch_end: Sequence,
    /// Writes up to here are sent as values rather than commands, because the successor missed them or could not replay one.
    pub values_until: Sequence,
    /// Whether the successor has acknowledged anything in this epoch, which shows that its copy is complete.
    pub has_acked: bool,
    /// Whether a joining successor has been sent a reply log that is too large to repeat, since its position was last learnt.
    pub is_log_in_flight: bool,
    /// The last write that the successor has acknowledged in this epoch.
    pub acked: Sequence,
    /// The last write that the successor has reported as durable, as far as its archive mode requires that.
    pub durable: Sequence,
    /// Once a joining successor has acknowledged this write, it is nearly caught up, and this replica starts to wait for it on
    /// every write.
    pub gate_at: Sequence,
    /// The state of sending a full copy of the range to the successor.
    pub transfer: TransferSender,
}

impl Predecessor {
    /// `before` is the predecessor in the previous epoch, whose copy may be resumed.
    pub fn new(holder: &Replica, before: Option<Self>) -> Self {
        let before = before.filter(|it| (it.node, it.incarnation) == (holder.node, holder.incarnation));
        Self {
            node: holder.node,
            incarnation: holder.incarnation,
            is_synced: false,
            hello_sent_at: None,
            acknowledged: Sequence(0),
            durable: Sequence(0),
            ack_requested: false,
            transfer: before.map(|it| it.transfer.for_next_epoch()).unwrap_or_default(),
        }
    }

    /// When this replica must report its last write (`Hello`) again, because there was no answer or a full copy has stalled.
    pub fn next_hello(&self, timing: &Timing) -> Option<Instant> {
        match self.transfer.is_incomplete() {
            true => self.transfer.stall_deadline(timing),
            false => {
                self.hello_sent_at.filter(|_| !self.is_synced).map(|sent_at| sent_at + timing.heartbeat_interval())
            }
        }
    }

    /// Records the arrival of the expected message of a full copy.
    pub fn finish_part(&mut self, complete: bool, now: Instant) {
        // With a complete copy, the replica waits for forwarded writes, and reports its position (`Hello`) again if none come.
        if self.transfer.finish_part(complete, now) && complete {
            self.hello_sent_at = Some(now);
        }
    }
}

impl Successor {
    /// `before` is the successor in the previous epoch, whose copy may be resumed.
    pub fn new(holder: &Replica, before: Option<Self>) -> Self {
        let before = before.filter(|it| (it.node, it.incarnation) == (holder.node, holder.incarnation));
        Self {
            node: holder.node,
            incarnation: holder.incarnation,
            serves: holder.state.serves(),
            is_synced: false,
            probed: None,
            repaired: None,
            divergence_request: None,
            throttled_bytes: None,
            sent: Stamp::default(),
            partial_batch_end: Sequence(0),
            values_until: Sequence(0),
            has_acked: false,
            is_log_in_flight: false,
            acked: Sequence(0),
            durable: Sequence(0),
            gate_at: Sequence(0),
            transfer: before.map(|it| it.transfer.for_next_epoch()).unwrap_or_default(),
        }
    }

    /// Whether the successor may lack the entries of the reply log for the writes that it has.
    #[inline]
    pub fn lacks_reply_log(&self) -> bool {
        !self.serves && !self.has_acked
    }
}

impl Replication {
    /// Reports this replica's last write to the predecessor (`Hello`), as on every new link and in every new epoch.
    pub(super) fn send_hello(&mut self, ctx: &mut Context) {
        let Some(predecessor) = &mut self.predecessor else { return };
        predecessor.is_synced = false;
        predecessor.hello_sent_at = Some(ctx.instant());
        predecessor.transfer.note_hello_sent();
        let (to, refused) = (predecessor.node, predecessor.transfer.number());
        // Writes from the start of the log would replace all ranges of an old copy at once, so it
        // is reported by a stamp that no log has.
        let applied = if self.old_copy.is_some() { Shard::incomplete_stamp(&self.chain) } else { self.applied };
        self.send(to, ChainMessage::Hello { applied, refused }, ctx);
    }

    /// Reports this replica's last write (`Hello`) again if the predecessor has not answered in time, or a full copy has stalled.
    pub(super) fn repeat_hello(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        let Some(predecessor) = &self.predecessor else { return };
        if predecessor.next_hello(ctx.shared.mesh.timing()).is_some_and(|next| ctx.instant() >= next) {
            self.abandon_partial_copy(dataset, ctx);
            self.send_hello(ctx);
        }
    }

    /// Probes whether the successor's last write is the same as this replica's.
    pub(super) fn probe_successor(&mut self, ctx: &mut Context) {
        let Some(successor) = self.successor.as_mut().filter(|_| self.whole) else { return };
        if successor.transfer.may_drop_copy() {
            return self.restart_transfer(ctx);
        }
        successor.is_synced = false;
        successor.probed = Some(self.applied);
        self.send_empty_forward(self.applied, ctx);
    }

    /// Handles the successor's Hello, which names the last write that it has applied.
    pub(super) fn on_hello(&mut self, dataset: &impl Dataset, applied: Stamp, refused: u32, ctx: &mut Context) {
        let Some(successor) = &mut self.successor else { return };
        successor.transfer.note_seen(refused);
        // The `Hello` describes data that the successor will drop when a full copy that is already in flight arrives, so it cannot
        // be trusted (guard G7).
        if successor.transfer.may_drop_copy() {
            return self.start_transfer(refused, ctx);
        }
        let Some(successor) = &self.successor else { return };
        // A serving replica keeps all that it has acknowledged, so a `Hello` that reports less is from an earlier connection.
        if successor.serves && applied.sequence < successor.acked {
            return;
        }
        // Fault injection: it is always safe to send a joining replica a full copy, as long as writes do not wait for it yet.
        let is_forced = !successor.serves && !self.gate.is_closed() && sites::fires(Site::StreamAnew);
        if self.backlog.knows(applied) && !is_forced && !self.prefers_full_copy(dataset, applied, ctx) {
            // Ignore a duplicate `Hello` that was sent before the resent writes arrived. If those were lost, another follows soon.
            let is_duplicate = |repair: Repair| repair.answers(applied, ctx.instant(), ctx.shared.mesh.timing());
            if !successor.is_synced || !successor.repaired.is_some_and(is_duplicate) {
                self.repair(dataset, applied, ctx);
            }
            return;
        }
        // A serving replica never has a write that its predecessor lacks, and never lacks a committed one (guards G5 and G6).
        assert!(
            !successor.serves,
            "shard {}: node {} serves with {applied}, which its predecessor {} does not have: {}",
            self.id,
            successor.node,
            ctx.shared.me,
            self.describe()
        );
        // This joining replica was reported as caught up, so it lacks nothing and may be promoted at any moment. The `Hello` is stale.
        if self.gate.reported_at().is_some() {
            return;
        }
        if !self.ask_for_divergence(applied, refused, ctx) {
            self.start_transfer(refused, ctx);
        }
    }

    /// Whether a joining replica that lacks more than one batch of writes should get a full copy although the backlog would do.
    /// That is so if it has no data, or if the shard is smaller than the writes that it missed.
    pub(super) fn prefers_full_copy(&self, dataset: &impl Dataset, applied: Stamp, ctx: &Context) -> bool {
        let Some(successor) = self.successor.as_ref().filter(|it| !it.serves && !self.gate.is_closed()) else {
            return false;
        };
        let missed = self.backlog.bytes_after(applied.sequence);
        let has_none = applied == Stamp::default();
        let is_old = !successor.transfer.has_started() && missed > self.copy_bytes(dataset);
        missed > ctx.shared.limits.chunk_bytes && (has_none || is_old)
    }

    /// Resends the writes that the successor missed after `from`.
    fn repair(&mut self, dataset: &impl Dataset, from: Stamp, ctx: &mut Context) {
        let gate_at = self.applied.sequence;
        let missed = gate_at.0 - from.sequence.0;
        let Some(successor) = &mut self.successor else { return };
        successor.transfer.cancel(ctx);
        successor.sent = from;
        let missed_bytes = self.backlog.bytes_after(from.sequence);
        // Nothing is on its way to a successor that is not in sync.
        let previous = successor.repaired.filter(|_| successor.is_synced);
        successor.repaired = Some(Repair::new(from, missed_bytes, ctx.instant(), previous));
        successor.throttled_bytes = (!successor.serves && !self.gate.is_closed()).then_some(0);
        successor.gate_at = gate_at;
        successor.values_until = gate_at;
        successor.is_log_in_flight = false;
        // A joiner may still be loading the copy that it has reported, so it gets no writes before it answers a probe.
        successor.is_synced = successor.serves || successor.has_acked;
        if !successor.is_synced {
            successor.probed = Some(from);
            return self.send_empty_forward(from, ctx);
        }
        ctx.shared.transfers.writes_repaired += missed;
        // An empty Forward tells the successor at once that it is in sync, even if its writes must wait for the bandwidth budget.
        if missed == 0 || missed_bytes > ctx.shared.limits.chunk_bytes {
            self.send_empty_forward(from, ctx);
        }
        self.forward(dataset, ctx);
    }

    /// Handles writes from the predecessor, which must directly follow `previous`.
    pub(super) fn on_forward(
        &mut self,
        dataset: &mut impl Dataset,
        previous: Stamp,
        writes: Writes,
        ctx: &mut Context,
    ) {
        if !self.has_ranges_of(&writes) {
            return;
        }
        let Some(predecessor) = &mut self.predecessor else { return };
        // `previous` must be this replica's last write, in both epoch and sequence number (guard G6). An incomplete copy has no
        // last write yet.
        let same = match () {
            () if planted::is(Bug::GapApplied) => true,
            () if planted::is(Bug::StampBySequence) => previous.sequence == self.applied.sequence,
            () => previous == self.applied,
        };
        if predecessor.transfer.blocks_forwards() || !same || self.old_copy.is_some() {
            // An empty `Forward` asks for this replica's position, and is answered at once. A gap is reported only if no `Hello` is
            // in flight.
            if predecessor.transfer.is_incomplete() {
                if writes.is_empty() {
                    predecessor.transfer.note_probe(ctx.instant());
                }
            } else if writes.is_empty() || predecessor.is_synced {
                self.send_hello(ctx);
            }
            return;
        }
        predecessor.is_synced = true;
        predecessor.hello_sent_at = None;
        predecessor.ack_requested = true;
        if !self.whole {
            // The backlog reaches back to the empty shard, so the writes replace a partial copy.
            if self.has_kept_ranges() {
                self.drop_copy(dataset, ctx);
            }
            self.whole = true;
            self.schedule_flush(ctx);
        }
        self.head_groups_version = self.head_groups_version.max(writes.groups_version());
        let is_complete = self.apply_forwarded(dataset, previous, &writes, ctx);
        self.receive_replies(previous, &writes, ctx);
        if !is_complete || sites::fires(Site::HelloAgain) {
            self.send_hello(ctx);
        }
    }

    /// Whether all these writes are for ranges of this shard. Other messages are ignored.
    #[inline]
    pub(super) fn has_ranges_of(&self, writes: &Writes) -> bool {
        writes.ranges().all(|range| self.ranges.get(range).is_some())
    }

    /// Applies forwarded writes. Returns false if it stopped at a replicated command that gave a different result here.
    fn apply_forwarded(
        &mut self,
        dataset: &mut impl Dataset,
        previous: Stamp,
        writes: &Writes,
        ctx: &mut Context,
    ) -> bool {
        for (stamp, target, write) in writes.entries_after(previous, self.id.first_range()) {
            let Some(recipe) = write.recipe() else {
                self.receive_write(dataset, stamp, target, write, ctx);
                continue;
            };
            // A joiner may lack the command's keys (guard G9).
            let may_replay = !sites::fires(Site::RecipeRefused) && self.serves();
            if may_replay && self.receive_clone(dataset, (stamp, target), recipe, ctx) {
                continue;
            }
            let Some(replayed) = may_replay.then(|| dataset.replay(target.range, recipe, ctx)).flatten() else {
                ctx.shared.transfers.recipes_refused += 1;
                return false;
            };
            self.receive_write(dataset, stamp, target, WriteRef::Apart(&replayed), ctx);
        }
        true
    }

    /// Resynchronises with a neighbour after a new link, since earlier messages may have been lost.
    pub fn link_up(&mut self, dataset: &mut impl Dataset, node: NodeId, ctx: &mut Context) {
        self.link_down(dataset, node, ctx);
        if self.predecessor.as_ref().is_some_and(|predecessor| predecessor.node == node) {
            self.send_hello(ctx);
        }
        if self.successor.as_ref().is_some_and(|successor| successor.node == node) {
            self.probe_successor(ctx);
        }
        self.probe_distant_joiner(node, ctx);
    }

    /// Handles a broken link to a node. If writes wait for a joining replica on that node, they go on waiting (guard G16).
    pub fn link_down(&mut self, dataset: &mut impl Dataset, node: NodeId, ctx: &mut Context) {
        if self.successor.as_ref().is_some_and(|successor| successor.node == node) {
            if planted::is(Bug::GateBreaks) {
                self.gate = CatchUpGate::default();
            }
            if let Some(successor) = &mut self.successor {
                successor.transfer.cancel(ctx);
                successor.is_synced = false;
                successor.divergence_request = None;
            }
        }
        if self.bypass.sends_to(node) {
            self.cancel_transfer(ctx);
        }
        if self.predecessor.as_ref().is_some_and(|predecessor| predecessor.node == node) {
            self.abandon_partial_copy(dataset, ctx);
        }
    }

    /// Stops receiving a full copy (guard G6). The next `Hello`, within a heartbeat, requests another.
    pub(super) fn abandon_partial_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut Context) {
        let Some(predecessor) = &mut self.predecessor else { return };
        predecessor.is_synced = false;
        predecessor.hello_sent_at = Some(ctx.instant());
        // An unfinished rewind has changed nothing.
        if predecessor.transfer.abandon() && !self.whole {
            self.suspend_partial_copy(dataset, ctx);
        }
    }

    /// Whether `node` is this replica's predecessor or successor, or gets a copy from it.
    pub fn is_neighbour(&self, node: NodeId) -> bool {
        self.predecessor.as_ref().is_some_and(|predecessor| predecessor.node == node)
            || self.successor.as_ref().is_some_and(|successor| successor.node == node)
            || self.bypass.sends_to(node)
    }
}
