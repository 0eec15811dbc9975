//! The locks of prepared transactions (*intents*), which are records in the ledger of their range.
//!
//! A lock's record does not name its transaction. So once a request waits for one, the intents of
//! its range are decoded and indexed by key. That tells which requests to wake when an intent is
//! removed, and whether it is worth waiting for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::cross_range::{StoredIntent, has_lock, record_name};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::cross_range::{AttemptId, LockSet};
use keyval_types::{Instant, RangeId};

use super::claims::{Extent, HolderId, Obstacle, key_set};
use super::lines::Lines;
use super::{is_serving, is_up};
use crate::chain::context::Context;
use crate::chain::execution::ranges::Ranges;

/// An intent counts as stuck this long after it was indexed, even if all nodes that it depends on are up.
const MAX_AGE: Duration = Duration::from_secs(30);

/// The keys that intents have locked, among those that `is_selected` accepts. All keys if an intent has locked the whole range.
pub(in crate::chain::execution) fn locked_by_intents(
    keyspace: &Keyspace,
    is_selected: impl Fn(&[u8]) -> bool,
) -> LockSet {
    if has_lock(keyspace, None) {
        return LockSet::All;
    }
    let keys = keyspace.ledger(Ledger::Locks).filter_map(|(name, _)| name.strip_prefix(b"k"));
    key_set(keys.filter(|key| is_selected(key)))
}

/// Whether an intent has a lock of this kind.
pub(super) fn has_intent(ranges: &Ranges, obstacle: &Obstacle) -> bool {
    let data = &ranges[obstacle.range];
    data.has_intents()
        && match &obstacle.extent {
            Extent::Key(key) => has_lock(&data.keyspace, Some(key)),
            Extent::WholeRange => has_lock(&data.keyspace, None),
            Extent::Any => true,
        }
}

fn is_stored(keyspace: &Keyspace, attempt: AttemptId) -> bool {
    keyspace.ledger_get(Ledger::Intents, &record_name(attempt)).is_some()
}

/// Those of a shard's intents that were there when a request met one in their range.
#[derive(Clone, Debug, Default)]
pub(super) struct Intents {
    /// No entry is empty.
    by_range: BTreeMap<RangeId, RangeIntents>,
    /// The indexed intents that a request has set out to remove. The request may have been rolled back.
    ending: Vec<HolderId>,
}

#[derive(Clone, Debug, Default)]
struct RangeIntents {
    indexed: BTreeMap<AttemptId, Indexed>,
    by_key: BTreeMap<Bytes, AttemptId>,
    whole_range: Option<AttemptId>,
}

#[derive(Clone, Debug)]
struct Indexed {
    /// The range that is asked about the intent. None if the record is damaged.
    parent: Option<RangeId>,
    locks: LockSet,
    since: Instant,
}

impl Intents {
    /// Makes sure that the intent which is this obstacle, if there is one, is in the index.
    pub fn index(&mut self, obstacle: &Obstacle, ranges: &Ranges, now: Instant) {
        if !has_intent(ranges, obstacle) {
            return;
        }
        let keyspace = &ranges[obstacle.range].keyspace;
        let intents = self.by_range.entry(obstacle.range).or_default();
        if intents.owner(&obstacle.extent).is_some_and(|attempt| is_stored(keyspace, attempt)) {
            return;
        }
        for (name, value) in keyspace.ledger(Ledger::Intents) {
            let Some(attempt) = AttemptId::from_name(name).filter(|it| !intents.indexed.contains_key(it)) else {
                continue;
            };
            let (parent, locks) = match StoredIntent::parse(&StoredIntent::upgrade(value)) {
                Some(intent) => (Some(intent.header.parent), intent.locks()),
                None => (None, LockSet::Keys(BTreeSet::new())),
            };
            match &locks {
                LockSet::Keys(keys) => intents.by_key.extend(keys.iter().map(|key| (key.clone(), attempt))),
                LockSet::All => intents.whole_range = Some(attempt),
            }
            intents.indexed.insert(attempt, Indexed { parent, locks, since: now });
        }
    }

    pub fn note_ending(&mut self, id: HolderId) {
        if self.by_range.get(&id.range).is_some_and(|intents| intents.indexed.contains_key(&id.attempt)) {
            self.ending.push(id);
        }
    }

    /// Forgets the intents that have been removed, and wakes the next requests that wait for their keys.
    pub fn forget_ended(&mut self, ranges: &Ranges, lines: &mut Lines) {
        for HolderId { attempt, range } in self.ending.drain(..) {
            let Some(intents) = self.by_range.get_mut(&range) else { continue };
            if is_stored(&ranges[range].keyspace, attempt) {
                continue;
            }
            match intents.indexed.remove(&attempt).map(|intent| intent.locks) {
                Some(LockSet::Keys(keys)) => {
                    for key in &keys {
                        if intents.by_key.get(key) == Some(&attempt) {
                            intents.by_key.remove(key);
                        }
                    }
                    lines.wake_keys(range, &keys);
                }
                Some(LockSet::All) => {
                    intents.whole_range.take_if(|owner| *owner == attempt);
                    lines.wake(range, Extent::WholeRange);
                    lines.wake(range, Extent::Any);
                }
                None => {}
            }
            if intents.indexed.is_empty() {
                self.by_range.remove(&range);
            }
        }
    }

    /// Whether an obstacle is an indexed intent whose transaction does not seem to advance.
    pub fn is_stuck(&self, obstacle: &Obstacle, ctx: &Context) -> bool {
        let Some(intents) = self.by_range.get(&obstacle.range) else { return false };
        if obstacle.extent == Extent::Any {
            return intents.indexed.iter().any(|(attempt, intent)| !intent.advances(*attempt, ctx));
        }
        match intents.owner(&obstacle.extent) {
            Some(attempt) => !intents.indexed[&attempt].advances(attempt, ctx),
            // A damaged intent may have locked any key.
            None => intents.indexed.values().any(|intent| intent.parent.is_none()),
        }
    }
}

impl RangeIntents {
    fn owner(&self, extent: &Extent) -> Option<AttemptId> {
        match extent {
            Extent::Key(key) => self.by_key.get(key).copied(),
            Extent::WholeRange => self.whole_range,
            Extent::Any => self.indexed.keys().next().copied(),
        }
    }
}

impl Indexed {
    fn advances(&self, attempt: AttemptId, ctx: &Context) -> bool {
        let chain = ctx.shared.mesh.dictionary().and_then(|it| it.chains.get(usize::from(self.parent?.0)));
        let has_head = chain.and_then(|it| it.head()).is_some_and(|head| is_serving(head.node, head.incarnation, ctx));
        has_head && is_up(attempt, ctx) && ctx.instant() < self.since + MAX_AGE
    }
}
