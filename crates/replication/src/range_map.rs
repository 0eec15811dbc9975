//! A value for each range of a shard, found in constant time.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use keyval_types::{RangeId, ShardId};

/// Marks a gap in `RangeMap::positions`.
const ABSENT: u16 = u16::MAX;

/// A value for each range of a shard. There is at least one range.
#[derive(Clone, Debug)]
pub struct RangeMap<T> {
    first: RangeId,
    /// The position of each range from `first` on. Empty if the ranges have no gaps.
    positions: Box<[u16]>,
    values: Vec<T>,
    /// In ascending order.
    ranges: Vec<RangeId>,
}

impl<T> RangeMap<T> {
    /// `entries` must be in ascending order of their ranges.
    pub fn new(entries: impl IntoIterator<Item = (RangeId, T)>) -> Self {
        let (ranges, values): (Vec<RangeId>, Vec<T>) = entries.into_iter().unzip();
        debug_assert!(ranges.is_sorted(), "{ranges:?}");
        let first = ranges[0];
        let span = usize::from(ranges[ranges.len() - 1].0 - first.0) + 1;
        let mut positions = Vec::new();
        if span > ranges.len() {
            positions.resize(span, ABSENT);
            (0..).zip(&ranges).for_each(|(position, range)| positions[usize::from(range.0 - first.0)] = position);
        }
        Self { first, positions: positions.into(), values, ranges }
    }

    /// The lowest range.
    #[inline(always)]
    pub fn first(&self) -> RangeId {
        self.first
    }

    /// The ranges in ascending order.
    #[inline]
    pub fn ranges(&self) -> &[RangeId] {
        &self.ranges
    }

    /// The number of ranges.
    #[expect(clippy::len_without_is_empty, reason = "there is always a range")]
    #[inline]
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// The index of a range in [`RangeMap::ranges`]. Beyond the end for any other range.
    #[inline(always)]
    pub fn position(&self, range: RangeId) -> usize {
        let offset = usize::from(range.0.wrapping_sub(self.first.0));
        if self.positions.is_empty() { offset } else { self.positions.get(offset).map_or(ABSENT, |it| *it).into() }
    }

    /// The value of a range, if the shard has that range.
    #[inline(always)]
    pub fn get(&self, range: RangeId) -> Option<&T> {
        self.values.get(self.position(range))
    }

    /// Like [`RangeMap::get`].
    #[inline(always)]
    pub fn get_mut(&mut self, range: RangeId) -> Option<&mut T> {
        let position = self.position(range);
        self.values.get_mut(position)
    }

    /// The values in the order of their ranges.
    pub fn values(&self) -> &[T] {
        &self.values
    }

    /// Like [`RangeMap::values`].
    pub fn values_mut(&mut self) -> &mut [T] {
        &mut self.values
    }

    /// The ranges with their values.
    pub fn iter(&self) -> impl Iterator<Item = (RangeId, &T)> {
        self.ranges.iter().copied().zip(&self.values)
    }

    /// Like [`RangeMap::iter`].
    pub fn into_entries(self) -> impl Iterator<Item = (RangeId, T)> {
        self.ranges.into_iter().zip(self.values)
    }

    /// Divides the entries by the key of their ranges, in ascending order of the keys.
    pub fn split_by(self, key_of: impl Fn(RangeId) -> ShardId) -> Vec<Self> {
        let mut parts = BTreeMap::<ShardId, Vec<(RangeId, T)>>::new();
        self.into_entries().for_each(|(range, value)| parts.entry(key_of(range)).or_default().push((range, value)));
        parts.into_values().map(Self::new).collect()
    }
}

impl<T> Index<RangeId> for RangeMap<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, range: RangeId) -> &T {
        self.get(range).expect("the shard has the range")
    }
}

impl<T> IndexMut<RangeId> for RangeMap<T> {
    #[inline(always)]
    fn index_mut(&mut self, range: RangeId) -> &mut T {
        self.get_mut(range).expect("the shard has the range")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_listed_ranges_are_found() {
        for listed in [vec![7], vec![3, 4, 5], vec![2, 5, 6, 11]] {
            let map = RangeMap::new(listed.iter().map(|range| (RangeId(*range), *range)));
            for range in (0..14).chain([u16::MAX]) {
                assert_eq!(map.get(RangeId(range)), listed.iter().find(|it| **it == range), "{range} in {listed:?}");
            }
        }
    }
}
