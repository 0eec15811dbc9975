//! Notes which keys of database 0 a transaction uses together, so that the commander can learn key groups.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::cross_range::LockSet;
use keyval_types::{Database, RangeId};

use super::draft::locks_of;
use super::layout::Layout;
use super::protocol::RangeStep;
use crate::commands::groups::Locator;
use crate::commands::{Args, Call, transaction};

const MAX_SAMPLED_KEYS: usize = 16;

/// The last places of a sample are kept for keys of further ranges.
const RESERVED_KEYS: usize = 4;

/// Only the first steps of a transaction are looked at, to bound the cost.
const MAX_OBSERVED_STEPS: usize = 256;

/// Keys of database 0 that were used together, and belong to several ranges.
#[derive(Debug, PartialEq, Eq)]
pub struct JoinedKeys {
    /// Up to 16 distinct keys.
    pub keys: Vec<Bytes>,
    /// The number of ranges that the keys belong to. The sources of moving keys do not count.
    pub ranges: u32,
}

impl JoinedKeys {
    /// Whether a command may be evidence. The multi-key commands of a cache are not, because a cache must stay spread.
    #[inline]
    pub fn may_come_from(call: Call<'_>) -> bool {
        let is_of_cache =
            || matches!(call.command.name, "mget" | "mset" | "msetnx" | "del" | "unlink" | "exists" | "touch");
        call.command.work.is_compound || !is_of_cache() && call.first_key().is_some()
    }

    /// The keys that a command of database 0 names, if they belong to several ranges.
    pub fn of(call: Call<'_>, map: Locator<'_>) -> Option<Self> {
        let mut witness = Witness::default();
        call.keys().take(MAX_OBSERVED_STEPS).for_each(|key| witness.add(key, map));
        witness.finish()
    }

    /// The same for the keys of database 0 that a command or an `EXEC` has used, unless the request is no evidence.
    pub fn of_request<'k>(request: Args<'_>, keys: impl Iterator<Item = &'k [u8]>, map: Locator<'_>) -> Option<Self> {
        let mut witness = Witness::of(request)?;
        keys.take(MAX_OBSERVED_STEPS).for_each(|key| witness.add(key, map));
        witness.finish()
    }
}

/// Collects the keys of one run of a transaction.
#[derive(Debug, Default)]
pub(super) struct Witness {
    keys: Vec<Bytes>,
    ranges: BTreeSet<RangeId>,
    steps: usize,
}

impl Witness {
    /// None for a request that has only the multi-key commands of a cache, which must stay spread, or commands without keys.
    pub fn of(request: Args<'_>) -> Option<Self> {
        let counts = |args: Args<'_>| Call::new(args).is_some_and(JoinedKeys::may_come_from);
        transaction::any_queued(request, counts).unwrap_or_else(|| counts(request)).then(Self::default)
    }

    pub fn observe(&mut self, steps: &[(RangeId, RangeStep)], layout: Layout<'_>) {
        let (map, room) = (layout.locator(Database::ZERO), MAX_OBSERVED_STEPS - self.steps);
        for (_, step) in steps.iter().filter(|(range, _)| layout.is_of_database_zero(*range)).take(room) {
            self.steps += 1;
            if let LockSet::Keys(keys) = locks_of(std::slice::from_ref(step)) {
                keys.iter().for_each(|key| self.add(key, map));
            }
        }
    }

    fn add(&mut self, key: &[u8], map: Locator<'_>) {
        let is_new_range = self.ranges.insert(map.range_of(key));
        let limit = if is_new_range { MAX_SAMPLED_KEYS } else { MAX_SAMPLED_KEYS - RESERVED_KEYS };
        if self.keys.len() < limit && !self.keys.iter().any(|known| known[..] == *key) {
            self.keys.push(Bytes::copy_from_slice(key));
        }
    }

    pub fn finish(self) -> Option<JoinedKeys> {
        (self.ranges.len() > 1).then_some(JoinedKeys { keys: self.keys, ranges: self.ranges.len() as u32 })
    }
}
