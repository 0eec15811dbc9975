//! Passes messages from peers to the actors that handle them.
//!
//! A control plane message is dropped if its mailbox is full, which those state machines tolerate. A data message waits up to
//! a second for space. After that the connection is closed, so that both sides know that something is missing.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::SendError;
use actix_rt::time::sleep;
use bytes::Bytes;
use keyval_messages::batch::{BatchMessage, CommandBatch};
use keyval_messages::batch::{BatchReplies, MemoryMessage};
use keyval_messages::chain::ChainFrame;
use keyval_messages::node::NodeMessage;
use keyval_messages::request::{NotApplied, Outcome, RelayMessage};
use keyval_pipeline::Bundle;
use keyval_store::router::raw::RawInput;
use keyval_store::{router, store};
use keyval_types::{Instant, NodeId, ShardId};

use crate::actors::peer::connection::Remote;
use crate::actors::runtime::mailbox::{Mailbox, deliver};
use crate::actors::state::node::Node;
use crate::actors::state::outbox::Outbox;
use crate::actors::store::actor::{MemoryMail, PeerFrames};
use crate::actors::store::addresses::Stores;
use crate::actors::store::batches::split;
use crate::actors::store::bundle::{Execute, Origin};
use crate::actors::store::waiting::Requester;
use crate::actors::store::worker::Worker;

const MAILBOX_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone)]
pub struct Dispatcher {
    node: Arc<Node>,
    stores: Stores,
    /// The worker whose thread this runs on, or `None` on the control thread. That worker's store is called directly.
    worker: Option<usize>,
}

impl Dispatcher {
    pub fn new(node: Arc<Node>, stores: Stores, worker: Option<usize>) -> Self {
        Self { node, stores, worker }
    }

    /// Tells all stores that a peer connection went up or down. The notice takes the same path as that connection's frames, so that
    /// it stays in order with them.
    pub fn notify_stores(&self, input: impl Fn() -> store::Input) {
        (0..self.node.workers).for_each(|worker| self.notify_store(worker, input()));
    }

    /// The same for one worker's store.
    pub fn notify_store(&self, number: usize, input: store::Input) {
        match Worker::on_this_thread(&self.node, self.worker, number) {
            Some(worker) => worker.process([input]),
            None => deliver(&self.node.actors().stores[number], input),
        }
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn now(&self) -> Instant {
        self.node.now().instant
    }

    /// Returns false if the message could not be delivered and the connection must be closed.
    pub async fn deliver(&self, from: Remote, message: NodeMessage, replies: &Arc<Outbox>) -> bool {
        match message {
            NodeMessage::Service(message) => {
                self.node.offer_to_service(from.node, message);
                true
            }
            NodeMessage::Control(message) => {
                self.node.offer_to_control_plane(from.node, from.incarnation, message);
                true
            }
            NodeMessage::Chain(frame) => self.deliver_frames(from, &mut vec![frame]).await,
            NodeMessage::Relay(message) => self.on_relay(from, message, replies).await,
            NodeMessage::Batch(BatchMessage::Commands(batch)) => self.on_commands(from.node, batch, replies).await,
            NodeMessage::Batch(BatchMessage::Replies(replies)) => self.on_replies(from.node, replies).await,
            NodeMessage::Batch(BatchMessage::Memory(message)) => self.on_memory(from.node, message).await,
            NodeMessage::Watches(handover) => {
                let Remote { node: from, incarnation, .. } = from;
                self.deliver_to_shard(handover.shard, store::Input::Watches { from, incarnation, handover }).await
            }
            NodeMessage::Rewind(frame) => {
                let Remote { node: from, incarnation, .. } = from;
                self.deliver_to_shard(frame.shard, store::Input::Rewind { from, incarnation, frame }).await
            }
            // Its connection has noted the read.
            NodeMessage::KeepAlive(_) => true,
            NodeMessage::Broker(message) => {
                self.node.pubsub.on_peer(self.now(), (from.node, from.incarnation), message, replies);
                true
            }
        }
    }

    /// Delivers and drains `frames`, with one message per store. Returns false if the connection must be closed.
    pub async fn deliver_frames(&self, from: Remote, frames: &mut Vec<ChainFrame>) -> bool {
        let Remote { node: peer, incarnation, .. } = from;
        if frames.is_empty() {
            return true;
        }
        if let Some(worker) = self.worker.and_then(|number| Worker::find(&self.node, number))
            && (self.node.workers == 1 || worker.has_ranges(frames.iter().map(|frame| frame.range)))
        {
            worker.process_frames(peer, incarnation, frames);
            return true;
        }
        for (store, mut frames) in by_store(frames, &self.node) {
            if let Some(worker) = Worker::on_this_thread(&self.node, self.worker, store) {
                worker.process_frames(peer, incarnation, &mut frames);
                continue;
            }
            if !send_or_wait(&self.node, &self.stores[store], PeerFrames { from: peer, incarnation, frames }).await {
                return false;
            }
        }
        true
    }

    async fn on_commands(&self, peer: NodeId, batch: CommandBatch, replies: &Arc<Outbox>) -> bool {
        let bundle = Bundle::of_peer(peer, batch);
        let store = match self.worker.and_then(|number| Worker::find(&self.node, number)) {
            Some(own) => bundle.worker(&own.store(), self.node.workers),
            None => 0,
        };
        let execute = Execute { origin: Origin::Peer(replies.clone()), bundle };
        if let Some(worker) = Worker::on_this_thread(&self.node, self.worker, store) {
            execute.execute(&worker, self.node.now());
            return true;
        }
        send_or_wait(&self.node, &self.stores[store], execute).await
    }

    async fn on_replies(&self, peer: NodeId, mut replies: BatchReplies) -> bool {
        let workers = self.node.workers as u64;
        let sender = (replies.id % workers) as usize;
        replies.id /= workers;
        // The replies outlive this call, and would keep the connection from reusing its read buffer.
        replies.encoded = Bytes::copy_from_slice(&replies.encoded);
        let input = RawInput::Replies(Some(peer), replies);
        if let Some(worker) = Worker::on_this_thread(&self.node, self.worker, sender) {
            worker.router_inbox.push(input);
            return true;
        }
        send_or_wait(&self.node, &self.node.actors().routers[sender], router::Input::Raw(input)).await
    }

    async fn on_memory(&self, from: NodeId, message: MemoryMessage) -> bool {
        for store in message.recipients(self.node.workers) {
            if let Some(worker) = Worker::on_this_thread(&self.node, self.worker, store) {
                worker.store().receive_memory_message(from, &message);
                worker.process([store::Input::Timer]);
                continue;
            }
            if !send_or_wait(&self.node, &self.stores[store], MemoryMail { from, message: message.clone() }).await {
                return false;
            }
        }
        true
    }

    async fn deliver_to_shard(&self, shard: ShardId, input: store::Input) -> bool {
        let store = self.node.range_workers()(shard.first_range());
        if let Some(worker) = Worker::on_this_thread(&self.node, self.worker, store) {
            worker.process([input]);
            return true;
        }
        send_or_wait(&self.node, &self.stores[store], input).await
    }

    async fn on_relay(&self, from: Remote, message: RelayMessage, replies: &Arc<Outbox>) -> bool {
        let workers = self.node.workers;
        match message {
            RelayMessage::Carry { id, requests } => {
                // The peer is not reading its replies fast enough, so refuse these commands as busy, without running them.
                if !replies.has_room_within(self.node.settings.client.memory_limit) {
                    let busy = Outcome::NotApplied(NotApplied::Busy);
                    Requester::Peer { node: from.node, outbox: replies.clone(), id }
                        .answer([(0, vec![busy; requests.len()].into())]);
                    return true;
                }
                let requester = Requester::Peer { node: from.node, outbox: replies.clone(), id };
                for (store, batch) in split(requests, &self.node, &requester) {
                    if let Some(worker) = Worker::on_this_thread(&self.node, self.worker, store) {
                        worker.execute_batch(batch);
                        continue;
                    }
                    if !send_or_wait(&self.node, &self.stores[store], batch).await {
                        return false;
                    }
                }
                true
            }
            RelayMessage::Carried { id, from: place, outcomes } => {
                let router = &self.node.actors().routers[(id % workers as u64) as usize];
                let id = id / workers as u64;
                send_or_wait(&self.node, router, router::Input::Carried { peer: from.node, id, from: place, outcomes })
                    .await
            }
        }
    }
}

fn by_store(frames: &mut Vec<ChainFrame>, node: &Node) -> Vec<(usize, Vec<ChainFrame>)> {
    let worker_of = node.range_workers();
    let mut parts: Vec<(usize, Vec<ChainFrame>)> = (0..node.workers).map(|store| (store, Vec::new())).collect();
    for frame in frames.drain(..) {
        parts[worker_of(frame.range)].1.push(frame);
    }
    parts.retain(|(_, frames)| !frames.is_empty());
    parts
}

/// Waits up to `MAILBOX_TIMEOUT` for space in the mailbox. Returns whether the message was sent. The limit is suspended
/// during a large transfer, which may block the receiving worker.
async fn send_or_wait<M>(node: &Node, to: &impl Mailbox<M>, mut message: M) -> bool {
    let mut waited = Duration::ZERO;
    loop {
        match to.try_send(message) {
            Ok(()) => return true,
            Err(SendError::Closed(_)) => return false,
            Err(SendError::Full(returned)) if waited < MAILBOX_TIMEOUT || node.has_large_transfer() => {
                message = returned
            }
            Err(SendError::Full(_)) => return false,
        }
        sleep(POLL_INTERVAL).await; // polling interval
        waited += POLL_INTERVAL;
    }
}
