//! Sends and receives the messages between the replicas of a chain, and fences them by epoch, incarnation and position.

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_types::{Incarnation, NodeId, RangeId};

use crate::chain::context::Context;
use crate::chain::replication::transfer::{Bypass, PartContents, Piece};
use crate::chain::replication::{Dataset, Replication};
use crate::store::Effect;

impl Replication {
    pub(super) fn send(&self, to: NodeId, message: ChainMessage, ctx: &mut Context) {
        self.send_about(self.id.first_range(), to, message, ctx);
    }

    /// Sends a message that has, or asks about, the keys of one range. Any range of a shard names
    /// that shard, since no two of a range's shards have an epoch in common (guard S4).
    pub(super) fn send_about(&self, range: RangeId, to: NodeId, message: ChainMessage, ctx: &mut Context) {
        let frame = ChainFrame { range, epoch: self.epoch, message };
        ctx.effects.push(Effect::Send { to, frame });
    }

    /// Handles a replication message from another node.
    pub fn on_frame(
        &mut self,
        dataset: &mut impl Dataset,
        from: NodeId,
        incarnation: Incarnation,
        frame: ChainFrame,
        ctx: &mut Context,
    ) {
        // Frames of other epochs are dropped: a higher epoch counts only once the dictionary has it (guard G3), and a lower one is
        // stale (guard G4). The neighbours resynchronise with `Hello` once they share an epoch, which recovers whatever is lost
        // here.
        if planted::is(Bug::OldEpoch) && frame.epoch < self.epoch {
            return self.on_message(dataset, frame.range, frame.message, ctx);
        }
        if frame.epoch != self.epoch {
            if let ChainMessage::Released = frame.message
                && self.releases.receive_late(frame.epoch, from, incarnation)
            {
                self.leases.end_wait(ctx.instant());
            }
            return;
        }
        // This incarnation is not a member, so it has no neighbours (guard G1).
        if self.role.is_none() {
            return;
        }
        if let ChainMessage::Released = frame.message {
            self.releases.receive(&self.chain.holders[0], from, incarnation);
            return;
        }
        // A message is accepted only from the neighbour that sends its kind, in its listed
        // incarnation (guard G4).
        let sender = match frame.message {
            ChainMessage::Hello { .. } | ChainMessage::Ack { .. } | ChainMessage::Received { .. } => {
                self.successor.as_ref().map(|it| (it.node, it.incarnation))
            }
            _ => self.predecessor.as_ref().map(|it| (it.node, it.incarnation)),
        };
        if sender == Some((from, incarnation)) {
            self.on_message(dataset, frame.range, frame.message, ctx);
        } else {
            self.on_distant_message((from, incarnation), frame.message, ctx);
        }
    }

    fn on_message(&mut self, dataset: &mut impl Dataset, range: RangeId, message: ChainMessage, ctx: &mut Context) {
        match message {
            ChainMessage::Forward { previous, writes } => match self.bypass {
                Bypass::Receiving { declined } => self.on_source_forward(dataset, (previous, declined), ctx),
                _ => self.on_forward(dataset, previous, writes, ctx),
            },
            ChainMessage::Chunk { streaming, part, entries, complete } => {
                self.on_part(dataset, range, (streaming, part), PartContents::Strings(entries, complete), ctx);
            }
            ChainMessage::Piece { streaming, part, key, offset, data, last, expires_ms, size } => {
                let piece = Piece { key, offset, data, end: last.then_some(expires_ms), size, is_element: false };
                self.on_part(dataset, range, (streaming, part), PartContents::Piece(piece), ctx);
            }
            ChainMessage::Records { streaming, part, records, complete } => {
                self.on_part(dataset, range, (streaming, part), PartContents::Records(records, complete), ctx);
            }
            ChainMessage::ElementPiece { streaming, part, key, offset, data, last, expires_ms, size } => {
                let piece = Piece { key, offset, data, end: last.then_some(expires_ms), size, is_element: true };
                self.on_part(dataset, range, (streaming, part), PartContents::Piece(piece), ctx);
            }
            ChainMessage::Streamed { streaming, part, previous, writes } => {
                self.on_part(dataset, range, (streaming, part), PartContents::Writes(previous, writes), ctx);
            }
            ChainMessage::Mark { asker, id, from, to } => self.on_mark(dataset, range, (asker, id), (from, to), ctx),
            ChainMessage::Hello { applied, refused } => self.on_hello(dataset, applied, refused, ctx),
            ChainMessage::Ack { sequence, unkept } => self.on_ack(sequence, unkept, ctx),
            ChainMessage::Received { streaming, part } => self.on_received(streaming, part, ctx),
            // The head sends this to all replicas, and `on_frame` handles it.
            ChainMessage::Released => {}
        }
    }
}
