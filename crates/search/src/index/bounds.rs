//! The greatest score that a document can have, from the postings and its block's summary alone.
//!
//! A word is several terms: its forms, in several fields. Each adds its weight to the word's
//! frequency, once unless the posting says that the document repeats it. Then it adds as much as
//! the document's most frequent term could.
//!
//! The bound is computed with the operations of [`Evaluation`](crate::query::Evaluation), in the
//! same order, and each of them is monotone. So it is never below the score, even by a rounding,
//! and it equals the score of most documents. That lets their keys decide a tie.

use std::cell::OnceCell;
use std::task::{Poll, ready};

use super::candidates::{Gathering, POSTING_LOOKUP, TERMS_PER_CHECK};
use super::postings::Occurrences;
use super::{Batch, Index};
use crate::budget::Budget;
use crate::offsets::{BLOCK_IDS, Offsets};
use crate::query::{BOOST_SCORE, Condition, ConditionNode, FILTER_SCORE, Lengths, Scoring, TermSet};
use crate::record::term::{self, Term};

/// A query with more terms, or more operators on them, gets no bounds. Each slice looks up all the
/// terms, and each block is bounded in one piece.
const MAX_TERMS: usize = 512;
const MAX_OPERATORS: usize = 1024;

/// A word that occurs once has the frequency 2 if its stem differs, and more in a field with a weight.
const COMMON_FREQUENCIES: usize = 8;

/// Stands for a count that the summary is too small for. No document has so many words.
const UNKNOWN_COUNT: f64 = 1e9;

/// The parts of a condition that add to a score.
#[derive(Debug)]
enum Formula {
    Constant(f64),
    /// The position of a word in the condition, and that of its terms in [`ScoreBound::leaves`].
    Word {
        word: usize,
        leaf: usize,
    },
    /// Tags that count if the document has one of them.
    Boost {
        leaf: usize,
    },
    Sum(Vec<Formula>),
    Union(Vec<Formula>),
    Weighted(f64, Box<Formula>),
}

/// How to bound the scores of one query.
#[derive(Debug)]
pub(crate) struct ScoreBound {
    formula: Formula,
    leaves: Vec<Vec<Term>>,
    /// The words with patterns whose terms are still to be listed, each before its leaf.
    unlisted: Vec<(usize, usize)>,
    listing: Gathering,
    terms: usize,
    operators: usize,
}

impl ScoreBound {
    pub fn new(condition: &Condition) -> Self {
        let mut bound = Self {
            // A query that only filters ranks the documents by their own scores.
            formula: Formula::Constant(1.0),
            leaves: Vec::new(),
            unlisted: Vec::new(),
            listing: Gathering::default(),
            terms: 0,
            operators: 0,
        };
        if condition.ranks {
            bound.formula = bound.formula(condition, &condition.root, FILTER_SCORE).unwrap_or(Formula::Constant(0.0));
        }
        bound
    }

    /// `None` for a node that adds nothing.
    fn formula(&mut self, condition: &Condition, node: &ConditionNode, term_score: f64) -> Option<Formula> {
        let mut each = |children: &[ConditionNode]| {
            let parts: Vec<_> = children.iter().filter_map(|it| self.formula(condition, it, term_score)).collect();
            (!parts.is_empty()).then_some(parts)
        };
        let formula = match node {
            ConditionNode::Within { .. }
            | ConditionNode::Keys(_)
            | ConditionNode::Wording { .. }
            | ConditionNode::Not(_) => return None,
            ConditionNode::All | ConditionNode::Terms(_) if term_score == FILTER_SCORE => return None,
            ConditionNode::And(children, _) => Formula::Sum(each(children)?),
            ConditionNode::Or(children) => Formula::Union(each(children)?),
            ConditionNode::Terms(terms) if terms.spans.is_empty() => Formula::Boost { leaf: self.add_leaf(terms) },
            ConditionNode::All | ConditionNode::Terms(_) => Formula::Constant(term_score),
            ConditionNode::Word(word) => {
                let terms = &condition.words[*word];
                let leaf = self.add_leaf(terms);
                self.unlisted.extend((!terms.spans.is_empty()).then_some((*word, leaf)));
                Formula::Word { word: *word, leaf }
            }
            ConditionNode::Optional(inner) => return self.formula(condition, inner, BOOST_SCORE),
            ConditionNode::Weighted(weight, inner) => {
                Formula::Weighted(*weight, Box::new(self.formula(condition, inner, BOOST_SCORE)?))
            }
        };
        self.operators += 1;
        Some(formula)
    }

    /// The terms of a set with patterns are listed later.
    fn add_leaf(&mut self, terms: &TermSet) -> usize {
        let exact = if terms.spans.is_empty() { terms.exact.clone() } else { Vec::new() };
        self.terms += exact.len();
        self.leaves.push(exact);
        self.leaves.len() - 1
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.terms * size_of::<Term>() + self.operators * size_of::<Formula>()
    }

    /// Lists the terms that the patterns match. Returns false if checking so many candidates costs
    /// less than bounding them.
    pub fn prepare(
        &mut self,
        index: &Index,
        condition: &Condition,
        candidates: u64,
        budget: &mut Budget,
    ) -> Poll<bool> {
        while self.terms <= MAX_TERMS
            && let Some(&(word, leaf)) = self.unlisted.last()
        {
            let terms = &condition.words[word];
            let reads_all_terms = terms.spans.iter().any(|span| term::value(&span.start).is_empty());
            if reads_all_terms && candidates * TERMS_PER_CHECK < index.postings.len() as u64 {
                return Poll::Ready(false);
            }
            let listed = self.listing.read_terms(terms, index, budget, |_, term, _, _| {
                self.terms += 1;
                self.leaves[leaf].extend((self.terms <= MAX_TERMS).then(|| Term::from_slice(term)));
            });
            if self.terms <= MAX_TERMS {
                ready!(listed);
            }
            self.listing = Gathering::default();
            self.unlisted.pop();
        }
        Poll::Ready(self.terms <= MAX_TERMS && self.operators <= MAX_OPERATORS)
    }
}

/// Applies a [prepared](ScoreBound::prepare) bound to the batches of one slice, in their order.
pub(crate) struct Bounder<'a> {
    index: &'a Index,
    bound: &'a ScoreBound,
    scoring: &'a Scoring,
    cursors: Vec<Cursor<'a>>,
    /// For each offset of the current block, the greatest frequency of each leaf. It is zero
    /// outside `touched`.
    frequencies: Vec<f64>,
    touched: Offsets,
    /// For each of `touched`, its leaf if it has only one.
    only_leaves: [Option<u16>; BLOCK_IDS as usize],
    /// For each leaf and each of the [`COMMON_FREQUENCIES`], the bound of the shortest document that
    /// has no other leaf. It excludes most documents without a look at their lengths.
    ceilings: Vec<OnceCell<f64>>,
    /// The sum of a document that has none of the terms.
    untouched_sum: f64,
}

/// The documents of one term, from the current block on.
struct Cursor<'a> {
    leaf: usize,
    weight: f64,
    occurrences: Occurrences<'a>,
}

impl<'a> Bounder<'a> {
    pub fn new(index: &'a Index, bound: &'a ScoreBound, scoring: &'a Scoring, budget: &mut Budget) -> Self {
        let mut cursors = Vec::with_capacity(bound.terms);
        for (leaf, terms) in bound.leaves.iter().enumerate() {
            for term in terms {
                let Some(posting) = index.postings.get(term) else { continue };
                let weight = index.definition.fields[term::field(term)].weight().into();
                cursors.push(Cursor { leaf, weight, occurrences: posting.occurrences() });
            }
        }
        let frequencies = vec![0.0; BLOCK_IDS as usize * bound.leaves.len()];
        budget.spend(POSTING_LOOKUP * bound.terms + frequencies.len() / 4);
        let mut bounder = Self {
            index,
            bound,
            scoring,
            cursors,
            frequencies,
            touched: Offsets::default(),
            only_leaves: [None; BLOCK_IDS as usize],
            ceilings: vec![OnceCell::new(); COMMON_FREQUENCIES * bound.leaves.len()],
            untouched_sum: 0.0,
        };
        bounder.untouched_sum = bounder.sum(&bound.formula, bounder.frequencies_of(0), Lengths::default());
        bounder
    }

    /// Reads the postings of a batch's block. Returns those of `offsets` that all have the same
    /// bound, and that bound.
    pub fn read(&mut self, batch: &Batch<'_>, offsets: Offsets, budget: &mut Budget) -> (Offsets, f64) {
        let leaves = self.bound.leaves.len();
        for offset in std::mem::take(&mut self.touched).iter() {
            self.frequencies[usize::from(offset) * leaves..][..leaves].fill(0.0);
        }
        let mut work = 10 * self.cursors.len();
        for cursor in &mut self.cursors {
            cursor.occurrences.skip_to(batch.first_id);
            while let Some((id, is_repeated)) = cursor.occurrences.next_below(batch.first_id + BLOCK_IDS) {
                work += 5;
                let offset = id as u8;
                if !offsets.contains(offset) {
                    continue;
                }
                let count = match is_repeated.then(|| batch.block.summary(offset).top_count) {
                    None => 1.0,
                    Some(u16::MAX) => UNKNOWN_COUNT,
                    Some(count) => count.into(),
                };
                self.frequencies[usize::from(offset) * leaves + cursor.leaf] += cursor.weight * count;
                let only_leaf = &mut self.only_leaves[usize::from(offset)];
                let leaf = Some(cursor.leaf as u16);
                *only_leaf = if self.touched.contains(offset) && *only_leaf != leaf { None } else { leaf };
                self.touched.insert(offset);
            }
        }
        budget.spend(work + self.touched.len() * (10 + 3 * self.bound.operators));
        let definition = &self.index.definition;
        let alike = if definition.score_field.is_some() { Offsets::default() } else { offsets - self.touched };
        (alike, self.scoring.greatest_document(self.untouched_sum, definition.score))
    }

    /// Like [`Bounder::bound`], but cheaper and mostly greater.
    pub fn rough_bound(&self, offset: u8) -> f64 {
        let definition = &self.index.definition;
        let leaf = match self.only_leaves[usize::from(offset)] {
            Some(leaf) if self.touched.contains(offset) && definition.score_field.is_none() => usize::from(leaf),
            _ => return f64::INFINITY,
        };
        let frequencies = self.frequencies_of(offset);
        let frequency = frequencies[leaf] as usize;
        if frequency >= COMMON_FREQUENCIES {
            return f64::INFINITY;
        }
        *self.ceilings[leaf * COMMON_FREQUENCIES + frequency].get_or_init(|| {
            let sum = self.sum(&self.bound.formula, frequencies, Lengths { words: 1.0, top_frequency: 1.0 });
            self.scoring.greatest_document(sum, definition.score)
        })
    }

    /// The bound of one of the offsets that were last [read](Self::read).
    pub fn bound(&self, batch: &Batch<'_>, offset: u8) -> f64 {
        let sum = if self.touched.contains(offset) {
            let summary = batch.block.summary(offset);
            let lengths = Lengths { words: summary.words.into(), top_frequency: summary.top_frequency.into() };
            self.sum(&self.bound.formula, self.frequencies_of(offset), lengths)
        } else {
            self.untouched_sum
        };
        let definition = &self.index.definition;
        let own_score = definition.score_field.as_ref().and_then(|_| batch.block.slot(offset));
        self.scoring.greatest_document(sum, own_score.map_or(definition.score, |slot| slot.record.score))
    }

    fn frequencies_of(&self, offset: u8) -> &[f64] {
        let leaves = self.bound.leaves.len();
        &self.frequencies[usize::from(offset) * leaves..][..leaves]
    }

    #[inline(always)]
    fn sum(&self, formula: &Formula, frequencies: &[f64], lengths: Lengths) -> f64 {
        match *formula {
            Formula::Constant(score) => score,
            Formula::Word { leaf, .. } | Formula::Boost { leaf } if frequencies[leaf] == 0.0 => 0.0,
            Formula::Boost { .. } => BOOST_SCORE,
            Formula::Word { word, leaf } => {
                let frequency = if self.index.definition.counts_words() { frequencies[leaf] } else { 1.0 };
                self.scoring.greatest_word(word, frequency, lengths)
            }
            _ => self.sum_of_parts(formula, frequencies, lengths),
        }
    }

    /// Apart from [`Bounder::sum`], so that the leaves need no call.
    fn sum_of_parts(&self, formula: &Formula, frequencies: &[f64], lengths: Lengths) -> f64 {
        let sum = |part| self.sum(part, frequencies, lengths);
        match formula {
            Formula::Sum(parts) => parts.iter().fold(0.0, |total, part| total + sum(part)),
            Formula::Union(parts) => parts.iter().fold(0.0, |total, part| self.scoring.union(total, sum(part))),
            Formula::Weighted(weight, inner) => weight * sum(inner),
            leaf => sum(leaf),
        }
    }
}
