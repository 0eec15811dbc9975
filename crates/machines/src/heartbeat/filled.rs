//! Tracks which nodes are out of memory. Each node reports its level in its heartbeats, and heads act on it (see `chain::memory`).

use std::sync::Arc;

use super::{Effect, Heartbeat};
use crate::store::FULL;
use keyval_messages::heartbeat::{Beacon, Full, Levels};
use keyval_types::{Instant, NodeId};

/// The memory levels that this node knows.
#[derive(Debug, Default)]
pub(super) struct Filled {
    /// This node's stores, by worker, in thousandths of each store's limit.
    stores: Levels,
    /// The nodes that have a full store, including this one.
    full: Arc<Full>,
}

impl Filled {
    /// How full this node's fullest store is.
    pub fn level(&self) -> u16 {
        self.stores.most()
    }

    /// The per-store levels to send in heartbeats. They matter because evicting keys from one store frees no memory in another.
    pub fn stores(&self) -> Levels {
        if self.stores.0.len() > 1 && self.level() >= FULL { without_room(&self.stores) } else { Levels::default() }
    }
}

/// Zeroes the levels of stores that have room, so that their fluctuations do not count as changes.
fn without_room(levels: &Levels) -> Levels {
    Levels(levels.0.iter().map(|level| if *level >= FULL { *level } else { 0 }).collect())
}

impl Heartbeat {
    /// Records a store's level. If it became full or stopped being full, heartbeats go out at once, because heads keep accepting or
    /// refusing writes until they learn of it.
    pub(super) fn on_filled(
        &mut self,
        now: Instant,
        (worker, workers): (usize, usize),
        level: u16,
        effects: &mut Vec<Effect>,
    ) {
        self.filled.stores.0.resize(workers, 0);
        let before = std::mem::replace(&mut self.filled.stores.0[worker], level);
        self.note_full(self.me, Some(without_room(&self.filled.stores)), effects);
        if (before >= FULL) != (level >= FULL) {
            let targets = self.targets.clone();
            self.send_beacons(now, &targets, effects);
        }
    }

    /// Forgets nodes that no longer send heartbeats to this one. Nothing would ever clear their entries otherwise.
    pub(super) fn forget_filled(&mut self, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        let (me, hears_all) = (self.me, self.reign.is_some());
        let is_heard = |node: &NodeId| {
            published.dictionary.roster.contains_key(node) && (hears_all || self.facts.neighbours.contains(node))
        };
        if self.filled.full.keys().all(|node| *node == me || is_heard(node)) {
            return;
        }
        let full = self.filled.full.iter().filter(|(node, _)| **node == me || is_heard(node));
        self.filled.full = Arc::new(full.map(|(node, levels)| (*node, levels.clone())).collect());
        effects.push(Effect::Full(Arc::clone(&self.filled.full)));
    }

    /// Records the memory levels in a peer's heartbeat.
    pub(super) fn hear_filled(&mut self, node: NodeId, beacon: &Beacon, effects: &mut Vec<Effect>) {
        let levels = || if beacon.stores.is_empty() { beacon.filled.into() } else { beacon.stores.clone() };
        self.note_full(node, (beacon.filled >= FULL).then(levels), effects);
    }

    /// Updates the set of full nodes, and tells the stores if it changed. A node with room has no entry.
    fn note_full(&mut self, node: NodeId, levels: Option<Levels>, effects: &mut Vec<Effect>) {
        let levels = levels.filter(|levels| levels.most() >= FULL);
        if self.filled.full.get(&node) == levels.as_ref() {
            return;
        }
        let full = Arc::make_mut(&mut self.filled.full);
        match levels {
            Some(levels) => drop(full.insert(node, levels)),
            None => drop(full.remove(&node)),
        }
        effects.push(Effect::Full(Arc::clone(&self.filled.full)));
    }
}
