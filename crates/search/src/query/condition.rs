//! What a query string means: a tree of conditions on terms and vectors.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use bytes::Bytes;

use crate::budget::Budget;
use crate::geo::Circle;
use crate::record::Record;
use crate::record::term::{self, Term};
use crate::text::{Glob, Retry, is_within_edits};
use crate::vector::Probe;

/// A parsed query string.
#[derive(Debug)]
pub(crate) struct Condition {
    pub root: ConditionNode,
    /// See [`ConditionNode::ranks`].
    pub ranks: bool,
    /// The words of the query, in the order of the frequencies in
    /// [`TermStatistics`](crate::TermStatistics).
    pub words: Vec<TermSet>,
    pub vectors: Vec<VectorClause>,
    pub nearest: Option<Nearest>,
    /// The fields whose values are read from a document, because its record does not have them.
    pub stored_fields: BTreeSet<usize>,
    /// What it counts for against [`MAX_TERMS`](crate::limits::MAX_TERMS).
    pub terms: usize,
}

impl Condition {
    /// Whether it has a `VECTOR_RANGE`.
    pub fn has_radius(&self) -> bool {
        self.vectors.len() > usize::from(self.nearest.is_some())
    }
}

#[derive(Debug)]
pub(crate) enum ConditionNode {
    All,
    /// A tag, a range or a missing field: the document has one of these terms.
    Terms(TermSet),
    /// A word in all its forms, by its position in [`Condition::words`].
    Word(usize),
    /// `VECTOR_RANGE`, by its position in [`Condition::vectors`].
    Within {
        clause: usize,
        radius: f64,
    },
    Keys(BTreeSet<Bytes>),
    /// A text of one of the fields has these words in a row. Records have no stop words, so this
    /// reads the document.
    Wording {
        fields: Vec<usize>,
        words: Vec<Vec<u8>>,
    },
    And(Vec<ConditionNode>, Proximity),
    Or(Vec<ConditionNode>),
    Not(Box<ConditionNode>),
    /// Matches every document, and adds to the score of those that match the inner node.
    Optional(Box<ConditionNode>),
    Weighted(f64, Box<ConditionNode>),
}

impl ConditionNode {
    pub const NOTHING: Self = Self::Or(Vec::new());

    /// Whether the node scores its matches. Otherwise it only filters them.
    pub fn ranks(&self) -> bool {
        match self {
            Self::Word(_) | Self::Optional(_) => true,
            Self::Weighted(weight, _) => *weight > 0.0,
            Self::And(children, _) | Self::Or(children) => children.iter().any(Self::ranks),
            Self::All | Self::Terms(_) | Self::Within { .. } | Self::Keys(_) | Self::Wording { .. } | Self::Not(_) => {
                false
            }
        }
    }

    /// What `$slop` and `$inorder` change: the proximity of an intersection that is no phrase.
    pub fn adjustable_proximity(&mut self) -> Option<&mut Proximity> {
        match self {
            Self::And(_, proximity) if !proximity.is_phrase => Some(proximity),
            Self::Weighted(_, inner) => inner.adjustable_proximity(),
            _ => None,
        }
    }
}

/// How the words of an intersection must be placed. The default allows anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// The most other words between them, in total.
    pub slop: Option<u32>,
    pub in_order: bool,
    is_phrase: bool,
}

impl Proximity {
    pub const PHRASE: Self = Self { slop: Some(0), in_order: true, is_phrase: true };
}

#[derive(Debug)]
pub(crate) struct VectorClause {
    pub field: usize,
    pub probe: Probe,
    /// The property that gets the distance.
    pub name: Option<Bytes>,
}

/// `KNN`: of the documents that match the root, the result has the `count` nearest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nearest {
    pub clause: usize,
    pub count: usize,
}

/// A set of terms, which can be looked for both in a record and in the inverted index.
#[derive(Debug, Default)]
pub(crate) struct TermSet {
    /// Sorted and distinct.
    pub exact: Vec<Term>,
    pub spans: Vec<Span>,
}

/// How far a record has been searched for a [`TermSet`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TermCursor {
    is_past_exact_terms: bool,
    span: usize,
    /// The position of the record's next term, once the span is begun.
    entry: Option<usize>,
    retry: Option<Retry>,
}

/// The terms from `start` to just before `end` that pass a test.
#[derive(Debug)]
pub(crate) struct Span {
    pub start: Term,
    pub end: Term,
    pub test: Test,
}

#[derive(Clone, Debug)]
pub(crate) enum Test {
    Always,
    Glob(Glob),
    Fuzzy { word: Vec<char>, edits: usize },
    Inside(Circle),
}

impl Span {
    pub fn with_prefix(prefix: Term, test: Test) -> Self {
        Self { start: prefix.clone(), end: term::after(prefix), test }
    }

    /// Tests a term between `start` and `end`. See [`Glob::matches`] for `retry`.
    pub fn accepts(&self, term: &[u8], retry: &mut Option<Retry>, budget: &mut Budget) -> Poll<bool> {
        budget.spend(20);
        Poll::Ready(match &self.test {
            Test::Always => true,
            Test::Glob(glob) => return glob.matches(term::value(term), retry, budget),
            Test::Fuzzy { word, edits } => {
                budget.spend(15 * term.len());
                is_within_edits(word, term::value(term), *edits)
            }
            Test::Inside(circle) => {
                budget.spend(100);
                term::decode_point(term::value(term)).is_some_and(|point| circle.contains(point))
            }
        })
    }
}

impl TermSet {
    pub fn new(mut exact: Vec<Term>, spans: Vec<Span>) -> Self {
        exact.sort_unstable();
        exact.dedup();
        Self { exact, spans }
    }

    /// Calls `visit` with each term of the record that is in the set, and its payload, until it
    /// returns true. Returns whether it did. A pending search continues with the same `cursor`.
    pub fn find(
        &self,
        record: &Record,
        cursor: &mut TermCursor,
        budget: &mut Budget,
        mut visit: impl FnMut(&[u8], &[u8], &mut Budget) -> bool,
    ) -> Poll<bool> {
        if !std::mem::replace(&mut cursor.is_past_exact_terms, true) {
            budget.spend(80 * self.exact.len().min(record.len()));
            let found = if self.exact.len() <= record.len() {
                self.exact.iter().any(|term| record.payload(term).is_some_and(|payload| visit(term, payload, budget)))
            } else {
                let is_listed = |term: &[u8]| self.exact.binary_search_by(|listed| listed[..].cmp(term)).is_ok();
                record.entries_from(&[]).any(|(term, payload)| is_listed(term) && visit(term, payload, budget))
            };
            if found {
                return Poll::Ready(true);
            }
        }
        while let Some(span) = self.spans.get(cursor.span) {
            budget.spend(80);
            for position in cursor.entry.unwrap_or_else(|| record.position_of(&span.start))..record.len() {
                let (term, payload) = record.entry(position);
                if term >= &span.end[..] {
                    break;
                }
                cursor.entry = Some(position);
                if ready!(span.accepts(term, &mut cursor.retry, budget)) && visit(term, payload, budget) {
                    return Poll::Ready(true);
                }
                if budget.is_spent() {
                    cursor.entry = Some(position + 1);
                    return Poll::Pending;
                }
            }
            cursor.entry = None;
            cursor.span += 1;
        }
        Poll::Ready(false)
    }
}
