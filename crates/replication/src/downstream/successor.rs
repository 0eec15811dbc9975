//! What a replica knows of the next one in its chain, for one epoch.
//!
//! The successor sends `Hello` with its last stamp after a new epoch or a reconnect. This replica
//! looks that stamp up in its backlog, and *repairs* the successor by sending the writes after it.
//! In the other direction, it *probes* with an empty `Forward` whether a stamp is the successor's
//! last. So it does not matter which of the two adopts the epoch first, or notices a broken link.
//!
//! # Invariants
//!
//! - Writes are forwarded only while the successor's last write is known (guard G7 in docs/internals/protocol.md).
//! - Acknowledgements only rise, until a full copy replaces the data that they were for.

use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::ownership::Replica;
use keyval_types::{Instant, NodeId, Sequence, Stamp, Timing};

use super::sender::TransferSender;
use super::stall_timeout;
use crate::context::{Context, Peer};
use crate::log::{Log, WriteBatch};

/// How long each whole MiB of resent writes is first given to arrive.
const TRANSIT_PER_MIB: Duration = Duration::from_millis(64);

/// A resend of the writes that the successor has missed.
#[derive(Clone, Copy, Debug)]
struct Repair {
    /// The write after which the others were resent.
    from: Stamp,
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

/// A source's wait for the divergence of its joiner.
#[derive(Clone, Copy, Debug)]
struct DivergenceRequest {
    since: Instant,
    /// The answer may be long, so it is not requested again for each repeated `Hello`.
    repeat_at: Instant,
}

/// What a source does about a joiner whose log has parted from its own.
pub(super) enum Inquiry {
    /// Ask the joiner where.
    Ask,
    /// The joiner has been asked a moment ago.
    Wait,
    /// The joiner has not answered, so it needs a full copy.
    GiveUp,
}

/// What the successor has acknowledged in this epoch.
#[derive(Clone, Copy, Debug, Default)]
struct Acks {
    /// Whether it has acknowledged anything, which shows that its copy is complete.
    has_any: bool,
    last: Sequence,
    /// The last write that it has reported as synced, by itself and by the replicas after it.
    durable: Sequence,
}

/// The state of replication to the next replica in the chain, for one epoch.
#[derive(Clone, Debug)]
pub(super) struct Successor {
    peer: Peer,
    /// Whether the successor is serving, rather than still loading its copy.
    serves: bool,
    /// Whether the successor's last write is known. Only then are new writes forwarded (guard G7 in docs/internals/protocol.md).
    is_synced: bool,
    /// The write of which this replica has asked the successor, with an empty `Forward`, whether it is its last. None once answered.
    probed: Option<Stamp>,
    /// The last resend of missed writes.
    repaired: Option<Repair>,
    /// Present once a joining successor has been asked where its log parts from this one.
    divergence_request: Option<DivergenceRequest>,
    /// The bytes of missed writes sent so far, while a joining replica catches up under the bandwidth limit. None otherwise.
    throttled_bytes: Option<usize>,
    /// The last write sent to the successor.
    sent: Stamp,
    /// The last write of the latest `Forward` for whose acknowledgement a few further writes may wait.
    partial_batch_end: Sequence,
    /// Writes up to here are sent as values rather than commands, because the successor missed them or could not replay one.
    values_until: Sequence,
    acks: Acks,
    /// Whether a joining successor has been sent a reply log that is too large to repeat, since its position was last learnt.
    is_log_in_flight: bool,
    /// Once a joining successor has acknowledged this write, it is nearly caught up, and this replica starts to wait for it on
    /// every write.
    gate_at: Sequence,
    /// The state of sending a full copy of the range to the successor.
    transfer: TransferSender,
}

impl Successor {
    /// `before` is the successor in the previous epoch, whose copy may be resumed.
    pub fn new(holder: &Replica, before: Option<Self>) -> Self {
        let peer = (holder.node, holder.incarnation);
        let before = before.filter(|before| before.peer == peer);
        Self {
            peer,
            serves: holder.state.serves(),
            is_synced: false,
            probed: None,
            repaired: None,
            divergence_request: None,
            throttled_bytes: None,
            sent: Stamp::default(),
            partial_batch_end: Sequence(0),
            values_until: Sequence(0),
            acks: Acks::default(),
            is_log_in_flight: false,
            gate_at: Sequence(0),
            transfer: before.map(|before| before.transfer.for_next_epoch()).unwrap_or_default(),
        }
    }

    #[inline]
    pub fn peer(&self) -> Peer {
        self.peer
    }

    #[inline]
    pub fn node(&self) -> NodeId {
        self.peer.0
    }

    #[inline]
    pub fn serves(&self) -> bool {
        self.serves
    }

    #[inline]
    pub fn is_synced(&self) -> bool {
        self.is_synced
    }

    #[inline]
    pub fn sent(&self) -> Stamp {
        self.sent
    }

    #[inline]
    pub fn acked(&self) -> Sequence {
        self.acks.last
    }

    /// Whether the successor has acknowledged this write in this epoch.
    pub fn has_acked(&self, sequence: Sequence) -> bool {
        self.acks.has_any && self.acks.last >= sequence
    }

    /// The last acknowledged write that is synced. Only that counts toward a joiner's promotion.
    pub fn durably_acked(&self) -> Sequence {
        self.acks.last.min(self.acks.durable)
    }

    pub fn is_nearly_caught_up(&self) -> bool {
        self.is_synced && self.acks.has_any && self.durably_acked() >= self.gate_at
    }

    /// Whether the successor may lack the entries of the reply log for the writes that it has.
    #[inline]
    pub fn lacks_reply_log(&self) -> bool {
        !self.serves && !self.acks.has_any
    }

    pub fn is_log_in_flight(&self) -> bool {
        self.is_log_in_flight
    }

    #[inline]
    pub fn throttled_bytes(&self) -> Option<usize> {
        self.throttled_bytes
    }

    /// Whether a partial batch is on its way, for whose acknowledgement further writes may wait.
    #[inline]
    pub fn has_partial_batch_in_flight(&self) -> bool {
        self.acks.last < self.partial_batch_end
    }

    /// Whether a `Hello` that reports `applied` may have been sent before the last repair arrived.
    pub fn has_repair_in_flight(&self, applied: Stamp, now: Instant, timing: &Timing) -> bool {
        self.is_synced && self.repaired.is_some_and(|repair| repair.answers(applied, now, timing))
    }

    /// Whether the joiner has been asked for its divergence, and nothing else has been tried since.
    pub fn awaits_divergence(&self) -> bool {
        let has_moved_on = self.is_synced || self.transfer.is_active() || self.transfer.may_drop_copy();
        self.divergence_request.is_some() && !has_moved_on
    }

    #[inline]
    pub fn transfer(&self) -> &TransferSender {
        &self.transfer
    }

    pub fn transfer_mut(&mut self) -> &mut TransferSender {
        &mut self.transfer
    }

    /// Stops forwarding until the successor has confirmed that `stamp` is its last write.
    pub fn begin_probe(&mut self, stamp: Stamp) {
        self.is_synced = false;
        self.probed = Some(stamp);
    }

    /// Goes back to the write `from`, which the successor has reported as its last.
    pub fn begin_repair(&mut self, from: Stamp, log: &Log, is_gate_closed: bool, ctx: &mut impl Context) {
        self.transfer.cancel(ctx);
        self.sent = from;
        // Nothing is on its way to a successor that is not in sync.
        let previous = self.repaired.filter(|_| self.is_synced);
        self.repaired = Some(Repair::new(from, log.backlog().bytes_after(from.sequence), ctx.instant(), previous));
        self.throttled_bytes = (!self.serves && !is_gate_closed).then_some(0);
        self.gate_at = log.applied().sequence;
        self.values_until = log.applied().sequence;
        self.is_log_in_flight = false;
        // A joiner may still be loading the copy that it has reported, so it gets no writes before it answers a probe.
        if self.serves || self.acks.has_any {
            self.is_synced = true;
        } else {
            self.begin_probe(from);
        }
    }

    #[inline]
    pub fn begin_partial_batch(&mut self, last: Sequence) {
        self.partial_batch_end = last;
    }

    /// Takes the next writes to forward. `throttled_bytes` is present if they count toward the bandwidth limit.
    #[inline]
    pub fn take_batch(&mut self, log: &Log, throttled_bytes: Option<usize>, ctx: &mut impl Context) -> WriteBatch {
        debug_assert!(self.is_synced, "writes are forwarded to a successor whose position is unknown");
        let limit = if sites::fires(Site::OneAtATime) { 1 } else { ctx.env().limits.chunk_bytes };
        let commands_after = self.serves.then_some(self.values_until);
        let resources = ctx.resources_mut();
        let batch = log.backlog().batch_after(self.sent, commands_after, limit, &mut resources.sent);
        resources.transfers.recipes_sent += batch.writes.recipes() as u64;
        assert!(!batch.writes.is_empty(), "what was applied after {} is not kept: {log}", self.sent);
        self.sent = batch.last;
        self.throttled_bytes = throttled_bytes.map(|sent_bytes| sent_bytes + batch.bytes);
        if throttled_bytes.is_some() {
            // The joining replica is nearly caught up only once it has every write applied so far.
            self.gate_at = log.applied().sequence;
        }
        batch
    }

    #[inline]
    pub fn on_forward_sent(&mut self, has_large_log: bool) {
        self.is_log_in_flight = has_large_log;
    }

    /// Takes an acknowledgement. Returns whether the successor must be probed again, because the
    /// backlog no longer reaches the write that it has confirmed.
    #[inline]
    pub fn on_ack(&mut self, sequence: Sequence, unkept: u64, log: &Log, ctx: &mut impl Context) -> bool {
        let applied = log.applied().sequence;
        // A successor cannot have a write that this replica lacks, so such an acknowledgement is ignored.
        if sequence > applied {
            return false;
        }
        // During a full copy, an acknowledgement refers to the old data, which the successor drops when the first chunk arrives.
        if self.transfer.is_active() && !planted::is(Bug::DroppedCopyCounts) {
            return false;
        }
        if !self.is_synced {
            // The acknowledgement answers this replica's probe (an empty `Forward`), so the successor's last write is exactly
            // `probed` (guard G7).
            let Some(probed) = self.probed.take() else { return false };
            if !log.backlog().knows(probed) {
                return true;
            }
            if self.repaired.is_some_and(|repair| repair.from == probed) {
                ctx.resources_mut().transfers.writes_repaired += applied.0 - probed.sequence.0;
            }
            self.is_synced = true;
            self.sent = probed;
            self.gate_at = applied;
        }
        self.acks.has_any = true;
        self.acks.last = self.acks.last.max(sequence);
        self.acks.durable = self.acks.durable.max(Sequence(sequence.0.saturating_sub(unkept)));
        false
    }

    pub fn on_link_down(&mut self, ctx: &mut impl Context) {
        self.transfer.cancel(ctx);
        self.is_synced = false;
        self.divergence_request = None;
    }

    /// Forgets what is known of the joiner's data, which a full copy or a rewind is about to replace.
    pub fn begin_copy(&mut self, ctx: &mut impl Context) {
        self.transfer.cancel(ctx);
        self.is_synced = false;
        if !planted::is(Bug::DroppedCopyCounts) {
            self.probed = None;
            self.acks = Acks::default();
        }
    }

    /// Ends a full copy that the joiner has confirmed, and returns its last write. `applied` is this replica's.
    pub fn finish_copy(&mut self, applied: Sequence) -> Option<Stamp> {
        self.sent = self.transfer.finish()?;
        self.is_synced = true;
        self.throttled_bytes = None;
        self.gate_at = applied;
        self.is_log_in_flight = false;
        Some(self.sent)
    }

    /// Records that the joiner of a bypass needs no full copy, because its last write is known.
    pub fn skip_copy(&mut self, applied: Stamp, ctx: &mut impl Context) {
        self.transfer.cancel(ctx);
        self.is_synced = true;
        self.sent = applied;
    }

    /// Begins or continues the wait for the joiner's divergence.
    pub fn inquire(&mut self, ctx: &mut impl Context) -> Inquiry {
        self.transfer.cancel(ctx);
        let now = ctx.instant();
        let timing = ctx.env().mesh.timing();
        let request = self.divergence_request.get_or_insert(DivergenceRequest { since: now, repeat_at: now });
        if now >= request.since + stall_timeout(timing) {
            Inquiry::GiveUp
        } else if now >= request.repeat_at {
            request.repeat_at = now + timing.failure_timeout;
            Inquiry::Ask
        } else {
            Inquiry::Wait
        }
    }

    pub fn finish_inquiry(&mut self) {
        self.divergence_request = None;
    }
}
