//! Decides whether one document matches a condition, and with which score and distances.

use smallvec::SmallVec;

use super::condition::{Condition, Node, Proximity};
use super::score::Scoring;
use crate::definition::Definition;
use crate::document::{FieldValue, LazyDocument};
use crate::record::{self, Record, term};
use crate::text;

pub(crate) struct Evaluation<'a> {
    pub definition: &'a Definition,
    pub condition: &'a Condition,
    /// `None` if the scores are not used.
    pub scoring: Option<&'a Scoring>,
    pub key: &'a [u8],
    pub record: &'a Record,
    pub document: LazyDocument<'a>,
    /// With `KNN` on an index, the lower bound of the rank that the scan of the vectors gave.
    pub rank_bound: Option<f64>,
    /// The distance of each vector clause that the document has matched, after the clause's
    /// position.
    pub distances: SmallVec<[(usize, f64); 2]>,
    /// In the units of a [`Budget`](crate::Budget).
    pub work: usize,
}

impl Evaluation<'_> {
    /// The score of the document, if it matches.
    pub fn score(&mut self) -> Option<f64> {
        let sum = self.node(&self.condition.root)?;
        Some(self.scoring.map_or(0.0, |scoring| scoring.document(sum, self.record)))
    }

    /// What `KNN` ranks the document by, if it has a vector within `limit`.
    pub fn rank(&mut self, clause: usize, limit: f64) -> Option<f64> {
        let probe = &self.condition.vectors[clause].probe;
        let vectors = self.vectors(clause);
        let distances: SmallVec<[f64; 1]> = vectors.iter().map(|vector| probe.distance(vector)).collect();
        let near = vectors.iter().zip(&distances).filter(|(_, distance)| **distance <= limit);
        let ranks = near.map(|(vector, distance)| match self.rank_bound {
            // The index's bound is either the sketch's, or no more than the distance.
            Some(bound) if vectors.len() == 1 => distance.max(bound),
            _ => probe.rank(vector, *distance),
        });
        let rank = ranks.reduce(f64::min)?;
        self.distances.push((clause, distances.into_iter().fold(f64::INFINITY, f64::min)));
        Some(rank)
    }

    fn vectors(&mut self, clause: usize) -> Vec<Vec<f64>> {
        let clause = &self.condition.vectors[clause];
        let Some(document) = (self.document)() else { return Vec::new() };
        let values = document.values(&self.definition.fields[clause.field].identifier);
        let vector_type = clause.probe.vector_type();
        let vectors = record::vectors(vector_type, self.definition.key_type, &values).unwrap_or_default();
        self.work += 500 + 20 * vectors.len() * vector_type.dimensions;
        vectors
    }

    fn node(&mut self, node: &Node) -> Option<f64> {
        self.work += 5;
        match node {
            Node::All => Some(1.0),
            Node::Terms(terms) => terms.is_in(self.record, &mut self.work).then_some(1.0),
            Node::Word(word) => self.word(*word),
            Node::Within { clause, radius } => {
                let probe = &self.condition.vectors[*clause].probe;
                let distance = self.vectors(*clause).iter().map(|vector| probe.distance(vector)).reduce(f64::min)?;
                (distance <= *radius).then(|| self.distances.push((*clause, distance))).map(|()| 0.0)
            }
            Node::Keys(keys) => keys.contains(self.key).then_some(0.0),
            Node::Wording { fields, words } => self.has_wording(fields, words).then_some(0.0),
            Node::And(children, proximity) => {
                let sum = children.iter().map(|child| self.node(child)).sum::<Option<f64>>()?;
                (*proximity == Proximity::default() || self.are_near(children, *proximity)).then_some(sum)
            }
            Node::Or(children) => {
                let scoring = self.scoring;
                let needs_all = scoring.is_some() || !self.condition.vectors.is_empty();
                let mut scores = children.iter().filter_map(|child| self.node(child));
                if !needs_all {
                    return scores.next();
                }
                scores.reduce(|left, right| scoring.map_or(0.0, |scoring| scoring.union(left, right)))
            }
            Node::Not(inner) => self.node(inner).is_none().then_some(0.0),
            Node::Optional(inner) => self.node(inner).or(Some(0.0)),
            Node::Weighted(weight, inner) => self.node(inner).map(|score| weight * score),
        }
    }

    fn word(&mut self, word: usize) -> Option<f64> {
        let terms = &self.condition.words[word];
        let Some(scoring) = self.scoring else { return terms.is_in(self.record, &mut self.work).then_some(0.0) };
        let mut frequency = None;
        let mut bytes = 0;
        terms.find(self.record, &mut self.work, |term, payload| {
            let weight = self.definition.fields[term::field(term)].weight();
            *frequency.get_or_insert(0.0) += f64::from(weight) * record::frequency(payload) as f64;
            bytes += payload.len();
            false
        });
        self.work += bytes;
        let frequency = frequency?;
        Some(scoring.word(word, if self.definition.counts_words() { frequency } else { 1.0 }, self.record))
    }

    fn has_wording(&mut self, fields: &[usize], words: &[Vec<u8>]) -> bool {
        let Some(document) = (self.document)() else { return false };
        for field in fields.iter().map(|field| &self.definition.fields[*field]).filter(|field| field.is_indexed()) {
            self.work += 500;
            for value in record::scalars(&document.values(&field.identifier)) {
                let FieldValue::Text(text) = value else { continue };
                self.work += 30 * text.len();
                if text::occurrences(text::words(text), words) > 0 {
                    return true;
                }
            }
        }
        false
    }

    fn are_near(&mut self, children: &[Node], proximity: Proximity) -> bool {
        let mut lists = Vec::new();
        for child in children {
            let mut positions = Vec::new();
            self.add_positions(child, &mut positions);
            positions.sort_unstable();
            self.work += 50 + (20 + children.len()) * positions.len();
            if !positions.is_empty() {
                lists.push(positions);
            }
        }
        lists.len() < 2 || has_window(lists.iter().map(Vec::as_slice).collect(), proximity)
    }

    fn add_positions(&mut self, node: &Node, positions: &mut Vec<u32>) {
        match node {
            Node::Word(word) => {
                self.condition.words[*word].find(self.record, &mut self.work, |_, payload| {
                    positions.extend(record::positions(payload));
                    false
                });
            }
            Node::And(children, _) | Node::Or(children) => {
                children.iter().for_each(|child| self.add_positions(child, positions));
            }
            Node::Weighted(_, inner) => self.add_positions(inner, positions),
            _ => {}
        }
    }
}

/// Whether one position can be chosen from each sorted list so that they meet `proximity`.
fn has_window(mut lists: Vec<&[u32]>, proximity: Proximity) -> bool {
    let widest = u64::from(proximity.slop.unwrap_or(u32::MAX)) + lists.len() as u64 - 1;
    loop {
        let mut lowest = (u32::MAX, 0);
        let mut highest = None;
        for (number, list) in lists.iter_mut().enumerate() {
            if proximity.in_order {
                *list = &list[list.iter().take_while(|position| Some(**position) <= highest).count()..];
            }
            let Some(&position) = list.first() else { return false };
            lowest = lowest.min((position, number));
            highest = highest.max(Some(position));
        }
        let (start, first_list) = lowest;
        if highest.is_some_and(|end| u64::from(end - start) <= widest) {
            return true;
        }
        lists[first_list] = &lists[first_list][1..];
    }
}
