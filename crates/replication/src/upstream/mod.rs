//! A replica's side toward the head: it tells its predecessor where its log ends, accepts the writes
//! that follow there, and acknowledges them.
//!
//! `receiver` tracks the messages of a full copy. With `bypass`, a joiner takes that copy from
//! another replica. Guards are those of docs/internals/protocol.md.
//!
//! # Invariants
//!
//! - Nothing here changes the log. All state is that of one epoch, except the kept ranges of a partial
//!   copy, and an unbroken stream of writes (guard G38).
//! - A replica acknowledges nothing until its last write has been matched with its predecessor's
//!   log in this epoch, and since the link last broke (guard G7).
//! - Acknowledgements only rise, until the copy is replaced. None is ahead of the last write.

mod bypass;
mod receiver;

use std::ops::RangeInclusive;

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChainMessage;
use keyval_messages::ownership::Replica;
use keyval_types::{Epoch, Instant, NodeId, Sequence, Stamp, Timing};

use self::bypass::Bypass;
pub(crate) use self::receiver::PendingRewind;
use self::receiver::TransferReceiver;
use crate::context::{Context, Environment, Peer};
use crate::log::Log;
use crate::membership::Membership;

/// The replica that this one receives from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Upstream {
    predecessor: Option<Predecessor>,
    bypass: Bypass,
}

/// The state of replication from the previous replica in the chain, for one epoch.
#[derive(Clone, Debug)]
struct Predecessor {
    peer: Peer,
    /// Whether this replica's last write was matched with the predecessor's log in this epoch, and since the link last broke.
    is_synced: bool,
    /// Present while this replica has missed none of the predecessor's writes: the consecutive epochs,
    /// up to the current one, in which that has held.
    stream: Option<RangeInclusive<Epoch>>,
    /// When this replica last sent `Hello`, which reports its last write, if that is still unanswered.
    hello_sent_at: Option<Instant>,
    /// The last write acknowledged to the predecessor in this epoch.
    acknowledged: Sequence,
    /// The last write reported to the predecessor as durable.
    durable: Sequence,
    /// Whether the predecessor expects an acknowledgement even if there is no new write to acknowledge.
    ack_requested: bool,
    /// The state of receiving a full copy of the range from the predecessor.
    transfer: TransferReceiver,
}

/// What becomes of a `Forward`.
pub(crate) enum Reception {
    Apply,
    Ignore,
    /// The writes do not follow this replica's last, which the predecessor must learn.
    SendHello,
}

impl Predecessor {
    /// `before` is the predecessor in the previous epoch, whose copy or stream may go on.
    fn new(holder: &Replica, before: Option<Self>) -> Self {
        let peer = (holder.node, holder.incarnation);
        let before = before.filter(|before| before.peer == peer);
        Self {
            peer,
            is_synced: false,
            stream: before.as_ref().and_then(|before| before.stream.clone()),
            hello_sent_at: None,
            acknowledged: Sequence(0),
            durable: Sequence(0),
            ack_requested: false,
            transfer: before.map(|before| before.transfer.for_next_epoch()).unwrap_or_default(),
        }
    }
}

impl Upstream {
    /// Starts an epoch. A partial copy is resumed only between the same two replicas, in one
    /// generation (guard G18).
    pub fn begin_epoch(
        &mut self,
        membership: &Membership,
        is_whole: bool,
        is_same_generation: bool,
        env: &Environment,
    ) {
        let before = self.predecessor.take().filter(|_| is_same_generation);
        let sound = membership.sound_source(env).filter(|_| !is_whole || self.is_bypassing());
        self.bypass = if sound.is_some() { Bypass::Receiving { declined: 0 } } else { Bypass::None };
        self.predecessor = sound.or(membership.previous()).map(|replica| Predecessor::new(replica, before));
        let may_continue = is_whole && !self.is_bypassing() && !planted::is(Bug::StreamRestarted);
        if let Some(predecessor) = &mut self.predecessor {
            // In a skipped epoch the predecessor may have left the chain, and lost writes that it has sent.
            let epoch = membership.epoch();
            let unbroken = predecessor.stream.take().filter(|stream| may_continue && stream.end().next() == epoch);
            predecessor.stream = unbroken.map(|stream| *stream.start()..=epoch);
        }
    }

    /// Whether every write that the predecessor has sent since this epoch has arrived in order, or is on its way.
    pub fn has_stream_since(&self, epoch: Epoch) -> bool {
        let stream = self.predecessor.as_ref().and_then(|predecessor| predecessor.stream.as_ref());
        stream.is_some_and(|stream| stream.contains(&epoch))
    }

    /// Notes that a frame of the predecessor was dropped or may be lost, so that the next epoch begins with a `Hello`.
    pub fn break_stream(&mut self) {
        if let Some(predecessor) = &mut self.predecessor {
            predecessor.stream = None;
        }
    }

    /// Ignores the predecessor for the rest of the epoch, because its messages belong to a copy that was dropped.
    pub fn disconnect(&mut self) {
        self.predecessor = None;
    }

    #[inline]
    pub fn predecessor(&self) -> Option<Peer> {
        self.predecessor.as_ref().map(|predecessor| predecessor.peer)
    }

    pub fn receives_from(&self, node: NodeId) -> bool {
        self.predecessor().is_some_and(|(predecessor, _)| predecessor == node)
    }

    /// Whether this replica's last write is matched with the predecessor's log.
    #[inline]
    pub fn is_synced(&self) -> bool {
        self.predecessor.as_ref().is_some_and(|predecessor| predecessor.is_synced)
    }

    /// Reports this replica's last write to the predecessor.
    pub fn send_hello(&mut self, membership: &Membership, applied: Stamp, ctx: &mut impl Context) {
        let Some(predecessor) = &mut self.predecessor else { return };
        predecessor.is_synced = false;
        predecessor.stream = None;
        predecessor.hello_sent_at = Some(ctx.instant());
        predecessor.transfer.note_hello_sent();
        membership.send(
            predecessor.peer.0,
            ChainMessage::Hello { applied, refused: predecessor.transfer.number() },
            ctx,
        );
    }

    /// When this replica must report its last write again, because there was no answer or a full copy has stalled.
    #[inline]
    pub fn next_hello(&self, timing: &Timing) -> Option<Instant> {
        let predecessor = self.predecessor.as_ref()?;
        if predecessor.transfer.is_incomplete() {
            return predecessor.transfer.stall_deadline(timing);
        }
        let sent_at = predecessor.hello_sent_at.filter(|_| !predecessor.is_synced)?;
        Some(sent_at + timing.heartbeat_interval())
    }

    /// Decides on a `Forward`. `is_next` is whether it begins right after this replica's last write.
    #[inline]
    pub fn on_forward(&mut self, is_next: bool, is_probe: bool, epoch: Epoch, now: Instant) -> Reception {
        let Some(predecessor) = &mut self.predecessor else { return Reception::Ignore };
        if is_next && !predecessor.transfer.blocks_forwards() {
            predecessor.is_synced = true;
            predecessor.stream.get_or_insert(epoch..=epoch);
            predecessor.hello_sent_at = None;
            predecessor.ack_requested = true;
            return Reception::Apply;
        }
        if predecessor.transfer.is_incomplete() {
            if is_probe {
                predecessor.transfer.note_probe(now);
            }
            return Reception::Ignore;
        }
        // A probe asks for this replica's position, and is answered at once. A gap is reported only if no `Hello` is in flight.
        if is_probe || predecessor.is_synced { Reception::SendHello } else { Reception::Ignore }
    }

    /// Acknowledges the writes up to `sequence`, of which those up to `durable` are durable, if
    /// either has advanced or the predecessor has asked.
    #[inline]
    pub fn acknowledge(
        &mut self,
        membership: &Membership,
        log: &Log,
        (sequence, durable): (Sequence, Sequence),
        ctx: &mut impl Context,
    ) {
        let Some(predecessor) = self.predecessor.as_mut().filter(|predecessor| predecessor.is_synced) else { return };
        let has_advanced = sequence > predecessor.acknowledged || durable > predecessor.durable;
        if !has_advanced && !predecessor.ack_requested {
            return;
        }
        predecessor.ack_requested = false;
        predecessor.acknowledged = predecessor.acknowledged.max(sequence);
        predecessor.durable = predecessor.durable.max(durable);
        let sequence = predecessor.acknowledged;
        assert!(sequence <= log.applied().sequence, "{membership}: acknowledges {sequence}: {log}");
        membership.send(
            predecessor.peer.0,
            ChainMessage::Ack { sequence, unkept: sequence.0 - predecessor.durable.0 },
            ctx,
        );
    }

    /// Forgets the acknowledgements of a copy that is being replaced. They do not apply to the next
    /// one, even in the same epoch (guard G7).
    pub fn on_copy_reset(&mut self) {
        let Some(predecessor) = &mut self.predecessor else { return };
        predecessor.stream = None;
        predecessor.acknowledged = Sequence(0);
        predecessor.durable = Sequence(0);
        predecessor.transfer.forget_kept_ranges();
    }

    /// Begins to receive the full copy or rewind with this number, if that is newer than all so far. Returns whether it is.
    pub fn begin_transfer(&mut self, streaming: u32) -> bool {
        let Some(predecessor) = self.predecessor.as_mut().filter(|it| streaming > it.transfer.number()) else {
            return false;
        };
        predecessor.transfer.start(streaming);
        predecessor.stream = None;
        predecessor.is_synced = false;
        true
    }

    /// Stops receiving a transfer (guard G6). The next `Hello`, within a heartbeat, requests another.
    /// Returns whether the transfer was incomplete.
    pub fn abandon_transfer(&mut self, now: Instant) -> bool {
        let Some(predecessor) = &mut self.predecessor else { return false };
        predecessor.is_synced = false;
        predecessor.stream = None;
        predecessor.hello_sent_at = Some(now);
        predecessor.transfer.abandon()
    }

    /// The state of the transfers from the predecessor.
    pub fn receiver(&mut self) -> Option<&mut TransferReceiver> {
        self.predecessor.as_mut().map(|predecessor| &mut predecessor.transfer)
    }

    /// Whether this replica has complete ranges of a partial copy.
    pub fn has_kept_ranges(&self) -> bool {
        self.predecessor.as_ref().is_some_and(|predecessor| predecessor.transfer.has_kept_ranges())
    }

    /// Records the arrival of the expected message of a transfer, and confirms it.
    pub fn finish_part(&mut self, membership: &Membership, is_last: bool, ctx: &mut impl Context) {
        let Some(predecessor) = &mut self.predecessor else { return };
        // With a complete copy, the replica waits for forwarded writes, and reports its position (`Hello`) again if none come.
        if predecessor.transfer.finish_part(is_last, ctx.instant()) && is_last {
            predecessor.hello_sent_at = Some(ctx.instant());
        }
        self.confirm_part(membership, ctx);
    }

    /// Confirms the last message of a transfer, so that the sender continues. Withheld while this node's archive is too far behind.
    #[inline]
    pub fn confirm_part(&mut self, membership: &Membership, ctx: &mut impl Context) {
        let Some(predecessor) = &mut self.predecessor else { return };
        if ctx.resources().archive.is_full(&ctx.env().limits) {
            return;
        }
        if let Some((streaming, part)) = predecessor.transfer.take_confirmation(ctx.instant()) {
            membership.send(predecessor.peer.0, ChainMessage::Received { streaming, part }, ctx);
        }
    }
}
