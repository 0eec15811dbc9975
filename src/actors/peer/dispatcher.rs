//! Where messages from peers are brought: each to the actor that hears it.
//!
//! What the control plane cannot take is lost, which its machines bear. What the data plane cannot take is waited for, a
//! second at most: then the connection breaks, and both ends know that something is missing.

use std::sync::Arc;
use std::time::Duration;

use actix::dev::{MessageResponse, ToEnvelope};
use actix::{Actor, Addr, Handler, Message};
use actix_rt::time::sleep;

use crate::actors::client::router::split;
use crate::actors::peer::connection::Remote;
use crate::actors::runtime::machine_actor::{deliver, offer};
use crate::actors::state::node::Node;
use crate::actors::state::outbox::Outbox;
use crate::actors::store::actor::PeerFrames;
use crate::actors::store::waiting::Asker;
use crate::actors::store::worker::Worker;
use crate::machines::{door, election, heartbeat, ownership, store};
use crate::messages::chain::ChainFrame;
use crate::messages::client::{NotApplied, Outcome, RelayMessage};
use crate::messages::peer::PeerMessage;
use crate::types::Instant;

/// How long what came waits for room in a mailbox.
const PATIENCE: Duration = Duration::from_secs(1);

/// Between two looks whether there is room.
const STEP: Duration = Duration::from_millis(1);

/// Where messages from peers are brought.
#[derive(Clone)]
pub struct Dispatcher {
    node: Arc<Node>,
    /// On whose thread: its store is told directly.
    worker: Option<usize>,
}

impl Dispatcher {
    /// For a connection on the thread of this worker, or on the control thread.
    pub fn new(node: Arc<Node>, worker: Option<usize>) -> Self {
        Self { node, worker }
    }

    /// Tells all stores of a connection, by the same ways as what comes by it.
    pub fn tell_stores(&self, input: impl Fn() -> store::Input) {
        for (number, store) in self.node.actors().stores.iter().enumerate() {
            match Worker::beside(&self.node, self.worker, number) {
                Some(worker) => worker.tell([input()]),
                None => deliver(store, input()),
            }
        }
    }

    /// This instant, as this node sees it.
    pub fn now(&self) -> Instant {
        self.node.now().instant
    }

    /// Brings a message to whom it concerns. False: it could not be, and may not be lost.
    pub async fn deliver(&self, from: Remote, message: PeerMessage, back: &Arc<Outbox>) -> bool {
        let Remote { node: peer, incarnation, .. } = from;
        let actors = self.node.actors();
        match message {
            PeerMessage::Heartbeat(message) => {
                offer(&actors.heartbeat, heartbeat::Input::Peer { from: peer, incarnation, message });
                true
            }
            PeerMessage::Ownership(message) => {
                offer(&actors.ownership, ownership::Input::Peer { from: peer, incarnation, message });
                true
            }
            PeerMessage::Election(message) => {
                // Before this node has joined a mesh nobody here listens yet; it is said again.
                if let Some(election) = self.node.election() {
                    offer(election, election::Input::Peer { from: peer, message });
                }
                true
            }
            PeerMessage::Chain(frame) => self.deliver_frames(from, &mut vec![frame]).await,
            PeerMessage::Relay(message) => self.on_relay(from, message, back).await,
        }
    }

    /// Takes frames that came together to the stores, one message each. False: they could not be, and may not be lost.
    pub async fn deliver_frames(&self, from: Remote, frames: &mut Vec<ChainFrame>) -> bool {
        let Remote { node: peer, incarnation, .. } = from;
        let actors = self.node.actors();
        if frames.is_empty() {
            return true;
        }
        if self.node.workers == 1
            && let Some(worker) = Worker::beside(&self.node, self.worker, 0)
        {
            worker.hear(peer, incarnation, frames);
            return true;
        }
        for (store, mut frames) in by_store(frames, self.node.workers) {
            if let Some(worker) = Worker::beside(&self.node, self.worker, store) {
                worker.hear(peer, incarnation, &mut frames);
                continue;
            }
            if !patiently(&actors.stores[store], PeerFrames { from: peer, incarnation, frames }).await {
                return false;
            }
        }
        true
    }

    async fn on_relay(&self, from: Remote, message: RelayMessage, back: &Arc<Outbox>) -> bool {
        let actors = self.node.actors();
        let workers = self.node.workers;
        match message {
            RelayMessage::Carry { id, requests } => {
                // Who asks for more than it takes back has to ask again.
                if !back.has_room() {
                    let busy = Outcome::NotApplied(NotApplied::Busy);
                    Asker::Peer { node: from.node, back: back.clone(), id }
                        .answer([(0, vec![busy; requests.len()].into())]);
                    return true;
                }
                let asker = Asker::Peer { node: from.node, back: back.clone(), id };
                for (store, batch) in split(requests, workers, &asker) {
                    if let Some(worker) = Worker::beside(&self.node, self.worker, store) {
                        worker.carry_out(batch);
                        continue;
                    }
                    if !patiently(&actors.stores[store], batch).await {
                        return false;
                    }
                }
                true
            }
            RelayMessage::Carried { id, from: place, outcomes } => {
                let door = &actors.routers[(id % workers as u64) as usize];
                let id = id / workers as u64;
                patiently(door, door::Input::Carried { peer: from.node, id, from: place, outcomes }).await
            }
        }
    }
}

fn by_store(frames: &mut Vec<ChainFrame>, workers: usize) -> Vec<(usize, Vec<ChainFrame>)> {
    let mut parts: Vec<(usize, Vec<ChainFrame>)> = (0..workers).map(|store| (store, Vec::new())).collect();
    for frame in frames.drain(..) {
        parts[frame.range.worker(workers)].1.push(frame);
    }
    parts.retain(|(_, frames)| !frames.is_empty());
    parts
}

async fn patiently<A, M>(to: &Addr<A>, message: M) -> bool
where
    A: Actor + Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send + MessageResponse<A, M>,
{
    let mut message = message;
    let mut waited = Duration::ZERO;
    loop {
        match to.try_send(message) {
            Ok(()) => return true,
            Err(actix::prelude::SendError::Closed(_)) => return false,
            Err(actix::prelude::SendError::Full(back)) if waited < PATIENCE => message = back,
            Err(actix::prelude::SendError::Full(_)) => return false,
        }
        sleep(STEP).await; // not a guess: between two looks
        waited += STEP;
    }
}
