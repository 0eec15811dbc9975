//! One shard's part of a search, at its head.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_engine::documents::StoredDocument;
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_search::{
    Budget, Document, Error, IndexStatistics, KeyType, Partials, Partitions, Query, QueryRun, Source, StatisticsRun,
};
use keyval_types::{Epoch, Instant, NodeId, Now, RangeId};
use keyval_wire::codec;

use crate::chain::indexes::WorkerIndex;
use crate::chain::{PendingRequest, RangeRef, ReplyTo, StoreContext};
use crate::search::protocol::{KeyFilter, MAX_DEPARTING_KEYS, QueryText, ShardReply, ShardRequest, Task};
use crate::store::replicas::Replicas;

/// The units of a [`Budget`] that a turn costs for each of the job's ranges, and for encoding a byte of the result.
const RANGE_WORK: usize = 10;
const BYTE_WORK: usize = 4;

#[derive(Debug)]
pub(super) struct Job {
    /// The client's node, and the id of its request.
    pub id: (NodeId, (u64, u32)),
    /// The range that the request was addressed to.
    pub home: RangeId,
    /// The request that gets the next reply. None while the client's node is about to ask again.
    pub waiter: Option<ReplyTo>,
    pub asked_at: Instant,
    epoch: Epoch,
    index: u64,
    groups: u64,
    ranges: Vec<RangeId>,
    /// The intents that the ranges had when the job began, and may still have. Their transactions may be acknowledged (guard Q2).
    intents: Vec<(RangeId, Bytes)>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Describing,
    Counting(Box<StatisticsRun>),
    Collecting(Box<Collection>),
    /// The rest of the result, the parts so far, and the visited keys that are leaving their ranges.
    Encoding(Partials, Vec<Bytes>, BTreeSet<Bytes>),
    Finished(Reply),
}

#[derive(Debug)]
struct Collection {
    run: QueryRun,
    filter: KeyFilter,
    departing: RefCell<BTreeSet<Bytes>>,
}

/// What has come of a job's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Worked,
    /// The job is finished, or waits for a transaction.
    Idle,
}

fn partitions(ranges: &[RangeId]) -> Partitions {
    ranges.iter().map(|range| u32::from(range.0)).collect()
}

fn failed(error: &impl ToString) -> ShardReply {
    ShardReply::Failed(error.to_string())
}

fn finished(reply: ShardReply) -> Stage {
    Stage::Finished(reply.encode(Vec::new()))
}

impl Job {
    /// The job for a request whose range this store heads, or the reply if it cannot begin.
    #[expect(clippy::result_large_err, reason = "a job is larger still")]
    pub fn new(
        pending: &PendingRequest,
        replicas: &Replicas,
        shared: &StoreContext,
        now: Instant,
    ) -> Result<Self, ShardReply> {
        let request: ShardRequest = codec::decode(&pending.request.contents()[0]).map_err(|error| failed(&error))?;
        let home = pending.request.range;
        let shard = replicas.shard(home).expect("the store heads the range");
        let index = shared.indexes.get(request.index).ok_or(ShardReply::Again)?;
        let ranges: Vec<RangeId> = request.ranges.iter().collect();
        let mut intents = Vec::new();
        for range in &ranges {
            let keyspace = shard.range(*range).ok_or(ShardReply::Again)?.keyspace();
            if keyspace.ledger_count() > 0 && !planted::is(Bug::SearchSkipsIntents) {
                intents
                    .extend(keyspace.ledger(Ledger::Intents).map(|(name, _)| (*range, Bytes::copy_from_slice(name))));
            }
        }
        // The intents of a range cannot be listed while a script has its keys.
        if ranges.iter().any(|range| shared.scripts.lent.contains(range)) {
            return Err(ShardReply::Again);
        }
        let parse = |QueryText { kind, arguments }| {
            Query::parse(index.index.definition(), kind, &arguments).map_err(|error| failed(&error))
        };
        let stage = match request.task {
            Task::Describe => Stage::Describing,
            Task::Count(text) => Stage::Counting(Box::new(StatisticsRun::new(parse(text)?, partitions(&ranges)))),
            Task::Collect(text, statistics, filter) => {
                let run = QueryRun::new(parse(text)?, partitions(&ranges), &statistics);
                Stage::Collecting(Box::new(Collection { run, filter, departing: RefCell::default() }))
            }
        };
        Ok(Self {
            id: (pending.from, request.id),
            home,
            waiter: None,
            asked_at: now,
            epoch: shard.replication.epoch(),
            index: request.index,
            groups: request.groups,
            ranges,
            intents,
            stage,
        })
    }

    pub fn ranges(&self) -> &[RangeId] {
        &self.ranges
    }

    /// Whether this store has headed the job's shard since the job began (guard Q3).
    pub fn is_at_head(&self, replicas: &Replicas) -> bool {
        let replication = replicas.shard(self.home).map(|shard| &shard.replication);
        replication.is_some_and(|it| it.is_head() && !it.is_fragment() && it.epoch() == self.epoch)
    }

    pub fn is_runnable(&self) -> bool {
        self.intents.is_empty() && !matches!(self.stage, Stage::Finished(_))
    }

    pub fn take_result(&mut self) -> Option<Reply> {
        if let Stage::Finished(reply) = &mut self.stage { Some(std::mem::replace(reply, Reply::Null)) } else { None }
    }

    /// Does some of the work. The queues of the indexes must be empty.
    pub fn take_turn(&mut self, replicas: &Replicas, shared: &mut StoreContext, now: Now, budget: &mut Budget) -> Turn {
        let keyspace_of = |range| replicas.range(range).map(RangeRef::keyspace);
        self.intents.retain(|(range, name)| {
            keyspace_of(*range).is_some_and(|keyspace| keyspace.ledger_get(Ledger::Intents, name).is_some())
        });
        if !self.is_runnable() {
            return Turn::Idle;
        }
        budget.spend(RANGE_WORK * self.ranges.len());
        let needs_all_keys = !matches!(self.stage, Stage::Describing) && !planted::is(Bug::SearchSkipsBackfill);
        let is_backfilled =
            shared.indexes.backfill_ranges((self.index, &self.ranges), &keyspace_of, now.wall_ms, budget);
        if (is_backfilled || !needs_all_keys) && shared.indexes.refresh(self.index, &keyspace_of, now.wall_ms, budget) {
            let stage = std::mem::replace(&mut self.stage, Stage::Describing);
            let is_current = self.is_at_head(replicas) && !shared.groups.differs_from(self.groups, self.home);
            self.stage = match shared.indexes.get(self.index).filter(|_| is_current) {
                Some(index) => {
                    let keys =
                        Keys { replicas, shared, key_type: index.index.definition().key_type(), wall_ms: now.wall_ms };
                    self.advance(stage, index, keys, budget).unwrap_or_else(|error| finished(failed(&error)))
                }
                None => finished(ShardReply::Again),
            };
        }
        Turn::Worked
    }

    fn advance(&self, stage: Stage, index: &WorkerIndex, keys: Keys<'_>, budget: &mut Budget) -> Result<Stage, Error> {
        Ok(match stage {
            Stage::Describing => finished(ShardReply::Described(self.describe(index, keys.replicas))),
            Stage::Counting(mut run) => match run.step(&index.index, keys.wall_ms, budget) {
                true => finished(ShardReply::Counted(run.finish())),
                false => Stage::Counting(run),
            },
            Stage::Collecting(mut collection) => {
                let Collection { run, filter, departing } = &mut *collection;
                let is_done =
                    run.step(&index.index, &FilteredKeys { keys, filter, departing }, keys.wall_ms, budget)?;
                match () {
                    () if departing.get_mut().len() > MAX_DEPARTING_KEYS => finished(ShardReply::Crowded),
                    () if is_done => {
                        Stage::Encoding(collection.run.finish(), Vec::new(), collection.departing.into_inner())
                    }
                    () => Stage::Collecting(collection),
                }
            }
            Stage::Encoding(mut rest, mut parts, departing) => match rest.next() {
                Some(partial) => {
                    let part = Bytes::from(codec::encode(&partial));
                    budget.spend(BYTE_WORK * part.len());
                    parts.push(part);
                    Stage::Encoding(rest, parts, departing)
                }
                None => Stage::Finished(ShardReply::Collected(departing).encode(parts)),
            },
            Stage::Finished(_) => stage,
        })
    }

    /// The index has the documents of all the worker's replicas, so its terms and bytes are divided by the numbers of documents.
    fn describe(&self, index: &WorkerIndex, replicas: &Replicas) -> IndexStatistics {
        let mut statistics = index.index.statistics(&partitions(&self.ranges));
        let all = replicas.ranges().map(|replica| u32::from(replica.execution.range().0)).collect();
        let share = statistics.documents as f64 / index.index.statistics(&all).documents.max(1) as f64;
        let IndexStatistics { terms, posting_bytes, vector_bytes, document_bytes, .. } = &mut statistics;
        for figure in [terms, posting_bytes, vector_bytes, document_bytes] {
            *figure = (*figure as f64 * share).ceil() as u64;
        }
        statistics.partitions = self.ranges.len() as u64;
        statistics.unindexed_partitions =
            self.ranges.iter().filter(|range| !index.has_backfilled(**range)).count() as u64;
        statistics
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

impl Source for Keys<'_> {
    fn document(&self, partition: u32, key: &[u8]) -> Option<Box<dyn Document + '_>> {
        let keyspace = self.replicas.range(RangeId(partition as u16))?.keyspace();
        Some(Box::new(StoredDocument::read(keyspace, key, self.key_type, self.wall_ms)?))
    }
}

struct FilteredKeys<'a> {
    keys: Keys<'a>,
    filter: &'a KeyFilter,
    departing: &'a RefCell<BTreeSet<Bytes>>,
}

impl Source for FilteredKeys<'_> {
    fn document(&self, partition: u32, key: &[u8]) -> Option<Box<dyn Document + '_>> {
        self.keys.document(partition, key)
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
}
