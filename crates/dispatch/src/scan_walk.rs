//! One call of `SCAN`. It goes from run to run until it has examined `COUNT` keys, so a small database is returned in one call.
//!
//! A run often has fewer keys than one call returns, above all if it is a single range. So a round queries a *window* of runs together,
//! and uses their replies in order, up to the first run that has more keys.

use std::collections::VecDeque;

use bytes::Bytes;
use keyval_engine::commands::scan::{DEFAULT_COUNT, Scan};
use keyval_engine::commands::{Args, arg_list};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;

use super::fan_out::{Step, is_moved, take_step};
use super::own_slots::OwnSlots;
use super::runs::Run;

/// The window has at least this many ranges at first, and doubles after each round that has finished all of its ranges.
const MIN_WINDOW: usize = 64;
const MAX_WINDOW: usize = 1_024;

/// A run on the way of a scan.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Stop {
    pub run: Run,
    /// The cursor of the run's start. Adding a position in the run gives the cursor for that.
    pub start: u64,
    /// The ranges of a round are scanned in any order, so a key must not be able to move between them (guard K6 in docs/internals/protocol.md).
    pub shares_round: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ScanWalk {
    /// The client's command, in its shortest form.
    arguments: Vec<Bytes>,
    count: usize,
    /// The runs that are not finished, and the position in the first.
    stops: VecDeque<Stop>,
    position: u64,
    window: usize,
    found: Vec<Reply>,
    /// At least this many keys have been examined. A finished range does not tell how many of its keys a filter has dropped.
    examined: usize,
    has_advanced: bool,
    /// Whether a range that this node no longer heads counts as empty.
    skips_moved: bool,
    /// If present, the keys of other slots are left out.
    slots: Option<OwnSlots>,
}

impl ScanWalk {
    /// `scan.cursor` is the position in the first of the `stops`.
    pub fn new(scan: Scan<'_>, stops: VecDeque<Stop>, skips_moved: bool) -> Self {
        Self {
            arguments: scan.to_arguments(),
            count: scan.count,
            stops,
            position: scan.cursor,
            window: MIN_WINDOW,
            found: Vec::new(),
            examined: 0,
            has_advanced: false,
            skips_moved,
            slots: None,
        }
    }

    pub fn keep_slots(&mut self, slots: OwnSlots) {
        self.slots = Some(slots);
    }

    /// The next step, from the replies to the last one's requests. `version` is that of the key groups that have planned the call.
    pub fn step(&mut self, replies: Vec<Reply>, version: u64) -> Step {
        // Another round would wait for the failed range again.
        let has_failure = replies.iter().any(|reply| !matches!(reply, Reply::Array(_)) && !self.skips(reply));
        let unfinished = self.stops.len();
        let asked = replies.len();
        if let Err(error) = self.take_replies(replies) {
            return Step::Reply(error);
        }
        if has_failure || self.examined >= self.count || self.stops.is_empty() {
            return Step::Reply(self.reply());
        }
        let is_sparse = asked > 0 && unfinished - self.stops.len() == asked;
        self.window = if is_sparse { MAX_WINDOW.min(2 * self.window) } else { MIN_WINDOW };
        Step::Send(self.requests(version))
    }

    fn skips(&self, reply: &Reply) -> bool {
        self.skips_moved && is_moved(reply)
    }

    /// Fails only if the call has not advanced. Otherwise the client gets the error when it continues from the returned cursor.
    fn take_replies(&mut self, replies: Vec<Reply>) -> Result<(), Reply> {
        for (index, reply) in replies.into_iter().enumerate() {
            match reply {
                _ if self.examined >= self.count => break,
                Reply::Array(page) => self.take_page(page, index),
                moved if self.skips(&moved) => self.position = 0,
                _ if self.has_advanced => break,
                error => return Err(error),
            }
            if self.position != 0 {
                break;
            }
            self.stops.pop_front();
        }
        Ok(())
    }

    fn take_page(&mut self, page: Vec<Reply>, index: usize) {
        let before = self.found.len();
        self.position = take_step(page, &mut self.found);
        let keys = self.found.len() - before;
        self.examined += if self.position == 0 { keys } else { keys.max(self.count_at(index)) };
        self.has_advanced = true;
    }

    /// The nth range of a window is used only if those before it have fewer than `count` keys in all, so it probably has about count / n.
    fn count_at(&self, index: usize) -> usize {
        self.count.div_ceil(index.max(1)).max(DEFAULT_COUNT).min(self.count)
    }

    fn requests(&self, version: u64) -> Vec<RangeRequest> {
        let args = arg_list(&self.arguments);
        let whole = Scan::parse(Args(&args)).expect("the arguments are those of a valid scan");
        let request = |(index, stop): (usize, &Stop)| {
            let mut part = whole;
            (part.cursor, part.count) = (self.position, self.count_at(index));
            stop.run.cover(RangeRequest::command(stop.run.first, part.to_arguments().into(), false).planned_by(version))
        };
        // A run that is scanned from its middle is large, and is queried alone.
        let mut room = if self.position == 0 { self.window } else { 1 };
        let fits = |stop: &&Stop| {
            let has_room = room > 0;
            room = room.saturating_sub(stop.run.len());
            has_room && stop.shares_round
        };
        let width = self.stops.iter().take_while(fits).count().max(1);
        self.stops.iter().take(width).enumerate().map(request).collect()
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
