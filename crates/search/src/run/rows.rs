//! The result of a query, and its replies.

use std::sync::Arc;

use crate::budget::Budget;
use crate::error::{Result, check_limit};
use crate::limits::MAX_REPLY_ROWS;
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
}

impl Rows {
    pub(super) fn new(query: Arc<Query>, sink: Sink, total: u64) -> Result<Self> {
        if query.cursor().is_none() {
            check_limit("The number of rows in a reply without a cursor", sink.rows(), MAX_REPLY_ROWS)?;
        }
        Ok(Self { query, sink, total })
    }

    /// The reply of a query without a cursor.
    pub fn into_reply(mut self, protocol: Protocol) -> Reply {
        self.take(usize::MAX, protocol)
    }

    /// The reply of `FT.AGGREGATE ... WITHCURSOR` or of `FT.CURSOR READ`. It names `cursor` if rows
    /// remain, and else 0.
    pub fn page(&mut self, count: Option<usize>, cursor: u64, protocol: Protocol) -> Reply {
        let count = count.filter(|count| *count > 0).or(self.query.cursor().map(|options| options.count));
        let page = self.take(count.unwrap_or(MAX_REPLY_ROWS).min(MAX_REPLY_ROWS), protocol);
        Reply::Array(vec![page, Reply::count(if self.is_empty() { 0 } else { cursor })])
    }

    /// Whether all rows have been taken.
    pub fn is_empty(&self) -> bool {
        self.sink.rows() == 0
    }

    /// Frees some rows of an abandoned cursor. Returns true once none is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        while self.sink.pop_item().is_some() {
            budget.spend(300);
            if budget.is_spent() {
                break;
            }
        }
        self.is_empty()
    }

    fn take(&mut self, count: usize, protocol: Protocol) -> Reply {
        let query = &self.query;
        let rows = std::iter::from_fn(|| self.sink.pop_item()).take(count).filter_map(|item| match item {
            Item::Row(row) => Some(describe(query, row, protocol)),
            Item::Group { .. } => None,
        });
        let total = Reply::count(self.total);
        match protocol {
            Protocol::Resp2 => {
                let parts = rows.flatten().map(|(_, part)| part);
                Reply::Array([total].into_iter().chain(parts).collect())
            }
            Protocol::Resp3 => {
                let results =
                    rows.map(|parts| protocol.record(parts.into_iter().chain([("values", Reply::Array(Vec::new()))])));
                protocol.record([
                    ("attributes", Reply::Array(Vec::new())),
                    ("total_results", total),
                    ("format", Reply::text("STRING")),
                    ("results", Reply::Array(results.collect())),
                    ("warning", Reply::Array(Vec::new())),
                ])
            }
        }
    }
}

/// The parts of one result, with the names that they have in RESP3.
fn describe(query: &Query, row: Row, protocol: Protocol) -> Vec<(&'static str, Reply)> {
    let mut parts = Vec::new();
    if let Layout::Search { has_content, score, sort_key } = query.layout {
        parts.push(("id", Reply::Bulk(row.key.clone())));
        parts.extend(score.map(|column| ("score", protocol.double(row.get(column).to_number().unwrap_or(0.0)))));
        parts.extend(sort_key.map(|column| ("sortkey", describe_sort_key(row.get(column)))));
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
