//! Tracks which nodes are out of memory. Each node reports its level in its heartbeats, and heads act on it
//! (see `chain::execution::memory`).

use std::sync::Arc;

use super::{Effect, Heartbeat};
use keyval_messages::heartbeat::{FULL_LEVEL, FullNodes, MemoryLevels};
use keyval_messages::node::HeartbeatBody;
use keyval_types::{Instant, NodeId};

/// The memory usage of this node's stores, and which nodes are known to be out of memory.
#[derive(Debug, Default)]
pub(super) struct MemoryState {
    /// The memory usage of each worker's store on this node, in thousandths of the store's limit.
    stores: MemoryLevels,
    /// The nodes that have a full store, including this one.
    full: Arc<FullNodes>,
}

impl MemoryState {
    /// The memory usage of this node's fullest store, in thousandths of its limit.
    pub fn level(&self) -> u16 {
        self.stores.highest()
    }

    /// The memory usage of each full store, to send in heartbeats. Heads need it because evicting keys from one store frees no
    /// memory in another.
    pub fn stores(&self) -> MemoryLevels {
        if self.stores.0.len() > 1 && self.level() >= FULL_LEVEL {
            only_full(&self.stores)
        } else {
            MemoryLevels::default()
        }
    }
}

/// Zeroes the memory usage of stores that are not full, so that their fluctuations do not count as changes.
fn only_full(levels: &MemoryLevels) -> MemoryLevels {
    MemoryLevels(levels.0.iter().map(|level| if *level >= FULL_LEVEL { *level } else { 0 }).collect())
}

impl Heartbeat {
    /// Records a store's memory usage. If the store became full or stopped being full, heartbeats go out at once, because heads
    /// keep accepting or refusing writes until they learn of it.
    pub(super) fn on_memory_level(
        &mut self,
        now: Instant,
        (worker, workers): (usize, usize),
        level: u16,
        effects: &mut Vec<Effect>,
    ) {
        self.memory.stores.0.resize(workers, 0);
        let before = std::mem::replace(&mut self.memory.stores.0[worker], level);
        self.update_full_nodes(self.me, Some(only_full(&self.memory.stores)), effects);
        if (before >= FULL_LEVEL) != (level >= FULL_LEVEL) {
            let targets = self.targets.clone();
            self.send_heartbeats(now, &targets, effects);
        }
    }

    /// Forgets that a node is out of memory if it no longer sends heartbeats to this one. Nothing would ever clear its entry
    /// otherwise.
    pub(super) fn forget_unrelated_full_nodes(&mut self, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        let (me, is_commander) = (self.me, self.commander_since.is_some());
        let sends_heartbeats = |node: &NodeId| {
            published.dictionary.roster.contains_key(node) && (is_commander || self.topology.neighbours.contains(node))
        };
        if self.memory.full.keys().all(|node| *node == me || sends_heartbeats(node)) {
            return;
        }
        let full = self.memory.full.iter().filter(|(node, _)| **node == me || sends_heartbeats(node));
        self.memory.full = Arc::new(full.map(|(node, levels)| (*node, levels.clone())).collect());
        effects.push(Effect::Full(Arc::clone(&self.memory.full)));
    }

    /// Records the memory levels in a peer's heartbeat.
    pub(super) fn on_peer_memory(&mut self, node: NodeId, heartbeat: &HeartbeatBody, effects: &mut Vec<Effect>) {
        let levels = || if heartbeat.stores.is_empty() { heartbeat.filled.into() } else { heartbeat.stores.clone() };
        self.update_full_nodes(node, (heartbeat.filled >= FULL_LEVEL).then(levels), effects);
    }

    /// Updates the set of nodes that are out of memory, and tells the local stores if it changed. A node with free memory has no
    /// entry.
    fn update_full_nodes(&mut self, node: NodeId, levels: Option<MemoryLevels>, effects: &mut Vec<Effect>) {
        let levels = levels.filter(|levels| levels.highest() >= FULL_LEVEL);
        if self.memory.full.get(&node) == levels.as_ref() {
            return;
        }
        let full = Arc::make_mut(&mut self.memory.full);
        match levels {
            Some(levels) => drop(full.insert(node, levels)),
            None => drop(full.remove(&node)),
        }
        effects.push(Effect::Full(Arc::clone(&self.memory.full)));
    }
}
