//! Prefetches the keys of upcoming commands in groups, so that their lookups hit the CPU cache.
//!
//! A key lookup is a handful of dependent memory reads, most of which miss the cache. The reads for different keys are independent, and a
//! processor overlaps misses that are issued close together. So each stage of the lookup runs for all keys before the next stage starts
//! (group prefetching, after Chen, Ailamaki, Gibbons and Mowry, 2004).

use crate::chain::{AccessKind, Archiving, RangeRef};
use crate::store::Store;
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::{Call, KeyMap};
use keyval_engine::keyspace::{Hint, KeyPrefetch};
use keyval_messages::chain::{ChainFrame, ChainMessage};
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
    touch: AccessKind,
    /// Whether the key's command may use the other ranges of the shard.
    pub(super) spans_shard: bool,
}

impl Default for KeyLocation {
    fn default() -> Self {
        Self { range: RangeId(u16::MAX), hint: Hint::default(), touch: AccessKind::Read, spans_shard: false }
    }
}

impl Store {
    /// Locates a key of database 0 for a read or a write. None if this store does not hold its range.
    #[inline(always)]
    pub fn locate(&self, key: &[u8], writes: bool) -> Option<KeyLocation> {
        self.locate_by(self.locator(Database::ZERO)?, key, writes)
    }

    /// Like [`Store::locate`], in any database.
    #[inline(always)]
    pub fn locate_with(&self, map: KeyMap, key: &[u8], writes: bool) -> Option<KeyLocation> {
        self.locate_by(self.locator_of(map), key, writes)
    }

    /// Like [`Store::locate_with`]. The locator must be this store's, because a direct call trusts the location.
    #[doc(hidden)]
    #[inline(always)]
    pub fn locate_by(&self, locator: Locator<'_>, key: &[u8], writes: bool) -> Option<KeyLocation> {
        self.locate_in(locator.range_of(key), key, writes)
    }

    #[inline(always)]
    pub(super) fn locate_in(&self, range: RangeId, key: &[u8], writes: bool) -> Option<KeyLocation> {
        let touch = match writes {
            false => AccessKind::Read,
            true if self.shared.mesh.factor() > 1 || self.limits.archiving != Archiving::Off => AccessKind::SharedWrite,
            true => AccessKind::Write,
        };
        self.replica(range)?.prefetch(touch);
        self.shared.commands_by_range.get(usize::from(range.0)).into_iter().for_each(prefetch::value);
        Some(KeyLocation { range, hint: Hint::of(key), touch, spans_shard: false })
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
        let shared =
            ways.iter().filter(|way| way.touch == AccessKind::SharedWrite).filter_map(|way| self.replica(way.range));
        shared.clone().for_each(RangeRef::prefetch_lists);
        KeyPrefetch::run(keys);
        shared.for_each(|replica| replica.replication.prefetch_end());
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
        for (way, RangeRequest { range, words, write, .. }) in ways.iter_mut().zip(requests) {
            *way = words.get(1).and_then(|key| self.locate_in(*range, key, *write)).unwrap_or_default();
        }
        self.prefetch(ways);
    }

    /// Prefetches the replicas and keys that the next [`PREFETCH_GROUP`] replication frames will touch.
    pub fn prefetch_frames(&self, frames: &[ChainFrame]) {
        if frames.len() < 2 {
            return;
        }
        let ways = &mut [KeyLocation::default(); PREFETCH_GROUP][..frames.len().min(PREFETCH_GROUP)];
        for (way, ChainFrame { range, message, .. }) in ways.iter_mut().zip(frames) {
            self.replica(*range).into_iter().for_each(|replica| replica.prefetch(AccessKind::SharedWrite));
            if let Some((range, key)) = first_key(*range, message) {
                *way = KeyLocation { range, hint: Hint::of(key), touch: AccessKind::SharedWrite, spans_shard: false };
            }
        }
        let acks = frames.iter().take(PREFETCH_GROUP).filter(|frame| matches!(frame.message, ChainMessage::Ack { .. }));
        acks.filter_map(|ack| self.replica(ack.range)).for_each(|replica| replica.replication.prefetch_dirty());
        self.prefetch(ways);
    }
}

/// The first key that a replication message for this shard writes, with its range.
fn first_key(shard: RangeId, message: &ChainMessage) -> Option<(RangeId, &[u8])> {
    let ChainMessage::Forward { previous, writes } = message else { return None };
    let (_, target, first) = writes.entries_after(*previous, shard).next()?;
    Some((target.range, first.changes().next()?.key()?))
}
