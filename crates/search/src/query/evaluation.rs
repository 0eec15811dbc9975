//! Decides whether one document matches a condition, and with which score and distances.
//!
//! A large condition on a large document takes many slices. When the budget is spent, each node
//! from the current one up to the root pushes a `Frame`. The next slice descends the same way, and
//! each node pops its own.

use std::task::{Poll, ready};

use smallvec::SmallVec;

use super::condition::{Condition, ConditionNode, Proximity, TermCursor, TermSet};
use super::placement::Placement;
use super::score::{Lengths, Scoring};
use crate::budget::Budget;
use crate::definition::Definition;
use crate::document::{FieldValue, LazyDocument};
use crate::record::{self, Record, term};
use crate::text;

/// What a matching tag, range or `*` adds to a score, so that a filter changes no ranking.
pub(crate) const FILTER_SCORE: f64 = 0.0;

/// What one adds after `~` or with a `$weight`, which ask for it to count.
pub(crate) const BOOST_SCORE: f64 = 1.0;

pub(crate) struct Evaluation<'a> {
    pub definition: &'a Definition,
    pub condition: &'a Condition,
    /// `None` if the scores are not used.
    pub scoring: Option<&'a Scoring>,
    pub key: &'a [u8],
    pub record: &'a Record,
    pub document: LazyDocument<'a>,
    /// Whether the postings have shown that the document matches.
    pub is_certain: bool,
    pub progress: &'a mut EvaluationState,
    pub budget: Budget,
}

/// What an [`Evaluation`] keeps from one slice to the next.
#[derive(Debug, Default)]
pub(crate) struct EvaluationState {
    /// The root's is the last.
    frames: Vec<Frame>,
    /// The distance of each vector clause that the document has matched, after the clause's
    /// position.
    distances: SmallVec<[(usize, f64); 2]>,
}

/// How far one node has been evaluated.
#[derive(Debug, Default)]
struct Frame {
    next_child: usize,
    /// The score of the children so far, or the frequency of a word.
    sum: Option<f64>,
    cursor: TermCursor,
    placement: Option<Box<Placement>>,
}

impl EvaluationState {
    pub fn distance(&self, clause: usize) -> Option<f64> {
        self.distances.iter().find(|(matched, _)| *matched == clause).map(|(_, distance)| *distance)
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.frames.iter().filter_map(|frame| frame.placement.as_deref()).map(Placement::memory).sum()
    }
}

impl Evaluation<'_> {
    /// The score of the document, if it matches.
    pub fn score(&mut self) -> Poll<Option<f64>> {
        let needs_sum = self.condition.ranks && self.scoring.is_some();
        let sum = if self.is_certain && !needs_sum {
            Some(0.0)
        } else {
            ready!(self.node(&self.condition.root, FILTER_SCORE))
        };
        // A query that only filters ranks the documents by their own scores.
        let sum = sum.map(|sum| if self.condition.ranks { sum } else { 1.0 });
        Poll::Ready(sum.map(|sum| self.scoring.map_or(0.0, |scoring| scoring.document(sum, self.record.score))))
    }

    /// The distance of the document's nearest vector, if it is within `limit`.
    pub fn distance_within(&mut self, clause: usize, limit: f64) -> Option<f64> {
        let probe = &self.condition.vectors[clause].probe;
        let nearest = self.vectors(clause).iter().map(|vector| probe.distance(vector)).reduce(f64::min);
        let distance = nearest.filter(|distance| *distance <= limit)?;
        self.progress.distances.push((clause, distance));
        Some(distance)
    }

    fn vectors(&mut self, clause: usize) -> Vec<Vec<f64>> {
        let clause = &self.condition.vectors[clause];
        let Some(document) = (self.document)() else { return Vec::new() };
        let values = document.values(&self.definition.fields[clause.field].identifier);
        let vector_type = clause.probe.vector_type();
        let vectors = record::vectors(vector_type, self.definition.key_type, &values).unwrap_or_default();
        self.budget.spend(500 + 20 * vectors.len() * vector_type.dimensions);
        vectors
    }

    fn node(&mut self, node: &ConditionNode, term_score: f64) -> Poll<Option<f64>> {
        self.budget.spend(5);
        match node {
            ConditionNode::All => Poll::Ready(Some(term_score)),
            ConditionNode::Terms(terms) => self.has_any(terms).map(|found| found.then_some(term_score)),
            ConditionNode::Word(word) => self.word(*word),
            ConditionNode::Within { clause, radius } => {
                Poll::Ready(self.distance_within(*clause, *radius).map(|_| 0.0))
            }
            ConditionNode::Keys(keys) => Poll::Ready(keys.contains(self.key).then_some(0.0)),
            ConditionNode::Wording { fields, words } => Poll::Ready(self.has_wording(fields, words).then_some(0.0)),
            ConditionNode::And(children, proximity) => {
                self.resume(|this, frame| this.intersection(children, *proximity, term_score, frame))
            }
            ConditionNode::Or(children) => self.resume(|this, frame| this.union(children, term_score, frame)),
            ConditionNode::Not(inner) => self.node(inner, term_score).map(|score| score.is_none().then_some(0.0)),
            ConditionNode::Optional(inner) => self.node(inner, BOOST_SCORE).map(|score| score.or(Some(0.0))),
            ConditionNode::Weighted(weight, inner) => {
                self.node(inner, BOOST_SCORE).map(|score| score.map(|score| weight * score))
            }
        }
    }

    /// Runs `work` with the frame that it has left in the last slice, or with a new one.
    fn resume<T>(&mut self, work: impl FnOnce(&mut Self, &mut Frame) -> Poll<T>) -> Poll<T> {
        let mut frame = self.progress.frames.pop().unwrap_or_default();
        let outcome = work(self, &mut frame);
        if outcome.is_pending() {
            self.progress.frames.push(frame);
        }
        outcome
    }

    fn intersection(
        &mut self,
        children: &[ConditionNode],
        proximity: Proximity,
        term_score: f64,
        frame: &mut Frame,
    ) -> Poll<Option<f64>> {
        while let Some(child) = children.get(frame.next_child) {
            match self.node(child, term_score) {
                Poll::Ready(Some(score)) => *frame.sum.get_or_insert(0.0) += score,
                missing_or_pending => return missing_or_pending,
            }
            frame.next_child += 1;
            if self.budget.is_spent() {
                return Poll::Pending;
            }
        }
        let sum = frame.sum.unwrap_or(0.0);
        if proximity == Proximity::default() {
            return Poll::Ready(Some(sum));
        }
        let placement = frame.placement.get_or_insert_with(|| Box::new(Placement::new(children, proximity)));
        placement.step(&self.condition.words, self.record, &mut self.budget).map(|is_near| is_near.then_some(sum))
    }

    fn union(&mut self, children: &[ConditionNode], term_score: f64, frame: &mut Frame) -> Poll<Option<f64>> {
        let needs_all = self.scoring.is_some() || !self.condition.vectors.is_empty();
        while let Some(child) = children.get(frame.next_child) {
            let Poll::Ready(score) = self.node(child, term_score) else { return Poll::Pending };
            frame.sum = match (frame.sum, score) {
                (Some(left), Some(right)) => Some(self.scoring.map_or(0.0, |scoring| scoring.union(left, right))),
                (left, right) => left.or(right),
            };
            if frame.sum.is_some() && !needs_all {
                break;
            }
            frame.next_child += 1;
            if self.budget.is_spent() {
                return Poll::Pending;
            }
        }
        Poll::Ready(frame.sum)
    }

    fn has_any(&mut self, terms: &TermSet) -> Poll<bool> {
        self.resume(|this, frame| terms.find(this.record, &mut frame.cursor, &mut this.budget, |_, _, _| true))
    }

    fn word(&mut self, word: usize) -> Poll<Option<f64>> {
        let terms = &self.condition.words[word];
        let Some(scoring) = self.scoring else { return self.has_any(terms).map(|found| found.then_some(0.0)) };
        let definition = self.definition;
        let record = self.record;
        let frequency = self.resume(|this, frame| {
            let search = terms.find(record, &mut frame.cursor, &mut this.budget, |term, payload, budget| {
                let weight = definition.fields[term::field(term)].weight();
                *frame.sum.get_or_insert(0.0) += f64::from(weight) * record::frequency(payload) as f64;
                budget.spend(payload.len());
                false
            });
            search.map(|_| frame.sum)
        });
        let lengths = Lengths::of(record);
        let score = |frequency| scoring.word(word, if definition.counts_words() { frequency } else { 1.0 }, lengths);
        frequency.map(|frequency| frequency.map(score))
    }

    fn has_wording(&mut self, fields: &[usize], words: &[Vec<u8>]) -> bool {
        let Some(document) = (self.document)() else { return false };
        for field in fields.iter().map(|field| &self.definition.fields[*field]).filter(|field| field.is_indexed()) {
            self.budget.spend(500);
            for value in record::scalars(&document.values(&field.identifier)) {
                let FieldValue::Text(text) = value else { continue };
                self.budget.spend(30 * text.len() + words.len());
                if text::occurrences(text::words(text), words) > 0 {
                    return true;
                }
            }
        }
        false
    }
}
