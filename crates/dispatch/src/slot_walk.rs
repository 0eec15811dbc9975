//! Commands on all keys of database 0 on the cluster port, while there are key groups.
//!
//! A cluster client sends such a command to each node in turn. A node therefore answers for the keys of its slots, in
//! whichever range they are: a key that moves keeps its slot, and so its node. That takes the node's own sharded ranges, and a search
//! of every group's range.
//!
//! A key is visited at its source before its destination (guard K6 in docs/internals/protocol.md). So none is missed, but one may be seen twice.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use keyval_engine::commands::groups::{GroupTable, RuleState};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;

use super::fan_out::{Step, take_step};
use super::merge::Merge;
use super::own_slots::OwnSlots;

/// How many ranges one round scans, and how many keys it examines in each.
const RANGES_PER_ROUND: usize = 16;
const KEYS_PER_RANGE: usize = 1024;

/// What a walk does with the keys of its slots.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Task {
    /// Collects those that match a pattern.
    List(Option<Bytes>, BTreeSet<Bytes>),
    /// Counts them, which is exact only while no keys move.
    Count(i64),
    Delete,
}

#[derive(Clone, Debug, PartialEq)]
enum Stage {
    /// Ranges to scan, each from a position.
    Scan(Vec<(RangeId, u64)>),
    /// The command itself, for the ranges that have no keys of other nodes.
    Whole(Vec<RangeRequest>, Merge),
}

impl Stage {
    fn scan(ranges: impl Iterator<Item = RangeId>) -> Self {
        Self::Scan(ranges.map(|range| (range, 0)).collect())
    }
}

/// The round whose replies are awaited.
#[derive(Clone, Debug, PartialEq)]
enum Round {
    Scan(Vec<RangeId>),
    Whole(Merge),
    Deletions,
}

/// A `KEYS`, `DBSIZE`, `FLUSHDB` or `FLUSHALL` in progress.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SlotWalk {
    task: Task,
    slots: OwnSlots,
    /// The version of the key groups that has planned the walk.
    version: u64,
    stages: VecDeque<Stage>,
    round: Option<Round>,
}

impl SlotWalk {
    /// `whole` is the plan for the node's ranges that belong to no group. Without one, its sharded ranges are scanned too.
    pub fn new(task: Task, slots: OwnSlots, table: &GroupTable, whole: Option<(Vec<RangeRequest>, Merge)>) -> Self {
        let groups = table.groups().iter();
        let leaving = groups.clone().filter(|group| group.rules.iter().any(|rule| rule.state == RuleState::Leaving));
        let own = match whole {
            Some((requests, merge)) => Stage::Whole(requests, merge),
            None => Stage::scan(slots.ranges.iter().copied()),
        };
        let stages = [Stage::scan(leaving.map(|group| group.range)), own, Stage::scan(groups.map(|group| group.range))];
        Self { task, slots, version: table.version(), stages: stages.into(), round: None }
    }

    /// Whether the keys that the scans return stay in memory.
    pub fn keeps_keys(&self) -> bool {
        matches!(self.task, Task::List(..))
    }

    /// The next step, from the replies to the last one's requests. The first step takes no replies.
    pub fn step(&mut self, replies: Vec<Reply>) -> Step {
        let interlude = match self.round.take() {
            Some(Round::Scan(ranges)) => self.on_pages(ranges, replies),
            Some(Round::Whole(merge)) => self.on_whole(merge.finish(replies)),
            Some(Round::Deletions) => {
                replies.into_iter().find(|reply| matches!(reply, Reply::Error(_))).map(Step::Reply)
            }
            None => None,
        };
        interlude.unwrap_or_else(|| self.next_round())
    }

    fn on_whole(&mut self, reply: Reply) -> Option<Step> {
        if let (Task::Count(total), Reply::Integer(count)) = (&mut self.task, &reply) {
            *total += *count;
        }
        matches!(reply, Reply::Error(_)).then_some(Step::Reply(reply))
    }

    /// Returns an error, or the deletions that must precede the next pages.
    fn on_pages(&mut self, ranges: Vec<RangeId>, replies: Vec<Reply>) -> Option<Step> {
        let mut deletions = Vec::new();
        for (range, reply) in ranges.into_iter().zip(replies) {
            let mut found = Vec::new();
            let position = match reply {
                Reply::Array(page) => take_step(page, &mut found),
                error => return Some(Step::Reply(error)),
            };
            if let Some(Stage::Scan(open)) = self.stages.front_mut().filter(|_| position != 0) {
                open.push((range, position));
            }
            found.retain(|item| self.slots.has(item));
            let keys = found.into_iter().filter_map(|item| if let Reply::Bulk(key) = item { Some(key) } else { None });
            match &mut self.task {
                Task::List(_, all) => all.extend(keys),
                Task::Count(total) => *total += keys.count() as i64,
                Task::Delete => deletions.extend(deletion(range, keys.collect())),
            }
        }
        if deletions.is_empty() {
            return None;
        }
        self.round = Some(Round::Deletions);
        Some(Step::Send(deletions))
    }

    fn next_round(&mut self) -> Step {
        while let Some(stage) = self.stages.pop_front() {
            match stage {
                Stage::Scan(mut open) if !open.is_empty() => {
                    let asked = open.split_off(open.len().saturating_sub(RANGES_PER_ROUND));
                    self.stages.push_front(Stage::Scan(open));
                    self.round = Some(Round::Scan(asked.iter().map(|(range, _)| *range).collect()));
                    return Step::Send(asked.into_iter().map(|(range, position)| self.scan(range, position)).collect());
                }
                Stage::Whole(requests, merge) if !requests.is_empty() => {
                    self.round = Some(Round::Whole(merge));
                    return Step::Send(requests);
                }
                _ => {}
            }
        }
        Step::Reply(match &mut self.task {
            Task::List(_, all) => Reply::Array(std::mem::take(all).into_iter().map(Reply::Bulk).collect()),
            Task::Count(total) => Reply::Integer(*total),
            Task::Delete => Reply::ok(),
        })
    }

    fn scan(&self, range: RangeId, position: u64) -> RangeRequest {
        let mut command: Vec<Bytes> =
            vec!["SCAN".into(), position.to_string().into(), "COUNT".into(), KEYS_PER_RANGE.to_string().into()];
        if let Task::List(Some(pattern), _) = &self.task {
            command.extend([Bytes::from_static(b"MATCH"), pattern.clone()]);
        }
        RangeRequest::command(range, command.into(), false).planned_by(self.version)
    }
}

/// Deletes keys that a range has listed. If they are moving, its head relocates the command and a transaction finds them.
fn deletion(range: RangeId, keys: Vec<Bytes>) -> Option<RangeRequest> {
    (!keys.is_empty()).then(|| {
        let words = std::iter::once(Bytes::from_static(b"UNLINK")).chain(keys).collect();
        RangeRequest::command(range, words, true)
    })
}
