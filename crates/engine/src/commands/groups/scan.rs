//! The order in which `SCAN` visits the ranges of a database, and its cursors (guard K6 in docs/internals/protocol.md).
//!
//! A key is found if its source is scanned before its destination. So a scan visits the groups that have leaving rules, then the
//! sharded ranges, and then all groups. A key that begins to leave later may move behind the cursor, so the scan then restarts.
//!
//! The low [`CURSOR_BITS`] of a cursor are a position in a range. The rest is `tag * stops + stop`:
//!
//! - A *stop* names a visit by its range, so it keeps its meaning when groups come and go. It is the range's number, counted from the
//!   database's first range, and [`EARLY`] more for the visit to a group before the sharded ranges.
//! - The *tag* is zero until the first departure, and then cycles through the other values that fit.

use keyval_faults::planted::{self, Bug};
use keyval_types::{Database, RangeId};

use crate::commands::KeyMap;
use crate::keyspace::CURSOR_BITS;
use keyval_keymap::Locator;
use keyval_keymap::{Group, MAX_GROUPS, RuleState};

/// The number of ranges that groups can have, counting the pinned range of database 0.
const EARLY: u64 = MAX_GROUPS as u64 + 1;

/// How many values the upper part of a cursor can have, for clients that keep it in a double.
const UPPER_VALUES: u64 = 1 << (f64::MANTISSA_DIGITS - CURSOR_BITS);

/// A mesh with so many ranges that fewer tags fit has larger cursors.
const MIN_TAGS: u64 = 16;

/// The ranges that a `SCAN` visits under one version of the table.
#[derive(Clone, Debug)]
pub struct ScanOrder {
    ranges: Vec<RangeId>,
    /// How many of `ranges` are visited before the sharded ones.
    early: usize,
    /// The number of the range of stop 0.
    first: u64,
    /// The first stop that can be a group's, if the database is sharded.
    first_group: Option<u64>,
    stops: u64,
    tags: u64,
    tag: u64,
}

impl ScanOrder {
    /// The order for a database. `departures` is that of the table for database 0, and zero for the others.
    pub fn new(locator: Locator<'_>, departures: u64) -> Self {
        let is_leaving = |group: &&Group| group.rules.iter().any(|rule| rule.state == RuleState::Leaving);
        let groups = locator.groups().map_or(&[][..], |table| table.groups());
        let mut ranges: Vec<RangeId> = groups.iter().filter(is_leaving).map(|group| group.range).collect();
        let early = ranges.len();
        ranges.extend(locator.ranges());
        // A tag must mean the same before and after database 0 is pinned. Its pinned range is the last before those for groups.
        let before_groups = match locator.map() {
            KeyMap::Sharded(sharded) => (sharded + Database::COUNT) as u64,
            KeyMap::Pinned(range) => u64::from(range.0) + 1,
        };
        let stops = before_groups + MAX_GROUPS as u64 + EARLY;
        let tags = (UPPER_VALUES / stops).max(MIN_TAGS);
        let tag = departures.checked_sub(1).map_or(0, |earlier| 1 + earlier % (tags - 1));
        let first_group = matches!(locator.map(), KeyMap::Sharded(_)).then(|| before_groups - 1);
        Self { ranges, early, first: locator.map().ids().start.into(), first_group, stops, tags, tag }
    }

    /// The order for a primary of the cluster port that has lost slots this often. Also returns whether the scan must cover all slots.
    ///
    /// A scan that began before a loss would miss those slots. So its tag changes with each, and it
    /// then restarts over all slots, which the upper half of the tags stands for.
    pub fn for_primary(locator: Locator<'_>, departures: u64, losses: u64, cursor: u64) -> (Self, bool) {
        let order = Self::new(locator, departures);
        let half = order.tags / 2;
        let own_tag = (departures + losses) % half;
        let is_widened = cursor != 0 && (cursor >> CURSOR_BITS) / order.stops != own_tag;
        (Self { tag: if is_widened { half + departures % half } else { own_tag }, ..order }, is_widened)
    }

    /// The ranges in the order of their visits. A group with leaving rules occurs twice.
    pub fn ranges(&self) -> &[RangeId] {
        &self.ranges
    }

    /// Where a scan continues: an index into [`ScanOrder::ranges`], and a position in that range. The index is past the end if
    /// nothing is left.
    pub fn resolve(&self, cursor: u64) -> (usize, u64) {
        let (upper, position) = (cursor >> CURSOR_BITS, cursor & ((1 << CURSOR_BITS) - 1));
        let (tag, stop) = (upper / self.stops, upper % self.stops);
        if tag >= self.tags {
            return (self.ranges.len(), 0);
        }
        if cursor == 0 || tag != self.tag && !planted::is(Bug::ScanNotRestarted) {
            return (0, 0);
        }
        let (skipped, ranges, number) = match stop >= self.stops - EARLY {
            true => (0, &self.ranges[..self.early], self.first + stop - EARLY),
            false => (self.early, &self.ranges[self.early..], self.first + stop),
        };
        let index = ranges.partition_point(|range| u64::from(range.0) < number);
        if skipped + index == self.ranges.len() && self.first_group.is_some_and(|first| stop >= first) {
            // The cursor's group may be newer than this table. Visiting the last range again lets its head check the table's version.
            return (self.ranges.len() - 1, 0);
        }
        // If the cursor's group is gone, the scan goes on at the start of the next range.
        let is_present = ranges.get(index).is_some_and(|range| u64::from(range.0) == number);
        (skipped + index, if is_present { position } else { 0 })
    }

    /// The cursor for a position in the range with this index. Zero, which ends a scan, for an index past the end.
    pub fn cursor(&self, index: usize, position: u64) -> u64 {
        let Some(range) = self.ranges.get(index) else { return 0 };
        let stop = u64::from(range.0) - self.first + if index < self.early { EARLY } else { 0 };
        ((self.tag * self.stops + stop) << CURSOR_BITS) | position
    }
}

#[cfg(test)]
mod tests;
