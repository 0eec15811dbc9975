//! Turns the offers of a survey into rounds of eviction.
//!
//! Each policy gets a *cutoff*: the rank below which a sixteenth of its keys lie. The heads lose keys in proportion to how many they
//! have below it. Keys are counted and not bytes, so a key's size has no bearing on its fate, and a random policy is uniform.

use std::collections::BTreeMap;

use keyval_types::Eviction;

use super::protocol::{Bucket, Head, Offer};
use super::random::Random;

/// One in this many keys lies below the cutoff. A head looks at about as many keys for each that it evicts.
const CUTOFF_DIVISOR: usize = 16;
/// A round takes at most one in this many of the keys below the cutoff, so that the rest stay easy to find.
const ROUND_DIVISOR: usize = 4;
const MAX_ROUND_KEYS: usize = 8_192;
/// A round is divided into about this many lots, which bounds its messages in a large mesh.
const LOTS: usize = 16;
/// A plan is renewed after this many rounds, so that an unlucky estimate does not last.
const MAX_ROUNDS: usize = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    pools: Vec<PoolPlan>,
    rounds: usize,
}

#[derive(Clone, Debug)]
struct PoolPlan {
    policy: Eviction,
    cutoff: u64,
    /// The mean size of the keys below the cutoff. At least 1.
    key_bytes: usize,
    /// The memory of all keys with this policy.
    bytes: usize,
    /// How many keys below the cutoff each head has left.
    shares: BTreeMap<Head, usize>,
    /// The sum of `shares` before the first round.
    planned: usize,
}

/// How many keys of one policy each head is to evict.
#[derive(Clone, Debug)]
pub(super) struct Round {
    pub policy: Eviction,
    pub cutoff: u64,
    /// The expected size of a victim.
    pub key_bytes: usize,
    pub shares: Vec<(Head, usize)>,
}

impl Plan {
    pub fn new(offers: &BTreeMap<Head, Vec<Offer>>) -> Self {
        let policies = Eviction::ALL.into_iter().map(|(_, policy)| policy).filter(|policy| policy.evicts());
        Self { pools: policies.filter_map(|policy| PoolPlan::new(policy, offers)).collect(), rounds: 0 }
    }

    /// Whether the survey has found no key.
    pub fn is_empty(&self) -> bool {
        self.pools.is_empty()
    }

    /// Whether a new survey is needed. The rest of this plan can be used meanwhile.
    pub fn is_running_out(&self) -> bool {
        let is_half_used = |pool: &PoolPlan| pool.available(&|_| true) <= pool.planned / 2;
        self.is_empty() || self.rounds >= MAX_ROUNDS || self.pools.iter().any(is_half_used)
    }

    /// Drops the shares of the heads that pass a filter.
    pub fn remove(&mut self, is_removed: impl Fn(Eviction, Head) -> bool) {
        for PoolPlan { policy, shares, .. } in &mut self.pools {
            shares.retain(|head, _| !is_removed(*policy, *head));
        }
    }

    /// A round that frees up to about `bytes` at the heads that are free. Its policy is drawn so that, over many rounds, the policies
    /// give up memory in proportion to what they hold.
    pub fn draw(&mut self, bytes: usize, is_free: impl Fn(Head) -> bool, random: &mut Random) -> Option<Round> {
        let mut choices = Vec::new();
        let mut total = 0.0;
        for (index, pool) in self.pools.iter().enumerate() {
            let most = pool.available(&is_free).div_ceil(ROUND_DIVISOR).min(MAX_ROUND_KEYS);
            let keys = bytes.div_ceil(pool.key_bytes).min(most);
            if keys > 0 {
                total += pool.bytes.max(1) as f64 / (keys as f64 * pool.key_bytes as f64);
                choices.push((total, index, keys));
            }
        }
        let drawn = random.fraction() * total;
        let (_, index, keys) = choices.into_iter().find(|(until, ..)| drawn < *until)?;
        self.rounds += 1;
        Some(self.pools[index].divide(keys, &is_free, random))
    }
}

impl PoolPlan {
    fn new(policy: Eviction, offers: &BTreeMap<Head, Vec<Offer>>) -> Option<Self> {
        let (mut buckets, mut bytes): (Vec<(Head, Bucket)>, usize) = (Vec::new(), 0);
        for (head, offer) in
            offers.iter().filter_map(|(head, all)| Some((*head, all.iter().find(|it| it.policy == policy)?)))
        {
            bytes = bytes.saturating_add(offer.bytes);
            buckets.extend(offer.buckets.iter().map(|bucket| (head, *bucket)));
        }
        buckets.sort_by_key(|(_, bucket)| bucket.rank);
        let wanted =
            buckets.iter().map(|(_, bucket)| bucket.keys).fold(0, usize::saturating_add).div_ceil(CUTOFF_DIVISOR);
        let mut plan = Self { policy, cutoff: 0, key_bytes: 0, bytes, shares: BTreeMap::new(), planned: 0 };
        let mut bytes_below: usize = 0;
        for (head, bucket) in buckets {
            if plan.planned >= wanted {
                break;
            }
            // Capped, so that no figure from a peer can make the sums overflow.
            let keys = bucket.keys.min(wanted);
            *plan.shares.entry(head).or_default() += keys;
            (plan.cutoff, plan.planned) = (bucket.rank, plan.planned + keys);
            bytes_below = bytes_below.saturating_add(bucket.bytes);
        }
        plan.key_bytes = bytes_below.checked_div(plan.planned)?.max(1);
        Some(plan)
    }

    fn available(&self, is_free: &impl Fn(Head) -> bool) -> usize {
        self.shares.iter().filter(|(head, _)| is_free(**head)).map(|(_, keys)| keys).sum()
    }

    /// Divides about `keys` keys among the free heads by systematic sampling: each gets whole lots, and on average its exact share.
    fn divide(&mut self, keys: usize, is_free: &impl Fn(Head) -> bool, random: &mut Random) -> Round {
        let fraction = keys as f64 / self.available(is_free) as f64;
        let (mut carry, mut shares) = (random.fraction(), Vec::new());
        for (head, left) in self.shares.iter_mut().filter(|(head, _)| is_free(**head)) {
            let lot = (keys / LOTS).min(*left / ROUND_DIVISOR).max(1);
            carry += fraction * *left as f64 / lot as f64;
            let share = (carry as usize * lot).min(*left);
            carry = carry.fract();
            *left -= share;
            shares.extend((share > 0).then_some((*head, share)));
        }
        Round { policy: self.policy, cutoff: self.cutoff, key_bytes: self.key_bytes, shares }
    }
}
