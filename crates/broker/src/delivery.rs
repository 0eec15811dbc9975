//! Finds the clients and nodes that must receive a pub/sub message, a cache invalidation or a `MONITOR` line.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use keyval_engine::commands::glob;
use keyval_messages::pubsub::{Announcement, Publication, Topic};
use keyval_types::NodeId;

use super::{Broker, ChangeMark, Effect, Listeners, Push, Scope, TRACKING};

/// The limit on glob-matching steps for one name against many patterns, or many names against one. Beyond it nothing matches.
const MAX_MATCH_STEPS: usize = 16 << 20;

/// Matches glob patterns within a shared budget.
struct Matcher {
    steps_left: usize,
}

impl Matcher {
    fn new() -> Self {
        Self { steps_left: MAX_MATCH_STEPS }
    }

    fn matches(&mut self, pattern: &[u8], name: &[u8]) -> bool {
        let (is_match, steps) = glob::matches_within(pattern, name, self.steps_left).unwrap_or((false, usize::MAX));
        self.steps_left = self.steps_left.saturating_sub(steps);
        is_match
    }
}

impl Broker {
    /// Sends a message only to the subscribers on this node.
    pub fn publish_locally(&self, publication: &Publication, effects: &mut Vec<Effect>) {
        self.push_to_subscribers(publication, effects);
    }

    pub(super) fn push_to_subscribers(&self, publication: &Publication, effects: &mut Vec<Effect>) {
        for (pattern, listeners) in self.subscribers(publication.is_sharded, &publication.channel) {
            self.push_message(publication, pattern, listeners, effects);
        }
    }

    pub(super) fn push_message(
        &self,
        publication: &Publication,
        pattern: Option<&Bytes>,
        listeners: &Listeners,
        effects: &mut Vec<Effect>,
    ) {
        if listeners.clients.is_empty() {
            return;
        }
        let limited = self.slot_events.receivers(publication, listeners, self.me);
        let clients = limited.map_or_else(|| Arc::clone(&listeners.clients), Arc::new);
        effects.push(Effect::PushToAll(clients, Push::Message(publication.clone(), pattern.cloned())));
    }

    /// How many subscribers in the mesh a message would reach.
    pub fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        self.receivers_in(Scope::Mesh, is_sharded, channel)
    }

    /// How many of those are within a scope.
    pub fn receivers_in(&self, scope: Scope, is_sharded: bool, channel: &[u8]) -> usize {
        self.subscribers(is_sharded, channel).map(|(_, listeners)| self.count(listeners, scope)).sum()
    }

    /// The names of a topic that have listeners and match a pattern.
    pub fn names_matching(&self, topic: Topic, scope: Scope, pattern: &[u8]) -> Vec<Bytes> {
        let mut matcher = Matcher::new();
        self.names(topic, scope).filter(|name| matcher.matches(pattern, name)).cloned().collect()
    }

    /// Records the keys that a `CLIENT TRACKING` client is about to read. Other keys are invalidated if the table is full.
    pub fn track<'a>(&mut self, client: u64, keys: impl Iterator<Item = &'a Bytes>, effects: &mut Vec<Effect>) {
        for key in keys {
            self.read_keys.insert(key, client);
            while let Some(victim) = self.read_keys.victim_after(key) {
                self.invalidate_read(&victim, None, effects);
            }
        }
    }

    /// The position to pass to [`Broker::track_since`] for the reads that start from now on.
    pub fn change_mark(&mut self) -> ChangeMark {
        self.recent_changes.mark()
    }

    /// Records the keys that a client has read at some time after `since`, and invalidates those that may have changed meanwhile.
    /// None stands for unknown keys, and makes the client drop its cache.
    pub fn track_since(&mut self, client: u64, keys: Option<&[Bytes]>, since: ChangeMark, effects: &mut Vec<Effect>) {
        if self.count_of(client, Topic::ReadKeys) == 0 {
            return;
        }
        let Some(keys) = keys else { return effects.push(Effect::Push(client, Push::Invalidate(None))) };
        for key in keys {
            if self.recent_changes.has_changed(key, since, client) {
                effects.push(Effect::Push(client, Push::Invalidate(Some(vec![key.clone()]))));
            } else {
                self.track(client, std::iter::once(key), effects);
            }
        }
    }

    /// Limits the number of tracked keys, and invalidates some of those beyond the limit. Returns false if more remain, for the
    /// next call.
    pub fn limit_tracked_keys(&mut self, max_keys: Option<usize>, effects: &mut Vec<Effect>) -> bool {
        let is_reached = self.read_keys.approach_limit(max_keys);
        while let Some(victim) = self.read_keys.victim_after(b"") {
            self.invalidate_read(&victim, None, effects);
        }
        is_reached
    }

    /// Makes all tracking clients of this node drop their caches.
    pub fn flush_caches(&mut self, effects: &mut Vec<Effect>) {
        self.read_keys.clear();
        let clients: BTreeSet<u64> = self.trackers().flat_map(|listeners| &*listeners.clients).copied().collect();
        effects.extend(clients.into_iter().map(|client| Effect::Push(client, Push::Invalidate(None))));
    }

    /// Pushes a message, invalidation or `MONITOR` line to the clients of this node that listen for it.
    pub(super) fn deliver(&mut self, announcement: &Announcement, effects: &mut Vec<Effect>) {
        match announcement {
            Announcement::Published(publication) => self.push_to_subscribers(publication, effects),
            Announcement::Written(write, messages) if self.reception.admit_write(*write) => {
                messages.iter().for_each(|message| self.push_to_subscribers(message, effects));
            }
            Announcement::Forgotten(write) if self.reception.admit_write(*write) => {
                self.disconnect_subscribers(effects)
            }
            Announcement::Written(..) | Announcement::Forgotten(_) | Announcement::Repeated(..) => {}
            Announcement::Changed { keys, writer } => {
                let spared = writer.filter(|(node, client)| *node == self.me && self.no_loop.contains(client));
                let spared = spared.map(|(_, client)| client);
                for key in keys {
                    self.recent_changes.record(key, spared);
                    self.invalidate_read(key, spared, effects);
                }
                self.invalidate_prefixes(keys, spared, effects);
            }
            Announcement::Flushed => self.flush_caches(effects),
            Announcement::Command(line) => self.push_to_mesh_monitors(line, effects),
        }
    }

    /// A `NOLOOP` client keeps tracking a key that it wrote, because it may have read the key again after its write.
    fn invalidate_read(&mut self, key: &Bytes, spared: Option<u64>, effects: &mut Vec<Effect>) {
        for client in self.read_keys.remove(key) {
            if Some(client) == spared {
                self.read_keys.insert(key, client);
            } else if self.count_of(client, Topic::ReadKeys) > 0 {
                effects.push(Effect::Push(client, Push::Invalidate(Some(vec![key.clone()]))));
            }
        }
    }

    fn invalidate_prefixes(&self, keys: &[Bytes], spared: Option<u64>, effects: &mut Vec<Effect>) {
        let mut matches: BTreeMap<&Bytes, (&Listeners, Vec<Bytes>)> = BTreeMap::new();
        for key in keys {
            for (prefix, listeners) in self.prefixes_of(key).filter(|(_, listeners)| !listeners.clients.is_empty()) {
                matches.entry(prefix).or_insert((listeners, Vec::new())).1.push(key.clone());
            }
        }
        for (listeners, keys) in matches.into_values() {
            let clients = listeners.clients.iter().filter(|client| Some(**client) != spared);
            effects.extend(clients.map(|client| Effect::Push(*client, Push::Invalidate(Some(keys.clone())))));
        }
    }

    /// The tracked prefixes that a key starts with, longest first. The cost does not grow with the number of other prefixes.
    fn prefixes_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a Bytes, &'a Listeners)> {
        let (prefixes, mut rest) = (&self.listeners[Topic::Prefix as usize], Some(key));
        std::iter::from_fn(move || {
            loop {
                // Every prefix of `start` that is tracked is also a prefix of the last name up to `start`.
                let start = rest?;
                let (name, listeners) =
                    prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(start))).next_back()?;
                let shared = name.iter().zip(start).take_while(|(left, right)| left == right).count();
                if shared == name.len() {
                    rest = shared.checked_sub(1).map(|length| &start[..length]);
                    return Some((name, listeners));
                }
                rest = Some(&start[..shared]);
            }
        })
    }

    /// The other nodes that need an invalidation or a `MONITOR` line.
    pub(super) fn interested_nodes(&self, announcement: &Announcement) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        let mut add = |listeners: &Listeners| nodes.extend(listeners.nodes.keys());
        match announcement {
            Announcement::Changed { keys, .. } => {
                self.listeners[Topic::ReadKeys as usize].values().for_each(&mut add);
                keys.iter().flat_map(|key| self.prefixes_of(key)).for_each(|(_, listeners)| add(listeners));
            }
            Announcement::Flushed => self.trackers().for_each(add),
            Announcement::Command(_) => self.mesh_monitors().into_iter().for_each(add),
            _ => unreachable!("published messages are sent by their subscriptions"),
        }
        nodes
    }

    fn trackers(&self) -> impl Iterator<Item = &Listeners> {
        TRACKING.iter().flat_map(|topic| self.listeners[*topic as usize].values())
    }

    /// The subscribers of a channel, then those of each pattern that matches it.
    pub(super) fn subscribers<'a>(
        &'a self,
        is_sharded: bool,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a Listeners)> {
        let topic = if is_sharded { Topic::ShardChannel } else { Topic::Channel };
        let exact = self.listeners[topic as usize].get(channel).map(|listeners| (None, listeners));
        let (patterns, mut matcher) = (self.listeners[Topic::Pattern as usize].iter(), Matcher::new());
        let matching = patterns.take_while(move |_| !is_sharded).filter(move |(it, _)| matcher.matches(it, channel));
        exact.into_iter().chain(matching.map(|(pattern, listeners)| (Some(pattern), listeners)))
    }
}
