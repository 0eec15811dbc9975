//! Memory accounting: which nodes are full, when writes are refused, and how much must be evicted.
//!
//! A node holds replicas of ranges whose head is elsewhere, and a replica cannot refuse a write. So nodes report their memory use
//! in their heartbeats, and a range has room only if all its serving replicas do. Otherwise its head refuses commands that may need
//! memory, or evicts as much as is added (`memory.policy`). An eviction is an ordinary write of the head, like an expiry (guard G9
//! in docs/protocol.md), so all replicas stay identical.
//!
//! The bytes that a store's heads must evict are its *debt*: what was added to ranges since they ran out of room, minus what was removed. So
//! no node empties its own ranges because of writes at other heads. If a node exceeds its limit, because that was lowered or a range has
//! moved in, the heads of all affected ranges gradually evict their share of the excess.
//!
//! Keys and values count toward the limit, with the pages that hold them. Temporary memory does not: backlogs (at most an eighth of the
//! limit), copies and elements that are being freed, and connection buffers. `store::eviction` chooses the ranges to evict from, and
//! `heartbeat` spreads the memory reports.

use std::sync::Arc;

use crate::chain::pinned_memory::PinnedMemory;
use crate::chain::{Limits, StoreContext};
use keyval_engine::commands::errors;
use keyval_messages::client::Reply;
use keyval_messages::heartbeat::FullNodes;
use keyval_messages::ownership::Chain;
use keyval_types::{NodeId, RangeId};

/// The usage level of a node at its memory limit. Levels are in thousandths of the limit.
pub const FULL_LEVEL: u16 = 1_000;
/// A full node has room again once its memory use has dropped to this many thousandths of its limit.
const ROOM_LEVEL: u16 = 980;
/// A head refuses commands that need memory once the bytes still to be evicted exceed the store's memory use divided by this.
const MAX_DEBT_DIVISOR: usize = 4;
/// This many bytes may always await eviction (at most the memory limit divided by `MAX_DEBT_DIVISOR`). A nearly empty head would
/// otherwise refuse commands after one write.
const TOLERATED_DEBT: usize = 8 << 20;
/// Evicting fewer bytes than this can wait for the store's next step, so that writes can stay on the fast path.
const SMALL_DEBT: usize = 64 << 10;

/// A store's memory use, the bytes that it must evict (its *debt*), and which other nodes are full.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    /// Bytes of keys and values, with the pages that hold them.
    held: usize,
    /// The node's memory in pinned (single-range) databases, which is charged to all workers equally.
    pinned: PinnedMemory,
    /// Bytes that the heads of this store must evict.
    debt: usize,
    /// The part of `debt` for which the last search found no evictable keys.
    unpayable: usize,
    /// The other nodes that are full, with their memory use in thousandths of their limit.
    full: Arc<FullNodes>,
    /// Whether a significant amount must be evicted but no key is evictable, so that commands that need memory are refused.
    stuck: bool,
    /// The memory use last reported to other nodes, in thousandths of the limit.
    reported: u16,
    /// The numbers of expired and evicted keys.
    gone: RemovedKeys,
}

/// Monotonic counters of keys removed by expiry and eviction, for tests and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemovedKeys {
    /// Keys that expired.
    pub expired: u64,
    /// Keys that were evicted.
    pub evicted: u64,
}

impl Memory {
    /// The memory accounting of an empty store on worker number `worker` of `workers`.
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
    pub fn on_full(&mut self, mut full: Arc<FullNodes>, me: NodeId) {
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

    /// The most that one write can add to the bytes to evict: this store's excess over its limit, or unbounded if another node is full.
    fn max_new_debt(&self, limits: &Limits) -> usize {
        if self.full.is_empty() { self.charged().saturating_sub(limits.memory) } else { usize::MAX }
    }

    fn can_defer_eviction(&self, limits: &Limits) -> bool {
        limits.eviction.evicts() && !self.stuck && self.has_small_debt()
    }

    /// Whether so few bytes must be evicted that no command should be delayed for it.
    fn has_small_debt(&self) -> bool {
        self.debt < SMALL_DEBT.min(self.held / 256)
    }

    /// Whether bytes must be evicted for which no search has failed yet.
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
        let held = (self.charged() as u64).saturating_mul(FULL_LEVEL.into());
        u16::try_from(held / limits.memory.max(1) as u64).unwrap_or(u16::MAX)
    }

    /// This store's memory use in thousandths of its limit, if it has changed enough to be reported. A full store keeps reporting
    /// full until it has some headroom, so that the report does not flap.
    pub fn take_report(&mut self, limits: &Limits) -> Option<u16> {
        // Without a limit there is nothing to report, except once after a limit was lifted.
        if limits.memory == usize::MAX && self.reported == 0 {
            return None;
        }
        let (level, was) = (self.level(limits), self.reported >= FULL_LEVEL);
        let is = level >= FULL_LEVEL || was && level > ROOM_LEVEL;
        let level = if is { level.max(FULL_LEVEL) } else { level.min(FULL_LEVEL - 1) };
        (is != was || level.abs_diff(self.reported) >= FULL_LEVEL / 100).then(|| {
            self.reported = level;
            level
        })
    }

    /// The bytes of this worker's pinned (single-range) databases, if they have changed enough to be reported to the other workers.
    pub fn take_pinned_report(&mut self, limits: &Limits) -> Option<usize> {
        self.pinned.take_report(limits.memory)
    }

    /// Records the bytes of another worker's pinned (single-range) databases.
    pub fn set_pinned_bytes(&mut self, worker: usize, bytes: usize) {
        self.pinned.set(worker, bytes);
    }

    pub fn gone(&self) -> RemovedKeys {
        self.gone
    }

    #[inline]
    pub(super) fn count_expired(&mut self, keys: u64) {
        self.gone.expired += keys;
    }

    pub(super) fn count_evicted(&mut self, keys: u64) {
        self.gone.evicted += keys;
    }

    /// The bytes that the heads of this store must evict.
    pub(super) fn debt(&self) -> usize {
        self.debt
    }

    /// Whether a significant amount must be evicted but no key is evictable.
    pub fn is_stuck(&self) -> bool {
        self.stuck
    }

    /// Cancels all pending eviction, because no node is full any more.
    pub fn clear_debt(&mut self) {
        (self.debt, self.unpayable, self.stuck) = (0, 0, false);
    }

    /// Raises the bytes to evict to at least `bytes`, and allows a new search for evictable keys.
    pub fn raise_debt(&mut self, bytes: usize) {
        (self.debt, self.unpayable) = (self.debt.max(bytes), 0);
    }

    /// Records whether a search of all ranges has found evictable keys.
    pub fn finish_search(&mut self, has_evictable_keys: bool, limits: &Limits) {
        if !has_evictable_keys {
            // Under an `allkeys-*` policy, finding no key means that nothing which this store's heads added to full ranges is left.
            if !limits.eviction.is_volatile() {
                self.debt = 0;
            }
            self.unpayable = self.debt;
        }
        // A small amount to evict refuses no writes. Otherwise, under a `volatile-*` policy, a head could never accept the keys
        // with a TTL that it needs in order to evict.
        self.stuck = !has_evictable_keys && self.debt > 0 && !self.has_small_debt();
    }
}

/// One replica's part in its store's memory use.
#[derive(Clone, Debug, Default)]
pub(super) struct MemoryCharge {
    /// The size of the replica, as last counted.
    bytes: usize,
}

impl MemoryCharge {
    /// Records the replica's current size. At a head, growth while a replica is full adds to the bytes to evict, and shrinking subtracts.
    #[inline]
    pub fn update(&mut self, bytes: usize, is_head: bool, (range, chain): RangeRef<'_>, shared: &mut StoreContext) {
        let before = self.set(bytes, range, shared);
        if !is_head {
            return;
        }
        if bytes <= before {
            shared.memory.debt = shared.memory.debt.saturating_sub(before - bytes);
        } else if !shared.memory.has_room(&shared.limits) && fullest((range, chain), shared).0 >= FULL_LEVEL {
            shared.memory.debt += (bytes - before).min(shared.memory.max_new_debt(&shared.limits));
        }
    }

    /// Removes the replica from the store's memory use, before it is destroyed.
    pub fn release(&mut self, range: RangeId, shared: &mut StoreContext) {
        self.set(0, range, shared);
    }

    /// Updates the store's memory use with the replica's new size. Returns the previous size.
    #[inline]
    fn set(&mut self, bytes: usize, range: RangeId, shared: &mut StoreContext) -> usize {
        let before = std::mem::replace(&mut self.bytes, bytes);
        shared.memory.held = shared.memory.held + bytes - before;
        if shared.databases.is_pinned(range) {
            shared.memory.pinned.resize(before, bytes);
        }
        before
    }
}

/// A range and its chain. The chain is dereferenced only if some node is full.
type RangeRef<'a> = (RangeId, &'a Arc<Chain>);

/// The highest memory use among a range's serving replicas, in thousandths of the limit, and the node that has it.
pub(super) fn fullest((range, chain): RangeRef<'_>, shared: &StoreContext) -> (u16, NodeId) {
    let others =
        chain.serving().filter_map(|holder| Some((shared.memory.full.get(&holder.node)?.of(range), holder.node)));
    let own = (shared.memory.level(&shared.limits), shared.me);
    others.fold(own, Ord::max)
}

/// Whether memory allows a write to take the fast path, on which nothing is evicted.
#[inline]
pub(super) fn allows_direct_write(range: RangeRef<'_>, shared: &StoreContext) -> bool {
    let StoreContext { memory, limits, .. } = shared;
    memory.has_room(limits) || memory.can_defer_eviction(limits) || fullest(range, shared).0 < FULL_LEVEL
}

/// The error for a command that may need memory, if a replica of the range has none to spare.
#[inline]
pub(super) fn refuse_growth(range: RangeRef<'_>, shared: &StoreContext) -> Option<Reply> {
    let StoreContext { memory, limits, .. } = shared;
    if memory.has_room(limits) || !memory.refuses(limits) {
        return None;
    }
    let (level, node) = fullest(range, shared);
    (level >= FULL_LEVEL).then(|| errors::out_of_memory(&shared.mesh.name_of(node)))
}
