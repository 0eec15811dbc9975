//! A set of ranks in a collection, such as those that a command removes.

use std::ops::Range;

use smallvec::SmallVec;

/// Ranks, as runs of consecutive ones. They may be added in any order, and more than once.
#[derive(Clone, Debug, Default)]
pub struct RankRuns(SmallVec<[Range<usize>; 2]>);

impl RankRuns {
    /// Adds a run.
    #[inline]
    pub fn push(&mut self, ranks: Range<usize>) {
        match self.0.last_mut() {
            _ if ranks.is_empty() => {}
            Some(last) if last.end == ranks.start => last.end = ranks.end,
            Some(last) if last.start == ranks.end => last.start = ranks.start,
            _ => self.0.push(ranks),
        }
    }

    /// The runs of the ranks below `len`, in ascending order. None is empty or touches another.
    pub(crate) fn into_sorted(mut self, len: usize) -> SmallVec<[Range<usize>; 2]> {
        self.0.iter_mut().for_each(|run| run.end = run.end.min(len));
        self.0.retain(|run| run.start < run.end);
        self.0.sort_unstable_by_key(|run| run.start);
        self.0.dedup_by(|run, previous| {
            let touches = run.start <= previous.end;
            if touches {
                previous.end = previous.end.max(run.end);
            }
            touches
        });
        self.0
    }
}

impl FromIterator<Range<usize>> for RankRuns {
    #[inline]
    fn from_iter<I: IntoIterator<Item = Range<usize>>>(runs: I) -> Self {
        let mut all = Self::default();
        runs.into_iter().for_each(|run| all.push(run));
        all
    }
}

impl FromIterator<usize> for RankRuns {
    fn from_iter<I: IntoIterator<Item = usize>>(ranks: I) -> Self {
        ranks.into_iter().map(|rank| rank..rank + 1).collect()
    }
}
