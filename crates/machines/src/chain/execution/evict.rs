//! A head's part in eviction: which of its keys may be evicted, and in which order. `store::eviction` decides how many.
//!
//! An eviction is an ordinary write of the head, like an expiry (guard G9 in docs/internals/protocol.md), so all replicas stay identical.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Execution;
use crate::chain::execution::memory::{Pool, candidate_count};
use crate::chain::replication::Replication;
use keyval_engine::keyspace::{Amount, Entry, Sample};
use keyval_types::{Eviction, KeyspaceEvents, Sequence};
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

impl Execution {
    /// About how much of a pool this head has. Nothing at another replica.
    pub fn evictable(&self, replication: &Replication, pool: Pool, shared: &StoreContext) -> Amount {
        let keys = candidate_count(pool.policy, &self.keyspace);
        if keys == 0 || !replication.is_head() || !shared.memory.policies().overlaps(pool, self.range) {
            return Amount::default();
        }
        Amount { keys, bytes: self.keyspace.bytes() / self.keyspace.len() * keys }
    }

    /// Those of `count` neighbouring keys from `cursor` on that belong to a pool and are not locked. `salt` orders equal ranks.
    pub fn candidates(
        &mut self,
        pool: Pool,
        (cursor, count): (u64, usize),
        salt: u64,
        ctx: &Context,
    ) -> Vec<Candidate<'_>> {
        self.keyspace.tick(ctx.instant().seconds());
        let policies = ctx.shared.memory.policies();
        let sample = match pool.policy.is_volatile() {
            true => self.keyspace.sample_expiring(cursor, count),
            false => self.keyspace.sample(cursor, count),
        };
        let has_locks = self.has_transactions();
        let is_allowed = |entry: &Entry<'_>| {
            policies.contains(pool, self.range, entry) && !(has_locks && self.is_locked(entry.key()))
        };
        let allowed = sample.into_iter().filter(|key| is_allowed(&key.entry));
        allowed
            .map(|key| Candidate { rank: rank(pool.policy, &key, salt), bytes: key.bytes, entry: key.entry })
            .collect()
    }

    /// Deletes keys that were just sampled, as one write of this head. Returns its sequence number.
    pub fn evict(&mut self, replication: &mut Replication, keys: Vec<Bytes>, ctx: &mut Context) -> Sequence {
        keys.iter().for_each(|key| ctx.shared.memory.count_evicted(self.range, key));
        self.delete_keys(replication, keys, (KeyspaceEvents::EVICTED, "evicted"), ctx);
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
