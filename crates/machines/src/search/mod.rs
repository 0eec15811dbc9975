//! Runs a search on all shards of a database. docs/internals/protocol.md has the guards.
//!
//! The client's node sends one request to each shard's head in each *phase*, and asks again for the ranges that are missing. So a
//! result is complete, or there is none.
//!
//! 1. A query with scores first has the heads count its words.
//! 2. While keys move, the heads then search those that are leaving their ranges, and name the ones that they have visited.
//! 3. The heads search all other keys, and each sends its first rows or its groups.
//!
//! [`MeshSearch`] decides the requests, and [`Assembly`] merges the results. `store::search` is the heads' side.

mod assembly;
pub mod protocol;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use keyval_control::dictionary::Dictionary;
use keyval_control::indexes::StoredIndex;
use keyval_engine::commands::errors;
use keyval_messages::client::Reply;
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_messages::response::ErrorCode;
use keyval_search::{IndexStatistics, Query, TermStatistics};
use keyval_types::{Database, RangeId};
use keyval_wire::codec;

pub use self::assembly::{Assembly, to_reply};
use self::protocol::{KeyFilter, MAX_DEPARTING_KEYS, QueryText, ShardReply, ShardRequest, Task};
pub use crate::store::search::{IndexUsage, find_divergence, index_usage};

/// One try of a query, or of the count for `FT.INFO`, under one definition and one table of key groups.
#[derive(Debug)]
pub struct MeshSearch {
    /// Unique on this node.
    id: u64,
    requests_made: u32,
    database: Database,
    index: Arc<StoredIndex>,
    groups: u64,
    is_moving: bool,
    all_ranges: Vec<RangeId>,
    /// What the heads do in the current phase.
    task: Task,
    /// The ranges that the current phase has yet to ask for.
    missing: Vec<RangeId>,
    /// The requests that have no result yet, each with its ranges.
    running: Vec<(RangeRequest, Vec<RangeId>)>,
    statistics: TermStatistics,
    departing: BTreeSet<Bytes>,
    is_crowded: bool,
    found: Findings,
}

/// What the heads have sent.
#[derive(Debug, Default)]
pub struct Findings {
    /// The sum of their figures, for [`MeshSearch::describe`].
    pub statistics: IndexStatistics,
    /// Their encoded results, for [`MeshSearch::query`].
    pub parts: Vec<Bytes>,
}

/// What the driver of a [`MeshSearch`] does next.
#[derive(Debug)]
pub enum Step {
    /// Sends these requests, and passes all their replies to [`MeshSearch::take_replies`].
    Send(Vec<RangeRequest>),
    /// Looks the index up again, and starts over.
    IndexChanged,
    /// Starts over.
    GroupsChanged,
    /// Starts over after a pause, in which keys move on.
    AwaitMove,
    /// The search has covered every range.
    Finish(Findings),
}

/// What has come of a round of requests.
#[derive(Debug, PartialEq)]
pub enum Round {
    /// Some head has finished or is at work.
    Advanced,
    /// No head could do anything, so the driver pauses. It replies with this error once it runs out of patience.
    Stalled(Reply),
    /// The search has failed with this error.
    Failed(Reply),
}

impl MeshSearch {
    /// Adds up the figures of an index. No other search of this node may have the same `id`.
    pub fn describe(id: u64, dictionary: &Dictionary, database: Database, index: Arc<StoredIndex>) -> Self {
        let locator = dictionary.locator(database);
        let all_ranges: Vec<RangeId> = locator.ranges().collect();
        Self {
            id,
            requests_made: 0,
            database,
            index,
            groups: dictionary.groups().version(),
            is_moving: locator.is_moving(),
            missing: all_ranges.clone(),
            all_ranges,
            task: Task::Describe,
            running: Vec::new(),
            statistics: TermStatistics::default(),
            departing: BTreeSet::new(),
            is_crowded: false,
            found: Findings::default(),
        }
    }

    /// Runs a query instead, which was parsed from `text`.
    #[must_use]
    pub fn query(mut self, query: &Query, text: QueryText) -> Self {
        self.task = if query.needs_statistics() { Task::Count(text) } else { self.first_collection(text) };
        self
    }

    fn first_collection(&self, text: QueryText) -> Task {
        let filter = if self.is_moving { KeyFilter::Departing } else { KeyFilter::All };
        Task::Collect(text, self.statistics.clone(), filter)
    }

    /// Decides the next step by the node's current dictionary.
    pub fn advance(&mut self, dictionary: &Dictionary) -> Step {
        if self.is_crowded {
            return Step::AwaitMove;
        }
        if self.missing.is_empty() && self.running.is_empty() {
            self.task = match std::mem::replace(&mut self.task, Task::Describe) {
                Task::Count(text) => self.first_collection(text),
                Task::Collect(text, statistics, KeyFilter::Departing) => {
                    Task::Collect(text, statistics, KeyFilter::Staying(std::mem::take(&mut self.departing)))
                }
                Task::Describe | Task::Collect(..) => return Step::Finish(std::mem::take(&mut self.found)),
            };
            self.missing.clone_from(&self.all_ranges);
        }
        let current = dictionary.indexes().find(self.database, &self.index.name());
        if current.is_none_or(|current| current.id != self.index.id) {
            return Step::IndexChanged;
        }
        if self.database == Database::ZERO && dictionary.groups().version() != self.groups {
            return Step::GroupsChanged;
        }
        let mut by_shard: BTreeMap<RangeId, Vec<RangeId>> = BTreeMap::new();
        for range in self.missing.drain(..) {
            // The router creates the range of a database on its first use.
            let exists = usize::from(range.0) < dictionary.chains.len();
            by_shard.entry(if exists { dictionary.shard_id(range) } else { range }).or_default().push(range);
        }
        by_shard.into_values().for_each(|ranges| self.ask_for(ranges));
        Step::Send(self.running.iter().map(|(request, _)| request.clone()).collect())
    }

    fn ask_for(&mut self, ranges: Vec<RangeId>) {
        self.requests_made += 1;
        let request = ShardRequest {
            id: (self.id, self.requests_made),
            index: self.index.id,
            groups: self.groups,
            ranges: ranges.iter().copied().collect(),
            task: self.task.clone(),
        };
        let operation = RangeOperation::Search(codec::encode(&request).into());
        self.running.push((RangeRequest::without_command(ranges[0], operation, false), ranges));
    }

    /// Takes one reply for each request of the last [`Step::Send`], in their order.
    pub fn take_replies(&mut self, replies: Vec<Reply>) -> Round {
        assert_eq!(replies.len(), self.running.len(), "a reply is missing");
        let mut has_advanced = false;
        let mut obstacle = errors::try_again();
        for ((request, ranges), reply) in std::mem::take(&mut self.running).into_iter().zip(replies) {
            let (reply, parts) = match ShardReply::decode(reply) {
                Ok(decoded) => decoded,
                Err(error) if ErrorCode::of(&error).is_some_and(ErrorCode::is_for_waiting) => {
                    obstacle = error;
                    (ShardReply::Again, Vec::new())
                }
                Err(error) => return Round::Failed(error),
            };
            has_advanced |= reply != ShardReply::Again;
            match reply {
                ShardReply::Running => self.running.push((request, ranges)),
                ShardReply::Again => self.missing.extend(ranges),
                ShardReply::Crowded => self.is_crowded = true,
                ShardReply::Failed(error) => return Round::Failed(Reply::error(error)),
                ShardReply::Described(statistics) => self.found.statistics.add(&statistics),
                ShardReply::Counted(statistics) => self.statistics.add(&statistics),
                ShardReply::Collected(mut departing) => {
                    self.departing.append(&mut departing);
                    self.is_crowded |= self.departing.len() > MAX_DEPARTING_KEYS;
                    self.found.parts.extend(parts);
                }
            }
        }
        if has_advanced { Round::Advanced } else { Round::Stalled(obstacle) }
    }
}
