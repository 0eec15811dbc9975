//! Makes the leaves of a condition from words, tags, ranges and vectors, within the limits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::condition::{Condition, ConditionNode, Nearest, Proximity, Span, TermSet, Test, VectorClause};
use crate::arguments::parse_float;
use crate::definition::{Definition, FieldType};
use crate::error::{Error, Result, check_limit, printable};
use crate::geo::Circle;
use crate::limits::{MAX_EXPANDING_TERMS, MAX_TERMS, MAX_VECTOR_CLAUSES};
use crate::record::term::{self, Kind, Term};
use crate::text::{self, Glob, Language};
use crate::vector::Probe;

/// The options of a command that change what its query string means.
#[derive(Debug, Default)]
pub(crate) struct QueryOptions {
    pub dialect: u8,
    pub parameters: BTreeMap<Bytes, Bytes>,
    pub language: Language,
    /// No stemming.
    pub verbatim: bool,
    pub keeps_stop_words: bool,
    pub proximity: Proximity,
    /// `INFIELDS`. An empty set allows all.
    pub fields: BTreeSet<Bytes>,
}

/// Which forms of a word match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forms {
    Exact,
    /// Also those with the same stem or sound, unless the query is `VERBATIM`.
    All,
}

pub(super) struct Builder<'a> {
    pub definition: &'a Definition,
    pub options: &'a QueryOptions,
    words: Vec<TermSet>,
    pub vectors: Vec<VectorClause>,
    stored_fields: BTreeSet<usize>,
    terms: usize,
    expanding_terms: usize,
}

impl<'a> Builder<'a> {
    pub fn new(definition: &'a Definition, options: &'a QueryOptions) -> Self {
        Self {
            definition,
            options,
            words: Vec::new(),
            vectors: Vec::new(),
            stored_fields: BTreeSet::new(),
            terms: 0,
            expanding_terms: 0,
        }
    }

    pub fn finish(self, root: ConditionNode, nearest: Option<Nearest>) -> Condition {
        Condition {
            ranks: root.ranks(),
            root,
            words: self.words,
            vectors: self.vectors,
            nearest,
            stored_fields: self.stored_fields,
            terms: self.terms,
        }
    }

    /// The fields that a word without `@field:` is looked for in.
    pub fn default_fields(&self) -> Vec<usize> {
        (0..self.definition.fields.len()).filter(|position| self.searches(*position)).collect()
    }

    /// Whether a field is a text field that `INFIELDS` allows.
    pub fn searches(&self, position: usize) -> bool {
        let field = &self.definition.fields[position];
        let names = &self.options.fields;
        matches!(field.kind, FieldType::Text { .. }) && (names.is_empty() || names.contains(&field.name))
    }

    pub fn parameter(&self, name: &[u8]) -> Result<&'a Bytes> {
        let missing = || Error::invalid(format!("No such parameter `{}`", printable(name)));
        self.options.parameters.get(name).ok_or_else(missing)
    }

    /// Counts a term of so many bytes, once for each of `fields` fields.
    pub fn count(&mut self, fields: usize, bytes: usize) -> Result<()> {
        self.terms += fields.max(1) * (1 + bytes / 64);
        check_limit("The number of terms in the query", self.terms, MAX_TERMS)
    }

    fn count_expansion(&mut self) -> Result<()> {
        self.expanding_terms += 1;
        check_limit("The number of prefix, wildcard and fuzzy terms", self.expanding_terms, MAX_EXPANDING_TERMS)
    }

    /// Whether a normalized word is a stop word that the query leaves out.
    pub fn skips(&mut self, word: &[u8]) -> Result<bool> {
        let is_skipped = !word.is_empty() && !self.options.keeps_stop_words && self.definition.is_stop_word(word);
        if is_skipped {
            self.count(1, word.len())?;
        }
        Ok(is_skipped)
    }

    /// A normalized word. A Chinese document has it if it has the word's parts side by side.
    fn word(&mut self, fields: &[usize], word: &[u8], forms: Forms) -> Result<ConditionNode> {
        let whole = self.whole_word(fields, word, forms)?;
        let parts = if self.definition.may_have_chinese() { text::chinese_parts(word) } else { Vec::new() };
        let parts = parts.into_iter().map(|part| self.whole_word(fields, part, forms)).collect::<Result<_>>()?;
        Ok(match intersection(parts, Proximity::PHRASE) {
            Some(phrase) => ConditionNode::Or(vec![whole, phrase]),
            None => whole,
        })
    }

    fn whole_word(&mut self, fields: &[usize], word: &[u8], forms: Forms) -> Result<ConditionNode> {
        self.count(fields.len(), word.len())?;
        if word.is_empty() {
            self.check_empty(fields)?;
        }
        let expands = forms == Forms::All && !self.options.verbatim;
        let stem = expands.then(|| self.options.language.stem(word)).flatten();
        let stem = stem.as_deref().unwrap_or(word);
        let mut terms = Vec::new();
        for &position in fields {
            let field = &self.definition.fields[position];
            terms.push(Kind::Word.term(position, word));
            if expands && field.is_stemmed() {
                terms.extend([Kind::Word.term(position, stem), Kind::Stem.term(position, stem)]);
            }
            if expands && field.is_phonetic() {
                terms.extend(text::sound(word).map(|sound| Kind::Sound.term(position, &sound)));
            }
        }
        Ok(self.add_word(TermSet::new(terms, Vec::new())))
    }

    /// A phrase is never left out of a query: one that has only stop words matches nothing. From
    /// dialect 2 on, a document must have the stop words of a phrase too.
    pub fn phrase(&mut self, fields: &[usize], text: &[u8]) -> Result<ConditionNode> {
        let mut words = Vec::new();
        let mut indexed = Vec::new();
        for word in text::words(text).chain(text.is_empty().then(Vec::new)) {
            if !self.skips(&word)? {
                indexed.push(self.word(fields, &word, Forms::Exact)?);
            }
            words.push(word);
        }
        let needs_document = indexed.len() < words.len() && self.options.dialect > 1;
        Ok(match intersection(indexed, Proximity::PHRASE) {
            Some(phrase) if needs_document => {
                self.stored_fields.extend(fields);
                ConditionNode::And(
                    vec![phrase, ConditionNode::Wording { fields: fields.to_vec(), words }],
                    Proximity::PHRASE,
                )
            }
            Some(phrase) => phrase,
            None => ConditionNode::NOTHING,
        })
    }

    /// A word that may have wildcards.
    pub fn pattern(&mut self, fields: &[usize], glob: Glob, forms: Forms) -> Result<ConditionNode> {
        let glob = glob.normalized(false);
        if !glob.has_wildcards() {
            return self.word(fields, glob.prefix(), forms);
        }
        self.expanding_word(fields, glob.len(), glob.prefix(), &Test::Glob(glob.clone()))
    }

    pub fn fuzzy(&mut self, fields: &[usize], word: &[u8], edits: usize) -> Result<ConditionNode> {
        let word = text::normalize(word, false);
        let test = Test::Fuzzy { word: String::from_utf8_lossy(&word).chars().collect(), edits };
        self.expanding_word(fields, word.len(), &[], &test)
    }

    fn expanding_word(&mut self, fields: &[usize], bytes: usize, prefix: &[u8], test: &Test) -> Result<ConditionNode> {
        self.count(fields.len(), bytes)?;
        self.count_expansion()?;
        let spans = fields.iter().map(|field| Span::with_prefix(Kind::Word.term(*field, prefix), test.clone()));
        Ok(self.add_word(TermSet::new(Vec::new(), spans.collect())))
    }

    fn add_word(&mut self, terms: TermSet) -> ConditionNode {
        self.words.push(terms);
        ConditionNode::Word(self.words.len() - 1)
    }

    pub fn word_count(&self) -> usize {
        self.words.len()
    }

    /// `$phonetic: true`, for the words from `first` on. Only a `PHONETIC` field has their sounds.
    pub fn require_sounds(&self, first: usize) -> Result<()> {
        let mut terms = self.words[first..].iter().flat_map(|word| &word.exact).peekable();
        if terms.peek().is_none() || terms.any(|term| self.definition.fields[term::field(term)].is_phonetic()) {
            return Ok(());
        }
        Err(Error::invalid("field does not support phonetics"))
    }

    /// `$phonetic: false`, for the words from `first` on.
    pub fn forget_sounds(&mut self, first: usize) {
        for word in &mut self.words[first..] {
            word.exact.retain(|term| !Kind::Sound.is_kind_of(term));
        }
    }

    /// Any of the tags, which the caller has counted.
    pub fn tags(&mut self, field: usize, tags: Vec<Glob>) -> Result<ConditionNode> {
        let mut exact = Vec::new();
        let mut spans = Vec::new();
        for tag in tags {
            let tag = tag.normalized(self.definition.fields[field].is_case_sensitive());
            let prefix = Kind::Tag.term(field, tag.prefix());
            if tag.has_wildcards() {
                self.count_expansion()?;
                spans.push(Span::with_prefix(prefix, Test::Glob(tag)));
                continue;
            }
            if tag.prefix().is_empty() {
                self.check_empty(&[field])?;
            }
            exact.push(prefix);
        }
        Ok(ConditionNode::Terms(TermSet::new(exact, spans)))
    }

    fn check_empty(&self, fields: &[usize]) -> Result<()> {
        if fields.is_empty() || fields.iter().any(|field| self.definition.fields[*field].indexes_empty()) {
            return Ok(());
        }
        Err(Error::invalid("Use `INDEXEMPTY` in field creation in order to index and query for empty strings"))
    }

    pub fn range(&mut self, field: usize, min: Bound<f64>, max: Bound<f64>) -> Result<ConditionNode> {
        self.count(1, 0)?;
        let at = |number| Kind::Number.term(field, &term::encode_number(number));
        let start = match min {
            Bound::Included(number) => at(number),
            Bound::Excluded(number) => term::after(at(number)),
            Bound::Unbounded => at(f64::NEG_INFINITY),
        };
        let end = match max {
            Bound::Included(number) => term::after(at(number)),
            Bound::Excluded(number) => at(number),
            Bound::Unbounded => term::after(at(f64::INFINITY)),
        };
        Ok(span(start, end, Test::Always))
    }

    pub fn circle(&mut self, field: usize, circle: Circle) -> Result<ConditionNode> {
        self.count(1, 0)?;
        let [south, north] = circle.latitudes().map(|latitude| Kind::Point.term(field, &term::encode_number(latitude)));
        Ok(span(south, north, Test::Inside(circle)))
    }

    pub fn missing(&mut self, field: usize) -> Result<ConditionNode> {
        self.count(1, 0)?;
        if !self.definition.fields[field].indexes_missing() {
            let name = printable(&self.definition.fields[field].name);
            return Err(Error::invalid(format!(
                "'ismissing' requires field '{name}' to be defined with 'INDEXMISSING'"
            )));
        }
        Ok(ConditionNode::Terms(TermSet::new(vec![Kind::Missing.term(field, &[])], Vec::new())))
    }

    /// Adds a clause that measures the distance from `blob`, and returns its position.
    pub fn vector(&mut self, field: usize, blob: &[u8]) -> Result<usize> {
        check_limit("The number of vector clauses", self.vectors.len() + 1, MAX_VECTOR_CLAUSES)?;
        let vector_type = *self.definition.fields[field].vector().expect("the parser has checked the type");
        if blob.len() != vector_type.blob_bytes() {
            return Err(Error::invalid(format!(
                "Error parsing vector similarity query: query vector blob size ({}) \
                does not match index's expected size ({}).",
                blob.len(),
                vector_type.blob_bytes()
            )));
        }
        let probe = Probe::exact(vector_type, vector_type.decode_blob(blob)?);
        self.stored_fields.insert(field);
        self.vectors.push(VectorClause { field, probe, name: None });
        Ok(self.vectors.len() - 1)
    }

    /// Makes the last clause that of `KNN`.
    pub fn make_nearest(&mut self, ef_runtime: Option<u64>) {
        let VectorClause { field, probe, name } = self.vectors.pop().expect("the parser has added the clause");
        let definition = &self.definition.fields[field];
        let ef_runtime = ef_runtime.or(definition.tuning("EF_RUNTIME"));
        let name = name.unwrap_or_else(|| [b"__", &definition.name[..], b"_score"].concat().into());
        self.vectors.push(VectorClause { field, probe: probe.approximate(ef_runtime), name: Some(name) });
    }
}

fn span(start: Term, end: Term, test: Test) -> ConditionNode {
    if start < end {
        ConditionNode::Terms(TermSet::new(Vec::new(), vec![Span { start, end, test }]))
    } else {
        ConditionNode::NOTHING
    }
}

/// Reads a bound of a numeric range, in which a leading `(` excludes the number.
pub(super) fn parse_bound(text: &[u8]) -> Option<Bound<f64>> {
    match text.strip_prefix(b"(") {
        Some(number) => parse_float(number).map(Bound::Excluded),
        None => parse_float(text).map(Bound::Included),
    }
}

/// `None` stands for a part of the query that has only stop words, and is left out.
pub(super) fn intersection(mut nodes: Vec<ConditionNode>, proximity: Proximity) -> Option<ConditionNode> {
    if nodes.len() < 2 { nodes.pop() } else { Some(ConditionNode::And(nodes, proximity)) }
}

pub(super) fn union(mut nodes: Vec<ConditionNode>) -> Option<ConditionNode> {
    if nodes.len() < 2 { nodes.pop() } else { Some(ConditionNode::Or(nodes)) }
}

/// Puts the cheap and selective parts of each intersection first, unless their order has a meaning.
pub(super) fn reorder(node: &mut ConditionNode) {
    fn cost(node: &ConditionNode) -> u8 {
        match node {
            ConditionNode::Terms(terms) if terms.spans.is_empty() => 0,
            ConditionNode::Word(_) | ConditionNode::Keys(_) | ConditionNode::All => 1,
            ConditionNode::Terms(_) => 2,
            ConditionNode::Within { .. } | ConditionNode::Wording { .. } => 3,
            ConditionNode::And(children, _) | ConditionNode::Or(children) => {
                children.iter().map(cost).max().unwrap_or(0)
            }
            ConditionNode::Not(inner) | ConditionNode::Optional(inner) | ConditionNode::Weighted(_, inner) => {
                cost(inner)
            }
        }
    }
    match node {
        ConditionNode::And(children, proximity) => {
            children.iter_mut().for_each(reorder);
            if !proximity.in_order {
                children.sort_by_cached_key(cost);
            }
        }
        ConditionNode::Or(children) => children.iter_mut().for_each(reorder),
        ConditionNode::Not(inner) | ConditionNode::Optional(inner) | ConditionNode::Weighted(_, inner) => {
            reorder(inner)
        }
        ConditionNode::All
        | ConditionNode::Terms(_)
        | ConditionNode::Word(_)
        | ConditionNode::Within { .. }
        | ConditionNode::Keys(_)
        | ConditionNode::Wording { .. } => {}
    }
}
