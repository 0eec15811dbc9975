//! Runs a search on all shards of a database. docs/internals/protocol.md has the guards.
//!
//! The client's node sends one request to each shard's head in each *phase*, and asks again for the ranges that are missing. So a
//! result is complete, or there is none.
//!
//! 1. A query with scores first has the heads count its words.
//! 2. While keys move, the heads then search those that are leaving their ranges, and name the ones that they have visited.
//! 3. The heads search all other keys, and each sends its first rows or its groups.
//!
//! The heads may leave the documents of most rows unread. Another search then [loads](MeshSearch::load) those that a reply shows.
//!
//! [`MeshSearch`] decides the requests, and [`Assembly`] merges the results. `store::search` is the heads' side.

mod assembly;
mod layout;
pub mod protocol;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dictionary::indexes::StoredIndex;
use keyval_engine::commands::errors;
use keyval_messages::client::Reply;
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_messages::response::ErrorCode;
use keyval_search::{IndexStatistics, Loading, Query, TermStatistics};
use keyval_types::{Database, RangeId};
use keyval_wire::codec;

pub use self::assembly::{Assembly, to_reply};
pub use self::layout::ShardLayout;
use self::protocol::{KeyFilter, MAX_DEPARTING_KEYS, QueryText, RangeSet, ShardReply, ShardRequest, Task};
pub use crate::store::search::{IndexUsage, find_divergence, index_usage, set_query_memory, with_tiny_cells};

/// One try of a query, or of the count for `FT.INFO`, under one definition and one table of key groups.
#[derive(Debug)]
pub struct MeshSearch {
    /// Unique on this node.
    id: u64,
    requests_made: u32,
    layout: Arc<ShardLayout>,
    index: Arc<StoredIndex>,
    /// What the heads do in the current phase.
    task: Task,
    loads_late: bool,
    /// The only keys to look at, under each range that may have them.
    wanted: Option<BTreeMap<RangeId, Vec<Bytes>>>,
    /// The ranges that the current phase has yet to ask for, by their shard in `layout` or a later dictionary.
    missing: Vec<RangeSet>,
    /// The requests that have no result yet, each with its ranges.
    running: Vec<(RangeRequest, RangeSet)>,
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
    /// The sum of their counts of the query's words, by which the rows are scored.
    pub term_statistics: TermStatistics,
}

/// What the driver of a [`MeshSearch`] does next.
#[derive(Debug)]
pub enum SearchStep {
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
    /// `layout` is that of the current dictionary.
    pub fn describe(id: u64, layout: Arc<ShardLayout>, index: Arc<StoredIndex>) -> Self {
        Self {
            id,
            requests_made: 0,
            missing: layout.shards.clone(),
            layout,
            index,
            task: Task::Describe,
            loads_late: false,
            wanted: None,
            running: Vec::new(),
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

    /// Chooses whether the heads use [`Loading::Late`].
    #[must_use]
    pub fn loading_late(mut self, loads_late: bool) -> Self {
        self.loads_late = loads_late;
        self
    }

    /// Runs a query again instead, on at least one of the keys that it has found with these statistics. `dictionary` is that of the
    /// layout.
    #[must_use]
    pub fn load(
        mut self,
        dictionary: &Dictionary,
        text: QueryText,
        statistics: TermStatistics,
        keys: &[Bytes],
    ) -> Self {
        let locator = dictionary.locator(self.layout.database);
        let wanted = self.wanted.insert(BTreeMap::new());
        for key in keys {
            let place = locator.place_of(key);
            for range in place.source.into_iter().chain([place.range]) {
                wanted.entry(range).or_default().push(key.clone());
            }
        }
        self.found.term_statistics = statistics;
        self.task = self.first_collection(text);
        self
    }

    fn first_collection(&self, text: QueryText) -> Task {
        let filter = if self.layout.is_moving { KeyFilter::Departing } else { KeyFilter::All };
        Task::Collect(text, self.found.term_statistics.clone(), filter)
    }

    /// Bytes of the results so far and of the requests.
    pub fn memory(&self) -> usize {
        let requests = self.running.iter().flat_map(|(request, _)| request.contents());
        self.found.parts.iter().chain(requests).map(Bytes::len).sum()
    }

    /// Decides the next step by the node's current dictionary.
    pub fn advance(&mut self, dictionary: &Dictionary) -> SearchStep {
        if self.is_crowded {
            return SearchStep::AwaitMove;
        }
        if self.missing.is_empty() && self.running.is_empty() {
            self.task = match std::mem::replace(&mut self.task, Task::Describe) {
                Task::Count(text) => self.first_collection(text),
                Task::Collect(text, statistics, KeyFilter::Departing) => {
                    Task::Collect(text, statistics, KeyFilter::Staying(std::mem::take(&mut self.departing)))
                }
                Task::Describe | Task::Collect(..) => return SearchStep::Finish(std::mem::take(&mut self.found)),
            };
            self.missing.clone_from(&self.layout.shards);
        }
        let current = dictionary.indexes().find(self.layout.database, &self.index.name());
        if current.is_none_or(|current| current.id != self.index.id) {
            return SearchStep::IndexChanged;
        }
        if self.layout.database == Database::ZERO && dictionary.groups().version() != self.layout.groups {
            return SearchStep::GroupsChanged;
        }
        let mut missing = std::mem::take(&mut self.missing);
        if !self.layout.is_of(dictionary) {
            missing = layout::by_shard(dictionary, missing.iter().flat_map(RangeSet::iter));
        }
        missing.into_iter().for_each(|ranges| self.ask_for(ranges));
        SearchStep::Send(self.running.iter().map(|(request, _)| request.clone()).collect())
    }

    fn ask_for(&mut self, ranges: RangeSet) {
        let loading = match &self.wanted {
            Some(wanted) => {
                let keys_of = |range: RangeId| {
                    wanted.get(&range).into_iter().flatten().map(move |key| (range.0.into(), key.clone()))
                };
                let keys: Vec<_> = ranges.iter().flat_map(keys_of).collect();
                if keys.is_empty() {
                    return;
                }
                Loading::Keys(keys)
            }
            None if self.loads_late => Loading::Late,
            None => Loading::Eager,
        };
        let home = ranges.iter().next().expect("a shard has a range");
        let request = ShardRequest { ranges: ranges.clone(), task: self.task.clone(), loading, ..self.next_request() };
        self.running.push((addressed(home, &request), ranges));
    }

    /// A request that asks for nothing.
    fn next_request(&mut self) -> ShardRequest {
        self.requests_made += 1;
        ShardRequest {
            id: (self.id, self.requests_made),
            index: self.index.id,
            groups: self.layout.groups,
            ranges: RangeSet::default(),
            task: Task::Describe,
            loading: Loading::Eager,
            cancels: false,
        }
    }

    /// Gives the search up. Returns the requests that end its jobs, whose replies do not matter.
    pub fn cancel(mut self) -> Vec<RangeRequest> {
        let homes = std::mem::take(&mut self.running).into_iter().map(|(request, _)| request.range());
        homes.map(|home| addressed(home, &ShardRequest { cancels: true, ..self.next_request() })).collect()
    }

    /// Takes one reply for each request of the last [`SearchStep::Send`], in their order.
    pub fn take_replies(&mut self, replies: Vec<Reply>) -> Round {
        assert_eq!(replies.len(), self.running.len(), "a reply is missing");
        let mut has_advanced = false;
        let mut obstacle = errors::try_again();
        let mut failure = None;
        for ((request, ranges), reply) in std::mem::take(&mut self.running).into_iter().zip(replies) {
            let (reply, parts) = match ShardReply::decode(reply) {
                Ok(decoded) => decoded,
                Err(error) if ErrorCode::of(&error).is_some_and(ErrorCode::is_for_waiting) => {
                    obstacle = error;
                    (ShardReply::Again, Vec::new())
                }
                Err(error) => {
                    failure = Some(error);
                    continue;
                }
            };
            has_advanced |= reply != ShardReply::Again;
            match reply {
                ShardReply::Running => self.running.push((request, ranges)),
                ShardReply::Again => self.missing.push(ranges),
                ShardReply::Crowded => self.is_crowded = true,
                ShardReply::Failed(error) => failure = Some(Reply::error(error)),
                ShardReply::Described(statistics) => self.found.statistics.add(&statistics),
                ShardReply::Counted(statistics) => self.found.term_statistics.add(&statistics),
                ShardReply::Collected(mut departing) => {
                    self.departing.append(&mut departing);
                    self.is_crowded |= self.departing.len() > MAX_DEPARTING_KEYS;
                    self.found.parts.extend(parts);
                }
            }
        }
        match failure {
            Some(error) => Round::Failed(error),
            None if has_advanced => Round::Advanced,
            None => Round::Stalled(obstacle),
        }
    }
}

fn addressed(home: RangeId, request: &ShardRequest) -> RangeRequest {
    RangeRequest::without_command(home, RangeOperation::Search(codec::encode(request).into()), false)
}
