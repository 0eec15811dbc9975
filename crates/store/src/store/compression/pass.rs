//! The walk round a store's ranges, and what it has left uncompressed in each.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_dictionary::memory_rules::Scope;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::compression::{
    Compressor, Cursor, Encoder, Goal, Sizes, finish_retry, provisional_bytes, uncompressed_bytes,
};
use keyval_types::{Instant, RangeId};

use super::is_walked;
use super::survey::{Survey, Urgency};
use crate::chain::{ShardReplica, StoreContext};
use crate::store::replicas::Replicas;

/// The walk rests this long between two rounds. After one that has changed less than one part in so
/// many of the memory, it rests for a multiple of that round's time.
const MIN_REST: Duration = Duration::from_secs(1);
const MAX_REST: Duration = Duration::from_secs(300);
const FRUITLESS_DIVISOR: usize = 100;
const REST_FACTOR: u32 = 8;

/// Most rounds look only at what was written. After this pause and a multiple of its own time, a full
/// round also finds the compressed keys that are hot, or whose codebook is retired.
const FULL_ROUND_PAUSE: Duration = Duration::from_secs(10);

/// The values of loaded ranges, and those of an outgrown codebook, are tried again before anything is
/// evicted, and writes may wait for that. If it frees too little, a large node goes on at leisure after
/// about two seconds of work.
const MAX_FRUITLESS_RETRY_WORK: usize = 256 << 20;
const RETRY_WORK_PER_FREED_BYTE: usize = 64;

#[derive(Clone, Copy, Debug, Default)]
struct Visited {
    /// The uncompressed bytes that the last visit has seen and left for good. Any more are pending.
    left_bytes: usize,
    /// The generation of the encoder that has tried all values.
    generation: u32,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pass {
    /// Indexed by range.
    visited: Vec<Visited>,
    range: u16,
    /// The visit to that range, with its result so far.
    visit: Option<(Cursor, Visited)>,
    compressor: Compressor,
    /// The bytes of the hot keys that this round has left plain.
    hot_bytes: BTreeMap<Scope, usize>,
    changed_bytes: usize,
    /// The work on such retries that has not paid for itself.
    fruitless_retry_work: usize,
    began: Option<Instant>,
    rests_until: Instant,
    next_full_round: Instant,
}

impl Pass {
    pub fn is_resting(&self, now: Instant) -> bool {
        self.began.is_none() && now < self.rests_until
    }

    /// About how many bytes of a range the walk has yet to try.
    pub fn pending(&mut self, range: RangeId, keyspace: &Keyspace, shared: &StoreContext) -> usize {
        let bytes = uncompressed_bytes(keyspace);
        let left = self.left_bytes(range);
        *left = bytes.min(*left);
        let unseen = bytes - *left;
        if self.needs_retry(range, keyspace, shared) && self.are_retries_worth_waiting_for() {
            bytes + provisional_bytes(keyspace).unwrap_or(0)
        } else {
            unseen
        }
    }

    /// Whether only a codebook that knew too little of the database has tried a range's values.
    fn needs_retry(&self, range: RangeId, keyspace: &Keyspace, shared: &StoreContext) -> bool {
        let known = shared.encoders.get(shared.groups.database_of(range));
        let required = known.map_or(0, |known| known.required_generation);
        provisional_bytes(keyspace).is_some() || self.visited[usize::from(range.0)].generation < required
    }

    fn are_retries_worth_waiting_for(&self) -> bool {
        self.fruitless_retry_work < MAX_FRUITLESS_RETRY_WORK
    }

    pub fn left_bytes(&mut self, range: RangeId) -> &mut usize {
        let index = usize::from(range.0);
        if index >= self.visited.len() {
            self.visited.resize(index + 1, Visited::default());
        }
        &mut self.visited[index].left_bytes
    }

    /// Walks until the budget is spent or the round ends. Returns the work done.
    pub fn step(
        &mut self,
        now: Instant,
        budget: usize,
        survey: &Survey,
        replicas: &mut Replicas,
        shared: &mut StoreContext,
    ) -> usize {
        let began = *self.began.get_or_insert(now);
        self.compressor.seconds = now.seconds();
        self.compressor.spent = 0;
        self.compressor.budget = budget;
        let held = shared.memory.held();
        while usize::from(self.range) < self.visited.len() {
            let range = RangeId(self.range);
            self.compressor.room = survey.room(range, shared).saturating_sub(shared.memory.held().saturating_sub(held));
            match rewrite(range, replicas, shared, |keyspace, shared| self.visit(range, keyspace, survey, shared)) {
                Some(false) => return self.compressor.spent,
                Some(true) => {}
                None => *self.left_bytes(range) = 0,
            }
            self.visit = None;
            self.range += 1;
        }
        let is_fruitless = std::mem::take(&mut self.changed_bytes) < held / FRUITLESS_DIVISOR;
        let rest = if is_fruitless { now.since(began) * REST_FACTOR } else { MIN_REST };
        self.rests_until = now + rest.clamp(MIN_REST, MAX_REST);
        if began >= self.next_full_round {
            self.next_full_round = now + FULL_ROUND_PAUSE + (now.since(began) * REST_FACTOR).min(MAX_REST);
        }
        self.began = None;
        self.range = 0;
        self.hot_bytes.clear();
        self.compressor.spent
    }

    /// Returns whether the range is done.
    fn visit(&mut self, range: RangeId, keyspace: &mut Keyspace, survey: &Survey, shared: &StoreContext) -> bool {
        let goal = survey.goal(range, shared);
        let is_pressing = goal == Goal::AllButHot && self.pending(range, keyspace, shared) > 0;
        if survey.urgency() > Urgency::Relaxed && !is_pressing {
            return true;
        }
        let database = shared.groups.database_of(range);
        let known = shared.encoders.get(database);
        let encoder = match known {
            _ if goal == Goal::Nothing && Sizes::of(keyspace).stored == 0 => return true,
            Some(known) => &known.encoder,
            None if goal == Goal::Nothing => &Encoder::new(database, &[]),
            // The training is under way.
            None => return true,
        };
        let before = uncompressed_bytes(keyspace);
        let bytes_before = keyspace.bytes();
        let spent_before = self.compressor.spent;
        let may_retry = goal == Goal::Idle || goal != Goal::Nothing && self.are_retries_worth_waiting_for();
        let is_retry = may_retry && self.needs_retry(range, keyspace, shared);
        let visited = &mut self.visited[usize::from(range.0)];
        let generation = known.map_or(0, |known| known.generation);
        let (cursor, result) =
            self.visit.get_or_insert((Cursor::default(), Visited { left_bytes: before, generation }));
        let spent_hot_bytes = self.hot_bytes.entry(shared.memory.policies().scope_of(range)).or_default();
        let hot_bytes = survey.hot_bytes(range, shared).saturating_sub(*spent_hot_bytes);
        let compressor = &mut self.compressor;
        compressor.goal = goal;
        compressor.hot_bytes = hot_bytes;
        compressor.deferred_bytes = 0;
        compressor.retries = is_retry || goal == Goal::Idle && generation != visited.generation;
        let is_full_round = compressor.retries || self.began >= Some(self.next_full_round);
        compressor.skips_settled = goal == Goal::AllButHot && !is_retry || goal == Goal::Idle && !is_full_round;
        if !compressor.retries {
            result.generation = visited.generation;
        }
        let is_done = compressor.step(encoder, keyspace, cursor);
        let after = uncompressed_bytes(keyspace);
        *spent_hot_bytes += hot_bytes - compressor.hot_bytes;
        if is_retry {
            let earned = bytes_before.saturating_sub(keyspace.bytes()) * RETRY_WORK_PER_FREED_BYTE;
            let work = self.fruitless_retry_work + (compressor.spent - spent_before);
            self.fruitless_retry_work = work.saturating_sub(earned);
        }
        self.changed_bytes += before.abs_diff(after);
        result.left_bytes = match goal {
            Goal::Nothing => 0,
            _ => (result.left_bytes + after).saturating_sub(before + compressor.deferred_bytes),
        };
        if is_done {
            *visited = *result;
            if is_retry {
                finish_retry(keyspace);
            }
        }
        is_done
    }
}

/// Changes the form of a range's values, and counts its memory again. None if the walk leaves it out.
pub(super) fn rewrite<T>(
    range: RangeId,
    replicas: &mut Replicas,
    shared: &mut StoreContext,
    change: impl FnOnce(&mut Keyspace, &mut StoreContext) -> T,
) -> Option<T> {
    if !is_walked(replicas.range(range)?) {
        return None;
    }
    let ShardReplica { replication, executor, .. } = replicas.shard_mut(range)?;
    let data = executor.range_mut(range)?;
    let result = change(data.local_keyspace()?.1, shared);
    data.update_memory_use(replication, shared);
    Some(result)
}
