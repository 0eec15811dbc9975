//! Continues a backup by the protocol of `backup.continuous` (`MESH LOG`): takes a cut, and reads the shards' logs up to it.
//!
//! Unlike the real follower, it gives up where that would copy a range again.

use std::collections::BTreeMap;

use keyval_dictionary::Dictionary;
use keyval_engine::intents;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::changes::read_all;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::shard_log::{Cursor, LogRequest, LogWrites, LoggedWrites, ShardPosition};
use keyval_store::cuts;
use keyval_types::{RangeId, ShardId, Stamp};

/// The client ends after this many rounds of requests.
const MAX_ROUNDS: usize = 40;

#[derive(Debug)]
enum Stage {
    /// The first round goes to half of the shards at a time, as if some requests were delayed. It has the replies so far.
    Holding(Vec<Option<ShardPosition>>),
    Releasing(Vec<Option<ShardPosition>>),
    /// Reads up to these stamps.
    Reading(BTreeMap<RangeId, Stamp>),
}

/// What the replies to a round have led to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundOutcome {
    Continues,
    /// The copies are as of a cut.
    AtCut,
    Ended,
}

#[derive(Debug)]
pub(crate) struct BackupLog {
    /// Each range's keys, its last write, and its [`Cursor::scanned`].
    copies: Vec<(Keyspace, Stamp, Stamp)>,
    stage: Stage,
    /// The shards of the cut that is being taken.
    shards: Vec<ShardId>,
    rounds: usize,
}

impl BackupLog {
    pub fn new(copies: impl Iterator<Item = (Keyspace, Stamp)>) -> Self {
        let copies = copies.map(|(keyspace, stamp)| (keyspace, stamp, Stamp::default())).collect();
        Self { copies, stage: Stage::Holding(Vec::new()), shards: Vec::new(), rounds: 0 }
    }

    /// Whether the next round is the second of a cut.
    pub fn is_releasing(&self) -> bool {
        matches!(self.stage, Stage::Releasing(_))
    }

    /// Whether only some shards have got the first round of a cut.
    pub fn is_amid_hold(&self) -> bool {
        matches!(&self.stage, Stage::Holding(replies) if !replies.is_empty())
    }

    /// The next round, by the dictionary of the client's node.
    pub fn requests(&mut self, dictionary: &Dictionary) -> Vec<RangeRequest> {
        self.rounds += 1;
        let marks = |shards: &[ShardId], holds: bool| {
            shards.iter().map(|shard| cuts::request_for(*shard, &LogRequest::Mark { holds })).collect()
        };
        let cut = match &self.stage {
            Stage::Holding(replies) if replies.is_empty() => {
                self.shards = dictionary.shard_chains().map(|(id, _)| id).collect();
                return marks(&self.shards[..self.shards.len().div_ceil(2)], true);
            }
            Stage::Holding(replies) => return marks(&self.shards[replies.len()..], true),
            Stage::Releasing(_) => return marks(&self.shards, false),
            Stage::Reading(cut) => cut,
        };
        let mut by_shard: BTreeMap<ShardId, Vec<Cursor>> = BTreeMap::new();
        for ((range, until), (_, after, scanned)) in cut.iter().zip(&self.copies) {
            let cursor = Cursor {
                range: *range,
                after: Some(*after),
                scanned: *scanned,
                until: Some(*until),
                skips_keys: false,
            };
            by_shard.entry(dictionary.shard_of(*range)).or_default().push(cursor);
        }
        by_shard.into_iter().map(|(shard, cursors)| cuts::request_for(shard, &LogRequest::Read(cursors))).collect()
    }

    /// Takes one reply for each request.
    pub fn receive(&mut self, replies: &[Reply]) -> RoundOutcome {
        let positions = || replies.iter().map(cuts::decode).collect::<Vec<Option<ShardPosition>>>();
        match std::mem::replace(&mut self.stage, Stage::Holding(Vec::new())) {
            _ if self.rounds > MAX_ROUNDS => return RoundOutcome::Ended,
            Stage::Holding(mut first) => {
                first.extend(positions());
                self.stage =
                    if first.len() < self.shards.len() { Stage::Holding(first) } else { Stage::Releasing(first) };
            }
            Stage::Releasing(first) => {
                let cut = cuts::combine(0, first, &positions());
                let stamps: BTreeMap<RangeId, Stamp> = cut.stamps.into_iter().collect();
                if cut.range_count > self.copies.len() {
                    return RoundOutcome::Ended;
                }
                if stamps.len() == self.copies.len() {
                    self.stage = Stage::Reading(stamps);
                }
            }
            Stage::Reading(cut) => {
                let mut has_advanced = false;
                for writes in replies.iter().filter_map(cuts::decode::<LogWrites>) {
                    if !writes.overrun.is_empty() {
                        return RoundOutcome::Ended;
                    }
                    has_advanced |= !writes.writes.is_empty();
                    self.apply(writes);
                }
                if cut.values().zip(&self.copies).all(|(wanted, (_, stamp, _))| wanted == stamp) {
                    return RoundOutcome::AtCut;
                }
                if has_advanced {
                    self.stage = Stage::Reading(cut);
                }
            }
        }
        RoundOutcome::Continues
    }

    fn apply(&mut self, reply: LogWrites) {
        for (range, writes, last) in reply.writes {
            let (keyspace, stamp, _) = &mut self.copies[usize::from(range.0)];
            for (_, changes) in LoggedWrites(&writes) {
                let changes = read_all(writes.slice_ref(changes)).expect("a head sends valid changes");
                changes.iter().for_each(|change| keyspace.apply(change));
            }
            *stamp = last;
        }
        for (scanned, ranges) in reply.served {
            ranges.into_iter().for_each(|range| self.copies[usize::from(range.0)].2 = scanned);
        }
    }

    /// The keys that a restore would write.
    pub fn restored(&self) -> Vec<Keyspace> {
        let read = |range: RangeId| self.copies.get(usize::from(range.0)).map(|(keyspace, ..)| keyspace.clone());
        let ranges = || (0..).map(RangeId).zip(self.copies.iter().map(|(keyspace, ..)| keyspace));
        let mut foreign = intents::ForeignShares::default();
        ranges().for_each(|(range, keyspace)| foreign.add(range, keyspace));
        let resolve = |(range, keyspace): (RangeId, &Keyspace)| {
            let mut keyspace = keyspace.clone();
            intents::resolve((range, &mut keyspace), &foreign, read);
            keyspace
        };
        ranges().map(resolve).collect()
    }
}
