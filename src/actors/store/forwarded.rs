//! Drives a worker's table of the bundles that its sessions have forwarded to other nodes (`keyval_pipeline::Forwarded`).

use std::rc::Rc;
use std::sync::atomic::Ordering;

use actix::Message;
use keyval_control::heartbeat;
use keyval_machines::forwarding::TailReply;
use keyval_messages::batch::BatchMessage;
use keyval_messages::forwarding::BatchReplies;
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::node::NodeMessage;
use keyval_pipeline::{Bundle, Peer, Returned};
use keyval_types::{Instant, NodeId};

use crate::actors::runtime::mailbox::{deliver, offer};
use crate::actors::state::connections;
use crate::actors::store::waiting::ReplyInbox;
use crate::actors::store::worker::Worker;

/// What a peer connection, or a store of this node, reports about batches of commands that were forwarded.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum BatchEvent {
    Replies(NodeId, BatchReplies),
    FromTail(TailReply),
    /// No byte of the batch with this id was written. It precedes the `LinkDown` of the same connection.
    NotSent(u64),
    LinkDown(NodeId),
}

/// Asks the store actor to check the forwarded commands for timeouts and failovers periodically, until all are answered.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct WatchForwarded;

impl Worker {
    /// Sends a session's bundle to a peer, and tracks it until it is answered.
    pub fn forward(&self, session: Rc<ReplyInbox>, bundle: Bundle, peer: Peer, now: Instant) {
        let batch = self.forwarded.borrow_mut().forward((session, bundle), peer, now, self.store().version());
        let id = batch.id;
        let outbox =
            self.node.connections.outbox_of_worker(peer.node, self.number).inspect(|outbox| self.count_send(outbox));
        let message = NodeMessage::Batch(BatchMessage::Commands(batch));
        if outbox.is_none_or(|outbox| connections::push(&outbox, &message).is_err()) {
            self.on_batch_event(BatchEvent::NotSent(id));
        } else if !self.is_watching_forwarded.replace(true) {
            deliver(&self.stores[self.number], WatchForwarded);
        }
    }

    pub fn on_batch_event(&self, event: BatchEvent) {
        let mut forwarded = self.forwarded.borrow_mut();
        match event {
            BatchEvent::Replies(from, replies) => self.send_back(forwarded.on_replies(from, replies)),
            BatchEvent::FromTail(from_tail) => {
                let answered = u64::from(from_tail.reply.is_some());
                self.node.stats[self.number].tail_replies.fetch_add(answered, Ordering::Relaxed);
                self.send_back(forwarded.on_tail_reply(from_tail));
            }
            BatchEvent::NotSent(id) => self.send_back(forwarded.on_not_sent(id)),
            BatchEvent::LinkDown(peer) => self.send_back(forwarded.on_link_down(peer)),
        }
    }

    /// Stops waiting for forwarded commands that have timed out, or whose head is lost. Returns whether any still wait.
    pub(super) fn check_forwarded(&self) -> bool {
        let (mut forwarded, now) = (self.forwarded.borrow_mut(), self.node.now().instant);
        if let Some(dictionary) = self.store().dictionary() {
            self.send_back(forwarded.check(dictionary, now, self.node.has_large_transfer()));
        }
        self.is_watching_forwarded.set(!forwarded.is_empty());
        !forwarded.is_empty()
    }

    fn send_back(&self, all: impl IntoIterator<Item = Returned<Rc<ReplyInbox>>>) {
        let mut unreachable = Vec::new();
        for returned in all {
            let peer = returned.peer;
            if returned.is_peer_unreachable() && !unreachable.contains(&peer) {
                unreachable.push(peer);
                offer(&self.node.actors().heartbeat, heartbeat::Input::Unreachable(peer, FailureReason::Unreachable));
            }
            if returned.has_invalid_replies() {
                tracing::warn!(peer = %self.node.name_of(peer), "received invalid replies to forwarded commands");
            }
            returned.to.put_bundle(returned.bundle);
        }
    }
}
