//! The node's pub/sub broker, which all threads share, and the peer connections and clients that it sends to.
//!
//! Effects are performed under the broker's lock, so every client and peer receives them in the order in which they were decided.
//! The control thread never takes that lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_rt::time::timeout;
use bytes::Bytes;
use keyval_broker::{Broker, Effect, Flush};
use keyval_dictionary::Dictionary;
use keyval_dispatch::pubsub::tracking;
use keyval_engine::commands::Audience;
use keyval_messages::node::{BrokerMessage, NodeMessage};
use keyval_messages::pubsub::{Addressee, Announcement, Publication, Topic, WritePosition};
use keyval_types::{Incarnation, Instant, NodeId};
use tokio::sync::Notify;
use tokio::task::yield_now;

use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Client;
use crate::actors::state::connections;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::Outbox;

#[derive(Debug)]
pub struct PubSub {
    state: Mutex<State>,
    /// Whether any client uses `CLIENT TRACKING`. A copy of the broker's flag that the stores can read without the lock.
    pub has_trackers: Arc<AtomicBool>,
    /// Whether any client runs `MONITOR`. A copy of the broker's flag that sessions and stores can read without the lock.
    pub has_monitors: Arc<AtomicBool>,
    /// How many clients were disconnected because their unread push messages exceeded `client.output_limit`.
    pub overflows: AtomicU64,
    /// Notified when a peer confirms this node's subscriptions or a flush, or is lost, to wake the sessions that wait for that.
    peers_changed: Notify,
    output_limit: usize,
}

#[derive(Debug)]
struct State {
    broker: Broker,
    effects: Vec<Effect>,
    /// The clients that have used the broker.
    clients: BTreeMap<u64, Arc<Client>>,
    /// The data connections that this node has dialled.
    links: BTreeMap<NodeId, Arc<Outbox>>,
    /// The inbound connection over which each peer announced its subscriptions. Matching messages are sent back over it.
    listeners: BTreeMap<NodeId, Arc<Outbox>>,
}

impl PubSub {
    pub fn new(me: NodeId, incarnation: Incarnation, output_limit: usize) -> Self {
        let state = State {
            broker: Broker::new(me, incarnation),
            effects: Vec::new(),
            clients: BTreeMap::new(),
            links: BTreeMap::new(),
            listeners: BTreeMap::new(),
        };
        Self {
            state: Mutex::new(state),
            has_trackers: Arc::default(),
            has_monitors: Arc::default(),
            overflows: AtomicU64::new(0),
            peers_changed: Notify::new(),
            output_limit,
        }
    }

    /// Calls the pub/sub broker under its lock, then sends the resulting messages to clients and peers.
    pub fn with<T>(&self, act: impl FnOnce(&mut Broker, &mut Vec<Effect>) -> T) -> T {
        self.change(|state| act(&mut state.broker, &mut state.effects))
    }

    /// Delivers the messages and invalidations that a head releases once their write is replicated. They go in chunks to bound memory,
    /// because the broker creates one effect per invalidation and client before any output limit applies.
    pub fn announce(&self, announcements: &[Announcement]) {
        announcements.chunks(64).for_each(|part| self.with(|broker, effects| broker.announce(part, effects)));
    }

    /// Whether any client in the mesh uses `CLIENT TRACKING`.
    #[inline]
    pub fn is_tracked(&self) -> bool {
        self.has_trackers.load(Ordering::Acquire)
    }

    /// Whether any client in the mesh is watching this node's commands with `MONITOR`.
    #[inline]
    pub fn is_monitored(&self) -> bool {
        self.has_monitors.load(Ordering::Acquire)
    }

    /// Sends a line to the `MONITOR` clients. It is dropped for a peer whose send queue is congested, because an overflow would close
    /// that connection.
    pub fn show_command(&self, line: &Bytes) {
        self.change(|State { broker, effects, listeners, .. }| {
            broker.show_command(line, effects);
            effects.retain(|effect| match effect {
                Effect::Respond(peer, _) => listeners.get(peer).is_some_and(|outbox| outbox.has_room()),
                _ => true,
            });
        });
    }

    fn change<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = act(&mut state);
        // Publish the flags before the effects are sent, so that they hold by the time a peer gets a confirmation. Every worker reads
        // them, so they are written only when they change.
        let flags =
            [(&self.has_trackers, state.broker.has_trackers()), (&self.has_monitors, state.broker.has_monitors())];
        for (flag, value) in flags.into_iter().filter(|(flag, value)| flag.load(Ordering::Relaxed) != *value) {
            flag.store(value, Ordering::Release);
        }
        for effect in std::mem::take(&mut state.effects) {
            match effect {
                Effect::Push(client, push) => {
                    if let Some(client) = state.clients.get(&client) {
                        client.pushes.push(push, self.output_limit);
                    }
                }
                Effect::PushToAll(clients, push) => {
                    let clients = clients.iter().filter_map(|client| state.clients.get(client));
                    clients.for_each(|client| client.pushes.push(push.clone(), self.output_limit));
                }
                Effect::Disconnect(client) => {
                    if let Some(client) = state.clients.remove(&client) {
                        tracing::info!(client = %client.from, "disconnected a subscriber that may have missed a message");
                        client.kill();
                    }
                }
                Effect::Request(peer, message) => send(state.links.get(&peer), message),
                Effect::Respond(peer, message) => send(state.listeners.get(&peer), message),
            }
        }
        result
    }

    /// Registers a client with the broker, so that it can receive push messages.
    pub fn add_client(&self, client: &Arc<Client>) {
        lock(&self.state).clients.insert(client.id, client.clone());
    }

    /// Ends a client's subscriptions and tracking.
    pub fn remove_client(&self, now: Instant, client: u64) {
        self.change(|state| {
            state.clients.remove(&client);
            state.broker.forget(now, client, &Topic::ALL, &mut state.effects);
        });
    }

    /// Whether a `PUBLISH` would reach all subscribers now: the peers' subscriptions are known, and their send queues have room.
    pub fn is_ready(&self, now: Instant) -> bool {
        let state = lock(&self.state);
        state.broker.knows_peers(now) && state.listeners.values().all(|outbox| outbox.has_room())
    }

    pub fn link_up(&self, now: Instant, peer: NodeId, outbox: &Arc<Outbox>) {
        self.change(|state| {
            state.links.insert(peer, outbox.clone());
            state.broker.link_up(now, peer, &mut state.effects);
        });
    }

    pub fn link_down(&self, peer: NodeId) {
        self.change(|state| {
            state.links.remove(&peer);
            state.broker.link_down(peer, &mut state.effects);
        });
        self.peers_changed.notify_waiters();
    }

    /// Forgets a peer's subscriptions if the inbound connection that has closed is the one that announced them.
    pub fn inbound_closed(&self, now: Instant, peer: NodeId, outbox: &Arc<Outbox>) {
        self.change(|state| {
            if state.listeners.get(&peer).is_some_and(|known| Arc::ptr_eq(known, outbox)) {
                state.listeners.remove(&peer);
                state.broker.forget_peer(now, peer, &mut state.effects);
            }
        });
        self.peers_changed.notify_waiters();
    }

    pub fn on_peer(&self, now: Instant, from: (NodeId, Incarnation), message: BrokerMessage, replies: &Arc<Outbox>) {
        let may_end_waits = matches!(
            message,
            BrokerMessage::Confirmed { .. }
                | BrokerMessage::Flush(_)
                | BrokerMessage::Interests { is_complete: true, .. }
        );
        self.change(|state| {
            if state.broker.on_peer(now, from, message, &mut state.effects) {
                state.listeners.insert(from.0, replies.clone());
            }
        });
        if may_end_waits {
            self.peers_changed.notify_waiters();
        }
    }
}

/// Sends a pub/sub message to a peer. Errors are ignored: they close the connection, and both nodes' brokers are told of that.
fn send(outbox: Option<&Arc<Outbox>>, message: BrokerMessage) {
    if let Some(outbox) = outbox {
        let _ = connections::push(outbox, &NodeMessage::Broker(message));
    }
}

impl Audience for PubSub {
    fn addressees(&self, write: WritePosition, messages: &[Publication]) -> Vec<Addressee> {
        lock(&self.state).broker.addressees(write, messages)
    }

    fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        lock(&self.state).broker.receivers(is_sharded, channel)
    }
}

/// Waits until the other nodes have confirmed this node's current subscriptions, or have timed out.
pub async fn confirmation(node: &Node) {
    let version = node.pubsub.with(|broker, _| broker.version());
    wait_for_peers(node, |broker, now| broker.unconfirmed_for(now, version)).await;
}

/// Waits until the messages that a flush covers have reached their subscribers' nodes, or those have timed out.
pub async fn flushed(node: &Node, flush: Flush) {
    wait_for_peers(node, |broker, now| broker.unflushed_for(now, flush)).await;
}

async fn wait_for_peers(node: &Node, time_left: impl Fn(&Broker, Instant) -> Option<Duration>) {
    loop {
        let changed = node.pubsub.peers_changed.notified();
        let Some(left) = node.pubsub.with(|broker, _| time_left(broker, node.now().instant)) else {
            return;
        };
        let _ = timeout(left, changed).await;
    }
}

/// Passes each new dictionary to the pub/sub broker, and flushes tracking clients' caches when a head changes. Never returns.
pub async fn follow_dictionary(node: Arc<Node>) {
    let mut last = None;
    loop {
        let changed = node.changed();
        if let Some(dictionary) = node.adopted().map(|published| published.dictionary.clone()) {
            let before = last.replace(dictionary.clone());
            node.pubsub.with(|broker, effects| {
                broker.adopt(node.now().instant, &dictionary, effects);
                if broker.has_trackers() && before.is_some_and(|before| has_new_head(&before, &dictionary)) {
                    broker.flush_caches(effects);
                }
            });
            node.pubsub.peers_changed.notify_waiters();
            let max_keys = tracking::max_keys(&dictionary.config);
            if !node.pubsub.with(|broker, effects| broker.limit_tracked_keys(max_keys, effects)) {
                yield_now().await;
                continue;
            }
        }
        changed.await;
    }
}

/// Whether any range has a different head, or was restarted from another copy of its data (a new generation).
fn has_new_head(before: &Dictionary, after: &Dictionary) -> bool {
    before.chains.iter().zip(after.chains.iter()).any(|(before, after)| {
        let [before, after] =
            [before, after].map(|chain| (chain.generation, chain.head().map(|head| (head.node, head.incarnation))));
        before != after
    })
}
