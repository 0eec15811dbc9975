//! What a request needs from the locks of a shard, how old it is, and what can be in its way.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use keyval_messages::cross_range::{AttemptId, LockSet};
use keyval_types::{NodeId, RangeId};
use twox_hash::XxHash3_64;

use super::TransactionCounters;

/// An attempt in one range. A coordinator locks and releases each range by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HolderId {
    pub attempt: AttemptId,
    pub range: RangeId,
}

/// Something that can be held, reserved or waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Lock {
    pub range: RangeId,
    pub extent: Extent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Extent {
    /// The keys with this hash. A collision only makes two keys share a lock.
    Key(u64),
    WholeRange,
    /// Never claimed. Every lock in the range comes with it, so a claim of the whole range waits for it.
    Any,
}

impl Lock {
    /// The lock on a key, or with None on a whole range.
    #[inline]
    pub fn of(range: RangeId, key: Option<&[u8]>) -> Self {
        Self { range, extent: key.map_or(Extent::WholeRange, |key| Extent::Key(XxHash3_64::oneshot(key))) }
    }

    pub fn any_in(range: RangeId) -> Self {
        Self { range, extent: Extent::Any }
    }

    /// The locks that nobody else may have if this one is to be taken.
    pub fn obstacles(self) -> impl Iterator<Item = Self> {
        let (wide, own) = match self.extent {
            Extent::Key(_) => (Self::of(self.range, None), Some(self)),
            Extent::WholeRange | Extent::Any => (Self::any_in(self.range), None),
        };
        std::iter::once(wide).chain(own)
    }

    /// The obstacles that this lock is to others.
    pub fn implied(self) -> [Self; 2] {
        [self, Self::any_in(self.range)]
    }
}

/// Why a request has to wait.
#[derive(Clone, Debug)]
pub(crate) struct Conflict {
    pub rank: Rank,
    pub claim: Claim,
    /// One of the things in the request's way. The others are looked at once this one is gone.
    pub(super) obstacle: Lock,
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

/// The keys that a request needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claim {
    pub(super) locks: BTreeSet<Lock>,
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

impl Claim {
    pub fn new(access: Access) -> Self {
        Self { locks: BTreeSet::new(), access }
    }

    /// The claim of some keys of a range. None stands for all of them.
    pub fn of<'k>(range: RangeId, keys: impl IntoIterator<Item = Option<&'k [u8]>>, access: Access) -> Self {
        Self { locks: keys.into_iter().map(|key| Lock::of(range, key)).collect(), access }
    }

    pub fn of_attempt(id: HolderId, keys: &LockSet) -> Self {
        match keys {
            LockSet::Keys(keys) => Self::of(id.range, keys.iter().map(|key| Some(&key[..])), Access::Lock(id)),
            LockSet::All => Self::of(id.range, [None], Access::Lock(id)),
        }
    }

    /// Adds a key, or with None a whole range.
    pub fn add(&mut self, range: RangeId, key: Option<&[u8]>) {
        self.locks.insert(Lock::of(range, key));
    }

    /// Adds what an earlier claim of the same command has.
    pub fn include(&mut self, earlier: &Self) {
        if earlier.access == Access::Write {
            self.access = Access::Write;
        }
        self.locks.extend(&earlier.locks);
    }

    pub(super) fn obstacles(&self) -> impl Iterator<Item = Lock> {
        self.locks.iter().copied().flat_map(Lock::obstacles)
    }

    pub(super) fn implied(&self) -> impl Iterator<Item = Lock> {
        self.locks.iter().copied().flat_map(Lock::implied)
    }
}

impl Access {
    pub(super) fn holder(self) -> Option<HolderId> {
        if let Self::Lock(id) = self { Some(id) } else { None }
    }
}

/// Any number of values under each key, oldest first. The None before them is only searched for.
#[derive(Clone, Debug)]
pub(super) struct ByAge<K, V>(BTreeSet<(K, Option<(Rank, V)>)>);

impl<K, V> Default for ByAge<K, V> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<K: Copy + Ord, V: Copy + Ord> ByAge<K, V> {
    pub fn insert(&mut self, key: K, entry: (Rank, V)) {
        self.0.insert((key, Some(entry)));
    }

    /// Returns whether the entry was the oldest under its key.
    pub fn remove(&mut self, key: K, entry: (Rank, V)) -> bool {
        let was_oldest = self.oldest(key) == Some(entry);
        self.0.remove(&(key, Some(entry)));
        was_oldest
    }

    pub fn get(&self, key: K) -> impl Iterator<Item = (Rank, V)> {
        self.0.range((key, None)..).map_while(move |(other, entry)| entry.filter(|_| *other == key))
    }

    #[inline]
    pub fn oldest(&self, key: K) -> Option<(Rank, V)> {
        if self.0.is_empty() { None } else { self.get(key).next() }
    }
}
