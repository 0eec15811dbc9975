//! Keeps three outbound connections (control, data and bulk) to each peer on the roster, and none to other nodes.
//!
//! Control links run on the control thread and the others on a worker, so that no heartbeat waits behind data. Each
//! further worker gets a data connection when it first becomes active, which the peer serves on its worker with the same index.
//! A shard has the same worker on both nodes, so its writes stay on one thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{Actor, Context, Handler};
use keyval_messages::node::DataLink;
use keyval_messages::peer::Lane;
use keyval_types::NodeId;
use tokio::sync::Notify;

use crate::actors::peer::dispatcher::Dispatcher;
use crate::actors::peer::link::{Link, PeerAddress};
use crate::actors::runtime::macros::critical_actor;
use crate::actors::state::connections::Lanes;
use crate::actors::state::messages::{RosterChanged, WorkersChanged};
use crate::actors::state::node::Node;
use crate::actors::state::outbox::{LinkState, Outbox};
use crate::actors::store::addresses::Stores;

pub struct LinkManager {
    node: Arc<Node>,
    stores: Stores,
    peers: BTreeMap<NodeId, Peer>,
}

/// What the links to one peer share.
struct Peer {
    id: NodeId,
    /// Clearing the address stops the links.
    address: Arc<PeerAddress>,
    seen: Arc<Notify>,
    /// The workers below this index need no further link.
    linked_workers: usize,
}

impl LinkManager {
    pub fn new(node: Arc<Node>, stores: Stores) -> Self {
        Self { node, stores, peers: BTreeMap::new() }
    }

    fn start_links(&self, id: NodeId, index: u16, address: &str) -> Peer {
        tracing::debug!(peer = %id, at = address, "starting links");
        let address = Arc::new(PeerAddress::new(address.to_string()));
        // Worker 0 has the shared links at both ends, unless they are dealt out among all workers.
        let are_dealt_out = self.node.workers > 1 && self.node.active_workers.are_all_active();
        let peer = Peer { id, address, seen: Arc::default(), linked_workers: if are_dealt_out { 0 } else { 1 } };
        let worker = Some(self.node.worker_for_peer(index.into()));
        let lanes = Lanes {
            control: self.start_link(&peer, Lane::Control, None, DataLink::Shared),
            data: self.start_link(&peer, Lane::Data, worker, DataLink::Shared),
            bulk: self.start_link(&peer, Lane::Bulk, worker, DataLink::Shared),
        };
        self.node.connections.add_links(id, lanes, peer.seen.clone());
        peer
    }

    /// Starts the missing links of the workers that are in use.
    fn start_worker_links(&mut self) {
        let workers = self.node.workers;
        let in_use = self.node.workers_in_use();
        for peer in self.peers.values() {
            for worker in peer.linked_workers..in_use {
                let outbox = self.start_link(peer, Lane::Data, Some(worker), DataLink::Worker { worker, workers });
                self.node.connections.add_worker_link(peer.id, worker, outbox);
            }
        }
        self.peers.values_mut().for_each(|peer| peer.linked_workers = peer.linked_workers.max(in_use));
    }

    /// Starts a link on a worker, or on this thread. Returns its queue.
    fn start_link(&self, peer: &Peer, lane: Lane, worker: Option<usize>, role: DataLink) -> Arc<Outbox> {
        let max_bytes =
            if lane == Lane::Data { keyval_settings::Buffers::of(&self.node.settings).peer_queue } else { usize::MAX };
        let outbox = Outbox::within(max_bytes, lane, LinkState::Down);
        let link = Link {
            node: self.node.clone(),
            peer: peer.id,
            lane,
            role,
            address: peer.address.clone(),
            outbox: outbox.clone(),
            peer_seen: peer.seen.clone(),
            dispatcher: Dispatcher::new(self.node.clone(), self.stores.clone(), worker),
        };
        match worker {
            None => drop(link.start()),
            Some(worker) => {
                outbox.set_worker(worker);
                drop(self.node.actors().threads[worker].start(|_| link));
            }
        }
        outbox
    }
}

critical_actor!(LinkManager, "link manager");

impl Handler<RosterChanged> for LinkManager {
    type Result = ();

    fn handle(&mut self, RosterChanged(published): RosterChanged, _context: &mut Context<Self>) {
        let roster = &published.dictionary.roster;
        let removed: Vec<NodeId> = self.peers.keys().filter(|peer| !roster.contains_key(peer)).copied().collect();
        for peer in removed {
            self.node.connections.remove_links(peer);
            if let Some(peer) = self.peers.remove(&peer) {
                peer.address.set(None);
            }
        }
        let me = self.node.me.id;
        for (id, member) in roster.iter().filter(|(id, _)| **id != me) {
            let address = &member.node.addresses.peer;
            let peer = self.peers.remove(id).unwrap_or_else(|| self.start_links(*id, member.index, address));
            peer.address.set(Some(address));
            self.peers.insert(*id, peer);
        }
        self.start_worker_links();
    }
}

impl Handler<WorkersChanged> for LinkManager {
    type Result = ();

    fn handle(&mut self, _: WorkersChanged, _context: &mut Context<Self>) {
        self.start_worker_links();
    }
}
