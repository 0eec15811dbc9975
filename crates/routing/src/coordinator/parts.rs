//! Divides the ranges of a transaction into *parts*, each of which a head stores as one intent.
//!
//! The parts of a large transaction go in *waves*. The next wave is sent once the last is answered, so that no head is busy with one
//! transaction for long.

use std::ops::Range;

use keyval_types::{RangeId, ShardId};
use smallvec::{SmallVec, smallvec};

/// A wave has about this many bytes of changes. A range with more has one to itself.
const WAVE_BYTES: usize = 512 << 10;

/// Ranges in parts and waves. The ranges of a part are in one shard and in ascending order. The first is the part's *anchor*.
#[derive(Clone, Debug, Default)]
pub(super) struct Parts {
    ranges: SmallVec<[RangeId; 16]>,
    /// The index in `ranges` at which each part ends.
    part_ends: SmallVec<[usize; 8]>,
    /// The index of the part at which each wave ends.
    wave_ends: SmallVec<[usize; 1]>,
}

impl Parts {
    /// One wave of these parts.
    pub fn at_once(parts: impl Iterator<Item = impl Iterator<Item = RangeId>>) -> Self {
        let mut all = Self::default();
        all.push_wave(parts);
        all
    }

    /// Divides ranges, each given with the size of its changes.
    pub fn by_shard(ranges: impl Iterator<Item = (RangeId, usize)>, shard_of: impl Fn(RangeId) -> ShardId) -> Self {
        let mut all = Self::default();
        let mut ranges = ranges.peekable();
        while let Some((first, mut total)) = ranges.next() {
            let mut wave: SmallVec<[(ShardId, RangeId); 16]> = smallvec![(shard_of(first), first)];
            while let Some((range, bytes)) = ranges.next_if(|(_, bytes)| total + bytes <= WAVE_BYTES) {
                wave.push((shard_of(range), range));
                total += bytes;
            }
            wave.sort_unstable();
            all.push_wave(wave.chunk_by(|one, next| one.0 == next.0).map(|part| part.iter().map(|(_, range)| *range)));
        }
        all
    }

    /// The same waves, with a part for each range.
    pub fn apart(&self) -> Self {
        let wave_ends = self.wave_ends.iter().map(|end| self.part_ends[end - 1]).collect();
        Self { ranges: self.ranges.clone(), part_ends: (1..=self.ranges.len()).collect(), wave_ends }
    }

    fn push_wave(&mut self, parts: impl Iterator<Item = impl Iterator<Item = RangeId>>) {
        for part in parts {
            self.ranges.extend(part);
            self.part_ends.push(self.ranges.len());
        }
        self.wave_ends.extend((!self.part_ends.is_empty()).then_some(self.part_ends.len()));
    }

    pub fn ranges(&self) -> &[RangeId] {
        &self.ranges
    }

    pub fn part(&self, index: usize) -> &[RangeId] {
        &self.ranges[span(&self.part_ends, index)]
    }

    pub fn anchors(&self) -> impl ExactSizeIterator<Item = RangeId> {
        (0..self.part_ends.len()).map(|index| self.part(index)[0])
    }

    /// The number of waves.
    pub fn waves(&self) -> usize {
        self.wave_ends.len()
    }

    /// The indexes of a wave's parts. Empty beyond the last wave.
    pub fn wave(&self, index: usize) -> Range<usize> {
        if index < self.waves() { span(&self.wave_ends, index) } else { 0..0 }
    }
}

fn span(ends: &[usize], index: usize) -> Range<usize> {
    index.checked_sub(1).map_or(0, |previous| ends[previous])..ends[index]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(parts: &Parts) -> Vec<Vec<Vec<u16>>> {
        let part = |index| parts.part(index).iter().map(|range| range.0).collect();
        (0..parts.waves()).map(|wave| parts.wave(wave).map(part).collect()).collect()
    }

    #[test]
    fn each_wave_has_one_part_for_each_shard() {
        let ranges = (0..7).map(|range| (RangeId(range), WAVE_BYTES / 4));
        let parts = Parts::by_shard(ranges, |range| ShardId::starting_at(RangeId(range.0 % 2)));
        assert_eq!(shown(&parts), [vec![vec![0, 2], vec![1, 3]], vec![vec![4, 6], vec![5]]]);
        assert_eq!(parts.anchors().map(|range| range.0).collect::<Vec<_>>(), [0, 1, 4, 5]);
        assert_eq!(shown(&parts.apart())[1], [[4], [6], [5]]);
        assert_eq!(Parts::by_shard(std::iter::empty(), ShardId::starting_at).waves(), 0);
    }
}
