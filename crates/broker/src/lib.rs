//! A node's pub/sub broker: knows what clients and nodes subscribe to, and routes *announcements* (published messages, cache
//! invalidations and `MONITOR` lines) to them.
//!
//! Every node sends its *interests* (its clients' subscriptions) to every other, so an announcement travels straight from the node
//! where it arises to those with listeners.
//!
//! - A subscription is confirmed once every reachable node knows it.
//! - A node publishes once it knows the interests of every node that is up. Both waits are bounded by [`Mesh::patience`].
//! - The messages of one node arrive in order. A session orders those of different nodes with a [`Flush`].
//! - A message is sent again on a new connection (`backlog`), and that of a write also by the next head. The receiver drops
//!   duplicates, and disconnects the subscribers that may have missed one (`reception`).
//! - Whenever an invalidation may have been missed, all tracking clients flush their caches.
//!
//! Commands need the broker's results at once, so it has methods in place of one input type. Like the state machines, it does no I/O.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod backlog;
mod delivery;
mod flush;
mod monitors;
mod peers;
mod read_keys;
mod recent_changes;
mod reception;
mod sending;
mod slot_events;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use keyval_engine::commands::glob;
use keyval_messages::client::Reply;
use keyval_messages::node::BrokerMessage;
use keyval_messages::pubsub::{Interest, Publication, Topic};
use keyval_types::{Incarnation, Instant, NodeId};

pub use flush::Flush;
use flush::Flushes;
pub use peers::Mesh;
use peers::Peers;
use read_keys::ReadKeys;
pub use recent_changes::ChangeMark;
use recent_changes::RecentChanges;
use reception::Reception;
use sending::Sending;
use slot_events::SlotEvents;

/// The limit on the length of a channel name or prefix that a client listens to.
const MAX_NAME_BYTES: usize = 64 << 10;

/// The limit on the subscriptions of a node's clients, counted as their names plus [`SUBSCRIPTION_BYTES`] each.
const MAX_TOTAL_BYTES: usize = 256 << 20;
const SUBSCRIPTION_BYTES: usize = 256;

/// The limit on the distinct patterns that a node knows. Each is tried for every message.
const MAX_PATTERNS: usize = 10_000;

/// An out-of-band message to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Push {
    /// A message, with the pattern that matched it if there is one.
    Message(Publication, Option<Bytes>),
    /// The reply to subscribing or unsubscribing, which keeps its place among the messages.
    Subscription {
        /// The kind of subscription, such as a channel or a pattern.
        topic: Topic,
        /// True for the reply to subscribing, and false for unsubscribing.
        is_added: bool,
        /// None if the client unsubscribed from everything while it had no subscriptions.
        name: Option<Bytes>,
        /// The client's subscriptions afterwards. Shard channels are counted apart.
        count: usize,
    },
    /// These keys have changed. None stands for all keys.
    Invalidate(Option<Vec<Bytes>>),
    /// Invalidations for the target of another client's `CLIENT TRACKING ... REDIRECT`. None stands for all keys.
    Redirected(Option<Vec<Bytes>>),
    /// A line of `MONITOR` output, or the `OK` that precedes the first line.
    Monitor(Bytes),
}

/// What the broker asks its caller to send to clients and peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Queues a push for the client with this id.
    Push(u64, Push),
    /// Queues a published message for each of these clients. They share one effect, because one write may publish very many messages.
    PushToAll(Arc<BTreeSet<u64>>, Push),
    /// Closes the connection of a subscriber that may have missed a message.
    Disconnect(u64),
    /// Sends a message over the connection that this node has dialled.
    Request(NodeId, BrokerMessage),
    /// Sends a message over the connection on which the peer sent its subscriptions.
    Respond(NodeId, BrokerMessage),
}

/// Whose subscriptions a query covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The subscriptions on all nodes.
    Mesh,
    /// The subscriptions of this node's clients only.
    Node,
    /// Those that this node's cluster port reports: all but the replica port's.
    Primary,
    /// Those of the replica port's clients.
    Replica,
}

/// What `INFO` reports of a node's own clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Clients with a subscription.
    pub subscribers: usize,
    /// Clients with tracking on.
    pub trackers: usize,
    /// The number of distinct subscribed names (channels, patterns and so on), indexed by [`Topic`].
    pub names: [usize; Topic::ALL.len()],
    /// The distinct keys that tracking clients have read.
    pub tracked_keys: usize,
    /// The tracked keys, counted once for each client that has read them.
    pub tracked_items: usize,
}

/// The subscribers of one channel, pattern or tracked prefix. There is always a client or a node.
#[derive(Debug, Default)]
struct Listeners {
    clients: Arc<BTreeSet<u64>>,
    /// The other nodes that have subscribers, each with their number. That is zero while the node is disconnected.
    nodes: BTreeMap<NodeId, u32>,
}

impl Listeners {
    fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.nodes.is_empty()
    }
}

/// The channels, patterns and prefixes that one client subscribes to, indexed by `Topic`.
type Names = [BTreeSet<Bytes>; Topic::ALL.len()];

/// The subscriptions that one node knows.
#[derive(Debug)]
pub struct Broker {
    me: NodeId,
    incarnation: Incarnation,
    /// The subscribers of each channel, pattern or prefix, indexed by `Topic`.
    listeners: [BTreeMap<Bytes, Listeners>; Topic::ALL.len()],
    clients: BTreeMap<u64, Names>,
    /// The size of this node's subscriptions, limited by [`MAX_TOTAL_BYTES`].
    bytes: usize,
    /// The clients that want no invalidations for their own writes.
    no_loop: BTreeSet<u64>,
    /// The `MONITOR` clients that see only this node's commands.
    node_monitors: BTreeSet<u64>,
    read_keys: ReadKeys,
    slot_events: SlotEvents,
    recent_changes: RecentChanges,
    peers: Peers,
    flushes: Flushes,
    sending: Sending,
    reception: Reception,
}

impl Broker {
    /// A broker without clients or peers.
    pub fn new(me: NodeId, incarnation: Incarnation) -> Self {
        Self {
            me,
            incarnation,
            listeners: Default::default(),
            clients: BTreeMap::new(),
            bytes: 0,
            no_loop: BTreeSet::new(),
            node_monitors: BTreeSet::new(),
            read_keys: ReadKeys::default(),
            slot_events: SlotEvents::default(),
            recent_changes: RecentChanges::default(),
            peers: Peers::default(),
            flushes: Flushes::default(),
            sending: Sending::default(),
            reception: Reception::default(),
        }
    }

    /// Subscribes a client to channels, patterns or tracked prefixes.
    ///
    /// # Errors
    /// Returns the error reply if the subscriptions would exceed a limit. Nothing has changed then.
    pub fn subscribe(
        &mut self,
        now: Instant,
        client: u64,
        (topic, names): (Topic, &[Bytes]),
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reply> {
        self.add_subscriptions(client, (topic, names), effects)?;
        self.send_subscriptions(now, effects);
        Ok(())
    }

    /// Tells the peers of all changes to the subscriptions so far, in one message.
    pub fn send_subscriptions(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.peers.send_changes(now, Vec::new(), effects);
    }

    /// Like [`Broker::subscribe`], but the caller must then call [`Broker::send_subscriptions`].
    ///
    /// # Errors
    /// As [`Broker::subscribe`].
    pub fn add_subscriptions(
        &mut self,
        client: u64,
        (topic, names): (Topic, &[Bytes]),
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reply> {
        self.check_limits(topic, names)?;
        let mut changed = Vec::new();
        for name in names {
            // A copy, because an argument may share a large input buffer.
            let name = Bytes::copy_from_slice(name);
            if self.clients.entry(client).or_default()[topic as usize].insert(name.clone()) {
                self.bytes += name.len() + SUBSCRIPTION_BYTES;
                let clients =
                    Arc::make_mut(&mut self.listeners[topic as usize].entry(name.clone()).or_default().clients);
                clients.insert(client);
                changed.push(Interest { topic, name: name.clone(), clients: clients.len() as u32 });
            }
            self.acknowledge(client, topic, true, Some(name), effects);
        }
        self.peers.add_changes(changed);
        Ok(())
    }

    /// Unsubscribes a client from `names`, or from everything of this kind (`topic`) if `names` is empty.
    pub fn unsubscribe(
        &mut self,
        now: Instant,
        client: u64,
        (topic, names): (Topic, &[Bytes]),
        effects: &mut Vec<Effect>,
    ) {
        self.remove_subscriptions(client, (topic, names), effects);
        self.send_subscriptions(now, effects);
    }

    /// Like [`Broker::unsubscribe`], but the caller must then call [`Broker::send_subscriptions`].
    pub fn remove_subscriptions(&mut self, client: u64, (topic, names): (Topic, &[Bytes]), effects: &mut Vec<Effect>) {
        let names = if names.is_empty() { self.names_of(client, topic) } else { names.to_vec() };
        if names.is_empty() {
            self.acknowledge(client, topic, false, None, effects);
        }
        let mut changed = Vec::new();
        for name in names {
            changed.extend(self.remove(client, topic, &name));
            self.acknowledge(client, topic, false, Some(name), effects);
        }
        self.peers.add_changes(changed);
    }

    /// Ends a client's subscriptions to these topics without replies.
    pub fn forget(&mut self, now: Instant, client: u64, topics: &[Topic], effects: &mut Vec<Effect>) {
        let mut changed = Vec::new();
        for topic in topics {
            changed.extend(self.names_of(client, *topic).iter().filter_map(|name| self.remove(client, *topic, name)));
        }
        self.peers.send_changes(now, changed, effects);
        self.no_loop.remove(&client);
        if topics.contains(&Topic::Channel) {
            self.slot_events.forget(client);
        }
        if topics.contains(&Topic::Monitor) {
            self.node_monitors.remove(&client);
        }
        if self.listeners[Topic::ReadKeys as usize].values().all(|listeners| listeners.clients.is_empty()) {
            self.read_keys.clear();
            self.recent_changes = RecentChanges::default();
        }
    }

    /// Sets whether a tracking client is spared the invalidations of its own writes.
    pub fn set_no_loop(&mut self, client: u64, no_loop: bool) {
        _ = if no_loop { self.no_loop.insert(client) } else { self.no_loop.remove(&client) };
    }

    /// How many subscriptions of one kind, such as channels or patterns, a client has.
    pub fn count_of(&self, client: u64, topic: Topic) -> usize {
        self.clients.get(&client).map_or(0, |names| names[topic as usize].len())
    }

    /// The channels, patterns or prefixes of one kind that have subscribers, in sorted order.
    pub fn names(&self, topic: Topic, scope: Scope) -> impl Iterator<Item = &Bytes> {
        let all = self.listeners[topic as usize].iter();
        all.filter(move |(_, listeners)| self.count(listeners, scope) > 0).map(|(name, _)| name)
    }

    /// How many clients listen to exactly this name.
    pub fn listeners(&self, topic: Topic, name: &[u8], scope: Scope) -> usize {
        self.listeners[topic as usize].get(name).map_or(0, |listeners| self.count(listeners, scope))
    }

    /// Whether any client of the mesh uses `CLIENT TRACKING`, so that this node's heads must send invalidations.
    pub fn has_trackers(&self) -> bool {
        TRACKING.iter().any(|topic| !self.listeners[*topic as usize].is_empty())
    }

    /// The pub/sub and tracking figures for `INFO`.
    pub fn stats(&self) -> Stats {
        let clients = |topics: &[Topic]| {
            let listens = |names: &&Names| topics.iter().any(|topic| !names[*topic as usize].is_empty());
            self.clients.values().filter(listens).count()
        };
        Stats {
            subscribers: clients(&MESSAGES),
            trackers: clients(&TRACKING),
            names: Topic::ALL.map(|topic| self.names(topic, Scope::Node).count()),
            tracked_keys: self.read_keys.keys(),
            tracked_items: self.read_keys.items(),
        }
    }

    fn count(&self, Listeners { clients, nodes }: &Listeners, scope: Scope) -> usize {
        let at_replica = || clients.intersection(&self.slot_events.replica_clients).count();
        match scope {
            Scope::Mesh => clients.len() + nodes.values().map(|clients| *clients as usize).sum::<usize>(),
            Scope::Node => clients.len(),
            Scope::Primary => clients.len() - at_replica(),
            Scope::Replica => at_replica(),
        }
    }

    fn check_limits(&self, topic: Topic, names: &[Bytes]) -> Result<(), Reply> {
        let longest = if topic == Topic::Pattern { glob::LONGEST } else { MAX_NAME_BYTES };
        let known = &self.listeners[topic as usize];
        let new = names.iter().filter(|name| !known.contains_key(*name)).count();
        let bytes: usize = names.iter().map(|name| name.len() + SUBSCRIPTION_BYTES).sum();
        Err(Reply::error(if names.iter().any(|name| name.len() > longest) {
            format!("ERR the name is too long to subscribe to: the limit is {longest} bytes")
        } else if topic == Topic::Pattern && new > 0 && known.len() + new > MAX_PATTERNS {
            format!("ERR too many distinct patterns: the limit is {MAX_PATTERNS} in the mesh")
        } else if self.bytes + bytes > MAX_TOTAL_BYTES {
            format!("ERR too many subscriptions on this node: the limit is {} MiB", MAX_TOTAL_BYTES >> 20)
        } else {
            return Ok(());
        }))
    }

    /// A client's subscriptions of one kind, such as its channels or its patterns.
    pub fn names_of(&self, client: u64, topic: Topic) -> Vec<Bytes> {
        self.clients.get(&client).into_iter().flat_map(|names| &names[topic as usize]).cloned().collect()
    }

    /// Removes one subscription. If it existed, returns the node's new subscriber count for that name, to be sent to the peers.
    fn remove(&mut self, client: u64, topic: Topic, name: &[u8]) -> Option<Interest> {
        let names = self.clients.get_mut(&client)?;
        let name = names[topic as usize].take(name)?;
        if names.iter().all(BTreeSet::is_empty) {
            self.clients.remove(&client);
        }
        self.bytes -= name.len() + SUBSCRIPTION_BYTES;
        let clients = self.edit(topic, &name, |listeners| {
            Arc::make_mut(&mut listeners.clients).remove(&client);
            listeners.clients.len() as u32
        });
        Some(Interest { topic, name, clients })
    }

    /// Changes the listeners of a name, and drops the name if none are left.
    fn edit<T>(&mut self, topic: Topic, name: &Bytes, change: impl FnOnce(&mut Listeners) -> T) -> T {
        let all = &mut self.listeners[topic as usize];
        let listeners = all.entry(name.clone()).or_default();
        let result = change(listeners);
        if listeners.is_empty() {
            all.remove(name);
        }
        result
    }

    fn acknowledge(&self, client: u64, topic: Topic, is_added: bool, name: Option<Bytes>, effects: &mut Vec<Effect>) {
        let count = match topic {
            Topic::Channel | Topic::Pattern => {
                self.count_of(client, Topic::Channel) + self.count_of(client, Topic::Pattern)
            }
            Topic::ShardChannel => self.count_of(client, topic),
            Topic::Prefix | Topic::ReadKeys | Topic::Monitor => return,
        };
        effects.push(Effect::Push(client, Push::Subscription { topic, is_added, name, count }));
    }
}

/// The kinds of subscription that receive published messages.
const MESSAGES: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];

/// The kinds of subscription that `CLIENT TRACKING` uses: prefixes (`BCAST`), and keys that were read.
pub const TRACKING: [Topic; 2] = [Topic::Prefix, Topic::ReadKeys];
