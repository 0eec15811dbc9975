//! The exchange keeps one link for each peer of the roster and lane, and none for others.
//!
//! Links of the control lane live on the control thread, those of the data and the bulk lane on the workers', so that no
//! beacon waits behind data.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{Actor, Context, Handler, Message};
use tokio::sync::Notify;

use crate::actors::peer::link::{Address, Link};
use crate::actors::state::connections::Lanes;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::{Bounds, LinkState, Outbox};
use crate::machines::election::Published;
use crate::messages::peer::Lane;
use crate::types::NodeId;

/// The roster may have changed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Roster(pub Arc<Published>);

/// The actor that keeps the links.
pub struct LinkManager {
    node: Arc<Node>,
    /// Where each linked peer listens; without an address its links end.
    peers: BTreeMap<NodeId, Arc<Address>>,
}

impl LinkManager {
    /// With no link yet.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, peers: BTreeMap::new() }
    }

    fn link(&mut self, peer: NodeId, index: u16, address: &str) {
        tracing::debug!(%peer, at = address, "linking");
        let known = Arc::new(Address::new(address.to_string()));
        let lanes = Lanes {
            control: outbox(Lane::Control, LinkState::Down),
            data: outbox(Lane::Data, LinkState::Down),
            bulk: outbox(Lane::Bulk, LinkState::Down),
        };
        let hurry = Arc::new(Notify::new());
        let threads = &self.node.actors().threads;
        let thread = usize::from(index) % threads.len();
        for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
            let worker = (lane != Lane::Control).then_some(thread);
            let link = Link {
                node: self.node.clone(),
                peer,
                lane,
                address: known.clone(),
                outbox: lanes.of(lane).clone(),
                hurry: hurry.clone(),
                worker,
            };
            match worker {
                None => drop(link.start()),
                Some(thread) => drop(threads[thread].start(|_| link)),
            }
        }
        self.node.connections.link(peer, lanes, hurry);
        self.peers.insert(peer, known);
    }
}

/// An outbox with the bounds of its lane.
pub fn outbox(lane: Lane, standing: LinkState) -> Arc<Outbox> {
    let bounds = match lane {
        Lane::Control => Bounds { frames: 4096, bytes: 32 << 20 },
        // Clients bring in more than a link takes away for as long as a burst lasts, and wait for it: that is no reason to break the link.
        Lane::Data => Bounds { frames: 262_144, bytes: 512 << 20 },
        Lane::Bulk => Bounds { frames: 1024, bytes: 64 << 20 },
    };
    Arc::new(Outbox::new(bounds, standing))
}

impl Actor for LinkManager {
    type Context = Context<Self>;

    fn stopped(&mut self, _context: &mut Context<Self>) {
        self.node.fail("the exchange actor stopped");
    }
}

impl Handler<Roster> for LinkManager {
    type Result = ();

    fn handle(&mut self, Roster(published): Roster, _context: &mut Context<Self>) {
        let roster = &published.dictionary.roster;
        let gone: Vec<NodeId> = self.peers.keys().filter(|peer| !roster.contains_key(peer)).copied().collect();
        for peer in gone {
            self.node.connections.unlink(peer);
            if let Some(address) = self.peers.remove(&peer) {
                address.set(None);
            }
        }
        let me = self.node.me.id;
        for (peer, member) in roster.iter().filter(|(peer, _)| **peer != me) {
            let address = &member.node.addresses.peer;
            match self.peers.get(peer) {
                Some(known) => known.set(Some(address)),
                None => self.link(*peer, member.index, address),
            }
        }
    }
}
