//! Divides the ranges of a command on all keys into *runs*, each of which takes one request.
//!
//! A run is sharded ranges that follow each other in their shard, so a command takes one request for
//! each shard, key group and pinned database. Below feature level 13 they must also be consecutive. A
//! head that no longer has a run as it was planned asks for a new plan.

use keyval_dictionary::Dictionary;
use keyval_engine::commands::groups::Locator;
use keyval_messages::request::{RangeRequest, run_digest};
use keyval_types::{RangeId, ShardId};

use super::fan_out::Reach;

/// Divides ranges into runs, by the shards of a dictionary. Without one, each range is a run.
#[derive(Clone, Copy, Debug)]
pub struct Runs<'a>(Option<&'a Dictionary>);

/// Some ranges that follow each other in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub first: RangeId,
    /// The number of ranges after the first.
    pub following: u16,
    /// See [`run_digest`].
    digest: u32,
}

impl<'a> Runs<'a> {
    /// Every range is a run of its own.
    pub const NONE: Self = Self(None);

    /// The runs by a dictionary. There are none while keys move, because each range then checks its own.
    pub fn of(dictionary: Option<&'a Dictionary>) -> Self {
        Self(dictionary.filter(|it| !it.groups().is_moving()))
    }

    /// Whether a run may have several ranges.
    pub fn are_possible(self) -> bool {
        self.0.is_some()
    }

    /// Whether some range has lost its keys to a damaged disk. It takes part in no transaction, but may be flushed.
    pub(crate) fn has_damage(self) -> bool {
        self.0.is_some_and(|dictionary| !dictionary.operations().damaged_ranges().is_empty())
    }

    /// The runs of a database, among the ranges within reach.
    pub(crate) fn of_database(self, locator: Locator<'_>, reach: Reach<'_>) -> Vec<Run> {
        let ids = locator.map().ids();
        let sharded = self.0.map_or(0, Dictionary::sharded_ranges) as u16;
        let is_sharded = ids.start == 0 && ids.end >= sharded;
        let whole_shards = if is_sharded { self.of_shards(reach) } else { None };
        let Some(mut runs) = whole_shards else {
            return self.divide(locator.ranges().filter(|range| reach.covers(*range)));
        };
        let groups = locator.groups().into_iter().flat_map(|table| table.groups()).map(|group| group.range);
        runs.extend(
            (sharded..ids.end).map(RangeId).chain(groups).filter(|range| reach.covers(*range)).map(Run::of_one),
        );
        runs
    }

    /// The longest runs of each shard's sharded ranges within reach. None if heads might not know such runs.
    fn of_shards(self, reach: Reach<'_>) -> Option<Vec<Run>> {
        let dictionary = self.0?;
        let sharded = dictionary.sharded_ranges();
        let mut runs = Vec::new();
        let mut left = sharded;
        for (id, _) in dictionary.shard_chains() {
            let shard = dictionary.shard_with(id);
            let ranges = &shard.ranges()[..shard.ranges().partition_point(|it| usize::from(it.0) < sharded)];
            if reach.is_mesh() {
                runs.push(Run::of(ranges));
            } else {
                runs.extend(ranges.split(|range| !reach.covers(*range)).filter(|run| !run.is_empty()).map(Run::of));
            }
            left -= ranges.len();
            if left == 0 {
                break;
            }
        }
        Some(runs)
    }

    /// The shard of a range, if a run may join it with others that are not consecutive.
    pub(crate) fn shard_of(self, range: RangeId) -> Option<ShardId> {
        let dictionary = self.0?;
        (usize::from(range.0) < dictionary.sharded_ranges()).then(|| dictionary.shard_of(range))
    }

    /// The longest runs of consecutive ranges that have these ranges in their order.
    pub(crate) fn divide(self, ranges: impl Iterator<Item = RangeId>) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        let sharded = self.0.map_or(0, Dictionary::sharded_ranges);
        let mut last_shard = None;
        ranges.for_each(|range| {
            let shard = self.0.filter(|_| usize::from(range.0) < sharded).map(|dictionary| dictionary.shard_of(range));
            let is_same_shard = shard.is_some() && shard == last_shard;
            match runs.last_mut() {
                Some(run) if is_same_shard && run.first.0 + run.following + 1 == range.0 => run.following += 1,
                _ => runs.push(Run::of_one(range)),
            }
            last_shard = shard;
        });
        runs
    }
}

impl Run {
    fn of_one(range: RangeId) -> Self {
        Self { first: range, following: 0, digest: 0 }
    }

    /// `ranges` must follow each other in their shard.
    pub fn of(ranges: &[RangeId]) -> Self {
        Self { first: ranges[0], following: ranges.len() as u16 - 1, digest: run_digest(ranges.iter().copied()) }
    }

    pub fn len(self) -> usize {
        usize::from(self.following) + 1
    }

    /// Makes a request for the first range cover the whole run.
    pub fn cover(self, request: RangeRequest) -> RangeRequest {
        debug_assert_eq!(request.range(), self.first);
        RangeRequest { following: self.following, run_digest: self.digest, ..request }
    }
}
