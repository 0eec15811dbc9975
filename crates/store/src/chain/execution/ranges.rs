//! The ranges of a shard replica, and which of them need attention.
//!
//! A shard may have a thousand ranges. A step looks only at those that were *touched*: their timer
//! has fired, or a write has given them keys to expire or elements to sweep.

use std::mem::offset_of;
use std::ops::{Deref, DerefMut};

use fixedbitset::FixedBitSet;
use keyval_engine::commands::Keyspaces;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::request::run_digest;
use keyval_types::{Instant, RangeId, prefetch};

use super::cross_range::RangeTimes;
use super::groups::Traffic;
use super::memory::Usage;
use super::sweep::Sweep;
use crate::chain::context::Context;
use keyval_replication::RangeMap;

/// The keys of one range, and what is derived from them. The field order is the memory layout.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub(crate) struct RangeData {
    pub(super) id: RangeId,
    /// Whether a long script has the keys on its own thread. `keyspace` is empty meanwhile.
    pub(super) is_lent: bool,
    pub(super) keyspace: Keyspace,
    /// The range's part in the store's memory use. Only writes use this field and those after it.
    pub(super) memory: Usage,
    /// The memory of the elements without a key, when the range was last charged to a limit.
    pub(super) orphan_bytes: usize,
    /// When the keys last changed, for reads across ranges.
    pub(super) times: RangeTimes,
    /// When the store's timer for this range fires: at the range's next deadline, or earlier.
    pub alarm: Option<Instant>,
    /// This range's next turn to delete expired keys, while it has some left over.
    pub(super) expiry_turn: Option<Instant>,
    /// The number of keys with a TTL when `expiry_turn` was set, or when keys were last deleted ahead of it.
    pub(super) ttl_key_count: usize,
    /// The progress of deleting the elements of deleted collections.
    pub(super) sweep: Sweep,
    pub(super) traffic: Traffic,
}

impl RangeData {
    pub fn new(id: RangeId, keyspace: Keyspace) -> Self {
        Self {
            id,
            is_lent: false,
            keyspace,
            memory: Usage::default(),
            orphan_bytes: 0,
            times: RangeTimes::default(),
            alarm: None,
            expiry_turn: None,
            ttl_key_count: 0,
            sweep: Sweep::default(),
            traffic: Traffic::default(),
        }
    }

    #[inline]
    pub fn id(&self) -> RangeId {
        self.id
    }

    /// The keys and values. Empty while they are lent.
    #[inline]
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Whether a long script has the keyspace on its own thread.
    #[inline]
    pub fn is_lent(&self) -> bool {
        self.is_lent
    }

    /// Takes the range out of this store's accounts, before it moves to another worker.
    pub fn leave_store(&mut self, ctx: &mut Context) {
        ctx.shared.alarms.cancel(self);
        ctx.shared.watches.forget(self.id);
        ctx.shared.indexes.reset(self.id);
        self.release_memory(ctx.shared);
        self.expiry_turn = None;
        self.sweep = Sweep::default();
    }

    /// Destroys the keys. Their memory is freed incrementally.
    pub fn free(mut self, ctx: &mut Context) {
        self.leave_store(ctx);
        ctx.shared.garbage.add_keyspace(self.keyspace);
    }

    /// Prefetches the fields that a read or a write needs into the CPU cache, without reading any.
    #[inline(always)]
    pub fn prefetch(&self, writes: bool) {
        match writes {
            false => prefetch::prefix(self, offset_of!(Self, memory)),
            true => prefetch::prefix(self, offset_of!(Self, ttl_key_count)),
        }
    }
}

/// The ranges of one replica.
#[derive(Clone, Debug)]
pub(super) struct Ranges(pub RangeMap<RangeData>);

impl Deref for Ranges {
    type Target = RangeMap<RangeData>;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Ranges {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Ranges {
    /// In ascending order.
    #[inline]
    pub fn all(&self) -> &[RangeData] {
        self.values()
    }

    /// A range and this many after it in the shard. None if there are fewer.
    pub fn run(&self, first: RangeId, following: u16) -> Option<&[RangeData]> {
        let start = self.position(first);
        self.all().get(start..=start + usize::from(following))
    }

    /// Whether a run has the ranges that its request was planned for.
    pub fn has_run(&self, first: RangeId, following: u16, digest: u32) -> bool {
        let start = self.position(first);
        let run = self.ranges().get(start..=start + usize::from(following));
        run.is_some_and(|run| run_digest(run.iter().copied()) == digest)
    }

    /// The number of keys in a run, and the number of those with an expiry. None if one of its ranges
    /// is absent or lent.
    pub fn count_keys(&self, first: RangeId, following: u16) -> Option<[usize; 2]> {
        let mut keys = 0;
        let mut expiring = 0;
        for data in self.run(first, following)? {
            // A lent keyspace is empty. Asking that first saves a cache line for each other range.
            if data.keyspace.is_empty() && data.is_lent {
                return None;
            }
            keys += data.keyspace.len();
            expiring += data.keyspace.expiring();
        }
        Some([keys, expiring])
    }
}

/// The ranges that the shard's next step must look at.
#[derive(Clone, Debug)]
pub(super) struct Touched {
    /// In the order in which they were touched.
    order: Vec<RangeId>,
    /// Indexed by range id.
    members: FixedBitSet,
}

impl Touched {
    pub fn new(ranges: &Ranges) -> Self {
        let last = ranges.ranges()[ranges.len() - 1];
        Self { order: Vec::new(), members: FixedBitSet::with_capacity(usize::from(last.0) + 1) }
    }

    #[inline]
    pub fn insert(&mut self, range: RangeId) {
        if !self.members.put(range.0.into()) {
            self.order.push(range);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Moves the ranges to `due`.
    pub fn take(&mut self, due: &mut Vec<RangeId>) {
        self.order.iter().for_each(|range| self.members.remove(range.0.into()));
        due.append(&mut self.order);
    }
}

impl Keyspaces for Ranges {
    #[inline]
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        &self[range].keyspace
    }

    #[inline]
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        &mut self[range].keyspace
    }
}
