//! Reads a sorted set: a collection of members whose values are encoded scores, ordered by score and then by member.

mod data_type;

use std::ops::{Bound, Range};

pub use self::data_type::{Member, SortedSetType};
use super::score;
use crate::keyspace::{Collection, Element};

/// A member and its score.
pub type Scored<'a> = (&'a [u8], f64);

/// Decodes an element of a sorted set.
#[inline]
pub fn scored(element: Element<'_>) -> Scored<'_> {
    (element.subkey, score::decode(element.value.slice()))
}

/// A read view of a sorted set. Each lookup takes O(log n).
#[derive(Clone, Copy)]
pub struct SortedSet<'a>(pub Collection<'a>);

/// One end of an interval of members in byte order.
#[derive(Clone, Copy, Debug)]
pub enum LexBound<'a> {
    /// Before every member.
    Lowest,
    /// At this member, which is in the interval.
    Included(&'a [u8]),
    /// At this member, which is not in the interval.
    Excluded(&'a [u8]),
    /// After every member.
    Highest,
}

/// A contiguous part of a sorted set, from its lower to its upper end.
#[derive(Clone, Copy, Debug)]
pub enum Interval<'a> {
    /// Inclusive ranks. A negative rank counts from the end.
    Ranks(i64, i64),
    /// Scores.
    Scores(Bound<f64>, Bound<f64>),
    /// Members. The selection is arbitrary unless all scores in the set are equal.
    Members(LexBound<'a>, LexBound<'a>),
}

impl<'a> SortedSet<'a> {
    /// The score of a member.
    #[inline]
    pub fn score(self, member: &[u8]) -> Option<f64> {
        self.0.get(member).map(|element| scored(element).1)
    }

    /// The number of members before this one, and its score.
    pub fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        let encoded = self.0.get(member)?.value.slice();
        let rank = self.0.partition_point(|other, other_score| (other_score, other) < (encoded, member));
        Some((rank, score::decode(encoded)))
    }

    /// The members at these ranks.
    pub fn range(self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Scored<'a>> + ExactSizeIterator {
        self.0.range(ranks).map(scored)
    }

    /// The ranks of the members in an interval. They lie within the set, and do not end before they start.
    pub fn ranks(self, interval: Interval<'_>) -> Range<usize> {
        let (start, end) = match interval {
            Interval::Ranks(first, last) => (self.cut_at_rank(first, false), self.cut_at_rank(last, true)),
            Interval::Scores(min, max) => (self.cut_at_score(min, false), self.cut_at_score(max, true)),
            Interval::Members(min, max) => (self.cut_at_member(min, false), self.cut_at_member(max, true)),
        };
        start..end.max(start)
    }

    fn cut_at_rank(self, rank: i64, is_upper: bool) -> usize {
        let len = self.0.len() as i64;
        let from_start = if rank < 0 { rank + len } else { rank };
        from_start.saturating_add(is_upper.into()).clamp(0, len) as usize
    }

    fn cut_at_score(self, bound: Bound<f64>, is_upper: bool) -> usize {
        let (limit, passes_equal) = match bound {
            Bound::Included(limit) => (limit, is_upper),
            Bound::Excluded(limit) => (limit, !is_upper),
            Bound::Unbounded => return if is_upper { self.0.len() } else { 0 },
        };
        self.0.partition_point(|_, encoded| precedes(score::decode(encoded), limit, passes_equal))
    }

    fn cut_at_member(self, bound: LexBound<'_>, is_upper: bool) -> usize {
        let (limit, passes_equal) = match bound {
            LexBound::Included(limit) => (limit, is_upper),
            LexBound::Excluded(limit) => (limit, !is_upper),
            LexBound::Lowest => return 0,
            LexBound::Highest => return self.0.len(),
        };
        // The search also meets removed members, which may have had other scores.
        let shared = self.shared_score();
        self.0.partition_point(|member, score| match shared {
            Some(shared) if score != shared => score < shared,
            _ => precedes(member, limit, passes_equal),
        })
    }

    /// The encoded score of a large set whose members all have the same.
    fn shared_score(self) -> Option<&'a [u8]> {
        let mut scores = Some(self.0).filter(|set| !set.is_packed())?.iter().map(|member| member.value.slice());
        let lowest = scores.next()?;
        scores.next_back().is_none_or(|highest| highest == lowest).then_some(lowest)
    }
}

fn precedes<T: PartialOrd>(value: T, limit: T, or_equal: bool) -> bool {
    if or_equal { value <= limit } else { value < limit }
}
