//! One shard's part of a search, at its head.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use keyval_engine::documents::StoredDocument;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::AttemptId;
use keyval_search::{Budget, Document, IndexStatistics, KeyType, Partials, Query, QueryRun, Source, StatisticsRun};
use keyval_types::{Instant, NodeId, Now, RangeId};
use keyval_wire::codec;

use super::scope::Scope;
use crate::chain::indexes::{Indexes, WorkerIndex, WorkerKeys};
use crate::chain::{PendingRequest, ReplyTo, StoreContext};
use crate::search::protocol::{KeyFilter, MAX_DEPARTING_KEYS, QueryText, ShardReply, ShardRequest, Task};
use crate::store::replicas::Replicas;
use keyval_meter::{OutOfMemory, Reservation};

/// The units of a [`Budget`] for a turn apart from its results, and for encoding a byte of the result.
const TURN_WORK: usize = 500;
const BYTE_WORK: usize = 4;

/// Bytes of a key in a [`KeyFilter`], for estimates.
const FILTERED_KEY_BYTES: usize = 96;

#[derive(Debug)]
pub(super) struct Job {
    /// The client's node, and the id of its request.
    pub id: (NodeId, (u64, u32)),
    /// The range that the request was addressed to.
    pub home: RangeId,
    /// The request that gets the next reply. None until the client's node asks again, and the job rests meanwhile.
    pub waiter: Option<ReplyTo>,
    pub asked_at: Instant,
    /// Whether the client's node will not ask again.
    pub is_cancelled: bool,
    /// The ranges that the job must read before it can go on, and that a script has or had.
    pub awaited: BTreeSet<RangeId>,
    scope: Arc<Scope>,
    index: u64,
    groups: u64,
    /// The intents that the ranges had when the job began, and may still have. Their transactions may be acknowledged (guard Q2).
    intents: Vec<AttemptId>,
    stage: Stage,
    /// Once it is set, the job does nothing more.
    result: Option<Reply>,
    memory: Reservation,
}

#[derive(Debug)]
enum Stage {
    Describing,
    Counting(Box<StatisticsRun>),
    Collecting(Box<Collection>),
    Encoding(Box<Encoding>),
    Finished,
}

#[derive(Debug)]
struct Collection {
    run: QueryRun,
    filter: KeyFilter,
    /// The visited keys that are leaving their ranges.
    departing: RefCell<BTreeSet<Bytes>>,
}

#[derive(Debug)]
struct Encoding {
    rest: Partials,
    parts: Vec<Bytes>,
    departing: BTreeSet<Bytes>,
}

/// The rows of a job that has ended early. They count as memory until they are freed, in slices.
#[derive(Debug)]
pub(super) struct Leftovers {
    pub rows: Partials,
    _memory: Reservation,
}

/// What has come of a job's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Worked,
    /// The job is finished, or waits for a transaction, a script or its client's node.
    Idle,
}

pub(super) fn failed(error: &impl ToString) -> ShardReply {
    ShardReply::Failed(error.to_string())
}

impl Job {
    /// The job for a request whose range this store heads, or the reply if it cannot begin. The job has no waiter yet.
    #[expect(clippy::result_large_err, reason = "a job is larger still")]
    pub fn new(
        (pending, request): (&PendingRequest, ShardRequest),
        scope: Arc<Scope>,
        replicas: &Replicas,
        indexes: &mut Indexes,
        mut memory: Reservation,
        now: Instant,
    ) -> Result<Self, ShardReply> {
        let definition = indexes.get(request.index).ok_or(ShardReply::Again)?.index.definition().clone();
        if !indexes.has_enrolled(&scope.bits) {
            indexes.enroll(scope.ranges.iter());
        }
        let executor = &replicas.shard(pending.request.range()).ok_or(ShardReply::Again)?.executor;
        let is_awaited =
            |range: RangeId| scope.bits.contains(usize::from(range.0)) && !planted::is(Bug::SearchSkipsIntents);
        let intents = executor.prepared_in(is_awaited).collect();
        let mut parse = |QueryText { kind, arguments }| {
            let query = Query::parse(&definition, kind, &arguments).map_err(|error| failed(&error))?;
            memory.resize(query.memory()).map_err(|_| failed(&OutOfMemory::MESSAGE))?;
            Ok::<_, ShardReply>(query)
        };
        let partitions = scope.partitions.clone();
        let stage = match request.task {
            Task::Describe => Stage::Describing,
            Task::Count(text) => Stage::Counting(Box::new(StatisticsRun::new(parse(text)?, partitions))),
            Task::Collect(text, statistics, filter) => {
                let run = QueryRun::with_loading(parse(text)?, partitions, &statistics, request.loading);
                Stage::Collecting(Box::new(Collection { run, filter, departing: RefCell::default() }))
            }
        };
        Ok(Self {
            id: (pending.from, request.id),
            home: pending.request.range(),
            waiter: None,
            asked_at: now,
            is_cancelled: false,
            awaited: BTreeSet::new(),
            scope,
            index: request.index,
            groups: request.groups,
            intents,
            stage,
            result: None,
            memory,
        })
    }

    /// Whether this store has headed the job's shard since the job began (guard Q3).
    pub fn is_at_head(&self, replicas: &Replicas) -> bool {
        let replication = replicas.shard(self.home).map(|shard| &shard.replication);
        replication.is_some_and(|it| it.is_head() && !it.membership().is_fragment() && it.epoch() == self.scope.epoch)
    }

    pub fn is_runnable(&self) -> bool {
        self.waiter.is_some() && self.intents.is_empty() && self.result.is_none()
    }

    pub fn take_result(&mut self) -> Option<Reply> {
        self.result.take()
    }

    /// Ends the job for its client's node. A request that is waiting gets `reply`.
    pub fn cancel(&mut self, reply: &ShardReply) {
        self.is_cancelled = true;
        self.end(reply);
    }

    /// Ends the job with a reply that has no rows.
    fn end(&mut self, reply: &ShardReply) {
        self.result = Some(reply.encode(Vec::new()));
    }

    /// The rows that an ended job still has, if any.
    pub fn into_leftovers(self) -> Option<Leftovers> {
        let rows = match self.stage {
            Stage::Collecting(collection) => collection.run.finish(),
            Stage::Encoding(encoding) => encoding.rest,
            Stage::Describing | Stage::Counting(_) | Stage::Finished => return None,
        };
        Some(Leftovers { rows, _memory: self.memory })
    }

    /// Does some of the work. The queue of the indexes must be empty.
    pub fn take_turn(&mut self, replicas: &Replicas, shared: &mut StoreContext, now: Now, budget: &mut Budget) -> Turn {
        let shard = replicas.shard(self.home).filter(|_| self.is_at_head(replicas));
        self.intents.retain(|attempt| shard.is_some_and(|shard| shard.executor.is_prepared(*attempt)));
        if !self.is_runnable() {
            return Turn::Idle;
        }
        let worker_keys = WorkerKeys { replica_of: &|range| replicas.range(range), wall_ms: now.wall_ms };
        if let Some(turn) = self.update_index(&mut shared.indexes, worker_keys, budget) {
            return turn;
        }
        let is_current = self.is_at_head(replicas) && !shared.groups.differs_from(self.groups, self.home);
        let Some(index) = shared.indexes.get(self.index).filter(|_| is_current) else {
            self.end(&ShardReply::Again);
            return Turn::Worked;
        };
        let keys = Keys { replicas, shared, key_type: index.index.definition().key_type(), wall_ms: now.wall_ms };
        self.awaited.clear();
        self.advance(index, keys, budget);
        if self.result.is_none() && self.memory.resize(self.stage.memory()).is_err() {
            self.end(&failed(&OutOfMemory::MESSAGE));
        }
        if !self.awaited.is_empty() && !budget.is_spent() {
            return Turn::Idle;
        }
        budget.spend(TURN_WORK);
        Turn::Worked
    }

    /// Has the index read what it lacks of the job's ranges. Returns what has come of the turn, unless the job can go on.
    fn update_index(&mut self, indexes: &mut Indexes, keys: WorkerKeys<'_, '_>, budget: &mut Budget) -> Option<Turn> {
        let mut lagging = indexes.lagging(self.index, &self.scope.bits);
        if planted::is(Bug::SearchSkipsBackfill) {
            lagging.clear();
        }
        if !lagging.is_empty() {
            lagging
                .iter()
                .filter(|range| !keys.is_lent(**range))
                .for_each(|range| indexes.backfill(*range, keys, budget));
            lagging = indexes.lagging(self.index, &self.scope.bits);
        }
        let is_describing = matches!(self.stage, Stage::Describing);
        if is_describing {
            lagging.clear();
        }
        if lagging.is_empty() {
            lagging
                .extend(indexes.refresh(self.index, keys, budget).filter(|it| !(is_describing && keys.is_lent(*it))));
        }
        if lagging.is_empty() {
            return None;
        }
        if lagging.iter().all(|range| keys.is_lent(*range)) {
            self.awaited = lagging;
            return Some(Turn::Idle);
        }
        self.awaited.retain(|range| lagging.contains(range));
        budget.spend(TURN_WORK);
        Some(Turn::Worked)
    }

    fn advance(&mut self, index: &WorkerIndex, keys: Keys<'_>, budget: &mut Budget) {
        self.stage = match std::mem::replace(&mut self.stage, Stage::Finished) {
            Stage::Describing => {
                self.end(&ShardReply::Described(self.describe(index, keys)));
                Stage::Finished
            }
            Stage::Counting(mut run) => match run.step(&index.index, keys.wall_ms, budget) {
                true => {
                    self.end(&ShardReply::Counted(run.finish()));
                    Stage::Finished
                }
                false => Stage::Counting(run),
            },
            Stage::Collecting(collection) => self.collect(collection, index, keys, budget),
            Stage::Encoding(mut encoding) => match encoding.rest.next() {
                Some(partial) => {
                    let part = Bytes::from(codec::encode(&partial).into_boxed_slice());
                    budget.spend(BYTE_WORK * part.len());
                    encoding.parts.push(part);
                    Stage::Encoding(encoding)
                }
                None => {
                    let Encoding { parts, departing, .. } = *encoding;
                    self.result = Some(ShardReply::Collected(departing).encode(parts));
                    Stage::Finished
                }
            },
            Stage::Finished => Stage::Finished,
        };
    }

    fn collect(
        &mut self,
        mut collection: Box<Collection>,
        index: &WorkerIndex,
        keys: Keys<'_>,
        budget: &mut Budget,
    ) -> Stage {
        let Collection { run, filter, departing } = &mut *collection;
        match run.step(&index.index, &FilteredKeys { keys, filter, departing }, keys.wall_ms, budget) {
            Err(error) => self.end(&failed(&error)),
            Ok(_) if departing.get_mut().len() > MAX_DEPARTING_KEYS => self.end(&ShardReply::Crowded),
            Ok(false) => self.awaited.extend(run.awaited().map(|partition| RangeId(partition as u16))),
            Ok(true) => {
                let Collection { run, departing, .. } = *collection;
                let encoding = Encoding { rest: run.finish(), parts: Vec::new(), departing: departing.into_inner() };
                return Stage::Encoding(Box::new(encoding));
            }
        }
        Stage::Collecting(collection)
    }

    /// The index has the documents of all the worker's replicas, so its terms and bytes are divided by the numbers of documents.
    fn describe(&self, index: &WorkerIndex, keys: Keys<'_>) -> IndexStatistics {
        let mut statistics = index.index.statistics(&self.scope.partitions);
        let all = keys.replicas.ranges().map(|replica| u32::from(replica.id().0)).collect();
        let share = statistics.documents as f64 / index.index.statistics(&all).documents.max(1) as f64;
        let IndexStatistics { terms, posting_bytes, vector_bytes, document_bytes, .. } = &mut statistics;
        for figure in [terms, posting_bytes, vector_bytes, document_bytes] {
            *figure = (*figure as f64 * share).ceil() as u64;
        }
        statistics.partitions = self.scope.bits.count_ones(..) as u64;
        statistics.unindexed_partitions = keys.shared.indexes.unfilled(self.index, &self.scope.bits).count() as u64;
        statistics
    }
}

impl Stage {
    /// Bytes of memory.
    fn memory(&self) -> usize {
        match self {
            Self::Counting(run) => run.memory(),
            Self::Collecting(collection) => {
                let visited = if let KeyFilter::Staying(keys) = &collection.filter { keys.len() } else { 0 };
                collection.run.memory() + FILTERED_KEY_BYTES * (visited + collection.departing.borrow().len())
            }
            Self::Encoding(encoding) => encoding.rest.memory() + encoding.parts.iter().map(Bytes::len).sum::<usize>(),
            Self::Describing | Self::Finished => 0,
        }
    }
}

/// The documents of a worker at one instant.
#[derive(Clone, Copy)]
pub(super) struct Keys<'a> {
    pub replicas: &'a Replicas,
    pub shared: &'a StoreContext,
    pub key_type: KeyType,
    pub wall_ms: u64,
}

/// The documents that one query visits.
pub(super) struct FilteredKeys<'a> {
    pub keys: Keys<'a>,
    pub filter: &'a KeyFilter,
    pub departing: &'a RefCell<BTreeSet<Bytes>>,
}

impl Source for FilteredKeys<'_> {
    fn document(&self, partition: u32, key: &[u8]) -> Option<Box<dyn Document + '_>> {
        let keyspace = self.keys.replicas.range(RangeId(partition as u16))?.keyspace();
        Some(Box::new(StoredDocument::read(keyspace, key, self.keys.key_type, self.keys.wall_ms)?))
    }

    fn is_readable(&self, partition: u32) -> bool {
        self.keys.replicas.range(RangeId(partition as u16)).is_none_or(|replica| !replica.data.is_lent())
    }

    fn includes(&self, partition: u32, key: &Bytes) -> bool {
        let is_departing = || self.keys.shared.groups.is_departing(key, RangeId(partition as u16));
        match self.filter {
            KeyFilter::All => true,
            KeyFilter::Departing => is_departing() && self.departing.borrow_mut().insert(key.clone()),
            KeyFilter::Staying(_) if planted::is(Bug::SearchRepeatsMoved) => !is_departing(),
            KeyFilter::Staying(visited) => !is_departing() && !visited.contains(key),
        }
    }

    fn is_selective(&self) -> bool {
        !matches!(self.filter, KeyFilter::All)
    }
}
