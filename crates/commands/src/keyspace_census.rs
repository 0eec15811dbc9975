//! Counts the keys of every database for `INFO keyspace`, by asking the heads of the ranges that `DBSIZE` would ask.
//!
//! A range that does not answer keeps its last known count, so `INFO` works while a part of the mesh is down.

use std::collections::BTreeMap;

use keyval_control::availability::Availability;
use keyval_control::election::Published;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_types::{Database, NodeId, RangeId};

pub use super::info::reports_keyspace;
use super::view::NodeStats;

/// The size of one range.
#[derive(Clone, Copy, Debug)]
struct Count {
    /// The number of the census that asked.
    census: u64,
    keys: u64,
    expiring: u64,
}

/// What a node last heard of each range.
#[derive(Debug, Default)]
pub struct KeyCounts {
    ranges: BTreeMap<RangeId, Count>,
    last_census: u64,
}

/// The ranges that hold keys, with their databases. With a `head`, only those that this node heads.
fn ranges(published: &Published, head: Option<NodeId>) -> impl Iterator<Item = (usize, RangeId)> {
    let dictionary = &*published.dictionary;
    let databases = (0..Database::COUNT).filter_map(|number| Some((number, Database::new(number as i64)?)));
    let all =
        databases.flat_map(|(number, database)| dictionary.locator(database).ranges().map(move |it| (number, it)));
    all.filter(move |(_, range)| {
        let chain = dictionary.chains.get(usize::from(range.0));
        chain.is_some_and(|chain| head.is_none() || chain.head().map(|head| head.node) == head)
    })
}

/// One request for each range that is served. See [`Availability::new`] for `commander_lease_expired`.
pub fn requests(published: &Published, head: Option<NodeId>, commander_lease_expired: bool) -> Vec<RangeRequest> {
    let request = |range| RangeRequest::without_command(range, RangeOperation::KeyCount, false);
    let availability = Availability::new(published, commander_lease_expired);
    let is_served = |range: &RangeId| availability.is_served(&published.dictionary.chains[usize::from(range.0)]);
    let served = ranges(published, head).map(|(_, range)| range).filter(is_served);
    served.map(request).collect()
}

impl KeyCounts {
    /// The number of a new census.
    pub fn begin(&mut self) -> u64 {
        self.last_census += 1;
        self.last_census
    }

    /// Takes the reply of a range, unless it is an error or a later census has one.
    pub fn record(&mut self, census: u64, range: RangeId, reply: &Reply) {
        let Reply::Array(counts) = reply else { return };
        let [Reply::Integer(keys), Reply::Integer(expiring)] = counts[..] else { return };
        if self.ranges.get(&range).is_none_or(|known| known.census < census) {
            self.ranges.insert(range, Count { census, keys: keys as u64, expiring: expiring as u64 });
        }
    }

    /// Replaces the node's own counts in `facts`.
    pub fn apply(&self, facts: &mut NodeStats, published: &Published, head: Option<NodeId>) {
        let mut sums = [(0, 0); Database::COUNT];
        for (number, count) in ranges(published, head).filter_map(|(number, it)| Some((number, self.ranges.get(&it)?)))
        {
            sums[number].0 += count.keys;
            sums[number].1 += count.expiring;
        }
        facts.by_database = sums;
        (facts.keys, facts.expiring) = facts.by_database.iter().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    }
}
