//! Which flushes there have been, by the records of all nodes, and what no node can tell.
//!
//! A range may have had other replicas at each flush, so no single node need know them all. Records
//! have no common identifier. But two nodes that serve a range at the same time record the same
//! flushes in the same order, each with the same number of keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use keyval_messages::flushes::{FlushEvent, FlushList, KeptFlush};
use keyval_types::{Database, RangeId};

use super::FlushChoice;
use super::listing::{self, ListedFlush};
use crate::backup::ranges::database_of;
use crate::backup::time;

/// How far apart the times of one `FLUSHALL` may be in different ranges and on different nodes.
pub const FLUSH_DURATION_MS: u64 = 5_000;

/// One flush that deleted keys of one range.
#[derive(Debug)]
pub struct RangeFlush {
    pub range: RangeId,
    /// By the clock of the node with the first record.
    pub wall_ms: u64,
    pub keys: usize,
    /// Whether it has expired on all nodes.
    pub has_expired: bool,
    /// That of its command. See [`super::listing::ListedFlush`].
    pub number: usize,
    /// Each with the position of its node.
    records: Vec<(usize, KeptFlush)>,
}

impl RangeFlush {
    /// The records of the nodes that still have the keys.
    pub fn kept(&self) -> impl Iterator<Item = (usize, KeptFlush)> {
        self.records.iter().copied().filter(|(_, record)| record.flush.is_kept)
    }

    /// Whether some worker has applied both flushes, and this one later.
    pub fn was_applied_after(&self, other: &Self) -> bool {
        self.records.iter().any(|(node, own)| {
            let is_earlier =
                |(at, it): &(usize, KeptFlush)| at == node && it.worker == own.worker && it.flush.id < own.flush.id;
            other.records.iter().any(is_earlier)
        })
    }
}

/// When a node would have recorded any flush of each range, in Unix milliseconds.
struct Coverage(BTreeMap<RangeId, Vec<RangeInclusive<u64>>>);

impl Coverage {
    fn of(list: &FlushList) -> Self {
        let mut recorded: BTreeMap<RangeId, Vec<u64>> = BTreeMap::new();
        for record in list.flushes.iter().chain(&list.expired) {
            recorded.entry(record.flush.range).or_default().push(record.flush.wall_ms);
        }
        let mut by_range: BTreeMap<RangeId, Vec<RangeInclusive<u64>>> = BTreeMap::new();
        for span in list.spans.iter().flatten() {
            let mut times = span.from_ms..=span.to_ms.unwrap_or(u64::MAX);
            // A record proves that the node was not cut off yet.
            if span.is_cut_off {
                let own = recorded.get(&span.range).into_iter().flatten();
                let Some(last_ms) = own.filter(|wall_ms| times.contains(*wall_ms)).max() else { continue };
                times = span.from_ms..=(last_ms + FLUSH_DURATION_MS).min(*times.end());
            }
            by_range.entry(span.range).or_default().push(times);
        }
        Self(by_range)
    }

    fn of_range(&self, range: RangeId) -> &[RangeInclusive<u64>] {
        self.0.get(&range).map(Vec::as_slice).unwrap_or_default()
    }

    fn includes(&self, range: RangeId, wall_ms: u64) -> bool {
        self.of_range(range).iter().any(|times| times.contains(&wall_ms))
    }
}

pub struct History {
    /// The newest first.
    pub flushes: Vec<RangeFlush>,
    /// The records of replicas that were still loading, and so have only a part of the keys.
    partial: Vec<KeptFlush>,
    pub events: Vec<FlushEvent>,
    /// By node.
    coverage: Vec<Coverage>,
    ranges: usize,
    sharded_ranges: usize,
}

impl History {
    pub fn new(lists: &[&FlushList], sharded_ranges: usize) -> Self {
        let coverage: Vec<Coverage> = lists.iter().copied().map(Coverage::of).collect();
        let mut by_range: BTreeMap<RangeId, Vec<RangeFlush>> = BTreeMap::new();
        let mut partial = Vec::new();
        for (node, list) in lists.iter().enumerate() {
            let expired = list.expired.iter().map(|record| (*record, true));
            let mut records: Vec<_> = expired.chain(list.flushes.iter().map(|record| (*record, false))).collect();
            records.retain(|(record, _)| record.flush.keys > 0);
            records.sort_by_key(|(record, _)| (record.flush.wall_ms, record.flush.id));
            for (record, has_expired) in records {
                let range = record.flush.range;
                if coverage[node].includes(range, record.flush.wall_ms) {
                    add_record(by_range.entry(range).or_default(), &coverage, (node, record), has_expired);
                } else {
                    partial.push(record);
                }
            }
        }
        let mut flushes: Vec<RangeFlush> = by_range.into_values().flatten().collect();
        // Of two flushes in one millisecond, the one that was added later stays ahead.
        flushes.reverse();
        flushes.sort_by_key(|flush| Reverse(flush.wall_ms));
        Self {
            flushes,
            partial,
            events: lists.iter().flat_map(|list| list.events.iter().copied()).collect(),
            coverage,
            ranges: lists.iter().map(|list| list.complete_since_ms.len()).max().unwrap_or(0),
            sharded_ranges,
        }
    }

    /// Forgets the flushes that are not chosen, and returns a list of all. The second result is the
    /// time from which they are chosen.
    pub fn select(&mut self, choice: FlushChoice, is_wanted: &dyn Fn(Database) -> bool) -> (Vec<ListedFlush>, u64) {
        let sharded_ranges = self.sharded_ranges;
        let is_in_database = |range| is_wanted(database_of(range, sharded_ranges));
        let mut since_ms = choice.since.unwrap_or(0);
        let is_candidate = |flush: &RangeFlush| {
            is_in_database(flush.range)
                && flush.records.iter().any(|(_, it)| it.flush.wall_ms >= choice.since.unwrap_or(0))
        };
        let newest = self.flushes.iter().filter(|flush| is_candidate(flush)).map(|flush| flush.number).min();
        let is_chosen = |flush: &RangeFlush| is_candidate(flush) && (!choice.newest || Some(flush.number) == newest);
        let listed = listing::list(&self.flushes, is_chosen, sharded_ranges);
        self.flushes.retain(is_chosen);
        // The layers of a range follow this order.
        self.flushes.sort_by_key(|flush| flush.number);
        if choice.newest {
            since_ms = self.flushes.iter().map(|flush| flush.wall_ms).min().unwrap_or(since_ms);
        }
        self.partial.retain(|record| record.flush.wall_ms >= since_ms && is_in_database(record.flush.range));
        self.events.retain(|event| event.wall_ms >= since_ms);
        (listed, since_ms)
    }

    /// What a restore lacks, if it could not get the keys of the flushes that are `lost`.
    pub fn shortfall(&self, lost: &[&RangeFlush], is_wanted: &dyn Fn(Database) -> bool) -> Option<String> {
        let mut lacks = Vec::new();
        let causes = [
            (false, "were given up, for lack of memory or because of later flushes"),
            (true, "have expired or were erased"),
        ];
        for (has_expired, cause) in causes {
            let flushes = || lost.iter().filter(|flush| flush.has_expired == has_expired);
            if let Some(last_ms) = flushes().map(|flush| flush.wall_ms).max() {
                let keys: usize = flushes().map(|flush| flush.keys).sum();
                lacks.push(format!("{keys} flushed keys {cause} (the last flushed at {})", time(last_ms)));
            }
        }
        let forgotten = self.forgotten_ranges(is_wanted);
        if let Some(last_ms) = forgotten.iter().map(|(_, wall_ms)| *wall_ms).max() {
            let databases: BTreeSet<Database> = forgotten.iter().map(|(database, _)| *database).collect();
            let databases: Vec<String> = databases.iter().map(ToString::to_string).collect();
            lacks.push(format!(
                "no node that was asked can tell what was flushed from {} of the ranges of database {} (last at {})",
                forgotten.len(),
                databases.join(", "),
                time(last_ms)
            ));
        }
        (!lacks.is_empty())
            .then(|| format!("{}; --newest or --since TIME leaves out earlier flushes", lacks.join(", and ")))
    }

    /// For each range that may have lost keys which no node knows of: its database, and the last such
    /// time. The flush of any range may have been a `FLUSHALL`, so it casts doubt on all.
    fn forgotten_ranges(&self, is_wanted: &dyn Fn(Database) -> bool) -> Vec<(Database, u64)> {
        let mut times: BTreeSet<(u64, Option<u64>)> = BTreeSet::new();
        times.extend(self.flushes.iter().map(|flush| (flush.wall_ms, None)));
        times.extend(self.partial.iter().map(|record| (record.flush.wall_ms, None)));
        times.extend(self.events.iter().map(|event| (event.wall_ms, event.database)));
        let mut forgotten = Vec::new();
        for range in (0..self.ranges as u16).map(RangeId) {
            let database = database_of(range, self.sharded_ranges);
            let covered: Vec<_> = self.coverage.iter().flat_map(|coverage| coverage.of_range(range)).collect();
            let is_unknown = |(wall_ms, flushed): &&(u64, Option<u64>)| {
                flushed.is_none_or(|number| number == database.number() as u64)
                    && !covered.iter().any(|times| times.contains(wall_ms))
            };
            if is_wanted(database) {
                forgotten.extend(times.iter().rfind(is_unknown).map(|(wall_ms, _)| (database, *wall_ms)));
            }
        }
        forgotten
    }
}

/// Adds a node's next record to the first flush of its range that it can belong to, or as a new one.
fn add_record(flushes: &mut Vec<RangeFlush>, coverage: &[Coverage], record: (usize, KeptFlush), has_expired: bool) {
    let (node, KeptFlush { flush: own, .. }) = record;
    let is_same = |flush: &&mut RangeFlush| {
        let (first_node, _) = flush.records[0];
        flush.keys == own.keys
            && flush.records.iter().all(|(other, _)| *other != node)
            && coverage[node].includes(own.range, flush.wall_ms)
            && coverage[first_node].includes(own.range, own.wall_ms)
    };
    match flushes.iter_mut().find(is_same) {
        Some(flush) => {
            flush.has_expired &= has_expired;
            flush.records.push(record);
        }
        None => flushes.push(RangeFlush {
            range: own.range,
            wall_ms: own.wall_ms,
            keys: own.keys,
            has_expired,
            number: 0,
            records: vec![record],
        }),
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::flushes::{Flush, Span};

    use super::*;

    /// A node that has served range 0 in this time, and keeps flushes of these times and sizes.
    fn node(from_ms: u64, to_ms: Option<u64>, flushes: &[(u64, usize)]) -> FlushList {
        let range = RangeId(0);
        let record = |&(wall_ms, keys): &(u64, usize)| KeptFlush {
            worker: 0,
            flush: Flush { id: wall_ms, range, wall_ms, keys, is_kept: true, bytes: 0 },
        };
        FlushList {
            flushes: flushes.iter().map(record).collect(),
            complete_since_ms: vec![None],
            spans: Some(vec![Span { range, from_ms, to_ms, is_cut_off: false }]),
            ..FlushList::default()
        }
    }

    /// The time of each flush, and the number of its copies.
    fn copies(lists: &[&FlushList]) -> Vec<(u64, usize)> {
        History::new(lists, 1).flushes.iter().map(|flush| (flush.wall_ms, flush.kept().count())).collect()
    }

    fn is_complete(lists: &[&FlushList]) -> bool {
        History::new(lists, 1).shortfall(&[], &|_| true).is_none()
    }

    #[test]
    fn replicas_share_their_flushes_and_a_successor_adds_its_own() {
        let first = node(0, Some(300), &[(100, 7), (200, 7)]);
        let skewed = node(0, Some(300), &[(180, 7), (280, 7)]);
        let successor = node(290, None, &[(400, 7)]);
        assert_eq!(copies(&[&first, &skewed, &successor]), [(400, 1), (200, 2), (100, 2)]);
        assert!(is_complete(&[&first, &skewed, &successor]));
    }

    #[test]
    fn the_part_that_a_loading_replica_had_is_not_taken_for_the_whole() {
        let loading = node(150, None, &[(100, 3), (200, 7)]);
        assert_eq!(copies(&[&loading]), [(200, 1)]);
        assert!(!is_complete(&[&loading]));
        assert!(is_complete(&[&loading, &node(0, Some(160), &[(100, 9)])]));
    }

    #[test]
    fn a_replica_that_was_cut_off_vouches_only_for_the_time_up_to_its_last_record() {
        let mut list = node(0, Some(90_000), &[(100, 7)]);
        list.spans.as_mut().unwrap()[0].is_cut_off = true;
        assert!(is_complete(&[&list]));
        list.events.push(FlushEvent { wall_ms: 60_000, database: Some(3) });
        assert!(is_complete(&[&list]));
        list.events.push(FlushEvent { wall_ms: 60_000, database: None });
        assert!(!is_complete(&[&list]));
    }
}
