//! Reads the shards' logs, copies the ranges whose writes it has missed, and marks the cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_engine::keyspace::Ledger;
use keyval_messages::follow::{FollowPosition, FollowReply, follow_command};
use keyval_messages::shard_log::{Cursor, Cut, LogWrites};
use keyval_os::clock::wall_ms;
use keyval_types::{RangeId, Stamp};
use keyval_wire::codec;
use serde::de::DeserializeOwned;

use super::Job;
use super::output::Output;
use super::segment::{RangeWrites, Record};
use super::store::Store;
use crate::backup::connection::Connection;
use crate::backup::libraries::{self, Libraries};
use crate::backup::state::MeshState;
use crate::backup::{Failure, describe_mesh};

/// How often the logs are read. A head keeps only its last writes, so a busy mesh is read more often.
const IDLE_POLL: Duration = Duration::from_millis(200);
const BUSY_POLL: Duration = Duration::from_millis(25);
const BUSY_BYTES_PER_SECOND: f64 = 1e6;

const CUT_INTERVAL_MS: u64 = 1_000;

/// How often a cut is tried within its second, if some head misses it.
const CUT_ATTEMPTS: u32 = 3;

/// How many ranges are copied at a time.
const PAGES_PER_REQUEST: usize = 16;

struct Follower<'a> {
    job: &'a Job,
    connection: Connection,
    output: Output,
    /// See [`Cursor::scanned`].
    scanned: BTreeMap<RangeId, Stamp>,
    /// The ranges whose heads have answered the last read. Asking for any other would hold up the rest.
    served: BTreeSet<RangeId>,
    copies: BTreeMap<RangeId, FollowPosition>,
    definitions: Option<Record>,
    /// The times of the cuts around a gap, until the later one is stored.
    gap: Option<(u64, u64)>,
    is_busy: bool,
    last_read: Instant,
}

pub fn run(job: &Job) -> Result<Infallible, Failure> {
    let mut connection = Connection::with_connector(job.connect.clone(), job.cancellation.clone());
    let (mesh, ranges) = describe_mesh(&mut connection)?;
    if mesh != job.mesh {
        return Err(Failure::Input(format!("the node belongs to mesh {mesh} now, and not to {}", job.mesh)));
    }
    let store = Store::open(&job.target, mesh, &job.cancellation)?;
    let output = Output::resume(store, ranges.sharded, job.as_of_ms.clone(), wall_ms())?;
    let mut follower = Follower {
        job,
        connection,
        output,
        scanned: BTreeMap::new(),
        served: BTreeSet::new(),
        copies: BTreeMap::new(),
        definitions: None,
        gap: None,
        is_busy: false,
        last_read: Instant::now(),
    };
    follower.follow()
}

impl Follower<'_> {
    fn follow(&mut self) -> Result<Infallible, Failure> {
        let mut cut_second = 0;
        let mut attempts = 0;
        loop {
            self.follow_skipped()?;
            let has_more = self.read(None)?.has_more;
            let second = wall_ms() / CUT_INTERVAL_MS;
            if second != cut_second {
                // Before the cut, because a flush just after it drops the search indexes.
                self.store_definitions()?;
                attempts += 1;
                let is_last_attempt = attempts >= CUT_ATTEMPTS;
                if self.cut(is_last_attempt)? || is_last_attempt {
                    cut_second = second;
                    attempts = 0;
                }
            }
            let stored_ms = self.job.as_of_ms.load(Ordering::Relaxed);
            if let Some((from_ms, to_ms)) = self.gap.take_if(|(_, to_ms)| stored_ms >= *to_ms) {
                (self.job.on_gap)(from_ms, to_ms);
            }
            if self.job.finish.is_cancelled() {
                self.output.finish()?;
                return Err(Failure::Cancelled);
            }
            if self.output.is_full(wall_ms()) || self.output.has_cut() && (self.job.is_stopping)() {
                self.output.next_segment(wall_ms())?;
            }
            let until_cut = Duration::from_millis(CUT_INTERVAL_MS - wall_ms() % CUT_INTERVAL_MS);
            let is_hurried = self.is_busy || attempts > 0;
            let pause =
                if has_more { Duration::ZERO } else { until_cut.min(if is_hurried { BUSY_POLL } else { IDLE_POLL }) };
            let next_read = Instant::now() + pause;
            while self.copy_pages()? && Instant::now() < next_read {}
            thread::sleep(next_read.saturating_duration_since(Instant::now())); // polling interval
        }
    }

    /// None if the mesh cannot reply now.
    fn ask<T: DeserializeOwned>(&mut self, arguments: &[Bytes]) -> Result<Option<T>, Failure> {
        let command = [&[Bytes::from_static(b"MESH"), Bytes::from_static(b"LOG")], arguments].concat();
        Ok(self.connection.read_all(&[command])?.pop().flatten())
    }

    fn is_skipped(&self, range: RangeId) -> bool {
        self.output.state.skipped.binary_search(&range).is_ok()
    }

    /// Starts a new segment if other ranges are to be left out. A range that no longer is must be copied.
    fn follow_skipped(&mut self) -> Result<(), Failure> {
        let skipped = (self.job.skipped)();
        if skipped == self.output.state.skipped {
            return Ok(());
        }
        for range in std::mem::replace(&mut self.output.state.skipped, skipped) {
            if !self.is_skipped(range) {
                self.output.state.set_place(range, None);
                self.copies.remove(&range);
            }
        }
        self.output.next_segment(wall_ms())
    }

    fn include(&mut self, range_count: usize) {
        let places = &mut self.output.state.places;
        places.resize(places.len().max(range_count), None);
    }

    /// Appends the next writes of all ranges, or those up to a cut. The result is the reply without them.
    fn read(&mut self, until: Option<&BTreeMap<RangeId, Stamp>>) -> Result<LogWrites, Failure> {
        let cursor = |(range, after): (RangeId, &Option<Stamp>)| {
            let until = match until {
                Some(cut) => Some(*cut.get(&range).filter(|last| after.is_some_and(|after| after != **last))?),
                None => None,
            };
            let scanned = self.scanned.get(&range).copied().unwrap_or_default();
            Some(Cursor { range, after: *after, scanned, until, skips_keys: self.is_skipped(range) })
        };
        let cursors: Vec<Cursor> = (0..).map(RangeId).zip(&self.output.state.places).filter_map(cursor).collect();
        let mut reply: LogWrites = self.ask(&["READ".into(), codec::encode(&cursors).into()])?.unwrap_or_default();
        self.include(reply.range_count);
        let mut all = Vec::new();
        for (range, writes, to) in std::mem::take(&mut reply.writes) {
            let from = self.output.state.places.get(usize::from(range.0)).copied().flatten();
            let from = from.ok_or_else(|| Failure::BadReply(format!("writes to range {range}")))?;
            all.push(RangeWrites { range, from, to, writes });
        }
        if until.is_none() {
            let bytes: usize = all.iter().map(|it| it.writes.len()).sum();
            let elapsed = std::mem::replace(&mut self.last_read, Instant::now()).elapsed();
            self.is_busy = bytes as f64 > BUSY_BYTES_PER_SECOND * elapsed.as_secs_f64();
            self.served = reply.served.iter().flat_map(|(_, ranges)| ranges).copied().collect();
        }
        for (scanned, ranges) in reply.served.iter().filter(|(scanned, _)| *scanned != Stamp::default()) {
            let followed = ranges.iter().filter(|range| self.output.state.places[usize::from(range.0)].is_some());
            self.scanned.extend(followed.map(|range| (*range, *scanned)));
        }
        reply.has_more |= until.is_some() && !all.is_empty();
        if !all.is_empty() {
            self.output.append(&Record::Writes(all))?;
        }
        reply.overrun.iter().for_each(|range| self.output.state.set_place(*range, None));
        Ok(reply)
    }

    /// Marks a cut, unless it is incomplete and another attempt may do better. Returns whether it has.
    fn cut(&mut self, is_last_attempt: bool) -> Result<bool, Failure> {
        let Some(Cut { wall_ms: began_ms, stamps, range_count }) = self.ask(&["CUT".into()])? else { return Ok(false) };
        // The node that has dated the cut is this process, so both times are from one clock.
        let duration_ms = wall_ms().saturating_sub(began_ms);
        self.include(range_count);
        let stamps: BTreeMap<RangeId, Stamp> = stamps.into_iter().collect();
        let is_at_cut = |follower: &Self| {
            let places = (0..).map(RangeId).zip(&follower.output.state.places);
            places.into_iter().all(|(range, place)| place.is_some() && place.as_ref() == stamps.get(&range))
        };
        while !is_at_cut(self) && self.read(Some(&stamps))?.has_more {}
        let is_complete = is_at_cut(self);
        let is_copying = self.output.state.places.iter().any(Option::is_none);
        if !is_complete && !is_copying && !is_last_attempt {
            return Ok(false);
        }
        self.output.append(&Record::Cut { wall_ms: began_ms, is_complete, duration_ms })?;
        if let [.., before, after] = &self.output.state.spans[..]
            && after.from_ms == began_ms
            && before.to_ms < began_ms
        {
            self.gap = Some((before.to_ms, after.from_ms));
        }
        self.output.store_cut(wall_ms())?;
        Ok(true)
    }

    /// Appends the next pages of the ranges that are being copied. Returns whether there were any.
    fn copy_pages(&mut self) -> Result<bool, Failure> {
        let places = (0..).map(RangeId).zip(&self.output.state.places);
        let missing = places.filter(|(range, place)| place.is_none() && self.served.contains(range));
        let ranges: Vec<RangeId> = missing.map(|(range, _)| range).take(PAGES_PER_REQUEST).collect();
        if ranges.is_empty() {
            return Ok(false);
        }
        let commands: Vec<_> =
            ranges.iter().map(|range| follow_command(*range, self.copies.get(range), None)).collect();
        for (range, page) in ranges.into_iter().zip(self.connection.read_all::<FollowReply>(&commands)?) {
            let Some(mut page) = page else {
                self.served.remove(&range);
                continue;
            };
            if self.is_skipped(range) {
                // Transactions that include other ranges may be decided here.
                page.changes.retain(|change| Ledger::changed_by(change.into()).is_some());
            }
            self.scanned.remove(&range);
            match page.place.after {
                Some(_) => self.copies.insert(range, page.place.clone()),
                None => self.copies.remove(&range),
            };
            self.output.append(&Record::Page(range, page))?;
        }
        Ok(true)
    }

    fn store_definitions(&mut self) -> Result<(), Failure> {
        let libraries = Libraries(libraries::fetch(&mut self.connection)?);
        let record = Record::Definitions(libraries, MeshState::fetch(&mut self.connection)?.encode());
        if self.definitions.as_ref() != Some(&record) {
            self.output.append(&record)?;
            self.definitions = Some(record);
        }
        Ok(())
    }
}
