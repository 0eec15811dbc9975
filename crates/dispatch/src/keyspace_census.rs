//! Counts the keys of every database for `INFO keyspace`, by asking the heads of the ranges that `DBSIZE` would ask.
//!
//! A range that does not answer keeps its last known count, so `INFO` works while a part of the mesh is down.

use keyval_control::availability::Availability;
use keyval_dictionary::Published;
use keyval_dictionary::{Dictionary, Shard};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_types::{Database, RangeId};

use super::fan_out::Reach;
pub use super::info::reports_keyspace;
use super::runs::{Run, Runs};
use super::view::NodeStats;

/// The size of one range.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    /// The number of the census that asked.
    census: u64,
    keys: u64,
    expiring: u64,
}

/// What a node last heard of each range.
#[derive(Debug, Default)]
pub struct KeyCounts {
    /// Indexed by range.
    ranges: Vec<Count>,
    last_census: u64,
}

/// The runs that hold keys, with their databases. With `ranges`, only among those.
fn counted_runs(
    published: &Published,
    ranges: Option<&[RangeId]>,
    runs: Runs<'_>,
) -> impl Iterator<Item = (usize, Run)> {
    let dictionary = &*published.dictionary;
    let reach = ranges.map_or(Reach::Mesh, Reach::of);
    let databases = (0..Database::COUNT).filter_map(|number| Some((number, Database::new(number as i64)?)));
    let all = databases.flat_map(move |(number, database)| {
        runs.of_database(dictionary.locator(database), reach).into_iter().map(move |run| (number, run))
    });
    all.filter(|(_, run)| usize::from(run.first.0) < dictionary.chains.len())
}

/// One request for each run that is served. See [`Availability::new`] for `commander_lease_expired`.
pub fn requests(
    published: &Published,
    ranges: Option<&[RangeId]>,
    commander_lease_expired: bool,
    runs: Runs<'_>,
) -> Vec<RangeRequest> {
    let request = |run: Run| run.cover(RangeRequest::without_command(run.first, RangeOperation::KeyCount, false));
    let availability = Availability::new(published, commander_lease_expired);
    let is_served = |run: &Run| availability.is_served(published.dictionary.chain(run.first));
    counted_runs(published, ranges, runs).map(|(_, run)| run).filter(is_served).map(request).collect()
}

fn ranges_of(shard: &Shard, (first, following): (RangeId, u16)) -> &[RangeId] {
    let start = shard.ranges().partition_point(|range| *range < first);
    &shard.ranges()[start..=start + usize::from(following)]
}

impl KeyCounts {
    /// The number of a new census.
    pub fn begin(&mut self) -> u64 {
        self.last_census += 1;
        self.last_census
    }

    /// Takes the reply of a range, unless it is an error or a later census has one.
    pub fn record(&mut self, census: u64, range: RangeId, reply: &Reply) {
        self.record_ranges(census, &[range], reply);
    }

    /// Like [`KeyCounts::record`], for the ranges of a run. Each gets an equal share, which stands in
    /// for its count if the shard splits and a part of it fails.
    fn record_ranges(&mut self, census: u64, run: &[RangeId], reply: &Reply) {
        let Reply::Array(counts) = reply else { return };
        let [Reply::Integer(keys), Reply::Integer(expiring)] = counts[..] else { return };
        let end = usize::from(run[run.len() - 1].0) + 1;
        self.ranges.resize(self.ranges.len().max(end), Count::default());
        if run.iter().all(|range| self.ranges[usize::from(range.0)].census < census) {
            let [keys, expiring, len] = [keys as u64, expiring as u64, run.len() as u64];
            let share = Count { census, keys: keys / len, expiring: expiring / len };
            run.iter().for_each(|range| self.ranges[usize::from(range.0)] = share);
            let first = &mut self.ranges[usize::from(run[0].0)];
            first.keys += keys % len;
            first.expiring += expiring % len;
        }
    }

    /// Like [`KeyCounts::record`], for a request that [`requests`] has made by this dictionary: its range, and how many follow it.
    pub fn record_request(&mut self, census: u64, dictionary: &Dictionary, run: (RangeId, u16), reply: &Reply) {
        self.record_ranges(census, ranges_of(&dictionary.shard_with(run.0), run), reply);
    }

    /// Replaces the node's own counts in `facts`.
    pub fn apply(&self, facts: &mut NodeStats, published: &Published, ranges: Option<&[RangeId]>) {
        let mut sums = [(0, 0); Database::COUNT];
        for (number, run) in counted_runs(published, ranges, Runs::of(Some(&published.dictionary))) {
            let shard = published.dictionary.shard_with(run.first);
            let counts = ranges_of(&shard, (run.first, run.following))
                .iter()
                .filter_map(|it| self.ranges.get(usize::from(it.0)));
            sums[number] = counts.fold(sums[number], |sum, count| (sum.0 + count.keys, sum.1 + count.expiring));
        }
        facts.by_database = sums;
        (facts.keys, facts.expiring) = facts.by_database.iter().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    }
}
