//! A head's part in eviction: how much it can evict, and which of its keys the policy prefers.
//!
//! `memory` decides how much must be evicted, and `store::eviction` chooses among the ranges.

use std::cmp::Reverse;

use bytes::Bytes;

use crate::chain::{Context, FULL_LEVEL, RangeReplica, StoreContext, memory};
use keyval_engine::keyspace::{CURSOR_BITS, Sample};
use keyval_types::{Eviction, KeyspaceEvents};

/// The memory use (in thousandths of the limit) from which a head evicts even without new writes. A smaller excess is tolerated.
const MIN_EXCESS_LEVEL: u16 = FULL_LEVEL + FULL_LEVEL / 100;
/// Under a `volatile-*` policy, another full node counts as at least this many thousandths over its limit. Heads that have keys
/// with a TTL then keep evicting until that node has room. A head without such keys depends on that: it cannot evict, and refuses
/// writes meanwhile.
const MIN_VOLATILE_EXCESS: u16 = FULL_LEVEL / 100;

impl RangeReplica {
    /// The bytes that this head could evict, and those that it must evict even without new writes. None if it need not or cannot evict.
    pub fn evictable_bytes(&self, shared: &StoreContext) -> Option<(usize, usize)> {
        if !self.is_head() || !self.handover.accepts_writes() || self.keyspace.is_empty() {
            return None;
        }
        let (level, node) = memory::fullest((self.range, &self.chain), shared);
        let all = self.keyspace.bytes();
        let (may, least) = match shared.limits.eviction.is_volatile() {
            true => (
                all * self.keyspace.expiring() / self.keyspace.len(),
                if node == shared.me { 0 } else { MIN_VOLATILE_EXCESS },
            ),
            false => (all, 0),
        };
        let excess = usize::from(if level >= MIN_EXCESS_LEVEL { level - FULL_LEVEL } else { least });
        // The excess is capped at what is evictable here. Other heads must evict the rest.
        (level >= FULL_LEVEL && may > 0).then(|| (may, (all * excess / usize::from(level)).min(may)))
    }

    /// Samples up to `count` eviction candidates, starting at a position given by `random`. Empty if this head cannot write now.
    pub fn sample(&mut self, random: u64, count: usize, ctx: &Context) -> Vec<(EvictionRank, Sample<'_>)> {
        if !self.is_head() || self.keyspace.is_empty() || !self.accepts_writes(ctx) {
            return Vec::new();
        }
        self.keyspace.tick(ctx.instant().seconds());
        let (policy, place) = (ctx.shared.limits.eviction, random >> (u64::BITS - CURSOR_BITS));
        let sample = match policy.is_volatile() {
            true => self.keyspace.sample_expiring(place, count),
            false => self.keyspace.sample(place, count),
        };
        sample
            .into_iter()
            .filter(|key| !self.is_locked(key.entry.key()))
            .map(|key| (eviction_rank(policy, &key), key))
            .collect()
    }

    /// About how many keys of this range must be evicted to free the bytes that the store has to evict.
    pub fn keys_to_evict(&self, shared: &StoreContext) -> usize {
        shared.memory.debt().div_ceil((self.keyspace.bytes() / self.keyspace.len().max(1)).max(1))
    }

    /// Deletes keys that were just sampled, as a write of this head.
    pub fn evict(&mut self, keys: Vec<Bytes>, ctx: &mut Context) {
        ctx.shared.memory.count_evicted(keys.len() as u64);
        self.delete_keys(keys, (KeyspaceEvents::EVICTED, "evicted"), ctx);
    }
}

/// The eviction order of a key. The lowest is evicted first.
pub(crate) type EvictionRank = (u64, Reverse<u32>, u8);

fn eviction_rank(policy: Eviction, key: &Sample<'_>) -> EvictionRank {
    match policy {
        Eviction::No | Eviction::Random | Eviction::EndingRandom => (0, Reverse(0), 0),
        Eviction::Idlest | Eviction::EndingIdlest => (0, Reverse(key.idle), key.frequency),
        Eviction::Rarest | Eviction::EndingRarest => (key.frequency.into(), Reverse(key.idle), 0),
        Eviction::EndingFirst => (key.entry.expires_ms.unwrap_or(u64::MAX), Reverse(key.idle), 0),
    }
}
