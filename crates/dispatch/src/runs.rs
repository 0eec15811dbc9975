//! Divides the ranges of a command on all keys into *runs*, each of which takes one request.
//!
//! A run is consecutive sharded ranges of one shard. So a packed mesh has one, besides its key groups
//! and pinned databases. A head that no longer has a whole run asks for a new plan.

use keyval_control::dictionary::Dictionary;
use keyval_engine::commands::groups::Locator;
use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;

use super::fan_out::Reach;

/// Divides ranges into runs, by the shards of a dictionary. Without one, each range is a run.
#[derive(Clone, Copy, Debug)]
pub struct Runs<'a>(Option<&'a Dictionary>);

/// Some consecutive ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub first: RangeId,
    /// The number of ranges after the first.
    pub following: u16,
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

    /// The runs of a database, among the ranges within reach.
    pub(crate) fn of_database(self, locator: Locator<'_>, reach: Reach<'_>) -> Vec<Run> {
        let ids = locator.map().ids();
        match (self.of_all_slots(), reach) {
            (Some(run), Reach::Mesh) if ids.start == 0 && ids.len() >= run.len() => {
                let groups = locator.groups().into_iter().flat_map(|table| table.groups()).map(|group| group.range);
                let others = (run.following + 1..ids.end).map(RangeId).chain(groups);
                std::iter::once(run).chain(self.divide(others)).collect()
            }
            _ => self.divide(locator.ranges().filter(|range| reach.covers(*range))),
        }
    }

    /// The run of all sharded ranges, if they share a shard.
    fn of_all_slots(self) -> Option<Run> {
        let dictionary = self.0?;
        let first = RangeId(0);
        let following = dictionary.sharded_ranges().checked_sub(1)? as u16;
        let has_all = dictionary.shard_with(first).ranges().get(usize::from(following)) == Some(&RangeId(following));
        has_all.then_some(Run { first, following })
    }

    /// The longest runs that have these ranges in their order.
    pub(crate) fn divide(self, ranges: impl Iterator<Item = RangeId>) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        let sharded = self.0.map_or(0, Dictionary::sharded_ranges);
        let mut last_shard = None;
        ranges.for_each(|range| {
            let shard = self.0.filter(|_| usize::from(range.0) < sharded).map(|dictionary| dictionary.shard_of(range));
            let is_same_shard = shard.is_some() && shard == last_shard;
            match runs.last_mut() {
                Some(run) if is_same_shard && run.first.0 + run.following + 1 == range.0 => run.following += 1,
                _ => runs.push(Run { first: range, following: 0 }),
            }
            last_shard = shard;
        });
        runs
    }
}

impl Run {
    pub fn len(self) -> usize {
        usize::from(self.following) + 1
    }

    /// Makes a request for the first range cover the whole run.
    pub fn cover(self, request: RangeRequest) -> RangeRequest {
        debug_assert_eq!(request.range(), self.first);
        RangeRequest { following: self.following, ..request }
    }
}
