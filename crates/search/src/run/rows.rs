//! The result of a query, and its replies.

use std::sync::Arc;

use crate::budget::Budget;
use crate::definition::Definition;
use crate::limits::MAX_PAGE_ROWS;
use crate::pipeline::{End, Item, Row, Sink};
use crate::query::{Layout, Query};
use crate::reply::{Protocol, Reply};
use crate::value::Value;

/// The rows of a finished query. For a query with a [cursor](Query::cursor), the server keeps them
/// under an id of its choice, and takes a [`page`](Self::page) for each read.
#[derive(Debug)]
pub struct Rows {
    query: Arc<Query>,
    sink: Sink,
    /// The rows before the last `LIMIT`.
    total: u64,
    /// The results of the next reply, as far as they are built.
    results: Vec<Reply>,
}

impl Rows {
    pub(super) fn new(query: Arc<Query>, sink: Sink, total: u64) -> Self {
        Self { query, sink, total, results: Vec::new() }
    }

    /// Builds a part of [`into_reply`](Self::into_reply) ahead, so that a long reply takes several
    /// slices. Returns true once all is built.
    pub fn prepare(&mut self, protocol: Protocol, budget: &mut Budget) -> bool {
        while let Some(size) = self.add_result(protocol) {
            budget.spend(500 + size);
            if budget.is_spent() {
                break;
            }
        }
        self.is_empty()
    }

    /// The reply of a query without a cursor.
    pub fn into_reply(mut self, protocol: Protocol) -> Reply {
        self.take(usize::MAX, protocol)
    }

    /// The reply of `FT.AGGREGATE ... WITHCURSOR` or of `FT.CURSOR READ`. It names `cursor` if rows
    /// remain, and else 0.
    pub fn page(&mut self, count: Option<usize>, cursor: u64, protocol: Protocol) -> Reply {
        let count = count.filter(|count| *count > 0).or(self.query.cursor().map(|options| options.count));
        let page = self.take(count.unwrap_or(MAX_PAGE_ROWS).min(MAX_PAGE_ROWS), protocol);
        Reply::Array(vec![page, Reply::count(if self.is_empty() { 0 } else { cursor })])
    }

    /// The definition of the index that the rows come from.
    pub fn definition(&self) -> &Arc<Definition> {
        &self.query.definition
    }

    /// Whether all rows have been taken.
    pub fn is_empty(&self) -> bool {
        self.sink.rows() == 0
    }

    /// Bytes of the rows that remain.
    pub fn memory(&self) -> usize {
        self.sink.row_bytes()
    }

    /// Frees some rows of an abandoned cursor. Returns true once none is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        self.sink.reclaim(budget)
    }

    /// Moves the next row into `results`, and returns its size.
    fn add_result(&mut self, protocol: Protocol) -> Option<usize> {
        let Item::Row(row) = self.sink.pop_item()? else { return None };
        let size = row.size();
        let parts = describe(&self.query, row, protocol).into_iter();
        match protocol {
            Protocol::Resp2 => self.results.extend(parts.map(|(_, part)| part)),
            Protocol::Resp3 => self.results.push(protocol.record(parts.chain([("values", Reply::Array(Vec::new()))]))),
        }
        Some(size)
    }

    fn take(&mut self, count: usize, protocol: Protocol) -> Reply {
        (0..count).map_while(|_| self.add_result(protocol)).for_each(drop);
        let mut results = std::mem::take(&mut self.results);
        match protocol {
            Protocol::Resp2 => {
                results.insert(0, Reply::count(self.total));
                Reply::Array(results)
            }
            Protocol::Resp3 => protocol.record([
                ("attributes", Reply::Array(Vec::new())),
                ("total_results", Reply::count(self.total)),
                ("format", Reply::text("STRING")),
                ("results", Reply::Array(results)),
                ("warning", Reply::Array(Vec::new())),
            ]),
        }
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
        outputs.map(|(name, column)| (Reply::Bulk(name.clone()), row.get(*column).to_reply())).collect();
    let named = properties.len();
    for (name, value) in row.fields {
        let name = Reply::Bulk(name);
        if properties[..named].iter().all(|(other, _)| *other != name) {
            properties.push((name, Reply::Bulk(value)));
        }
    }
    parts.push(("extra_attributes", protocol.map(properties)));
    parts
}

fn describe_sort_key(value: &Value) -> Reply {
    let marker = if matches!(value, Value::Number(_)) { b"#" } else { b"$" };
    value.to_text().map_or(Reply::Null, |text| Reply::Bulk([marker, &text[..]].concat().into()))
}
