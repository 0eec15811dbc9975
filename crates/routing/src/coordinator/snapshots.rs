//! Runs `MGET`, or a series of reads, over several shards as one atomic read, in one round trip and without locks.
//!
//! Each head replies with its part and with the *age* of the keys: how long they had been unchanged. If every age exceeds the time
//! from sending the requests to that reply, all values were current when the requests were sent (guard T16 in docs/internals/protocol.md).
//!
//! Otherwise all parts are read again. The newer value of a young key alone would not do, because the other keys may have changed
//! before it did. But a part is read at one instant, so if only one part keeps changing, it stays and the others are read again: they
//! agree with it if they are older than its request. A read runs as a transaction only if several of its parts keep changing.
//!
//! A `DEL` that is likely to find none of its keys begins as such a read too. If none exists, it has
//! taken effect at that instant, and needs no commit. Otherwise it runs as a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_engine::commands::cross_range::Division;
use keyval_engine::commands::cross_range::batch::{ReadOptions, Snapshot as Item, Verdict};
use keyval_engine::commands::signal::is_unavailable;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::request::{BatchKind, RangeRequest};
use keyval_types::{Instant, ShardId};
use smallvec::{SmallVec, smallvec};

use super::Coordinator;
use super::links::{Answer, Links, Recipient};
use super::odds::is_deletion;
use super::pipeline::Group;

/// The most tries of a read without locks. If writes spoil half of all tries, one read in 4,096 exceeds it.
const MAX_TRIES: u32 = 12;

/// From this try on, a head waits for the replication of a key's last write. Before, that would delay the other reads of its batch.
const FIRST_WAITING_TRY: u32 = 3;

/// A part counts as hot if its keys had changed too recently in this many tries in a row.
const HOT_TRIES: u8 = 4;

pub(super) type Snapshots = BTreeMap<u64, Snapshot>;

/// The consecutive reads of a pipeline.
#[derive(Debug)]
pub(super) struct Snapshot {
    reads: Group,
    division: Division,
    /// The version of the key groups that has divided the reads.
    groups: u64,
    /// For each part: in how many tries in a row it was too young.
    streaks: SmallVec<[u8; 16]>,
    tries: u32,
    outstanding: usize,
    /// The current try succeeds only if no key has changed since this instant.
    since: Instant,
    /// The part that the current try does not read again.
    kept: Option<usize>,
    /// Whether a head has sent values in the current try that may never have been current.
    has_unsettled_part: bool,
    /// The error of a router, and the shard that it concerns.
    error: Option<(Reply, ShardId)>,
    needs_locks: bool,
    /// Whether the heads leave the hits and misses to this coordinator, so that a transaction does not count them again.
    counts_lookups: bool,
}

/// Whether a request is a deletion that will probably find no key, and so may begin as a snapshot.
pub(super) fn is_idle_deletion(request: &RangeRequest, links: &Links) -> bool {
    let may_write = links.dictionary.as_ref().is_some_and(|known| known.paused.is_none());
    may_write && links.odds.deletions_miss() && is_deletion(request)
}

impl Snapshot {
    fn send(&mut self, number: u64, links: &mut Links) {
        self.tries += 1;
        self.has_unsettled_part = false;
        if self.kept.is_none() {
            self.since = links.now.instant;
        }
        let RangeRequest { is_no_touch, write, .. } = self.reads[0].1;
        // A `DEL` counts no misses.
        let is_first = self.tries == 1 && !write;
        let waits = self.tries >= FIRST_WAITING_TRY;
        let options = ReadOptions { is_first, is_no_touch, waits, leaves_lookups: self.counts_lookups };
        for part in (0..self.division.parts()).filter(|part| Some(*part) != self.kept) {
            let first = self.division.ranges(part).next().expect("a part has a range");
            self.outstanding += 1;
            links.add_item(BatchKind::Snapshot, first, Recipient::Snapshot { number, part }, |item| {
                Item::put_header(self.groups, options, item);
                self.division.put_shares(part, item);
            });
        }
        assert!(self.outstanding > 0, "a try reads some part");
    }

    fn take_answer(&mut self, part: usize, answer: Answer, links: &Links) {
        self.outstanding -= 1;
        match answer {
            Ok(Verdict::Read(age, values)) => {
                // The head's clock may run fast, and this node's may run slow.
                let timing = links.timing();
                let needed = timing.for_grantor(timing.for_grantor(links.now.instant.since(self.since)));
                // A single part is read at one instant, so its values need only have been current then.
                let needed = if self.division.parts() == 1 { Duration::ZERO } else { needed };
                let is_young = age <= needed && !planted::is(Bug::SnapshotUnchecked);
                self.has_unsettled_part |= age.is_zero();
                self.streaks[part] = if is_young { self.streaks[part] + 1 } else { 0 };
                self.needs_locks |= self.division.take_results(part, &values).is_none();
                self.needs_locks |= self.reads[0].1.write && self.division.has_found_key();
            }
            Ok(_) => self.needs_locks = true,
            Err(error) => self.error = Some((error, self.division.shard(part))),
        }
    }
}

impl Coordinator {
    pub(super) fn start_snapshot(&mut self, reads: Group) {
        let Some(division) = self.links.divide(reads.iter().map(|(_, request)| request), true) else {
            return self.begin_all(reads);
        };
        let snapshot = Snapshot {
            counts_lookups: !reads[0].1.write && division.is_by_key(),
            reads,
            groups: self.links.groups(),
            streaks: smallvec![0; division.parts()],
            division,
            tries: 0,
            outstanding: 0,
            since: self.links.now.instant,
            kept: None,
            has_unsettled_part: false,
            error: None,
            needs_locks: false,
        };
        let number = self.links.next_number();
        self.snapshots.entry(number).or_insert(snapshot).send(number, &mut self.links);
    }

    /// The reads that need this shard, and have waited for the read window for `client.park`.
    fn take_overdue_reads(&mut self, shard: ShardId) -> Vec<Group> {
        let links = &self.links;
        self.read_window.take_overdue(|arrived, reads| {
            let has_shard = |division: Division| (0..division.parts()).any(|part| division.shard(part) == shard);
            links.now.instant.since(arrived) >= links.park()
                && links.divide(reads.iter().map(|(_, request)| request), true).is_some_and(has_shard)
        })
    }

    pub(super) fn on_snapshot_answer(&mut self, number: u64, part: usize, answer: Answer) {
        let snapshot = self.snapshots.get_mut(&number).expect("a snapshot outlives its requests");
        snapshot.take_answer(part, answer, &self.links);
        if snapshot.outstanding > 0 {
            return;
        }
        let mut young =
            (0..snapshot.streaks.len()).filter(|part| snapshot.streaks[*part] > 0 && Some(*part) != snapshot.kept);
        let first_young = young.next();
        let has_several = young.next().is_some();
        let hot_parts = snapshot.streaks.iter().filter(|streak| **streak >= HOT_TRIES).count();
        snapshot.needs_locks |= first_young.is_some() && (snapshot.tries == MAX_TRIES || hot_parts > 1);
        if first_young.is_some() && !snapshot.needs_locks && snapshot.error.is_none() {
            let may_keep = |part: &usize| snapshot.streaks[*part] > 1 && !has_several && !snapshot.has_unsettled_part;
            snapshot.kept = first_young.filter(|_| snapshot.kept.is_none()).filter(may_keep);
            return snapshot.send(number, &mut self.links);
        }
        let Snapshot { reads, mut division, error, needs_locks, counts_lookups, .. } =
            self.snapshots.remove(&number).expect("it exists");
        match error {
            Some((error, shard)) => {
                let overdue = if is_unavailable(&error) { self.take_overdue_reads(shard) } else { Vec::new() };
                for (origin, _) in reads.into_iter().chain(overdue.into_iter().flatten()) {
                    self.complete(origin, error.clone());
                }
            }
            None if needs_locks => self.begin_all(reads),
            None => {
                if counts_lookups {
                    division.count_lookups(&mut self.links.lookups);
                }
                for ((origin, request), reply) in reads.into_iter().zip(division.take_replies()) {
                    self.links.odds.note_reply(&request, &reply);
                    self.complete(origin, reply);
                }
            }
        }
    }
}
