//! Exchanges subscriptions (*interests*) between the brokers of a mesh, so that each knows which nodes want which messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyval_messages::node::BrokerMessage;
use keyval_messages::ownership::MemberState;
use keyval_messages::pubsub::{Interest, Topic};
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId};

use super::reception::has_lost_writes;
use super::{Broker, Effect, MESSAGES, Scope};
use keyval_dictionary::Dictionary;

/// What a broker needs to know of the dictionary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mesh {
    /// Whether this node has a dictionary. Until then it sends its peers nothing.
    pub is_enabled: bool,
    /// The nodes that are not suspected.
    pub up: BTreeSet<NodeId>,
    /// The processes that may be running. Empty below feature level 14, where no messages are kept for them.
    pub alive: BTreeMap<NodeId, Incarnation>,
    /// The longest that a command waits for a peer to confirm a subscription or a flush, or to send its own subscriptions.
    pub patience: Duration,
}

impl Mesh {
    /// Derives the state from a dictionary.
    pub fn of(dictionary: &Dictionary) -> Self {
        let up = dictionary.roster.iter().filter(|(_, member)| member.standing != MemberState::Suspect);
        let keeps_messages = dictionary.feature_level() >= FeatureLevel::KEPT_MESSAGES;
        let listed = dictionary.roster.iter().map(|(node, member)| (*node, member.node.incarnation));
        let alive = listed.filter(|(node, incarnation)| keeps_messages && !dictionary.is_dead(*node, *incarnation));
        Self {
            is_enabled: true,
            alive: alive.collect(),
            up: up.map(|(node, _)| *node).collect(),
            patience: 2 * dictionary.settings.timing.failure_timeout,
        }
    }
}

/// A connection that this node has dialled.
#[derive(Debug, Default)]
struct Link {
    /// The last version of this node's subscriptions that was sent, and the last that the peer has confirmed. Zero for none.
    sent: u64,
    confirmed: u64,
    /// Since when this node has been waiting for the peer to confirm a version.
    silent_since: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    mesh: Mesh,
    /// The version of this node's subscriptions, incremented whenever they are sent to peers.
    version: u64,
    links: BTreeMap<NodeId, Link>,
    /// The peers whose subscriptions are known, each with the incarnation and version last received.
    known: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The peers that are up but whose subscriptions are unknown, and since when.
    unknown: BTreeMap<NodeId, Instant>,
    /// The changes to this node's subscriptions that wait for more.
    unsent: Vec<Interest>,
}

impl Peers {
    pub fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Whether the connection that has brought a peer's subscriptions is still open.
    pub fn is_listening(&self, peer: NodeId) -> bool {
        self.known.contains_key(&peer)
    }

    /// The process at the other end of that connection.
    pub fn listening_incarnation(&self, peer: NodeId) -> Option<Incarnation> {
        self.known.get(&peer).map(|(incarnation, _)| *incarnation)
    }

    /// The peers that are up and were sent this node's subscriptions, so that they can respond.
    pub fn reachable(&self) -> impl Iterator<Item = NodeId> {
        self.links.iter().filter(|(peer, link)| link.sent > 0 && self.mesh.up.contains(*peer)).map(|(peer, _)| *peer)
    }

    pub fn add_changes(&mut self, interests: Vec<Interest>) {
        self.unsent.extend(interests);
    }

    /// Sends these changes, after those that have waited.
    pub fn send_changes(&mut self, now: Instant, interests: Vec<Interest>, effects: &mut Vec<Effect>) {
        self.add_changes(interests);
        let interests = std::mem::take(&mut self.unsent);
        if interests.is_empty() {
            return;
        }
        self.version += 1;
        for (peer, link) in self.links.iter_mut().filter(|(_, link)| link.sent > 0) {
            if link.confirmed == link.sent {
                link.silent_since = now;
            }
            link.sent = self.version;
            let message =
                BrokerMessage::Interests { version: self.version, is_complete: false, interests: interests.clone() };
            effects.push(Effect::Request(*peer, message));
        }
    }
}

impl Broker {
    /// Follows a new dictionary. The messages of writes that have lost all their replicas are lost too.
    pub fn adopt(&mut self, now: Instant, dictionary: &Arc<Dictionary>, effects: &mut Vec<Effect>) {
        let before = self.slot_events.adopt(dictionary, self.me);
        if !self.clients.is_empty() && before.is_some_and(|before| has_lost_writes(&before, dictionary)) {
            self.disconnect_subscribers(effects);
        }
        self.set_mesh(now, Mesh::of(dictionary), effects);
    }

    /// Updates which peers are up, and sends this node's subscriptions to those that lack them.
    pub fn set_mesh(&mut self, now: Instant, mesh: Mesh, effects: &mut Vec<Effect>) {
        let peers = &mut self.peers;
        peers.unknown.retain(|peer, _| mesh.up.contains(peer));
        for peer in mesh.up.iter().filter(|peer| **peer != self.me && !peers.known.contains_key(peer)) {
            peers.unknown.entry(*peer).or_insert(now);
        }
        peers.mesh = mesh;
        self.update_backlogs(now);
        self.greet_links(now, effects);
        self.advance_flushes(now, effects);
    }

    /// Handles a new data connection to a peer. Queued reads reach the peer before it knows that this node tracks keys, so tracking
    /// clients could miss invalidations and must flush their caches.
    pub fn link_up(&mut self, now: Instant, peer: NodeId, effects: &mut Vec<Effect>) {
        self.peers.links.insert(peer, Link::default());
        self.flushes.forget_link(peer);
        self.greet_links(now, effects);
        self.flush_caches(effects);
    }

    /// This node's data connection to a peer has broken.
    pub fn link_down(&mut self, peer: NodeId, effects: &mut Vec<Effect>) {
        self.flushes.forget_link(peer);
        if self.peers.links.remove(&peer).is_some() {
            self.flush_caches(effects);
        }
    }

    /// The connection that brought a peer's subscriptions has broken. Its subscribers no longer count, but their messages are kept.
    pub fn forget_peer(&mut self, now: Instant, peer: NodeId, effects: &mut Vec<Effect>) {
        let keeps_messages = self.sending.on_disconnected(now, peer);
        for topic in Topic::ALL {
            if keeps_messages && MESSAGES.contains(&topic) {
                let all = self.listeners[topic as usize].values_mut();
                all.filter_map(|listeners| listeners.nodes.get_mut(&peer)).for_each(|clients| *clients = 0);
            } else {
                self.drop_interests(peer, &[topic]);
            }
        }
        self.flushes.forget_listener(peer);
        self.advance_flushes(now, effects);
        if self.peers.known.remove(&peer).is_some() && self.peers.mesh.up.contains(&peer) {
            self.peers.unknown.insert(peer, now);
        }
        self.update_backlogs(now);
    }

    /// Handles a message from another node's broker. Returns true if it lists all of the peer's subscriptions, so that messages for
    /// the peer must use its connection from now on.
    pub fn on_peer(
        &mut self,
        now: Instant,
        (peer, incarnation): (NodeId, Incarnation),
        message: BrokerMessage,
        effects: &mut Vec<Effect>,
    ) -> bool {
        match message {
            BrokerMessage::Interests { version, is_complete, interests } => {
                // An abandoned connection may deliver its last messages after the next one has begun.
                if !self.peers.known.get(&peer).map_or(is_complete, |known| *known < (incarnation, version)) {
                    return false;
                }
                self.peers.known.insert(peer, (incarnation, version));
                self.peers.unknown.remove(&peer);
                if is_complete {
                    self.resume_backlog(now, (peer, incarnation), &interests, effects);
                    self.drop_interests(peer, &Topic::ALL);
                }
                self.sending.on_heard(peer);
                self.set_interests(peer, interests);
                effects.push(Effect::Respond(peer, BrokerMessage::Confirmed { version }));
                if is_complete {
                    self.flushes.forget_listener(peer);
                    self.advance_flushes(now, effects);
                }
                return is_complete;
            }
            BrokerMessage::Confirmed { version } => {
                if let Some(link) = self.peers.links.get_mut(&peer) {
                    (link.confirmed, link.silent_since) = (version, now);
                }
            }
            BrokerMessage::Flush(step) => self.on_flush_step(now, peer, step, effects),
            BrokerMessage::Announce(all) => all.iter().for_each(|it| self.deliver(it, effects)),
            BrokerMessage::Messages { number, wants_receipt, announcements } => {
                if self.reception.admit_frame((peer, incarnation), number) {
                    announcements.iter().for_each(|it| self.deliver(it, effects));
                }
                effects.extend(wants_receipt.then_some(Effect::Request(peer, BrokerMessage::Received(number))));
            }
            BrokerMessage::Received(number) => self.sending.on_receipt((peer, incarnation), number),
            BrokerMessage::Missed { subscriptions, writes } => {
                self.on_missed((peer, incarnation), subscriptions, writes, effects);
            }
        }
        false
    }

    /// The current version of this node's subscriptions, for [`Broker::unconfirmed_for`].
    pub fn version(&self) -> u64 {
        self.peers.version
    }

    /// The longest remaining wait for all peers to confirm this version of the node's subscriptions. None if the wait is over.
    pub fn unconfirmed_for(&self, now: Instant, version: u64) -> Option<Duration> {
        let Peers { mesh, links, .. } = &self.peers;
        let owing =
            links.iter().filter(|(peer, link)| link.confirmed < version.min(link.sent) && mesh.up.contains(peer));
        self.time_left(now, owing.map(|(_, link)| link.silent_since))
    }

    /// Whether this node knows the subscriptions of all other nodes, or has waited long enough for them.
    pub fn knows_peers(&self, now: Instant) -> bool {
        self.peers.mesh.is_enabled && self.time_left(now, self.peers.unknown.values().copied()).is_none()
    }

    pub(super) fn time_left(&self, now: Instant, since: impl Iterator<Item = Instant>) -> Option<Duration> {
        Some((since.max()? + self.peers.mesh.patience).since(now)).filter(|left| !left.is_zero())
    }

    /// Sends the full list of this node's subscriptions over each connection that has not had it yet.
    fn greet_links(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if !self.peers.mesh.is_enabled || self.peers.links.values().all(|link| link.sent > 0) {
            return;
        }
        let interests: Vec<Interest> = Topic::ALL.into_iter().flat_map(|topic| self.own_interests(topic)).collect();
        self.peers.version += 1;
        let version = self.peers.version;
        for (peer, link) in self.peers.links.iter_mut().filter(|(_, link)| link.sent == 0) {
            (link.sent, link.silent_since) = (version, now);
            let message = BrokerMessage::Interests { version, is_complete: true, interests: interests.clone() };
            effects.push(Effect::Request(*peer, message));
        }
    }

    fn own_interests(&self, topic: Topic) -> impl Iterator<Item = Interest> {
        self.names(topic, Scope::Node).map(move |name| {
            let clients = self.listeners(topic, name, Scope::Node) as u32;
            Interest { topic, name: name.clone(), clients }
        })
    }

    fn set_interests(&mut self, peer: NodeId, interests: Vec<Interest>) {
        for Interest { topic, name, clients } in interests {
            // A copy, because the name may share the buffer of its connection.
            self.edit(topic, &bytes::Bytes::copy_from_slice(&name), |listeners| match clients {
                0 => listeners.nodes.remove(&peer),
                _ => listeners.nodes.insert(peer, clients),
            });
        }
    }

    pub(super) fn drop_interests(&mut self, peer: NodeId, topics: &[Topic]) {
        for topic in topics {
            self.listeners[*topic as usize].retain(|_, listeners| {
                listeners.nodes.remove(&peer);
                !listeners.is_empty()
            });
        }
    }
}
