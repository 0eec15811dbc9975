//! Takes the messages from other replicas, and fences them by epoch, incarnation and position.

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_types::{NodeId, RangeId};

use super::Replication;
use super::joining::PartContents;
use crate::context::{Context, Peer};
use crate::dataset::{Dataset, StateMachine};
use crate::downstream::Piece;

impl Replication {
    /// Handles a replication message from another node.
    pub fn on_frame<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        sender: Peer,
        frame: ChainFrame,
        ctx: &mut C,
    ) {
        if planted::is(Bug::OldEpoch) && frame.epoch < self.epoch() {
            return self.on_message(dataset, frame.range, frame.message, ctx);
        }
        if let ChainMessage::Released = frame.message {
            return self.authority.on_released(&self.membership, frame.epoch, sender, ctx.instant());
        }
        // An incarnation that is not a member has no neighbours (guard G1).
        if !self.membership.is_member() {
            return;
        }
        if frame.epoch != self.epoch() {
            return self.on_frame_of_other_epoch(dataset, sender, frame, ctx);
        }
        // A message is accepted only from the neighbour that sends its kind, in its listed
        // incarnation (guard G4).
        let neighbour = match frame.message {
            ChainMessage::Hello { .. } | ChainMessage::Ack { .. } | ChainMessage::Received { .. } => {
                self.downstream.successor()
            }
            _ => self.upstream.predecessor(),
        };
        if neighbour == Some(sender) {
            self.on_message(dataset, frame.range, frame.message, ctx);
        } else {
            self.on_distant_message(sender, frame.message, ctx);
        }
    }

    /// A higher epoch counts only once the dictionary has it (guard G3), and a lower one is stale (guard G4), except for
    /// the writes of an unbroken stream (guard G38). `Hello` recovers whatever is dropped here.
    #[cold]
    fn on_frame_of_other_epoch<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        sender: Peer,
        frame: ChainFrame,
        ctx: &mut C,
    ) {
        if self.upstream.predecessor() != Some(sender) {
            return;
        }
        match frame.message {
            ChainMessage::Forward { previous, writes } if self.upstream.has_stream_since(frame.epoch) => {
                self.on_earlier_forward(dataset, previous, &writes, ctx);
            }
            _ if frame.epoch > self.epoch() => self.upstream.break_stream(),
            _ => {}
        }
    }

    fn on_message<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        range: RangeId,
        message: ChainMessage,
        ctx: &mut C,
    ) {
        match message {
            ChainMessage::Forward { previous, .. } if self.upstream.is_bypassing() => {
                self.on_source_forward(dataset, previous, ctx)
            }
            ChainMessage::Forward { previous, writes } => self.on_forward(dataset, previous, writes, ctx),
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
            ChainMessage::Hello { applied, refused } => {
                let (downstream, mut source) = self.as_source();
                downstream.on_hello(&mut source, dataset, (applied, refused), ctx);
            }
            ChainMessage::Ack { sequence, unkept } => {
                let (downstream, mut source) = self.as_source();
                downstream.on_ack(&mut source, sequence, unkept, ctx);
            }
            ChainMessage::Received { streaming, part } => self.downstream.on_received(streaming, part, ctx),
            // The head sends this to all replicas, and `on_frame` handles it.
            ChainMessage::Released => {}
        }
    }

    /// Handles a message of this epoch that is not from the neighbour who sends its kind. It may belong to a bypass.
    #[cold]
    fn on_distant_message(&mut self, sender: Peer, message: ChainMessage, ctx: &mut impl Context) {
        let joiner = self.membership.distant_joiner().filter(|it| (it.node, it.incarnation) == sender).copied();
        match (message, joiner) {
            (ChainMessage::Hello { applied, refused }, Some(joiner)) => {
                let (downstream, source) = self.as_source();
                downstream.on_distant_hello(&source, &joiner, (applied, refused), ctx);
            }
            (ChainMessage::Received { streaming, part }, Some(joiner))
                if self.downstream.is_distant_joiner(joiner.node) =>
            {
                self.downstream.on_received(streaming, part, ctx);
            }
            (
                ChainMessage::Chunk { streaming, .. }
                | ChainMessage::Records { streaming, .. }
                | ChainMessage::Piece { streaming, .. }
                | ChainMessage::ElementPiece { streaming, .. }
                | ChainMessage::Streamed { streaming, .. },
                None,
            ) => self.upstream.decline(&self.membership, sender.0, streaming, ctx),
            _ => {}
        }
    }

    /// Resynchronises with a neighbour after a new link, since earlier messages may have been lost.
    pub fn link_up(&mut self, dataset: &mut impl Dataset, node: NodeId, ctx: &mut impl Context) {
        self.link_down(dataset, node, ctx);
        if self.upstream.receives_from(node) {
            self.send_hello(ctx);
        }
        let (downstream, mut source) = self.as_source();
        downstream.on_link_up(&mut source, node, ctx);
    }

    /// Handles a broken link to a node.
    pub fn link_down(&mut self, dataset: &mut impl Dataset, node: NodeId, ctx: &mut impl Context) {
        self.downstream.on_link_down(node, ctx);
        if self.upstream.receives_from(node) {
            self.upstream.break_stream();
            self.abandon_partial_copy(dataset, ctx);
        }
    }

    /// Whether `node` is this replica's predecessor or successor, or gets a copy from it.
    pub fn is_neighbour(&self, node: NodeId) -> bool {
        self.upstream.receives_from(node) || self.downstream.sends_to(node)
    }
}
