//! Memory accounting: which nodes are full, when writes are refused, and how much must be evicted.
//!
//! A node holds replicas of ranges whose head is elsewhere, and a replica cannot refuse a write. So nodes report their memory use in their
//! heartbeats, and a range has room only if all its serving replicas do. Otherwise its head refuses commands that may need memory, or evicts
//! as much as is added (`memory.policy`). An eviction is an ordinary write of the head, like an expiry (G9), so all replicas stay identical.
//!
//! The bytes that a store's heads must evict are its *debt*: what was added to ranges since they ran out of room, minus what was removed. So
//! no node empties its own ranges because of writes at other heads. If a node exceeds its limit, because that was lowered or a range has
//! moved in, the heads of all affected ranges gradually evict their share of the excess.
//!
//! Keys and values count toward the limit, with the pages that hold them. Temporary memory does not: backlogs (at most an eighth of the
//! limit), copies and elements that are being freed, and connection buffers. `store::eviction` chooses the ranges to evict from, and
//! `heartbeat` spreads the memory reports.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;

use crate::chain::pinned_memory::PinnedMemory;
use crate::chain::{Context, Limits, RangeReplica, StoreContext};
use keyval_engine::commands::errors;
use keyval_engine::keyspace::{PLACE_BITS, Sample};
use keyval_messages::client::Reply;
use keyval_messages::heartbeat::Full;
use keyval_types::{Eviction, KeyspaceEvents, NodeId};

/// The usage level of a node at its memory limit. Levels are in thousandths of the limit.
pub const FULL: u16 = 1_000;
/// A full node has room again once its level has dropped to this.
const ROOM_LEVEL: u16 = 980;
/// An excess below this level is too small to correct.
const MIN_EXCESS_LEVEL: u16 = FULL + FULL / 100;
/// Under a `volatile-*` policy, another full node counts as at least this far over its limit. Heads with evictable keys then keep evicting
/// until that node has room, which a head without such keys could neither free nor accept writes for.
const MIN_VOLATILE_EXCESS: u16 = FULL / 100;

/// A head refuses growth when its debt exceeds its memory use divided by this, because eviction is not keeping up.
const MAX_DEBT_DIVISOR: usize = 4;
/// A debt is tolerated up to this size, or that fraction of the limit if less. A nearly empty head would otherwise refuse after one write.
const TOLERATED_DEBT: usize = 8 << 20;
/// A debt below this many bytes waits for the next step, so that direct writes need no step of their own.
const SMALL_DEBT: usize = 64 << 10;

/// A store's memory use and eviction debt, and which other nodes are full.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    /// Bytes of keys and values, with the pages that hold them.
    held: usize,
    /// The part of the node's memory that pinned ranges take.
    pub pinned: PinnedMemory,
    /// Bytes that the heads of this store must evict.
    pub debt: usize,
    /// The part of the debt for which the last search found no evictable keys.
    pub unpayable: usize,
    /// The other nodes that are full, with their usage levels.
    full: Arc<Full>,
    /// The debt is significant and no key is evictable, so commands that need memory are refused.
    pub stuck: bool,
    /// The usage level last reported to other nodes.
    reported: u16,
    pub gone: Gone,
}

/// Monotonic counters of keys removed by expiry and eviction, for tests and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gone {
    /// Keys that expired.
    pub expired: u64,
    /// Keys that were evicted.
    pub evicted: u64,
}

impl Memory {
    /// The memory of one of a node's workers.
    pub fn of_worker(worker: usize, workers: usize) -> Self {
        Self { pinned: PinnedMemory::new(worker, workers), ..Self::default() }
    }

    /// The bytes that count toward [`Limits::memory`].
    #[inline]
    fn charged(&self) -> usize {
        self.pinned.charged(self.held)
    }

    /// Bytes of keys and values, with the pages that hold them.
    pub fn held(&self) -> usize {
        self.held
    }

    /// Records which nodes are full. This node's own entry is ignored, because the store has a fresher figure.
    pub fn on_full(&mut self, mut full: Arc<Full>, me: NodeId) {
        if full.contains_key(&me) {
            Arc::make_mut(&mut full).remove(&me);
        }
        self.full = full;
    }

    /// Whether no node is known to be full, in which case no range needs to check its replicas.
    #[inline]
    pub fn has_room(&self, limits: &Limits) -> bool {
        self.charged() < limits.memory && self.full.is_empty()
    }

    /// The most debt that one write can add, however large it is.
    fn max_new_debt(&self, limits: &Limits) -> usize {
        if self.full.is_empty() { self.charged().saturating_sub(limits.memory) } else { usize::MAX }
    }

    fn can_defer_eviction(&self, limits: &Limits) -> bool {
        limits.eviction.evicts() && !self.stuck && self.has_small_debt()
    }

    /// Whether the debt is too small to delay any command for.
    pub fn has_small_debt(&self) -> bool {
        self.debt < SMALL_DEBT.min(self.held / 256)
    }

    /// Whether there is debt for which evictable keys may exist.
    pub fn has_payable_debt(&self) -> bool {
        self.debt > self.unpayable
    }

    /// Whether commands that need memory are refused on a full range, because eviction is off, impossible or too slow.
    fn refuses(&self, limits: &Limits) -> bool {
        let most = (self.held / MAX_DEBT_DIVISOR).max(TOLERATED_DEBT.min(limits.memory / MAX_DEBT_DIVISOR));
        !limits.eviction.evicts() || self.stuck || self.debt > most
    }

    /// This store's memory use, in thousandths of its limit.
    fn level(&self, limits: &Limits) -> u16 {
        let held = (self.charged() as u64).saturating_mul(FULL.into());
        u16::try_from(held / limits.memory.max(1) as u64).unwrap_or(u16::MAX)
    }

    /// This store's usage level, if it has changed enough to be reported. A full store keeps reporting full until it has some headroom,
    /// so that the report does not flap.
    pub fn take_report(&mut self, limits: &Limits) -> Option<u16> {
        // A store that was full must still report that its limit was lifted.
        if limits.memory == usize::MAX && self.reported == 0 {
            return None;
        }
        let (level, was) = (self.level(limits), self.reported >= FULL);
        let is = level >= FULL || was && level > ROOM_LEVEL;
        let level = if is { level.max(FULL) } else { level.min(FULL - 1) };
        (is != was || level.abs_diff(self.reported) >= FULL / 100).then(|| {
            self.reported = level;
            level
        })
    }
}

impl RangeReplica {
    /// Updates the store's memory use and debt with this replica's current size. A copy loaded from the archive that is not in its chain
    /// counts as empty: it will soon be dropped or used, and no key should be evicted for it.
    pub fn update_memory_use(&mut self, shared: &mut StoreContext) {
        if self.is_lent() {
            return;
        }
        let now = if self.is_from_archive && self.role.is_none() { 0 } else { self.keyspace.bytes() };
        let before = self.set_counted_bytes(now, shared);
        if !self.is_head() {
            return;
        }
        if now <= before {
            shared.memory.debt = shared.memory.debt.saturating_sub(before - now);
        } else if !shared.memory.has_room(&shared.limits) && self.fullest(shared).0 >= FULL {
            shared.memory.debt += (now - before).min(shared.memory.max_new_debt(&shared.limits));
        }
    }

    /// Removes this replica from the store's memory use, before it is destroyed.
    pub(super) fn release_memory_use(&mut self, shared: &mut StoreContext) {
        self.set_counted_bytes(0, shared);
    }

    /// Returns the previous size.
    #[inline]
    fn set_counted_bytes(&mut self, counted_bytes: usize, shared: &mut StoreContext) -> usize {
        let before = std::mem::replace(&mut self.counted_bytes, counted_bytes);
        shared.memory.held = shared.memory.held + counted_bytes - before;
        if shared.is_pinned(self.range) {
            shared.memory.pinned.resize(before, counted_bytes);
        }
        before
    }

    /// Whether a write may run outside a step of the store, where nothing is evicted.
    #[inline]
    pub(super) fn may_write_directly(&self, ctx: &Context) -> bool {
        let StoreContext { memory, limits, .. } = &*ctx.shared;
        memory.has_room(limits) || memory.can_defer_eviction(limits) || self.fullest(ctx.shared).0 < FULL
    }

    /// The highest usage level among the serving replicas, and the node that has it.
    fn fullest(&self, shared: &StoreContext) -> (u16, NodeId) {
        let others = self
            .chain
            .serving()
            .filter_map(|holder| Some((shared.memory.full.get(&holder.node)?.of(self.range), holder.node)));
        let own = (shared.memory.level(&shared.limits), shared.me);
        others.fold(own, Ord::max)
    }

    /// The error for a command that may need memory, if a replica of the range has none to spare.
    #[inline]
    pub(super) fn refuse_growth(&self, ctx: &Context) -> Option<Reply> {
        let StoreContext { memory, limits, .. } = &*ctx.shared;
        if memory.has_room(limits) || !memory.refuses(limits) {
            return None;
        }
        let (level, node) = self.fullest(ctx.shared);
        (level >= FULL).then(|| errors::out_of_memory(&ctx.shared.name_of(node)))
    }

    /// The bytes that this head could evict, and those that it must evict even without new writes. None if it need not or cannot evict.
    pub fn evictable_bytes(&self, shared: &StoreContext) -> Option<(usize, usize)> {
        if !self.is_head() || !self.handover.accepts_writes() || self.keyspace.is_empty() {
            return None;
        }
        let (level, node) = self.fullest(shared);
        let all = self.keyspace.bytes();
        let (may, least) = match shared.limits.eviction.spares_lasting() {
            true => (
                all * self.keyspace.expiring() / self.keyspace.len(),
                if node == shared.me { 0 } else { MIN_VOLATILE_EXCESS },
            ),
            false => (all, 0),
        };
        let excess = usize::from(if level >= MIN_EXCESS_LEVEL { level - FULL } else { least });
        // The excess is capped at what is evictable here. Other heads must evict the rest.
        (level >= FULL && may > 0).then(|| (may, (all * excess / usize::from(level)).min(may)))
    }

    /// Samples up to `count` eviction candidates, starting at a position given by `random`. Empty if this head cannot write now.
    pub fn sample(&mut self, random: u64, count: usize, ctx: &Context) -> Vec<(EvictionRank, Sample<'_>)> {
        if !self.is_head() || self.keyspace.is_empty() || !self.accepts_writes(ctx) {
            return Vec::new();
        }
        self.keyspace.tick(ctx.instant().seconds());
        let (policy, place) = (ctx.shared.limits.eviction, random >> (u64::BITS - PLACE_BITS));
        let sample = match policy.spares_lasting() {
            true => self.keyspace.sample_ending(place, count),
            false => self.keyspace.sample(place, count),
        };
        sample
            .into_iter()
            .filter(|key| !self.is_locked(key.entry.key()))
            .map(|key| (eviction_rank(policy, &key), key))
            .collect()
    }

    /// About how many keys of this range must be evicted to pay the debt.
    pub fn keys_to_evict(&self, shared: &StoreContext) -> usize {
        shared.memory.debt.div_ceil((self.keyspace.bytes() / self.keyspace.len().max(1)).max(1))
    }

    /// Deletes keys that were just sampled, as a write of this head.
    pub fn evict(&mut self, keys: Vec<Bytes>, ctx: &mut Context) {
        ctx.shared.memory.gone.evicted += keys.len() as u64;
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
