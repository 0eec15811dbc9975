//! Merges the replies of several ranges into the client's.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use keyval_engine::commands::signal::is_uncertain;
use keyval_engine::commands::slot_stats::Query;
use keyval_messages::client::Reply;
use keyval_messages::response::code_of;

use super::errors;

/// How replies of several ranges become the client's.
#[derive(Clone, Debug, PartialEq)]
pub struct Merge {
    pub(super) strategy: Strategy,
    pub(super) writes: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Strategy {
    /// For each request, the indexes in the client's reply that its values go to.
    Values(Vec<Vec<usize>>),
    Sum,
    Ok,
    Each,
    /// The first success, or else `NOTBUSY` if any range replied so.
    AnySuccess,
    /// The keys of all ranges, up to this number.
    Keys(usize),
    /// The slots of each sharded range that was asked. The replies of the key groups follow those of these ranges.
    SlotStats(Query, Vec<RangeInclusive<u16>>),
}

impl Merge {
    /// For `SCRIPT KILL`, which succeeds if one range does.
    pub(super) fn any_success() -> Self {
        Self { strategy: Strategy::AnySuccess, writes: false }
    }

    /// The client's reply, from those of the requests in their order.
    pub fn finish(self, replies: Vec<Reply>) -> Reply {
        if self.strategy == Strategy::AnySuccess {
            let rank = |reply: &Reply| (matches!(reply, Reply::Error(_)), code_of(reply) != Some("NOTBUSY"));
            return replies.into_iter().min_by_key(rank).unwrap_or_else(errors::joining);
        }
        if let Strategy::SlotStats(query, slots) = self.strategy {
            return failure(&replies, false).unwrap_or_else(|| select_slots(&query, slots, &replies));
        }
        if let Some(error) = failure(&replies, self.writes) {
            return error;
        }
        match self.strategy {
            Strategy::Values(indexes) => values(indexes, replies),
            Strategy::Ok => Reply::ok(),
            Strategy::Each => Reply::Array(replies),
            Strategy::Keys(limit) => Reply::Array(replies.iter().flat_map(items).take(limit).cloned().collect()),
            _ => Reply::Integer(replies.iter().map(number).sum()),
        }
    }
}

/// The error to report if any range failed. A partly applied write must not get a code on which clients retry.
fn failure(replies: &[Reply], writes: bool) -> Option<Reply> {
    if let Some(uncertain) = replies.iter().find(|reply| is_uncertain(reply)) {
        return Some(uncertain.clone());
    }
    let errors = replies.iter().filter_map(|reply| match reply {
        Reply::Error(text) => Some(text),
        _ => None,
    });
    let first = errors.clone().next()?;
    if writes && errors.count() < replies.len() {
        return Some(errors::partly(first));
    }
    Some(Reply::Error(first.clone()))
}

fn values(indexes: Vec<Vec<usize>>, replies: Vec<Reply>) -> Reply {
    let mut all = vec![Reply::Null; indexes.iter().map(Vec::len).sum()];
    for (indexes, reply) in indexes.into_iter().zip(replies) {
        let Reply::Array(values) = reply else { continue };
        for (place, value) in indexes.into_iter().zip(values) {
            all[place] = value;
        }
    }
    Reply::Array(all)
}

fn number(reply: &Reply) -> i64 {
    if let Reply::Integer(number) = reply { *number } else { 0 }
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

/// The reply to `CLUSTER SLOT-STATS` for these slots. Each of `replies` has pairs of a slot and a count, and several may have one slot.
fn select_slots(query: &Query, slots: Vec<RangeInclusive<u16>>, replies: &[Reply]) -> Reply {
    let mut sums: BTreeMap<i64, i64> = BTreeMap::new();
    for [slot, keys] in replies.iter().flat_map(|reply| items(reply).as_chunks::<2>().0) {
        *sums.entry(number(slot)).or_default() += number(keys);
    }
    let counts = |slots: RangeInclusive<u16>| {
        let sums = sums.range(i64::from(*slots.start())..=i64::from(*slots.end()));
        (slots, Reply::Array(sums.flat_map(|(slot, keys)| [*slot, *keys]).map(Reply::Integer).collect()))
    };
    query.select(slots.into_iter().map(counts))
}
