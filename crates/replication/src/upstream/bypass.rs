//! Lets a joiner take its full copy from a sound replica when its predecessor is slow (guard H7 in
//! docs/internals/protocol.md). The slow replica stays in the chain meanwhile, so no copy is lost.
//!
//! The joiner decides by its own measurement of the links. It sends its `Hello` to an earlier
//! replica, the *source*, and declines whatever its predecessor streams. The source sends an
//! ordinary full copy. Once that copy's last write is clean, the predecessor has it too, and the
//! source says so with an empty `Forward`. The joiner then turns to its predecessor like a replica
//! that has been away for a moment, and catches up from the backlog.
//!
//! # Invariants
//!
//! - The source waits for no acknowledgement of the joiner. Only the predecessor closes the catch-up
//!   gate, so a bypass decides nothing about commits.
//! - A bypass begins only while the joiner has no complete copy, or before its first `Hello` of the
//!   epoch. So the predecessor never counts a copy that the source could replace (guard G7).
//! - A joiner bypasses its predecessor at most once in an epoch, so every copy ends.

use keyval_control::dictionary::Shard;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChainMessage;
use keyval_messages::ownership::Replica;
use keyval_messages::rewind::RewindMessage;
use keyval_messages::writes::Writes;
use keyval_types::{FeatureLevel, Incarnation, NodeId, Stamp};

use crate::chain::context::Context;
use crate::chain::replication::reconcile::{Predecessor, Successor};
use crate::chain::replication::{Dataset, Replication};

/// A replica's part in a bypass, for one epoch.
#[derive(Clone, Debug, Default)]
pub(in crate::chain::replication) enum Bypass {
    #[default]
    None,
    /// This replica sends a copy to a joiner that is not its successor.
    Sending(Box<Successor>),
    /// This joiner's `Predecessor` is the source. It has declined the real predecessor's transfers up to this number.
    Receiving { declined: u32 },
    /// This joiner has returned to its predecessor.
    Finished,
}

impl Bypass {
    /// The replica that gets this one's full copies: the joiner of a bypass, or else the successor.
    #[inline]
    pub fn joiner_or<'a>(&'a self, successor: &'a Option<Successor>) -> Option<&'a Successor> {
        if let Self::Sending(joiner) = self { Some(joiner) } else { successor.as_ref() }
    }

    pub fn joiner_or_mut<'a>(&'a mut self, successor: &'a mut Option<Successor>) -> Option<&'a mut Successor> {
        if let Self::Sending(joiner) = self { Some(joiner) } else { successor.as_mut() }
    }

    pub fn sends_to(&self, node: NodeId) -> bool {
        matches!(self, Self::Sending(joiner) if joiner.node == node)
    }
}

impl Replication {
    /// Sets up the neighbours of a new epoch. `source` and `joiner` are those of the previous one,
    /// whose copy is resumed if the two are still connected, directly or by a bypass.
    pub(in crate::chain::replication) fn choose_neighbours(
        &mut self,
        source: Option<Predecessor>,
        joiner: Option<Successor>,
        ctx: &Context,
    ) {
        let was_bypassing = matches!(std::mem::take(&mut self.bypass), Bypass::Receiving { .. });
        let place = self.role.map(|(place, _)| place);
        let sound = self.sound_source(ctx).filter(|_| !self.whole || was_bypassing);
        if sound.is_some() {
            self.bypass = Bypass::Receiving { declined: 0 };
        }
        let previous = sound.or(self.neighbour(place.and_then(|place| place.checked_sub(1))).copied());
        self.predecessor = previous.map(|replica| Predecessor::new(&replica, source));

        let next = self.neighbour(place.map(|place| place + 1)).copied();
        let distant = self.distant_joiner().filter(|it| joiner.as_ref().is_some_and(|known| known.node == it.node));
        if let Some(distant) = distant {
            self.bypass = Bypass::Sending(Box::new(Successor::new(&distant, joiner)));
            self.successor = next.map(|replica| Successor::new(&replica, None));
        } else {
            self.successor = next.map(|replica| Successor::new(&replica, joiner));
        }
    }

    /// Takes the state of the replica that has got this one's full copies, at the end of an epoch.
    pub(in crate::chain::replication) fn take_joiner(&mut self) -> Option<Successor> {
        let successor = self.successor.take();
        match &self.bypass {
            Bypass::Sending(joiner) => Some((**joiner).clone()),
            _ => successor,
        }
    }

    /// For a joiner with a slow predecessor: the nearest serving replica that is not slow.
    fn sound_source(&self, ctx: &Context) -> Option<Replica> {
        let shared = &*ctx.shared;
        let (place, _) = self.role.filter(|(_, state)| !state.serves())?;
        let (predecessor, earlier) = self.chain.holders[..place].split_last()?;
        if !shared.slow_peers.contains(&predecessor.node)
            || !shared.mesh.has_level(FeatureLevel::SLOW_DISKS)
            || planted::is(Bug::CopiesFromSick)
        {
            return None;
        }
        earlier.iter().rfind(|replica| !shared.slow_peers.contains(&replica.node)).copied()
    }

    /// The chain's joiner, if this replica serves and is not its predecessor.
    fn distant_joiner(&self) -> Option<Replica> {
        let (place, _) = self.role.filter(|(_, state)| state.serves())?;
        self.chain.holders.get(place + 2..)?.last().filter(|last| !last.state.serves()).copied()
    }

    /// Begins a bypass if the predecessor has turned out to be slow during the copy.
    #[inline]
    pub(in crate::chain::replication) fn bypass_slow_predecessor(
        &mut self,
        dataset: &mut impl Dataset,
        ctx: &mut Context,
    ) {
        if self.whole || !matches!(self.bypass, Bypass::None) {
            return;
        }
        let Some(source) = self.sound_source(ctx) else { return };
        let Some(slow) = self.predecessor.take() else { return };
        let declined = slow.transfer.number();
        self.send_rewind(slow.node, RewindMessage::Declined(declined), ctx);
        self.bypass = Bypass::Receiving { declined };
        self.predecessor = Some(Predecessor::new(&source, None));
        self.drop_partial_copy(dataset, ctx);
        self.send_hello(ctx);
    }

    /// Handles a message of this epoch that is not from the neighbour who sends its kind.
    #[cold]
    pub(in crate::chain::replication) fn on_distant_message(
        &mut self,
        sender: (NodeId, Incarnation),
        message: ChainMessage,
        ctx: &mut Context,
    ) {
        let joiner = self.distant_joiner().filter(|it| (it.node, it.incarnation) == sender);
        match (message, joiner) {
            (ChainMessage::Hello { applied, refused }, Some(joiner)) => {
                if !self.bypass.sends_to(joiner.node) {
                    self.bypass = Bypass::Sending(Box::new(Successor::new(&joiner, None)));
                }
                self.on_distant_hello(applied, refused, ctx);
            }
            (ChainMessage::Received { streaming, part }, Some(joiner)) if self.bypass.sends_to(joiner.node) => {
                self.on_received(streaming, part, ctx);
            }
            (
                ChainMessage::Chunk { streaming, .. }
                | ChainMessage::Records { streaming, .. }
                | ChainMessage::Piece { streaming, .. }
                | ChainMessage::ElementPiece { streaming, .. }
                | ChainMessage::Streamed { streaming, .. },
                None,
            ) => self.decline(sender.0, streaming, ctx),
            _ => {}
        }
    }

    /// Ends a transfer that this joiner ignores. Its sender would otherwise hold writes back for it.
    fn decline(&mut self, sender: NodeId, streaming: u32, ctx: &mut Context) {
        match &mut self.bypass {
            Bypass::Receiving { declined } => *declined = streaming.max(*declined),
            Bypass::Finished => {}
            Bypass::None | Bypass::Sending(_) => return,
        }
        self.send_rewind(sender, RewindMessage::Declined(streaming), ctx);
    }

    /// Ends the transfers up to this number, which the joiner has declined.
    pub(super) fn on_declined(&mut self, sender: (NodeId, Incarnation), streaming: u32, ctx: &mut Context) {
        let joiner = self.bypass.joiner_or_mut(&mut self.successor);
        if let Some(joiner) = joiner.filter(|it| !it.serves && (it.node, it.incarnation) == sender) {
            joiner.transfer.on_declined(streaming, ctx);
        }
    }

    /// Sends the joiner a full copy, or else to its predecessor once that has the copy's last write.
    fn on_distant_hello(&mut self, applied: Stamp, refused: u32, ctx: &mut Context) {
        let Bypass::Sending(joiner) = &mut self.bypass else { return };
        joiner.transfer.note_seen(refused);
        let lacks_much =
            applied == Stamp::default() && self.backlog.bytes_after(applied.sequence) > ctx.shared.limits.chunk_bytes;
        let is_known = joiner.is_synced && joiner.sent == applied || self.backlog.knows(applied) && !lacks_much;
        if !is_known || joiner.transfer.may_drop_copy() {
            return self.start_transfer(refused, ctx);
        }
        joiner.transfer.cancel(ctx);
        joiner.is_synced = true;
        joiner.sent = applied;
        let to = joiner.node;
        if applied.sequence <= self.clean {
            self.send(to, ChainMessage::Forward { previous: applied, writes: Writes::default() }, ctx);
        }
    }

    /// Tells the joiner of a bypass that a reconnect has ended its copy, by a stamp that no copy has.
    pub(in crate::chain::replication) fn probe_distant_joiner(&mut self, node: NodeId, ctx: &mut Context) {
        if self.bypass.sends_to(node) {
            let previous = Shard::incomplete_stamp(&self.chain);
            self.send(node, ChainMessage::Forward { previous, writes: Writes::default() }, ctx);
        }
    }

    /// Handles an empty `Forward` of the source, and returns to the predecessor if it names this copy's last write.
    pub(in crate::chain::replication) fn on_source_forward(
        &mut self,
        dataset: &mut impl Dataset,
        (previous, declined): (Stamp, u32),
        ctx: &mut Context,
    ) {
        let Some(source) = &mut self.predecessor else { return };
        if source.transfer.is_incomplete() {
            return source.transfer.note_probe(ctx.instant());
        }
        let Some((place, _)) = self.role.filter(|_| previous == self.applied) else { return };
        let mut predecessor = Predecessor::new(&self.chain.holders[place - 1], None);
        predecessor.transfer.skip_through(declined);
        self.predecessor = Some(predecessor);
        self.bypass = Bypass::Finished;
        if !self.whole {
            self.drop_partial_copy(dataset, ctx);
        }
        self.send_hello(ctx);
    }
}
