//! The scoring functions, and the statistics of the whole mesh that they need.

use serde::{Deserialize, Serialize};

use crate::arguments::{keyword, lookup};
use crate::error::{Error, Result};
use crate::record::Record;

const K1: f64 = 1.2;
const B: f64 = 0.75;

/// Up to this frequency, one more occurrence adds far more to a word's score than a rounding does.
const MAX_DISTINCT_FREQUENCY: f64 = 1e4;

/// How common a query's words are. The figures of all workers add up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermStatistics {
    pub(crate) documents: u64,
    /// The sum of the documents' lengths.
    pub(crate) words: u64,
    /// For each word of the query, the documents that have it.
    pub(crate) frequencies: Vec<u64>,
}

impl TermStatistics {
    /// Adds the figures of other partitions.
    pub fn add(&mut self, other: &Self) {
        self.documents = self.documents.saturating_add(other.documents);
        self.words = self.words.saturating_add(other.words);
        self.frequencies.resize(self.frequencies.len().max(other.frequencies.len()), 0);
        for (sum, frequency) in self.frequencies.iter_mut().zip(&other.frequencies) {
            *sum = sum.saturating_add(*frequency);
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25,
    Bm25Tanh,
    /// Redis's `BM25`, which ignores the length of the document.
    LegacyBm25,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocumentScore,
}

const SCORERS: &[(&str, Scorer)] = &[
    ("BM25STD", Scorer::Bm25),
    ("BM25STD.TANH", Scorer::Bm25Tanh),
    ("BM25", Scorer::LegacyBm25),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
    ("DISMAX", Scorer::DisMax),
    ("DOCSCORE", Scorer::DocumentScore),
];

impl Scorer {
    pub fn parse(name: &[u8]) -> Result<Self> {
        lookup(SCORERS, name).ok_or_else(|| match keyword(name).as_str() {
            "HAMMING" => Error::unsupported("SCORER HAMMING"),
            "BM25STD.NORM" => Error::unsupported("SCORER BM25STD.NORM, except in FT.HYBRID without a cursor,"),
            name => Error::invalid(format!("No such scorer {name}")),
        })
    }

    pub fn needs_statistics(self) -> bool {
        !matches!(self, Self::DisMax | Self::DocumentScore)
    }
}

/// What the scorers divide a word's frequency by. See [`Record`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lengths {
    pub words: f64,
    pub top_frequency: f64,
}

impl Lengths {
    pub fn of(record: &Record) -> Self {
        Self { words: record.words.into(), top_frequency: record.top_frequency.into() }
    }
}

/// A scorer with the statistics of one query.
#[derive(Debug)]
pub(crate) struct Scoring {
    scorer: Scorer,
    average_length: f64,
    /// The inverse document frequency of each word.
    rarities: Vec<f64>,
}

impl Scoring {
    pub fn new(scorer: Scorer, words: usize, statistics: &TermStatistics) -> Self {
        let documents = statistics.documents.max(1) as f64;
        let rarity = |word: usize| {
            let frequency = (statistics.frequencies.get(word).copied().unwrap_or(0) as f64).clamp(1.0, documents);
            match scorer {
                Scorer::Bm25 | Scorer::Bm25Tanh => (1.0 + (documents - frequency + 0.5) / (frequency + 0.5)).ln(),
                _ => (1.0 + (documents + 1.0) / frequency).log2().floor(),
            }
        };
        let average_length = statistics.words.max(1) as f64 / documents;
        Self { scorer, average_length, rarities: (0..words).map(rarity).collect() }
    }

    /// The score of a word that a document has with this weighted frequency.
    pub fn word(&self, word: usize, frequency: f64, lengths: Lengths) -> f64 {
        let rarity = self.rarities[word];
        let length = lengths.words;
        match self.scorer {
            Scorer::Bm25 | Scorer::Bm25Tanh => {
                rarity * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * length / self.average_length))
            }
            Scorer::LegacyBm25 => rarity * frequency / (frequency + K1 * (0.5 + 0.5 * self.average_length)),
            Scorer::TfIdf => rarity * frequency / lengths.top_frequency,
            Scorer::TfIdfByLength => rarity * frequency / length,
            Scorer::DisMax | Scorer::DocumentScore => frequency,
        }
    }

    /// At least the score of a word that a document has with at most this weighted frequency.
    pub fn greatest_word(&self, word: usize, frequency: f64, lengths: Lengths) -> f64 {
        let score = self.word(word, frequency, lengths);
        if frequency > MAX_DISTINCT_FREQUENCY { score * (1.0 + 1e-12) } else { score }
    }

    /// The score of a union with two matching parts.
    pub fn union(&self, left: f64, right: f64) -> f64 {
        if self.scorer == Scorer::DisMax { left.max(right) } else { left + right }
    }

    /// The score of a document whose matching parts add up to `sum`.
    pub fn document(&self, sum: f64, own_score: f64) -> f64 {
        match self.scorer {
            Scorer::DocumentScore => own_score,
            Scorer::DisMax => sum,
            Scorer::Bm25Tanh => (sum * own_score / 4.0).tanh(),
            _ => sum * own_score,
        }
    }

    /// At least the score of a document whose matching parts add up to at most `sum`.
    pub fn greatest_document(&self, sum: f64, own_score: f64) -> f64 {
        if own_score < 0.0 { f64::INFINITY } else { self.document(sum, own_score) }
    }
}
