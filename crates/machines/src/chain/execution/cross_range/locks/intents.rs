//! The locks of prepared transactions (*intents*), which are records in the range's ledger.
//!
//! A lock's record does not name its transaction. So once a request waits for one, the intents are decoded and indexed by key. That
//! tells which requests to wake when an intent is removed, and whether it is worth waiting for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::cross_range::{StoredIntent, has_lock, record_name};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::cross_range::{AttemptId, LockSet};
use keyval_types::{Instant, RangeId};

use super::claims::{Obstacle, key_set};
use super::lines::Lines;
use super::{is_serving, is_up};
use crate::chain::context::Context;

/// An intent counts as stuck this long after it was indexed, even if all nodes that it depends on are up.
const MAX_AGE: Duration = Duration::from_secs(30);

pub(in crate::chain::execution) fn has_intent_on(keyspace: &Keyspace, key: &[u8]) -> bool {
    keyspace.has_ledger(Ledger::Locks) && (has_lock(keyspace, None) || has_lock(keyspace, Some(key)))
}

/// The keys that intents have locked, among those that `is_selected` accepts. All keys if an intent has locked the whole range.
pub(super) fn locked_by_intents(keyspace: &Keyspace, is_selected: impl Fn(&[u8]) -> bool) -> LockSet {
    if has_lock(keyspace, None) {
        return LockSet::All;
    }
    let keys = keyspace.ledger(Ledger::Locks).filter_map(|(name, _)| name.strip_prefix(b"k"));
    key_set(keys.filter(|key| is_selected(key)))
}

/// Whether an intent has a lock of this kind.
pub(super) fn has_intent(keyspace: &Keyspace, obstacle: &Obstacle) -> bool {
    keyspace.has_ledger(Ledger::Intents)
        && match obstacle {
            Obstacle::Key(key) => has_lock(keyspace, Some(key)),
            Obstacle::WholeRange => has_lock(keyspace, None),
            Obstacle::Any => true,
        }
}

fn is_stored(keyspace: &Keyspace, id: AttemptId) -> bool {
    keyspace.ledger_get(Ledger::Intents, &record_name(id)).is_some()
}

/// Those of a range's intents that were there when a request met one.
#[derive(Clone, Debug, Default)]
pub(super) struct Intents {
    indexed: BTreeMap<AttemptId, Indexed>,
    by_key: BTreeMap<Bytes, AttemptId>,
    whole_range: Option<AttemptId>,
    /// The indexed intents that a request has set out to remove. The request may have been rolled back.
    ending: Vec<AttemptId>,
}

#[derive(Clone, Debug)]
struct Indexed {
    /// The range that is asked about the intent. None if the record is damaged.
    parent: Option<RangeId>,
    locks: LockSet,
    since: Instant,
}

impl Intents {
    fn owner(&self, obstacle: &Obstacle) -> Option<AttemptId> {
        match obstacle {
            Obstacle::Key(key) => self.by_key.get(key).copied(),
            Obstacle::WholeRange => self.whole_range,
            Obstacle::Any => self.indexed.keys().next().copied(),
        }
    }

    /// Makes sure that the intent which is this obstacle, if there is one, is in the index.
    pub fn index(&mut self, obstacle: &Obstacle, keyspace: &Keyspace, now: Instant) {
        if !has_intent(keyspace, obstacle) || self.owner(obstacle).is_some_and(|id| is_stored(keyspace, id)) {
            return;
        }
        for (name, value) in keyspace.ledger(Ledger::Intents) {
            let Some(id) = AttemptId::from_name(name).filter(|id| !self.indexed.contains_key(id)) else { continue };
            let (parent, locks) = match StoredIntent::parse(&StoredIntent::upgrade(value)) {
                Some(intent) => (Some(intent.header.parent), intent.locks()),
                None => (None, LockSet::Keys(BTreeSet::new())),
            };
            match &locks {
                LockSet::Keys(keys) => self.by_key.extend(keys.iter().map(|key| (key.clone(), id))),
                LockSet::All => self.whole_range = Some(id),
            }
            self.indexed.insert(id, Indexed { parent, locks, since: now });
        }
    }

    pub fn note_ending(&mut self, id: AttemptId) {
        self.ending.extend(self.indexed.contains_key(&id).then_some(id));
    }

    /// Forgets the intents that have been removed, and wakes the next requests that wait for their keys.
    pub fn forget_ended(&mut self, keyspace: &Keyspace, lines: &mut Lines) {
        if !keyspace.has_ledger(Ledger::Intents) {
            self.ending.extend(self.indexed.keys());
        }
        for id in self.ending.drain(..).filter(|id| !is_stored(keyspace, *id)) {
            match self.indexed.remove(&id).map(|intent| intent.locks) {
                Some(LockSet::Keys(keys)) => {
                    for key in &keys {
                        if self.by_key.get(key) == Some(&id) {
                            self.by_key.remove(key);
                        }
                    }
                    lines.wake_keys(&keys);
                }
                Some(LockSet::All) => {
                    self.whole_range.take_if(|owner| *owner == id);
                    lines.wake(&Obstacle::WholeRange);
                    lines.wake(&Obstacle::Any);
                }
                None => {}
            }
        }
    }

    /// Whether an obstacle is an indexed intent whose transaction does not seem to advance.
    pub fn is_stuck(&self, obstacle: &Obstacle, ctx: &Context) -> bool {
        match self.owner(obstacle) {
            _ if *obstacle == Obstacle::Any => self.indexed.iter().any(|(id, intent)| !intent.advances(*id, ctx)),
            Some(id) => !self.indexed[&id].advances(id, ctx),
            // A damaged intent may have locked any key.
            None => self.indexed.values().any(|intent| intent.parent.is_none()),
        }
    }
}

impl Indexed {
    fn advances(&self, id: AttemptId, ctx: &Context) -> bool {
        let chain = ctx.shared.mesh.dictionary().and_then(|it| it.chains.get(usize::from(self.parent?.0)));
        let has_head = chain.and_then(|it| it.head()).is_some_and(|head| is_serving(head.node, head.incarnation, ctx));
        has_head && is_up(id, ctx) && ctx.instant() < self.since + MAX_AGE
    }
}
