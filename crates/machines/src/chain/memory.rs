//! Who has no room for more, and what gives way.
//!
//! A node holds copies of ranges that others head, and a follower can refuse nothing. So nodes say in their beacons how full they
//! are, and a range has room only if all who serve it have. Where one has not, its head refuses what may need more memory, or
//! deletes as much as is added (`memory.policy`). A deletion is a write of the head like any other, as that of a key whose time
//! has come (G9): so all copies stay the same.
//!
//! What a head has to make room for is its *debt*: what was added to ranges without room since they had none, less what went. So no
//! node empties its own ranges for what others write. What is held beyond a bound, because it was lowered or a range has moved
//! in, all heads of the ranges concerned give back bit by bit, each its part.
//!
//! Keys and values count, with the pages that hold them. What is kept beside them for a while does not, for it is no key's: recent
//! writes for members that were away (an eighth of the bound at most), copies and elements that are being freed, buffers of connections.
//! Not here: which ranges give way (`store::relief`), and how fullness travels (`heartbeat`).

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;

use crate::chain::pinned_memory::PinnedMemory;
use crate::chain::{Around, Context, Limits, RangeReplica};
use keyval_engine::commands::errors;
use keyval_engine::keyspace::{PLACE_BITS, Sample};
use keyval_messages::client::Reply;
use keyval_messages::heartbeat::Full;
use keyval_types::{Eviction, KeyspaceEvents, NodeId};

/// All that a node may hold: fullness is told in thousandths of it.
pub const FULL: u16 = 1_000;
/// Who was full has room again when it holds no more than this.
const ROOM: u16 = 980;
/// So little beyond a bound is not worth a correction.
const NEAR: u16 = FULL + FULL / 100;
/// Where only keys with an end give way, another node that is full counts as so far beyond its bound, at least. So heads that have such keys
/// go on until it has room again: one that has none could neither make any, nor take what would let it.
const SHORT: u16 = FULL / 100;

/// A head that owes more than this part of what it holds takes nothing more: what gives way does not keep up.
const DEEP: usize = 4;
/// Unless that is less than this, and than the same part of its bound: a head that holds next to nothing would owe too much after one write.
const SHALLOW: usize = 8 << 20;
/// Debt of so many bytes waits for the next step, so that writes need none of their own.
const SLACK: usize = 64 << 10;

/// What a store holds, and who is full.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    /// Bytes of keys and values, with the pages that hold them.
    held: usize,
    /// The part of the node's memory that pinned ranges take.
    pub pinned: PinnedMemory,
    /// Bytes that the heads here have to make room for.
    pub debt: usize,
    /// For so much of that nothing could give way when it was last looked for.
    pub unpayable: usize,
    /// The other nodes that are full, and how full.
    full: Arc<Full>,
    /// More than a little has to give way, and nothing may: growth is refused.
    pub stuck: bool,
    /// As last told to others.
    told: u16,
    pub gone: Gone,
}

/// Keys that went by themselves, for tests and metrics. Both only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gone {
    /// Their time had come.
    pub expired: u64,
    /// They made room for others.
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

    /// Nodes have become full, or are so no more. How full this one is, its store knows better.
    pub fn on_full(&mut self, mut full: Arc<Full>, me: NodeId) {
        if full.contains_key(&me) {
            Arc::make_mut(&mut full).remove(&me);
        }
        self.full = full;
    }

    /// Whether nobody is known to be full: then nothing else has to be asked.
    #[inline]
    pub fn has_room(&self, limits: &Limits) -> bool {
        self.charged() < limits.memory && self.full.is_empty()
    }

    /// The most that has to go for a write, however large it is.
    fn beyond(&self, limits: &Limits) -> usize {
        if self.full.is_empty() { self.charged().saturating_sub(limits.memory) } else { usize::MAX }
    }

    fn is_easy(&self, limits: &Limits) -> bool {
        limits.eviction.evicts() && !self.stuck && self.owes_little()
    }

    /// Whether the debt is too small to hold anybody up for.
    pub fn owes_little(&self) -> bool {
        self.debt < SLACK.min(self.held / 256)
    }

    /// Whether there is debt for which something may be found.
    pub fn has_to_pay(&self) -> bool {
        self.debt > self.unpayable
    }

    /// Whether what may need more is refused where somebody is full: nothing gives way, or not fast enough.
    fn refuses(&self, limits: &Limits) -> bool {
        let most = (self.held / DEEP).max(SHALLOW.min(limits.memory / DEEP));
        !limits.eviction.evicts() || self.stuck || self.debt > most
    }

    /// How full this store is, in thousandths.
    fn level(&self, limits: &Limits) -> u16 {
        let held = (self.charged() as u64).saturating_mul(FULL.into());
        u16::try_from(held / limits.memory.max(1) as u64).unwrap_or(u16::MAX)
    }

    /// How full this store is, when others have to hear of it anew. Who was full says so until it has some room again, or it
    /// would say the one and the other by turns.
    pub fn news(&mut self, limits: &Limits) -> Option<u16> {
        // A store that was full must still report that its limit was lifted.
        if limits.memory == usize::MAX && self.told == 0 {
            return None;
        }
        let (level, was) = (self.level(limits), self.told >= FULL);
        let is = level >= FULL || was && level > ROOM;
        let level = if is { level.max(FULL) } else { level.min(FULL - 1) };
        (is != was || level.abs_diff(self.told) >= FULL / 100).then(|| {
            self.told = level;
            level
        })
    }
}

impl RangeReplica {
    /// Counts what the copy takes by now. One of an earlier life, that no chain wants yet, is soon given up or asked for: no key has to
    /// give way to it.
    pub fn weigh(&mut self, around: &mut Around) {
        if self.is_lent() {
            return;
        }
        let now = if self.is_recalled && self.role.is_none() { 0 } else { self.keyspace.bytes() };
        let before = self.set_weight(now, around);
        if !self.heads() {
            return;
        }
        if now <= before {
            around.memory.debt = around.memory.debt.saturating_sub(before - now);
        } else if !around.memory.has_room(&around.limits) && self.fullest(around).0 >= FULL {
            around.memory.debt += (now - before).min(around.memory.beyond(&around.limits));
        }
    }

    /// The copy is about to be given up.
    pub(super) fn weigh_nothing(&mut self, around: &mut Around) {
        self.set_weight(0, around);
    }

    /// Returns the previous weight.
    #[inline]
    fn set_weight(&mut self, weight: usize, around: &mut Around) -> usize {
        let before = std::mem::replace(&mut self.weight, weight);
        around.memory.held = around.memory.held + weight - before;
        if around.is_pinned(self.range) {
            around.memory.pinned.resize(before, weight);
        }
        before
    }

    /// Whether a write may run outside a step of the store, where nothing is evicted.
    #[inline]
    pub(super) fn takes_more(&self, ctx: &Context) -> bool {
        let Around { memory, limits, .. } = &*ctx.around;
        memory.has_room(limits) || memory.is_easy(limits) || self.fullest(ctx.around).0 < FULL
    }

    /// Who is the fullest of those who serve this range, and how full.
    fn fullest(&self, around: &Around) -> (u16, NodeId) {
        let others = self
            .chain
            .serving()
            .filter_map(|holder| Some((around.memory.full.get(&holder.node)?.of(self.range), holder.node)));
        let own = (around.memory.level(&around.limits), around.me);
        others.fold(own, Ord::max)
    }

    /// The error for a command that may need memory, if a replica of the range has none to spare.
    #[inline]
    pub(super) fn refuse_growth(&self, ctx: &Context) -> Option<Reply> {
        let Around { memory, limits, .. } = &*ctx.around;
        if memory.has_room(limits) || !memory.refuses(limits) {
            return None;
        }
        let (level, node) = self.fullest(ctx.around);
        (level >= FULL).then(|| errors::out_of_memory(&ctx.around.name_of(node)))
    }

    /// How much this head can give way, and how much of it has to go whoever writes: none if it needs not, or cannot.
    pub fn may_give_way(&self, around: &Around) -> Option<(usize, usize)> {
        if !self.heads() || !self.parking.numbers() || self.keyspace.is_empty() {
            return None;
        }
        let (level, node) = self.fullest(around);
        let all = self.keyspace.bytes();
        let (may, least) = match around.limits.eviction.spares_lasting() {
            true => (all * self.keyspace.expiring() / self.keyspace.len(), if node == around.me { 0 } else { SHORT }),
            false => (all, 0),
        };
        let excess = usize::from(if level >= NEAR { level - FULL } else { least });
        // No more than may go: others have to give the rest.
        (level >= FULL && may > 0).then(|| (may, (all * excess / usize::from(level)).min(may)))
    }

    /// Looks at keys that may give way, so many at most, from a place that `chance` names: none if this head cannot delete any now.
    pub fn sample(&mut self, chance: u64, count: usize, ctx: &Context) -> Vec<(Turn, Sample<'_>)> {
        if !self.heads() || self.keyspace.is_empty() || !self.numbers(ctx) {
            return Vec::new();
        }
        self.keyspace.tick(ctx.instant().seconds());
        let (policy, place) = (ctx.around.limits.eviction, chance >> (u64::BITS - PLACE_BITS));
        let sample = match policy.spares_lasting() {
            true => self.keyspace.sample_ending(place, count),
            false => self.keyspace.sample(place, count),
        };
        sample.into_iter().filter(|key| !self.is_locked(key.entry.key())).map(|key| (turn(policy, &key), key)).collect()
    }

    /// About how many keys of this range would make up for the debt.
    pub fn keys_owed(&self, around: &Around) -> usize {
        around.memory.debt.div_ceil((self.keyspace.bytes() / self.keyspace.len().max(1)).max(1))
    }

    /// Deletes keys that were just sampled, as a write of this head.
    pub fn evict(&mut self, keys: Vec<Bytes>, ctx: &mut Context) {
        ctx.around.memory.gone.evicted += keys.len() as u64;
        self.delete_keys(keys, (KeyspaceEvents::EVICTED, "evicted"), ctx);
    }
}

/// Whose turn it is to go: the lowest first.
pub(crate) type Turn = (u64, Reverse<u32>, u8);

fn turn(policy: Eviction, key: &Sample<'_>) -> Turn {
    match policy {
        Eviction::No | Eviction::Random | Eviction::EndingRandom => (0, Reverse(0), 0),
        Eviction::Idlest | Eviction::EndingIdlest => (0, Reverse(key.idle), key.frequency),
        Eviction::Rarest | Eviction::EndingRarest => (key.frequency.into(), Reverse(key.idle), 0),
        Eviction::EndingFirst => (key.entry.expires_ms.unwrap_or(u64::MAX), Reverse(key.idle), 0),
    }
}
