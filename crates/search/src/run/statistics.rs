//! The first phase of a scored query: how many documents have each of its words.

use std::sync::Arc;
use std::task::{Poll, ready};

use roaring::RoaringBitmap;

use crate::budget::Budget;
use crate::document::Document;
use crate::index::{Coverage, Gathering, Index, Partitions};
use crate::query::{Query, Span, TermCursor, TermSet, TermStatistics, Test};
use crate::record::analyze;
use crate::record::term::{self, Kind};

/// Counts one worker's [`TermStatistics`] for a query.
///
/// A document that is written between two slices may be miscounted, which moves the scores a
/// little.
#[derive(Debug)]
pub struct StatisticsRun {
    query: Arc<Query>,
    partitions: Partitions,
    statistics: TermStatistics,
    /// The word that is being counted. After the last one come the expired documents.
    word: usize,
    gathering: Gathering,
    /// The documents of that word that are still to be counted, once they are gathered.
    uncounted: Option<RoaringBitmap>,
    /// The terms of the documents that had expired when their turn came.
    expired_terms: Option<TermSet>,
    expired_documents: u64,
    expired_words: u64,
}

impl StatisticsRun {
    /// `partitions` are those that [`step`](Self::step) reads from the index.
    pub fn new(query: Arc<Query>, partitions: Partitions) -> Self {
        let statistics =
            TermStatistics { frequencies: vec![0; query.counted_words().len()], ..TermStatistics::default() };
        Self {
            query,
            partitions,
            statistics,
            word: 0,
            gathering: Gathering::default(),
            uncounted: None,
            expired_terms: None,
            expired_documents: 0,
            expired_words: 0,
        }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.query.memory() + self.uncounted.as_ref().map_or(0, RoaringBitmap::serialized_size)
    }

    /// Counts some documents of the index. Returns true once all are counted.
    pub fn step(&mut self, index: &Index, now: u64, budget: &mut Budget) -> bool {
        let partitions = self.partitions.clone();
        let coverage = Coverage::new(index, &partitions, now);
        while self.word <= self.statistics.frequencies.len() {
            if self.count_word(&coverage, now, budget).is_pending() {
                return false;
            }
            if self.word == self.statistics.frequencies.len() {
                let (documents, words) = index.totals(&self.partitions);
                self.statistics.documents += documents.saturating_sub(self.expired_documents);
                self.statistics.words += words.saturating_sub(self.expired_words);
            }
            self.word += 1;
            self.gathering = Gathering::default();
            self.uncounted = None;
        }
        true
    }

    fn count_word(&mut self, coverage: &Coverage<'_>, now: u64, budget: &mut Budget) -> Poll<()> {
        let index = coverage.index;
        let uncounted = match &mut self.uncounted {
            Some(uncounted) => uncounted,
            None => {
                let terms = match self.query.counted_words().get(self.word) {
                    Some(terms) => terms,
                    None => self.expired_terms.get_or_insert_with(|| expired_by(now)),
                };
                self.uncounted.insert(ready!(self.gathering.terms(terms, index, None, budget)))
            }
        };
        if let Some(frequency) = self.statistics.frequencies.get_mut(self.word)
            && let Some(count) = coverage.count(Some(uncounted))
        {
            *frequency += count;
            return Poll::Ready(());
        }
        for id in uncounted.iter() {
            match self.statistics.frequencies.get_mut(self.word) {
                Some(frequency) => *frequency += u64::from(coverage.partition_of(id).is_some()),
                None => {
                    if let Some(slot) = index.slot(id)
                        && index.partition_among(index.block(id), id as u8, &self.partitions).is_some()
                    {
                        self.expired_documents += 1;
                        self.expired_words += u64::from(slot.record.words);
                    }
                }
            }
            budget.spend(30);
            if budget.is_spent() {
                uncounted.remove_range(..=id);
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Counts one document of a partition that is not indexed.
    pub fn scan(&mut self, key: &[u8], document: &dyn Document, now: u64, budget: &mut Budget) {
        let mut work = Budget::new(u64::MAX);
        if let Ok(Some(analysis)) = analyze(&self.query.definition, key, document) {
            work.spend(analysis.work());
            if analysis.record.expiry.key > now {
                self.statistics.documents += 1;
                self.statistics.words += u64::from(analysis.record.words);
                for (terms, frequency) in self.query.counted_words().iter().zip(&mut self.statistics.frequencies) {
                    let found = terms.find(&analysis.record, &mut TermCursor::default(), &mut work, |_, _, _| true);
                    *frequency += u64::from(found == Poll::Ready(true));
                }
            }
        }
        budget.spend(1000 + work.spent());
    }

    /// The counts of the stepped and the scanned partitions.
    pub fn finish(self) -> TermStatistics {
        self.statistics
    }
}

fn expired_by(now: u64) -> TermSet {
    let span = Span { start: Kind::Expiry.instant(0), end: term::after(Kind::Expiry.instant(now)), test: Test::Always };
    TermSet::new(Vec::new(), vec![span])
}
