//! One call of `SCAN`. It goes from run to run until it has examined `COUNT` keys, so a small database is returned in one call.
//!
//! Cursors go through the ranges in their order, so the way consists of *stops*: runs of consecutive ranges. A stop often has fewer
//! keys than one call returns. So a round queries a *window* of stops together, with one request for those of each shard, and uses
//! the replies stop by stop, up to the first that has more keys.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use keyval_engine::commands::scan::{DEFAULT_COUNT, Scan};
use keyval_engine::commands::{Args, arg_list};
use keyval_engine::keyspace::CURSOR_BITS;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_types::{RangeId, ShardId};

use super::fan_out::{Step, take_step};
use super::own_slots::OwnSlots;
use super::runs::Run;

/// The window has as many ranges as probably hold the missing keys, but at most this many times those that the call has finished.
/// If each range needs a request of its own, it has at least as many.
const WINDOW_GROWTH: usize = 64;
const MAX_WINDOW: usize = 1_024;

/// A run on the way of a scan.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Stop {
    pub run: Run,
    /// Present if the stop may share a request with others of this shard.
    pub shard: Option<ShardId>,
    /// The cursor of the run's start. Adding a position in the run gives the cursor for that.
    pub start: u64,
    /// The ranges of a round are scanned in any order, so a key must not be able to move between them (guard K6 in docs/internals/protocol.md).
    pub shares_round: bool,
}

/// What a round has found at one stop.
#[derive(Default)]
struct Page {
    keys: Vec<Reply>,
    /// Where to continue in the stop, unless it is finished.
    next: Option<u64>,
    /// At least this many keys have been examined.
    examined: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ScanWalk {
    /// The client's command, in its shortest form.
    arguments: Vec<Bytes>,
    count: usize,
    /// The runs that are not finished, and the position in the first.
    stops: VecDeque<Stop>,
    position: u64,
    /// The number of ranges of the database, without those of key groups.
    sharded: usize,
    /// For each request of the last round: the indexes of its stops, and its `COUNT`.
    asked: Vec<(Vec<usize>, usize)>,
    finished_ranges: usize,
    found: Vec<Reply>,
    /// At least this many keys have been examined. A finished range does not tell how many of its keys a filter has dropped.
    examined: usize,
    has_advanced: bool,
    /// If present, the keys of other slots are left out.
    slots: Option<OwnSlots>,
}

impl ScanWalk {
    /// `scan.cursor` is the position in the first of the `stops`.
    pub fn new(scan: Scan<'_>, stops: VecDeque<Stop>, sharded: usize) -> Self {
        Self {
            arguments: scan.to_arguments(),
            count: scan.count,
            stops,
            position: scan.cursor,
            sharded,
            asked: Vec::new(),
            finished_ranges: 0,
            found: Vec::new(),
            examined: 0,
            has_advanced: false,
            slots: None,
        }
    }

    pub fn keep_slots(&mut self, slots: OwnSlots) {
        self.slots = Some(slots);
    }

    /// The next step, from the replies to the last one's requests. `version` is that of the key groups that have planned the call.
    pub fn step(&mut self, replies: Vec<Reply>, version: u64) -> Step {
        // Another round would wait for the failed range again.
        let has_failure = replies.iter().any(|reply| !matches!(reply, Reply::Array(_)));
        if let Err(error) = self.take_replies(replies) {
            return Step::Reply(error);
        }
        if has_failure || self.examined >= self.count || self.stops.is_empty() {
            return Step::Reply(self.reply());
        }
        Step::Send(self.requests(version))
    }

    /// Fails only if the call has not advanced. Otherwise the client gets the error when it continues from the returned cursor.
    fn take_replies(&mut self, replies: Vec<Reply>) -> Result<(), Reply> {
        let mut pages: Vec<Option<Result<Page, Reply>>> = Vec::new();
        pages.resize_with(self.asked.iter().map(|(stops, _)| stops.len()).sum(), || None);
        for ((stops, count), reply) in self.asked.iter().zip(replies) {
            match reply {
                Reply::Array(reply) => {
                    let divided = self.pages_of(stops, reply, *count);
                    stops.iter().zip(divided).for_each(|(stop, page)| pages[*stop] = Some(Ok(page)));
                }
                error => pages[stops[0]] = Some(Err(error)),
            }
        }
        for page in pages.into_iter().map_while(|page| page) {
            let page = match page {
                _ if self.examined >= self.count => break,
                Ok(page) => page,
                Err(_) if self.has_advanced => break,
                Err(error) => return Err(error),
            };
            self.examined += page.keys.len().max(page.examined);
            self.found.extend(page.keys);
            self.has_advanced = true;
            if let Some(position) = page.next {
                self.position = position;
                break;
            }
            let stop = self.stops.pop_front().expect("a page belongs to a stop");
            self.finished_ranges += stop.run.len().saturating_sub((self.position >> CURSOR_BITS) as usize).max(1);
            self.position = 0;
        }
        Ok(())
    }

    /// Divides the reply to a request among its stops, as far as it has reached them.
    fn pages_of(&self, stops: &[usize], reply: Vec<Reply>, count: usize) -> Vec<Page> {
        let mut keys = Vec::new();
        let cursor = take_step(reply, &mut keys);
        let mut pages = Vec::new();
        let mut start = 0;
        for stop in stops {
            let end = start + ((self.stops[*stop].run.len() as u64) << CURSOR_BITS);
            let is_unfinished = cursor != 0 && (cursor < end || stops.len() == 1);
            if is_unfinished {
                pages.push(Page { keys: Vec::new(), next: Some(cursor - start), examined: count });
                break;
            }
            pages.push(Page::default());
            start = end;
        }
        if stops.len() == 1 {
            pages[0].keys = keys;
            return pages;
        }
        for key in keys {
            let Reply::Bulk(name) = &key else { continue };
            let range = RangeId::of_key(name, self.sharded);
            let place = stops.partition_point(|stop| self.stops[*stop].run.first <= range);
            let last = pages.len() - 1;
            pages[place.saturating_sub(1).min(last)].keys.push(key);
        }
        pages
    }

    /// How many stops the next round queries.
    fn width(&self) -> usize {
        // A stop that is scanned from its middle is large, and is queried alone.
        if self.position != 0 {
            return 1;
        }
        let missing = self.count - self.examined;
        let expected = (2 * missing * self.finished_ranges).checked_div(self.examined).unwrap_or(usize::MAX);
        let least = if self.stops[0].shard.is_some() { 1 } else { WINDOW_GROWTH };
        let mut room = expected.min(WINDOW_GROWTH * self.finished_ranges).clamp(least, MAX_WINDOW);
        let fits = |stop: &&Stop| {
            let has_room = room > 0;
            room = room.saturating_sub(stop.run.len());
            has_room && stop.shares_round
        };
        self.stops.iter().take_while(fits).count().max(1)
    }

    fn requests(&mut self, version: u64) -> Vec<RangeRequest> {
        self.asked.clear();
        let mut request_of_shard = BTreeMap::new();
        for (index, stop) in self.stops.iter().take(self.width()).enumerate() {
            let next = self.asked.len();
            let request = stop.shard.map_or(next, |shard| *request_of_shard.entry(shard).or_insert(next));
            if request == next {
                // The nth request is used only if those before it have fewer than `count` keys in all, so it probably needs count / n.
                let count = self.count.div_ceil(next.max(1)).max(DEFAULT_COUNT).min(self.count);
                self.asked.push((Vec::new(), count));
            }
            self.asked[request].0.push(index);
        }
        let args = arg_list(&self.arguments);
        let whole = Scan::parse(Args(&args)).expect("the arguments are those of a valid scan");
        let request = |(stops, count): &(Vec<usize>, usize)| {
            let ranges_of = |stop: &usize| {
                let run = self.stops[*stop].run;
                (run.first.0..=run.first.0 + run.following).map(RangeId)
            };
            let run = Run::of(&stops.iter().flat_map(ranges_of).collect::<Vec<_>>());
            let mut part = whole;
            part.cursor = self.position;
            part.count = *count;
            run.cover(RangeRequest::command(run.first, part.to_arguments().into(), false).planned_by(version))
        };
        self.asked.iter().map(request).collect()
    }

    fn reply(&mut self) -> Reply {
        let cursor = self.stops.front().map_or(0, |stop| stop.start + self.position);
        let mut found = std::mem::take(&mut self.found);
        if let Some(slots) = &self.slots {
            found.retain(|item| slots.has(item));
        }
        Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)])
    }
}
