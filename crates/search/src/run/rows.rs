//! The result of a query, and its replies.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::budget::Budget;
use crate::definition::Definition;
use crate::limits::MAX_PAGE_ROWS;
use crate::pipeline::{End, Row};
use crate::query::{Layout, Query};
use crate::reply::{Protocol, Reply};
use crate::value::Value;

/// Bytes of a built result apart from its values.
const RESULT_BYTES: usize = 4 * size_of::<Reply>();

/// The rows of a finished query. For a query with a [cursor](Query::cursor), the server keeps them
/// under an id of its choice, and takes a [page](Self::take_page) for each read.
///
/// Rows with [missing keys](Self::missing_keys) need a [`Completion`](crate::Completion) before
/// they become a reply.
#[derive(Clone, Debug)]
pub struct Rows {
    pub(super) query: Arc<Query>,
    entries: VecDeque<Entry>,
    /// Of the entries and the results.
    bytes: usize,
    /// The rows before the last `LIMIT`.
    pub(super) total: u64,
    /// The results of the reply, as far as they are built.
    results: Vec<Reply>,
}

#[derive(Clone, Debug)]
pub(super) enum Entry {
    Row(Box<Row>),
    /// All that a cursor keeps of a partial row.
    Key(Box<[u8]>),
}

impl Entry {
    /// Bytes on the heap.
    fn size(&self) -> usize {
        match self {
            Self::Row(row) => size_of::<Row>() + row.size(),
            Self::Key(key) => key.len().next_multiple_of(16),
        }
    }
}

impl Rows {
    pub(super) fn new(query: Arc<Query>, total: u64) -> Self {
        Self { query, entries: VecDeque::new(), bytes: 0, total, results: Vec::new() }
    }

    pub(super) fn push(&mut self, row: Row) {
        let keeps_key = row.is_partial && self.query.cursor().is_some();
        let entry = if keeps_key { Entry::Key(row.key[..].into()) } else { Entry::Row(Box::new(row)) };
        self.bytes += entry.size();
        self.entries.push_back(entry);
    }

    pub(super) fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.size();
        Some(entry)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The keys of the rows that the workers have not loaded.
    pub fn missing_keys(&self) -> Vec<Bytes> {
        let missing = self.entries.iter().filter_map(|entry| match entry {
            Entry::Row(row) => row.is_partial.then(|| row.key.clone()),
            Entry::Key(key) => Some(Bytes::copy_from_slice(key)),
        });
        missing.collect()
    }

    /// Takes out the rows for `FT.AGGREGATE ... WITHCURSOR` or for `FT.CURSOR READ`.
    #[must_use]
    pub fn take_page(&mut self, count: Option<usize>) -> Self {
        let count = count.filter(|count| *count > 0).or(self.query.cursor().map(|options| options.count));
        let count = count.unwrap_or(MAX_PAGE_ROWS).min(MAX_PAGE_ROWS).min(self.entries.len());
        let mut page = Self::new(self.query.clone(), self.total);
        page.entries = self.entries.drain(..count).collect();
        page.bytes = page.entries.iter().map(Entry::size).sum();
        self.bytes -= page.bytes;
        if self.entries.len() <= self.entries.capacity() / 2 {
            self.entries.shrink_to_fit();
        }
        page
    }

    /// Undoes [`take_page`](Self::take_page).
    pub fn put_back(&mut self, page: Self) {
        self.bytes += page.bytes;
        page.entries.into_iter().rev().for_each(|entry| self.entries.push_front(entry));
    }

    /// Builds a part of the reply ahead, so that a long one takes several slices. Returns true once
    /// all is built.
    pub fn prepare(&mut self, protocol: Protocol, budget: &mut Budget) -> bool {
        while let Some(entry) = self.pop() {
            let row = match entry {
                Entry::Row(row) if !row.is_partial => *row,
                _ => panic!("a row has not been loaded"),
            };
            self.bytes += RESULT_BYTES + row.size() + size_of::<Reply>() * self.query.plan.outputs.len();
            budget.spend(500 + row.size());
            self.add_result(row, protocol);
            if budget.is_spent() {
                break;
            }
        }
        self.is_empty()
    }

    /// The reply of a query without a cursor.
    pub fn into_reply(self, protocol: Protocol) -> Reply {
        let total = Reply::count(self.total);
        let is_bare = matches!(self.query.layout, Layout::TagValues);
        let mut results = self.into_results(protocol);
        match protocol {
            _ if is_bare => Reply::Array(results),
            Protocol::Resp2 => {
                results.insert(0, total);
                Reply::Array(results)
            }
            Protocol::Resp3 => protocol.record([
                ("attributes", Reply::Array(Vec::new())),
                ("total_results", total),
                ("format", Reply::text("STRING")),
                ("results", Reply::Array(results)),
                ("warning", Reply::Array(Vec::new())),
            ]),
        }
    }

    /// The reply for a page. `cursor` is 0 after the last one.
    pub fn into_page_reply(self, cursor: u64, protocol: Protocol) -> Reply {
        Reply::Array(vec![self.into_reply(protocol), Reply::count(cursor)])
    }

    /// The reply of `FT.HYBRID`.
    pub fn into_hybrid_reply(self, elapsed: Duration, protocol: Protocol) -> Reply {
        protocol.record([
            ("total_results", Reply::count(self.total)),
            ("results", Reply::Array(self.into_results(protocol))),
            ("warnings", Reply::Array(Vec::new())),
            ("execution_time", protocol.double(elapsed.as_micros() as f64 / 1000.0)),
        ])
    }

    /// The definition of the index that the rows come from.
    pub fn definition(&self) -> &Arc<Definition> {
        &self.query.definition
    }

    /// Whether all rows have been taken.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Bytes of the rows that remain, and of the reply so far.
    pub fn memory(&self) -> usize {
        self.bytes + size_of::<Entry>() * self.entries.capacity()
    }

    /// Frees some rows that are not needed. Returns true once none is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        while self.pop().is_some() || self.results.pop().is_some() {
            budget.spend(500);
            if budget.is_spent() {
                return false;
            }
        }
        true
    }

    fn add_result(&mut self, row: Row, protocol: Protocol) {
        if matches!(self.query.layout, Layout::TagValues) {
            // The documents without tags form a group whose value is missing.
            self.results.extend(row.get(0).to_text().map(Reply::Bulk));
            return;
        }
        let parts = describe(&self.query, row, protocol).into_iter();
        if protocol == Protocol::Resp2 || matches!(self.query.layout, Layout::Hybrid) {
            self.results.extend(parts.map(|(_, part)| part));
        } else {
            self.results.push(protocol.record(parts.chain([("values", Reply::Array(Vec::new()))])));
        }
    }

    fn into_results(mut self, protocol: Protocol) -> Vec<Reply> {
        self.prepare(protocol, &mut Budget::new(u64::MAX));
        self.results
    }
}

/// The parts of one result, with the names that they have in RESP3.
fn describe(query: &Query, row: Row, protocol: Protocol) -> Vec<(&'static str, Reply)> {
    let mut parts = Vec::new();
    if let Layout::Search { has_content, score, sort_key } = query.layout {
        parts.push(("id", Reply::Bulk(row.key.clone())));
        parts.extend(score.map(|column| ("score", protocol.double(row.get(column).to_number().unwrap_or(0.0)))));
        parts.extend(
            sort_key.map(|column| ("sortkey", column.map_or(Reply::Null, |it| describe_sort_key(row.get(it))))),
        );
        if !has_content {
            return parts;
        }
    }
    // A document has no property for a missing value, but a group has all of its own.
    let is_group = query.plan.stages.iter().any(|stage| matches!(stage.end, End::Group { .. }));
    let outputs = query.plan.outputs.iter().filter(|(_, column)| is_group || !row.get(*column).is_null());
    let mut properties: Vec<_> =
        outputs.clone().map(|(name, column)| (Reply::Bulk(name.clone()), row.get(*column).to_reply())).collect();
    if !row.fields.is_empty() {
        let named: BTreeSet<&Bytes> = outputs.map(|(name, _)| name).collect();
        let others = row.fields.into_iter().filter(|(name, _)| !named.contains(name));
        properties.extend(others.map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))));
    }
    parts.push(("extra_attributes", protocol.map(properties)));
    parts
}

fn describe_sort_key(value: &Value) -> Reply {
    let marker = if matches!(value, Value::Number(_)) { b"#" } else { b"$" };
    value.to_text().map_or(Reply::Null, |text| Reply::Bulk([marker, &text[..]].concat().into()))
}
