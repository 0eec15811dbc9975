//! What a request needs from the locks of a shard, how old it is, and what can be in its way.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::cross_range::{AttemptId, LockSet};
use keyval_types::{NodeId, RangeId};

use super::TransactionCounters;

/// An attempt in one range. A coordinator locks, prepares and releases each range by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HolderId {
    pub attempt: AttemptId,
    pub range: RangeId,
}

/// The locks, intents and reservations of one range that a request can wait for. If they block a
/// request, they also block every younger one with the same kind of [`Access`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Obstacle {
    pub range: RangeId,
    pub extent: Extent,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Extent {
    /// Those that name this key.
    Key(Bytes),
    /// Those that cover the whole range.
    WholeRange,
    /// All of them, for a request that needs the whole range.
    Any,
}

/// Why a request has to wait.
#[derive(Clone, Debug)]
pub(crate) struct Conflict {
    pub rank: Rank,
    pub claim: Claim,
    /// One of the things in the request's way. The others are looked at once this one is gone.
    pub(super) obstacle: Obstacle,
}

/// The age of a request. The lower rank is older.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    priority: u64,
    node: NodeId,
    worker: u64,
    /// Reversed, so that a restarted transaction can take over the locks of its own earlier attempts.
    attempt: Reverse<u64>,
}

/// The keys that a request needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claim {
    pub(super) keys: BTreeMap<RangeId, LockSet>,
    pub(super) access: Access,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Access {
    #[default]
    Read,
    Write,
    /// An attempt wants to lock the keys, which are in the holder's range.
    Lock(HolderId),
}

impl Rank {
    pub fn of_attempt(id: AttemptId, priority: u64) -> Self {
        Self { priority, node: id.node, worker: id.worker, attempt: Reverse(id.serial) }
    }

    /// The rank of a command outside cross-range transactions: younger than every transaction seen so far, and older than those
    /// that start after their coordinator has learnt this store's clock.
    pub fn of_command(counters: &mut TransactionCounters) -> Self {
        counters.serial += 1;
        Self { priority: counters.clock, node: NodeId(u64::MAX), worker: counters.serial, attempt: Reverse(0) }
    }
}

impl Claim {
    pub fn new(access: Access) -> Self {
        Self { keys: BTreeMap::new(), access }
    }

    pub fn of_range(range: RangeId, keys: LockSet, access: Access) -> Self {
        Self { keys: BTreeMap::from([(range, keys)]), access }
    }

    /// Adds a key, or with None a whole range.
    pub fn add(&mut self, range: RangeId, key: Option<&[u8]>) {
        let claimed = self.keys.entry(range).or_insert_with(|| LockSet::Keys(BTreeSet::new()));
        match (claimed, key) {
            (LockSet::Keys(keys), Some(key)) => _ = keys.insert(Bytes::copy_from_slice(key)),
            (claimed, None) => *claimed = LockSet::All,
            (LockSet::All, Some(_)) => {}
        }
    }

    /// Adds what an earlier claim of the same command has.
    pub fn include(&mut self, earlier: &Self) {
        if earlier.access == Access::Write {
            self.access = Access::Write;
        }
        for (range, keys) in &earlier.keys {
            match keys {
                LockSet::Keys(keys) => keys.iter().for_each(|key| self.add(*range, Some(key))),
                LockSet::All => self.add(*range, None),
            }
        }
    }

    /// Everything that could be in the way of this claim.
    pub(super) fn obstacles(&self) -> impl Iterator<Item = Obstacle> {
        self.expand(|keys| match keys {
            LockSet::Keys(keys) => (!keys.is_empty()).then_some(Extent::WholeRange).into_iter(),
            LockSet::All => Some(Extent::Any).into_iter(),
        })
    }

    /// The obstacles that a reservation of this claim is part of.
    pub(super) fn reservations(&self) -> impl Iterator<Item = Obstacle> {
        self.expand(|keys| (*keys == LockSet::All).then_some(Extent::WholeRange).into_iter().chain([Extent::Any]))
    }

    /// For each range: the extents that `wide` gives, and then each claimed key.
    fn expand<I: Iterator<Item = Extent>>(&self, wide: fn(&LockSet) -> I) -> impl Iterator<Item = Obstacle> {
        self.keys.iter().flat_map(move |(range, keys)| {
            let named = if let LockSet::Keys(keys) = keys { Some(keys) } else { None };
            let extents = wide(keys).chain(named.into_iter().flatten().cloned().map(Extent::Key));
            extents.map(|extent| Obstacle { range: *range, extent })
        })
    }
}

impl Access {
    pub(super) fn holder(self) -> Option<HolderId> {
        if let Self::Lock(id) = self { Some(id) } else { None }
    }
}

pub(in crate::chain::execution) fn key_set<'k>(keys: impl Iterator<Item = &'k [u8]>) -> LockSet {
    LockSet::Keys(keys.map(Bytes::copy_from_slice).collect())
}
