//! A head's part in eviction: which of its keys may be evicted, and in which order. `store::eviction` decides how many.
//!
//! An eviction is an ordinary write of the head, like an expiry (guard G9 in docs/internals/protocol.md), so all replicas stay identical.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::memory::{Pool, candidate_count};
use crate::chain::execution::{Executor, RangeData};
use keyval_engine::keyspace::{Amount, Entry, Sample};
use keyval_replication::Replication;
use keyval_types::{Eviction, KeyspaceEvents, RangeId, Sequence};

/// The lowest bits of a rank are a hash of the key, so that a cutoff can divide the keys that the policy ranks equally.
const TIE_BITS: u32 = 16;
/// Idle times are below this many seconds.
const MAX_IDLE: u64 = (1 << 24) - 1;

/// A key that may be evicted.
pub(crate) struct Candidate<'a> {
    /// The lowest is evicted first. Ranks under one policy are comparable across nodes.
    pub rank: u64,
    /// The memory of the key and its value, including the elements of a large collection.
    pub bytes: usize,
    pub entry: Entry<'a>,
}

impl RangeData {
    /// About how much of a pool the range has.
    pub fn evictable(&self, pool: Pool, shared: &StoreContext) -> Amount {
        let keys = candidate_count(pool.policy, &self.keyspace);
        if keys == 0 || !shared.memory.policies().overlaps(pool, self.id) {
            return Amount::default();
        }
        Amount { keys, bytes: self.keyspace.bytes() / self.keyspace.len() * keys }
    }
}

impl Executor {
    /// Those of `count` neighbouring keys from `cursor` on that belong to a pool and are not locked. `salt` orders equal ranks.
    pub fn candidates(
        &mut self,
        range: RangeId,
        pool: Pool,
        (cursor, count): (u64, usize),
        salt: u64,
        ctx: &Context,
    ) -> Vec<Candidate<'_>> {
        self.ranges[range].keyspace.tick(ctx.instant().seconds());
        let keyspace = &self.ranges[range].keyspace;
        let policies = ctx.shared.memory.policies();
        let sample = match pool.policy.is_volatile() {
            true => keyspace.sample_expiring(cursor, count),
            false => keyspace.sample(cursor, count),
        };
        let has_locks = self.has_locks(range);
        let is_allowed = |entry: &Entry<'_>| {
            policies.contains(pool, range, entry) && !(has_locks && self.is_locked(range, entry.key()))
        };
        let allowed = sample.into_iter().filter(|key| is_allowed(&key.entry));
        allowed
            .map(|key| Candidate { rank: rank(pool.policy, &key, salt), bytes: key.bytes, entry: key.entry })
            .collect()
    }

    /// Deletes keys that were just sampled, as one write of this head. Returns its sequence number.
    pub fn evict(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        keys: Vec<Bytes>,
        ctx: &mut Context,
    ) -> Sequence {
        keys.iter().for_each(|key| ctx.shared.memory.count_evicted(range, key));
        self.delete_keys(replication, range, keys, (KeyspaceEvents::EVICTED, "evicted"), ctx);
        replication.applied().sequence
    }
}

fn rank(policy: Eviction, key: &Sample<'_>, salt: u64) -> u64 {
    let (idle, frequency) = (u64::from(key.idle).min(MAX_IDLE), u64::from(key.frequency));
    let order = match policy {
        Eviction::No | Eviction::Random | Eviction::EndingRandom => 0,
        // Idle time counts the ticks of a node's own clock, so a key that is idle for a second may have just been used. Among the
        // youngest keys, the frequency therefore comes first.
        Eviction::Idlest | Eviction::EndingIdlest => {
            ((MAX_IDLE - idle.max(1)) << 9) | (frequency << 1) | u64::from(idle == 0)
        }
        Eviction::Rarest | Eviction::EndingRarest => (frequency << 24) | (MAX_IDLE - idle),
        Eviction::EndingFirst => key.entry.expires_ms.unwrap_or(u64::MAX).min(u64::MAX >> TIE_BITS),
    };
    (order << TIE_BITS) | (XxHash3_64::oneshot_with_seed(salt, key.entry.key()) >> (u64::BITS - TIE_BITS))
}
