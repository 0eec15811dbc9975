//! Keeps three outbound connections (control, data and bulk) to each peer on the roster, and none to other nodes.
//!
//! Control links run on the control thread and the others on a worker, so that no heartbeat waits behind data.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{Actor, Context, Handler};
use keyval_messages::peer::Lane;
use keyval_types::NodeId;
use tokio::sync::Notify;

use crate::actors::peer::dispatcher::Dispatcher;
use crate::actors::peer::link::{Link, PeerAddress};
use crate::actors::runtime::macros::critical_actor;
use crate::actors::state::connections::Lanes;
use crate::actors::state::messages::RosterChanged;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::{LinkState, Outbox};
use crate::actors::store::addresses::Stores;

pub struct LinkManager {
    node: Arc<Node>,
    stores: Stores,
    /// The address of each peer that this node dials. Clearing an address stops the connections to that peer.
    peers: BTreeMap<NodeId, Arc<PeerAddress>>,
}

impl LinkManager {
    pub fn new(node: Arc<Node>, stores: Stores) -> Self {
        Self { node, stores, peers: BTreeMap::new() }
    }

    fn start_links(&mut self, peer: NodeId, index: u16, address: &str) {
        tracing::debug!(%peer, at = address, "starting links");
        let shared_address = Arc::new(PeerAddress::new(address.to_string()));
        let queue_bytes = keyval_settings::Buffers::of(&self.node.settings).peer_queue;
        let lanes = Lanes {
            control: Outbox::for_lane(Lane::Control, LinkState::Down),
            data: Outbox::within(queue_bytes, Lane::Data, LinkState::Down),
            bulk: Outbox::for_lane(Lane::Bulk, LinkState::Down),
        };
        let peer_seen = Arc::new(Notify::new());
        let threads = &self.node.actors().threads;
        let thread = usize::from(index) % threads.len();
        for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
            let worker = (lane != Lane::Control).then_some(thread);
            let link = Link {
                node: self.node.clone(),
                peer,
                lane,
                address: shared_address.clone(),
                outbox: lanes.of(lane).clone(),
                peer_seen: peer_seen.clone(),
                dispatcher: Dispatcher::new(self.node.clone(), self.stores.clone(), worker),
            };
            match worker {
                None => drop(link.start()),
                Some(thread) => drop(threads[thread].start(|_| link)),
            }
        }
        self.node.connections.add_links(peer, lanes, peer_seen);
        self.peers.insert(peer, shared_address);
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
            if let Some(address) = self.peers.remove(&peer) {
                address.set(None);
            }
        }
        let me = self.node.me.id;
        for (peer, member) in roster.iter().filter(|(peer, _)| **peer != me) {
            let address = &member.node.addresses.peer;
            match self.peers.get(peer) {
                Some(shared_address) => shared_address.set(Some(address)),
                None => self.start_links(*peer, member.index, address),
            }
        }
    }
}
