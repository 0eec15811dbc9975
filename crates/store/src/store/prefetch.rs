//! Prefetches the keys of upcoming commands in groups, so that their lookups hit the CPU cache.
//!
//! A key lookup is a handful of dependent memory reads, most of which miss the cache. The reads for different keys are independent, and a
//! processor overlaps misses that are issued close together. So each stage of the lookup runs for all keys before the next stage starts
//! (group prefetching, after Chen, Ailamaki, Gibbons and Mowry, 2004).

use crate::store::Store;
use keyval_engine::commands::Call;
use keyval_engine::commands::groups::Locator;
use keyval_engine::keyspace::{Hint, KeyPrefetch};
use keyval_messages::request::RangeRequest;
use keyval_types::{Database, RangeId, prefetch};
use smallvec::SmallVec;

/// The most keys that are prefetched together. A processor cannot overlap more cache misses than this.
pub const PREFETCH_GROUP: usize = 16;

/// The location of a key: its range, and a hint for the lookup there. The default matches no range.
#[derive(Clone, Copy, Debug)]
pub struct KeyLocation {
    pub(crate) range: RangeId,
    pub(super) hint: Hint,
    /// Whether the key's command may use the other ranges of the shard.
    pub(super) spans_shard: bool,
    /// For a command on all keys, the number of ranges after `range` that it covers too.
    pub(super) following: u16,
}

impl Default for KeyLocation {
    fn default() -> Self {
        Self { range: RangeId(u16::MAX), hint: Hint::default(), spans_shard: false, following: 0 }
    }
}

impl Store {
    /// Locates a key of database 0 for a read or a write. None if this store does not hold its range.
    #[inline(always)]
    pub fn locate(&self, key: &[u8], writes: bool) -> Option<KeyLocation> {
        self.locate_by(self.locator(Database::ZERO)?, key, writes)
    }

    /// Like [`Store::locate`], in any database. The locator must be this store's, because a direct call trusts the location.
    #[inline(always)]
    pub fn locate_by(&self, locator: Locator<'_>, key: &[u8], writes: bool) -> Option<KeyLocation> {
        self.locate_in(locator.range_of(key), key, writes)
    }

    #[inline(always)]
    pub(super) fn locate_in(&self, range: RangeId, key: &[u8], writes: bool) -> Option<KeyLocation> {
        self.replica(range)?.data.prefetch(writes);
        self.shared.commands_by_range.get(usize::from(range.0)).into_iter().for_each(prefetch::value);
        Some(KeyLocation { range, hint: Hint::of(key), spans_shard: false, following: 0 })
    }

    /// Prefetches up to [`PREFETCH_GROUP`] keys, and updates each hint with where its key was found. A single
    /// key has nothing to overlap with.
    pub fn prefetch(&self, ways: &mut [KeyLocation]) {
        if ways.len() < 2 {
            return;
        }
        let keys = &mut [None; PREFETCH_GROUP][..ways.len()];
        for (key, way) in keys.iter_mut().zip(&*ways) {
            *key = self.replica(way.range).map(|replica| KeyPrefetch::new(replica.keyspace(), way.hint));
        }
        KeyPrefetch::run(keys);
        for (way, key) in ways.iter_mut().zip(keys) {
            way.hint = key.map_or(way.hint, |key| key.hint());
        }
    }

    /// Prefetches the next few keys of a command on a shard, whose first key is in the range `home`.
    /// Each is in another range, so each lookup would miss the cache several times.
    pub(super) fn prefetch_keys(&self, call: Call<'_>, home: RangeId) {
        let locator = self.locator_of(self.shared.groups.key_map_of(home));
        let mut ways = SmallVec::<[KeyLocation; PREFETCH_GROUP]>::new();
        ways.extend(call.keys().skip(1).take(PREFETCH_GROUP).filter_map(|key| self.locate_by(locator, key, false)));
        self.prefetch(&mut ways);
    }

    /// Prefetches the first key of each of the next requests of a batch. A single request has nothing to overlap with.
    pub(super) fn prefetch_requests(&self, requests: &[RangeRequest]) {
        if requests.len() < 2 {
            return;
        }
        let ways = &mut [KeyLocation::default(); PREFETCH_GROUP][..requests.len().min(PREFETCH_GROUP)];
        for (way, request) in ways.iter_mut().zip(requests) {
            *way = request
                .words
                .get(1)
                .and_then(|key| self.locate_in(request.range(), key, request.write))
                .unwrap_or_default();
        }
        self.prefetch(ways);
    }
}
