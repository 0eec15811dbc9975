//! The locks of prepared transactions, which follow from the *intents* in the ledgers of a shard.
//!
//! A head adds and removes each intent in the step that writes or deletes its record. Any other
//! replica only notes which ledgers have changed, and reads those again if it serves a read. Every
//! replica reads all ledgers when an epoch begins, so a new head has all locks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_engine::commands::cross_range::{StoredIntent, record_name};
use keyval_engine::keyspace::Ledger;
use keyval_messages::cross_range::AttemptId;
use keyval_types::{Instant, RangeId};
use rustc_hash::FxHashMap;
use smallvec::{SmallVec, smallvec};

use super::claims::{Extent, HolderId, Lock};
use super::{is_serving, is_up};
use crate::chain::context::Context;
use crate::chain::execution::ranges::Ranges;

/// An intent counts as stuck at this age, even if all nodes that it depends on are up.
const MAX_AGE: Duration = Duration::from_secs(30);

/// The table of locked keys is freed when it is empty and has room for more than this.
const MAX_IDLE_CAPACITY: usize = 4_096;

#[derive(Clone, Debug, Default)]
pub(in crate::chain::execution) struct Intents {
    /// By the attempt, and the range that stores the record.
    stored: BTreeMap<HolderId, Intent>,
    /// How often `stored` has the lock on each key. Never iterated.
    keys: FxHashMap<Lock, u32>,
    /// Indexed by range id.
    counts: Vec<RangeCounts>,
    /// The ranges whose ledgers have changed since they were read. A head has none.
    stale: BTreeSet<RangeId>,
}

#[derive(Clone, Debug)]
pub(super) struct Intent {
    /// The range that is asked about the intent. None if the record is damaged.
    parent: Option<RangeId>,
    since: Instant,
    /// The ranges that have a share, in ascending order.
    pub ranges: SmallVec<[RangeId; 8]>,
    /// In ascending order.
    pub locks: SmallVec<[Lock; 4]>,
}

/// What all intents together have in one range.
#[derive(Clone, Copy, Debug, Default)]
struct RangeCounts {
    shares: u32,
    locks: u32,
    whole_range_locks: u32,
}

impl Intent {
    pub fn new(stored: &StoredIntent<'_>, since: Instant) -> Self {
        let mut locks: SmallVec<[Lock; 4]> = SmallVec::new();
        for share in &stored.shares {
            share.locked().for_each(|key| locks.push(Lock::of(share.range, key)));
        }
        locks.sort_unstable();
        let ranges = stored.shares.iter().map(|share| share.range).collect();
        Self { parent: Some(stored.home().header.parent), since, ranges, locks }
    }

    /// A damaged record may have locked any key of its range.
    fn load(home: RangeId, record: &[u8], since: Instant) -> Self {
        match StoredIntent::parse(home, &StoredIntent::upgrade(record)).filter(StoredIntent::is_intact) {
            Some(stored) => Self::new(&stored, since),
            None => Self { parent: None, since, ranges: smallvec![home], locks: smallvec![Lock::of(home, None)] },
        }
    }

    fn advances(&self, attempt: AttemptId, ctx: &Context) -> bool {
        let chain = ctx.shared.env.mesh.dictionary().and_then(|it| it.chains.get(usize::from(self.parent?.0)));
        let has_head = chain.and_then(|it| it.head()).is_some_and(|head| is_serving(head.node, head.incarnation, ctx));
        has_head && is_up(attempt, ctx) && ctx.instant() < self.since + MAX_AGE
    }
}

impl Intents {
    /// Whether the shard certainly has no intent.
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.stale.is_empty()
    }

    #[inline]
    fn counts(&self, range: RangeId) -> RangeCounts {
        debug_assert!(self.stale.is_empty(), "the locks are used before the changed ledgers were read");
        self.counts.get(usize::from(range.0)).copied().unwrap_or_default()
    }

    /// Whether an intent has a share in a range, with or without locks. Its end then writes there.
    pub fn has_share_in(&self, range: RangeId) -> bool {
        self.counts(range).shares > 0
    }

    /// Whether an intent has locked anything in a range.
    #[inline]
    pub fn has_locks_in(&self, range: RangeId) -> bool {
        self.counts(range).locks > 0
    }

    /// Whether an intent has locked a key, by itself or with its range.
    #[inline]
    pub fn has_locked(&self, range: RangeId, key: &[u8]) -> bool {
        let counts = self.counts(range);
        counts.locks > 0 && (counts.whole_range_locks > 0 || self.keys.contains_key(&Lock::of(range, Some(key))))
    }

    pub(super) fn has(&self, lock: Lock) -> bool {
        match lock.extent {
            Extent::Key(_) => self.keys.contains_key(&lock),
            Extent::WholeRange => self.counts(lock.range).whole_range_locks > 0,
            Extent::Any => self.has_locks_in(lock.range),
        }
    }

    /// Each intent with the ranges of its shares. The first of those stores the record.
    pub fn iter(&self) -> impl Iterator<Item = (AttemptId, &[RangeId])> {
        self.stored.iter().map(|(id, intent)| (id.attempt, &intent.ranges[..]))
    }

    /// An intent of an attempt that has a share in one of the selected ranges, and whether it is damaged.
    pub fn find(&self, attempt: AttemptId, is_selected: impl Fn(RangeId) -> bool) -> Option<(HolderId, bool)> {
        let later = self.stored.range(HolderId { attempt, range: RangeId(0) }..);
        let mut own = later.take_while(|(id, _)| id.attempt == attempt);
        let (id, intent) = own.find(|(_, intent)| intent.ranges.iter().any(|range| is_selected(*range)))?;
        Some((*id, intent.parent.is_none()))
    }

    pub(super) fn insert(&mut self, id: HolderId, intent: Intent) {
        let end = intent.ranges.iter().map(|range| usize::from(range.0) + 1).fold(self.counts.len(), usize::max);
        self.counts.resize(end, RangeCounts::default());
        intent.ranges.iter().for_each(|range| self.counts[usize::from(range.0)].shares += 1);
        for lock in &intent.locks {
            let counts = &mut self.counts[usize::from(lock.range.0)];
            counts.locks += 1;
            match lock.extent {
                Extent::Key(_) => *self.keys.entry(*lock).or_default() += 1,
                _ => counts.whole_range_locks += 1,
            }
        }
        let replaced = self.stored.insert(id, intent);
        assert!(replaced.is_none(), "{id:?} has prepared twice");
    }

    pub(super) fn remove(&mut self, id: HolderId) -> Intent {
        let intent = self.stored.remove(&id).expect("only a known intent ends");
        intent.ranges.iter().for_each(|range| self.counts[usize::from(range.0)].shares -= 1);
        for lock in &intent.locks {
            let counts = &mut self.counts[usize::from(lock.range.0)];
            counts.locks -= 1;
            match self.keys.remove(lock) {
                Some(1) => {}
                Some(count) => _ = self.keys.insert(*lock, count - 1),
                None => counts.whole_range_locks -= 1,
            }
        }
        if self.keys.is_empty() && self.keys.capacity() > MAX_IDLE_CAPACITY {
            self.keys = FxHashMap::default();
        }
        intent
    }

    /// Notes that the ledger of a range has changed, or may have.
    pub fn note_change(&mut self, range: RangeId) {
        self.stale.insert(range);
    }

    /// Reads the ledgers that have changed.
    pub fn refresh(&mut self, ranges: &Ranges, now: Instant) {
        if self.stale.is_empty() {
            return;
        }
        let stale = std::mem::take(&mut self.stale);
        let is_stored = |id: &HolderId| ranges[id.range].keyspace.ledger_get(Ledger::Intents, &record_name(id.attempt));
        let ended = self.stored.keys().filter(|id| stale.contains(&id.range) && is_stored(id).is_none());
        for id in ended.copied().collect::<Vec<_>>() {
            self.remove(id);
        }
        for range in stale {
            for (name, record) in ranges[range].keyspace.ledger(Ledger::Intents) {
                let id = AttemptId::from_name(name).map(|attempt| HolderId { attempt, range });
                if let Some(id) = id.filter(|id| !self.stored.contains_key(id)) {
                    self.insert(id, Intent::load(range, record, now));
                }
            }
        }
    }

    /// Reads all ledgers.
    pub fn reload(&mut self, ranges: &Ranges, now: Instant) {
        let stale = ranges.all().iter().filter(|data| data.keyspace.ledger_count() > 0).map(|data| data.id);
        *self = Self { stale: stale.collect(), ..Self::default() };
        self.refresh(ranges, now);
    }

    /// Whether an obstacle is an intent whose transaction does not seem to advance.
    pub(super) fn is_stuck(&self, obstacle: Lock, ctx: &Context) -> bool {
        self.stored.iter().any(|(id, intent)| {
            intent.ranges.binary_search(&obstacle.range).is_ok()
                && !intent.advances(id.attempt, ctx)
                && (obstacle.extent == Extent::Any || intent.locks.binary_search(&obstacle).is_ok())
        })
    }
}
