//! The rounds of a mirror. Each asks all heads for their last write, and reads the ranges that have changed. It then reads
//! the latest changes of all ranges at a cut, and writes the edits.
//!
//! A round ends before the next begins, so a later round never reads an older state. Within a round the ranges are read in no order,
//! which matters only for a key that moves to or from a key group:
//!
//! - A range that does not have such a key reports it as elsewhere. It is deleted only if the source as a whole lacks it.
//! - If two ranges report a state of the same key, both are asked for it again.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_engine::keyspace::updates::{Response, Update};
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_os::output::complain;
use keyval_types::{Database, RangeId, Stamp};

use super::checkpoint::{self, Checkpoint, Keys, SavedRange, is_own_key};
use super::cuts::{CutSchedule, Unwritten};
use super::definitions::Definitions;
use super::edit::{Basis, Dialect};
use super::kept::{self, MAX_KEPT_BYTES};
use super::range::Range;
use super::repair::{self, Repair};
use super::server::{NOTICE_INTERVAL, RETRY_PAUSE, Server, Side};
use super::source::{Source, decode, upstream};
use super::sweep::{Schedule, Sweep};
use super::target::{Doubt, Target};
use super::verify::{self, Extent};
use super::{Error, Result, room};
use crate::transfer::cut_over::{CutOverError, Following};
use crate::transfer::progress::ProgressDisplay;
use crate::transfer::watch::{self, TargetWatch};

/// How often the heads are asked for their last writes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the checkpoint's time is advanced while nothing is written.
const IDLE_COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How often the function libraries, the search indexes and the addresses of the nodes are looked at.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

const REPORT_INTERVAL: Duration = Duration::from_millis(keyval_dictionary::operations::REPORT_INTERVAL_MS);

/// How many ranges send a page in one round.
const PAGES_PER_ROUND: usize = 16;

/// The mirror stops if the target refuses a whole key this often.
const MAX_REFUSALS: u32 = 3;

/// The shortest pause between two attempts to make room in a full target.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// How long the source may be unavailable when the mirror asks for a mark.
const SOURCE_PATIENCE: Duration = Duration::from_secs(10);

pub struct Options {
    /// The name under which the source shows the mirror's lag.
    pub name: String,
    pub accepts_loss: bool,
    pub dialect: Dialect,
}

pub struct Follower<'a> {
    source: Source,
    target: Target,
    watch: &'a TargetWatch,
    pub progress: ProgressDisplay,
    options: Options,
    /// Whether the process was started with `--replace`.
    has_replace_flag: bool,
    /// Indexed by their ids.
    ranges: Vec<Range>,
    /// What the target had when the mirror attached to it, until the source has listed its ranges.
    resumed: Option<Checkpoint>,
    sweep: Option<Sweep>,
    schedule: Schedule,
    /// When the source last listed its ranges, in Unix milliseconds.
    listed_ms: u64,
    /// The Unix time up to which the target has all writes. Zero until the first copy is complete.
    as_of_ms: u64,
    /// Whether the target has the source's keys of one instant.
    is_consistent: bool,
    unwritten: Unwritten,
    cuts: CutSchedule,
    /// As the checkpoint has them.
    unconfirmed: Keys,
    refusals: BTreeMap<(RangeId, Bytes), u32>,
    definitions: Definitions,
    repairs: Vec<Repair>,
    client_writes: u64,
    /// Why a part of the last round failed.
    trouble: Option<Error>,
    timers: Timers,
}

struct Timers {
    started: Instant,
    next_poll: Instant,
    next_commit: Instant,
    next_refresh: Instant,
    next_notice: Instant,
    next_report: Instant,
}

impl<'a> Follower<'a> {
    pub fn new(
        source: Source,
        target: Target,
        watch: &'a TargetWatch,
        progress: ProgressDisplay,
        options: Options,
    ) -> Self {
        let (now, sharded) = (Instant::now(), source.sharded);
        progress.update(|status| (status.ranges_left, status.stale_since) = (Some(sharded), Some(now)));
        Self {
            source,
            target,
            watch,
            progress,
            options,
            has_replace_flag: false,
            ranges: Vec::new(),
            resumed: None,
            sweep: None,
            schedule: Schedule::default(),
            listed_ms: 0,
            as_of_ms: 0,
            is_consistent: false,
            unwritten: Unwritten::default(),
            cuts: CutSchedule::new(),
            unconfirmed: Keys::new(),
            refusals: BTreeMap::new(),
            definitions: Definitions::default(),
            repairs: Vec::new(),
            client_writes: 0,
            trouble: None,
            timers: Timers {
                started: now,
                next_poll: now,
                next_commit: now,
                next_refresh: now,
                next_notice: now,
                next_report: now,
            },
        }
    }

    /// Continues from the target's checkpoint, or starts in a target that is empty or may be emptied (`replace`).
    ///
    /// A mesh is made read-only first, because the mirror would overwrite what other clients write.
    /// The target is examined before that, so that one in use is not disturbed, and again
    /// afterwards, when no client can add a key any more.
    pub fn attach(&mut self, replace: bool) -> Result<()> {
        self.has_replace_flag |= replace;
        let mut is_read_only = false;
        loop {
            let saved = self.target.load()?;
            let is_mirror = saved.is_some();
            let resumed = saved.filter(|saved| saved.source == self.source.mesh);
            let emptied = if resumed.is_some() { Ok(Vec::new()) } else { self.databases_to_empty(replace) };
            if emptied.is_err() && is_read_only && !is_mirror {
                self.target.release(&Checkpoint::default())?;
            }
            let emptied = emptied?;
            if !is_read_only {
                self.target.make_read_only()?;
                is_read_only = true;
                continue;
            }
            match self.target.claim(&self.source.mesh, &emptied, self.has_replace_flag) {
                // The last batch of an earlier process has arrived meanwhile.
                Err(Error::Rewound) => continue,
                Err(full @ Error::Full(_)) => {
                    self.make_room(&full)?;
                    continue;
                }
                result => result?,
            }
            if resumed.is_some() {
                self.progress.notice("continuing from the target's checkpoint");
                self.watch.set_resumed();
            }
            self.as_of_ms = resumed.as_ref().map_or(0, |saved| saved.as_of_ms);
            self.is_consistent = resumed.as_ref().is_some_and(|saved| saved.is_consistent);
            self.unwritten = Unwritten::default();
            self.unconfirmed = resumed.as_ref().map_or_else(Keys::new, |saved| saved.unconfirmed.clone());
            self.listed_ms = self.as_of_ms;
            self.resumed = resumed;
            self.sweep = None;
            self.definitions.forget_libraries();
            self.ranges.clear();
            self.repairs.clear();
            return Ok(());
        }
    }

    /// Continues from whatever checkpoint the target has now. A target that has evicted it would do
    /// so again in each new copy, so the mirror stops then, even if the target is a cache.
    fn rewind(&mut self) -> Result<()> {
        if self.target.load()?.is_none()
            && let evicted @ 1.. = self.watch.evicted()
        {
            return Err(Error::CheckpointEvicted(evicted));
        }
        self.progress.notice("the target has lost recent writes, or its checkpoint");
        self.attach(false)
    }

    /// Deletes what a full target need not keep. If there is nothing, it pauses, and for longer after a long search.
    fn make_room(&mut self, full: &Error) -> Result<()> {
        self.notice(full);
        self.progress.update(|status| status.is_disconnected = true);
        let started = Instant::now();
        let made = match self.target.load()?.filter(|saved| saved.source == self.source.mesh) {
            Some(saved) => room::make(&mut self.source, &mut self.target.server, &saved, self.options.accepts_loss),
            None => Ok(0),
        };
        match self.tolerate(made)? {
            Some(deleted @ 1..) => self.progress.notice(format_args!("deleted {deleted} outdated keys in the target")),
            _ => thread::sleep(FULL_PAUSE.max(2 * started.elapsed())), // deliberate delay: before a retry
        }
        Ok(())
    }

    /// Tells the source how far the mirror is behind. A source that refuses, as an older release does, only cannot show that.
    fn report(&mut self) {
        self.timers.next_report = Instant::now() + if self.as_of_ms == 0 { REFRESH_INTERVAL } else { REPORT_INTERVAL };
        let lag_ms =
            if self.as_of_ms == 0 { "none".into() } else { wall_ms().saturating_sub(self.as_of_ms).to_string() };
        let _ = self.source.server.call(0, &["MESH", "MIRROR", "REPORT", &self.options.name, &lag_ms]);
    }

    /// Takes the next keys of `--repair`, once the earlier ones are copied.
    fn continue_repairs(&mut self) -> Result<()> {
        if self.ranges.is_empty()
            || !self.repairs.is_empty() && !self.unwritten.edits.is_empty()
            || self.repairs.iter().any(|it| self.ranges[usize::from(it.range.0)].is_wanted(&it.key))
        {
            return Ok(());
        }
        let repairs = repair::exchange(&self.repairs, &mut self.source, &mut self.target.server, self.ranges.len())?;
        repairs.iter().for_each(|repair| self.recopy(repair.range, &repair.key));
        self.repairs = repairs;
        Ok(())
    }

    /// One of the mirror's own strings in the source. None also if the source does not show it to this user.
    fn source_value(&mut self, key: &str) -> Result<Option<Bytes>> {
        let reply = self.source.server.retry(SOURCE_PATIENCE, |server| server.call(0, &["GET", key]));
        match reply {
            Ok(Reply::Bulk(value)) => Ok(Some(value)),
            Ok(_) | Err(Error::Refused(..)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn databases_to_empty(&mut self, replace: bool) -> Result<Vec<u64>> {
        let (mirrored, theirs) =
            self.source.server.retry(Duration::MAX, |server| Ok((upstream(server)?, server.libraries()?)))?;
        if mirrored.is_some() && mirrored == self.target.server.mesh {
            return Err(Error::Input("the source is a mirror of the target; cut that over or promote it first".into()));
        }
        let mark = self.target.replaced_mark()?;
        if mark.is_some() && !(replace && self.source_value(checkpoint::TOOK_OVER_KEY)? == mark) {
            return Err(Error::Input(format!(
                "the target was cut over or promoted, or mirrors another mesh, and --replace works only once; \
                 to delete its data again, end any mirror into it with --promote, and delete the key {} in it",
                checkpoint::REPLACED_KEY
            )));
        }
        let occupied = self.target.occupied_databases()?;
        let ours = self.target.server.retry(Duration::MAX, Server::libraries)?;
        let what = match occupied.first() {
            _ if replace => return Ok(occupied),
            Some(database) => format!("keys in database {database}"),
            None if ours.iter().any(|(name, code)| theirs.get(name) != Some(code)) => "function libraries".into(),
            None => return Ok(occupied),
        };
        Err(Error::Input(format!("the target has {what} and is not a mirror of this mesh; --replace deletes its data")))
    }

    /// Runs a round. `lists` makes it ask for changes, besides pages.
    fn step(&mut self, lists: bool) -> Result<()> {
        self.trouble = None;
        let result = match self.round(lists) {
            Err(Error::Rewound) => self.rewind(),
            Err(full @ Error::Full(_)) => self.make_room(&full).and_then(|()| self.attach(false)),
            result => result.and_then(|()| self.trouble.take().map_or(Ok(()), Err)),
        };
        let behind = Duration::from_millis(wall_ms().saturating_sub(self.as_of_ms));
        let since = Instant::now().checked_sub(behind).filter(|_| self.as_of_ms > 0).unwrap_or(self.timers.started);
        let left = self.ranges.iter().filter(|range| !range.is_copied()).count();
        let left = if self.ranges.is_empty() { self.source.sharded } else { left };
        self.progress.update(|status| {
            (status.stale_since, status.ranges_left) = (Some(since), Some(left));
            status.is_disconnected = result.is_err();
        });
        result
    }

    /// None if a side is unavailable, in which case the round goes on without this part.
    fn tolerate<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is_unavailable() => {
                self.trouble = Some(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn round(&mut self, lists: bool) -> Result<()> {
        let time_ms = wall_ms();
        let mut heads = Vec::new();
        if lists {
            self.timers.next_poll = Instant::now() + POLL_INTERVAL;
            let listed = self.source.heads();
            heads = self.tolerate(listed)?.unwrap_or_default();
            self.add_ranges(heads.len(), time_ms);
        }
        // A source that is about to be lost must not cost the target its consistent state.
        if self.ranges.is_empty() || self.trouble.is_some() && self.unwritten.is_large() {
            return Ok(());
        }
        // If no range has changed between its last read and the listing, those reads are a cut.
        let was_at_cut = self.is_at(&heads) && !self.ranges.iter().any(|range| range.has_intents);
        let mut responses = self.read(lists.then_some(&heads[..]), time_ms)?;
        let mut deleted = self.deleted_elsewhere(&mut responses)?;
        deleted.extend(self.continue_sweep()?);
        self.apply(responses, &deleted, time_ms);
        for range in self.sweep.take_if(|sweep| sweep.is_done()).into_iter().flat_map(|sweep| sweep.ranges) {
            self.ranges[usize::from(range.0)].finish_sweep();
        }
        let has_heard_all = lists && self.trouble.is_none();
        let is_at_cut = was_at_cut && self.is_at(&heads) || self.take_cut()?;
        if self.sweep.is_none() {
            self.sweep = self.schedule.next(&self.ranges, has_heard_all, Instant::now());
        }
        let awaits_cut = !is_at_cut && self.is_consistent && !self.cuts.is_refused && self.unwritten.may_wait();
        if awaits_cut { Ok(()) } else { self.write(is_at_cut) }
    }

    /// Whether the mirror has read all keys of each range as of this write.
    fn is_at(&self, stamps: &[Stamp]) -> bool {
        stamps.len() == self.ranges.len() && self.ranges.iter().zip(stamps).all(|(range, last)| range.is_at(*last))
    }

    /// Reads the latest changes of all ranges at one instant, if that is due. Returns whether the edits now lead to that instant.
    fn take_cut(&mut self) -> Result<bool> {
        if !self.cuts.is_due()
            || self.trouble.is_some()
            || self.has_pages()
            || !self.ranges.iter().all(Range::is_copied)
        {
            return Ok(false);
        }
        let time_ms = wall_ms();
        let requests: Vec<_> = self.ranges.iter().map(|range| range.request(false)).collect();
        let cut = match self.source.read_at_cut(&requests) {
            Err(Error::Refused(_, why)) => {
                if self.cuts.record_refusal() {
                    complain(format_args!("warning: the target may have parts of transactions; the source: {why}"));
                }
                None
            }
            result => self.tolerate(result)?,
        };
        let Some(cut) = cut else { return Ok(false) };
        let mut responses = Vec::with_capacity(cut.responses.len());
        for (range, response) in cut.responses {
            let response = decode(Reply::Bulk(response))?;
            self.check_for_loss(range, &response)?;
            responses.push((range, response));
        }
        // Whether a key that has left its range still exists can only be asked after the cut.
        let has_all_states = has_state_of_moved_keys(&responses);
        let deleted = self.deleted_elsewhere(&mut responses)?;
        self.apply(responses, &deleted, time_ms);
        let is_complete = has_all_states && deleted.is_empty() && self.is_at(&cut.stamps);
        if self.cuts.record(!cut.stamps.is_empty(), Duration::from_micros(cut.duration_us)) {
            self.trouble = Some(Error::Unavailable(Side::Source, "its shards cannot be read at one instant".into()));
        }
        if is_complete {
            self.listed_ms = time_ms;
            for range in &mut self.ranges {
                range.has_intents = false;
                range.confirm(time_ms);
            }
        }
        Ok(is_complete)
    }

    /// Fails if a response shows that its range has lost writes that the mirror has read.
    fn check_for_loss(&self, id: RangeId, response: &Response) -> Result<()> {
        let range = self.ranges.get(usize::from(id.0));
        let range = range.ok_or_else(|| Error::Refused(Side::Source, format!("unexpected keys of range {id}")))?;
        let written = range.saved.position.as_ref().filter(|position| position.applied.sequence.0 > 0);
        let is_lost = written.is_some_and(|position| position.begun != response.position.begun);
        if is_lost && !self.options.accepts_loss { Err(Error::Loss(id)) } else { Ok(()) }
    }

    fn add_ranges(&mut self, count: usize, time_ms: u64) {
        if count == 0 {
            return;
        }
        let mut resumed = self.resumed.take();
        // The listing node may not know the newest ranges yet.
        let known =
            resumed.iter().flat_map(|saved| saved.ranges.keys().chain(saved.unconfirmed.iter().map(|it| &it.0)));
        let count = known.map(|range| usize::from(range.0) + 1).fold(count, usize::max);
        for id in (self.ranges.len()..count).map(|index| RangeId(index as u16)) {
            // An earlier process may have written keys of a range without getting to save its position.
            let unknown = SavedRange { position: None, needs_sweep: resumed.is_some() };
            let saved = resumed.as_mut().and_then(|saved| saved.ranges.remove(&id)).unwrap_or(unknown);
            let database = id.pinned_database(self.source.sharded).map_or(0, Database::number);
            let mut range = Range::new(id, database as u64, saved, self.listed_ms);
            range.dialect = self.options.dialect.clone();
            self.ranges.push(range);
        }
        for (range, key) in resumed.into_iter().flat_map(|saved| saved.unconfirmed) {
            self.recopy(range, &key);
        }
        self.listed_ms = time_ms;
    }

    fn recopy(&mut self, range: RangeId, key: &Bytes) {
        self.ranges[usize::from(range.0)].want(key, self.as_of_ms);
        self.progress.update(|status| status.recopied += 1);
    }

    /// Reads pages, and with `heads` also changes. A range that is missing in `heads` may have changed.
    fn read(&mut self, heads: Option<&[Stamp]>, time_ms: u64) -> Result<Vec<(RangeId, Response)>> {
        let (mut requests, mut pages) = (Vec::new(), 0);
        for (index, range) in self.ranges.iter_mut().enumerate() {
            let takes_page = pages < PAGES_PER_ROUND && range.needs_page();
            pages += usize::from(takes_page);
            if takes_page || heads.is_some_and(|heads| range.is_due(heads.get(index).copied())) {
                requests.push((range.id, range.request(takes_page)));
            } else if heads.is_some() {
                range.confirm(time_ms);
            }
        }
        let mut responses = Vec::with_capacity(requests.len());
        for ((range, _), response) in requests.iter().zip(self.source.read(&requests)?) {
            let Some(response) = self.tolerate(response)? else { continue };
            self.check_for_loss(*range, &response)?;
            responses.push((*range, response));
        }
        Ok(responses)
    }

    /// The keys that are reported as elsewhere and do not exist. If that cannot be found out, their responses are dropped.
    fn deleted_elsewhere(&mut self, responses: &mut Vec<(RangeId, Response)>) -> Result<Vec<(RangeId, Bytes)>> {
        let mut ranges: BTreeMap<Bytes, RangeId> = BTreeMap::new();
        for (range, response) in responses.iter() {
            let elsewhere = response.updates.iter().filter(|(key, it)| *it == Update::Elsewhere && !is_own_key(key));
            ranges.extend(elsewhere.map(|(key, _)| (key.clone(), *range)));
        }
        let absent = self.source.server.absent(0, &ranges.keys().cloned().collect::<Vec<_>>());
        let Some(absent) = self.tolerate(absent)? else {
            responses.retain(|(_, response)| response.updates.iter().all(|(_, update)| *update != Update::Elsewhere));
            return Ok(Vec::new());
        };
        Ok(absent.into_iter().map(|key| (ranges[&key], key)).collect())
    }

    fn continue_sweep(&mut self) -> Result<Vec<(RangeId, Bytes)>> {
        let Some(sweep) = &mut self.sweep else { return Ok(Vec::new()) };
        let deleted = sweep.step(&mut self.source, &mut self.target.server);
        Ok(self.tolerate(deleted)?.unwrap_or_default())
    }

    /// Adds the edits for some responses and deleted keys to the unwritten ones.
    fn apply(&mut self, responses: Vec<(RangeId, Response)>, deleted: &[(RangeId, Bytes)], time_ms: u64) {
        self.unwritten.unconfirmed.extend(self.ranges.iter().flat_map(Range::wanted));
        let (contested, mut edits) = (self.contested(&responses), Vec::new());
        for (id, response) in responses {
            let range = &mut self.ranges[usize::from(id.0)];
            let before = range.saved.position.as_ref().map(|position| position.applied.sequence.0);
            // The ranges of a shard share their sequence numbers, so the difference is only an upper bound.
            let entries = before.map_or(0, |before| response.position.applied.sequence.0.saturating_sub(before));
            let deletions = response.updates.iter().filter(|(_, update)| !is_whole(update)).count();
            let writes = entries.min(response.client_writes + deletions as u64);
            let keys =
                if range.needs_page() { response.updates.iter().filter(|(_, it)| is_whole(it)).count() } else { 0 };
            self.client_writes += response.client_writes + u64::from(response.starts_over && before.is_some());
            if response.starts_over {
                self.unwritten.note_start_over(id);
                self.sweep.iter_mut().for_each(|sweep| _ = sweep.ranges.remove(&id));
            }
            range.apply(response, time_ms, &mut edits);
            self.progress.update(|status| {
                status.commands += writes;
                status.keys += keys as u64;
            });
        }
        contested.iter().for_each(|(range, key)| self.recopy(*range, key));
        kept::trim(self.ranges.iter_mut().map(|range| &mut range.kept).collect(), MAX_KEPT_BYTES);
        edits.extend(deleted.iter().map(|(range, key)| self.ranges[usize::from(range.0)].deletion(key)));
        self.unwritten.extend(edits);
        self.unwritten.unconfirmed.extend(self.ranges.iter().flat_map(Range::wanted));
    }

    /// The keys of database 0 of which several ranges report a state.
    fn contested(&self, responses: &[(RangeId, Response)]) -> Keys {
        let (mut contested, mut reporters) = (Keys::new(), BTreeMap::new());
        let can_move = self.ranges.len() > usize::from(Database::ZERO.pinned_range(self.source.sharded).0);
        let movable = responses.iter().filter(|(range, _)| can_move && self.ranges[usize::from(range.0)].database == 0);
        for (range, response) in movable {
            for (key, _) in response.updates.iter().filter(|(key, it)| *it != Update::Elsewhere && !is_own_key(key)) {
                if let Some(other) = reporters.insert(key, *range).filter(|other| other != range) {
                    contested.extend([(other, key.clone()), (*range, key.clone())]);
                }
            }
        }
        contested
    }

    fn oldest_ms(&self) -> u64 {
        self.ranges.iter().map(Range::as_of_ms).fold(self.listed_ms, u64::min)
    }

    fn write(&mut self, is_at_cut: bool) -> Result<()> {
        let bytes = self.unwritten.bytes();
        let Unwritten { edits, mut unconfirmed, .. } = std::mem::take(&mut self.unwritten);
        let as_of_ms = if is_at_cut || self.cuts.is_refused { self.oldest_ms() } else { self.as_of_ms };
        // Only the replies show whether these edits found what they rely on, and a process that continues does not have those.
        let relying = edits.iter().filter(|edit| edit.basis != Basis::Nothing);
        unconfirmed.extend(relying.map(|edit| (edit.range, edit.key.clone())));
        let mut fields: Vec<_> = self.ranges.iter_mut().filter_map(Range::take_field).collect();
        let is_idle =
            edits.is_empty() && fields.is_empty() && unconfirmed == self.unconfirmed && is_at_cut == self.is_consistent;
        if !is_idle || Instant::now() >= self.timers.next_commit {
            fields.push(checkpoint::as_of_field(as_of_ms));
            let doubts = self.target.write(&edits, checkpoint::unconfirmed_field(&unconfirmed), fields, is_at_cut)?;
            self.is_consistent = is_at_cut && doubts.is_empty();
            (self.unconfirmed, self.timers.next_commit) = (unconfirmed, Instant::now() + IDLE_COMMIT_INTERVAL);
            doubts.into_iter().try_for_each(|doubt| self.resolve(doubt))?;
            self.progress.update(|status| status.loaded_bytes += bytes as u64);
        }
        if !self.ranges.iter().any(Range::needs_page) {
            self.refusals.clear();
        }
        self.as_of_ms = as_of_ms;
        Ok(())
    }

    fn resolve(&mut self, Doubt { edit, refusal }: Doubt<'_>) -> Result<()> {
        self.recopy(edit.range, &edit.key);
        let Some(why) = refusal.filter(|_| edit.basis != Basis::Key) else { return Ok(()) };
        let refusals = self.refusals.entry((edit.range, edit.key.clone())).or_default();
        *refusals += 1;
        if *refusals < MAX_REFUSALS {
            return Ok(());
        }
        Err(Error::Key { database: edit.database, key: edit.key.clone(), why })
    }

    fn notice(&mut self, error: &Error) {
        if Instant::now() >= self.timers.next_notice {
            self.progress.notice(format_args!("{error}; retrying"));
            self.timers.next_notice = Instant::now() + NOTICE_INTERVAL;
        }
    }

    fn has_pages(&self) -> bool {
        self.sweep.is_some() || self.ranges.iter().any(Range::needs_page)
    }
}

/// Whether each key that some range reports as elsewhere has its state in another response.
fn has_state_of_moved_keys(responses: &[(RangeId, Response)]) -> bool {
    let updates = || responses.iter().flat_map(|(_, response)| &response.updates).filter(|(key, _)| !is_own_key(key));
    let mut moved: BTreeSet<&Bytes> =
        updates().filter(|(_, it)| *it == Update::Elsewhere).map(|(key, _)| key).collect();
    updates().filter(|(_, update)| *update != Update::Elsewhere).for_each(|(key, _)| _ = moved.remove(key));
    moved.is_empty()
}

/// Whether an update copies a key from its start.
fn is_whole(update: &Update) -> bool {
    match update {
        Update::String(_) | Update::Packed(_) => true,
        Update::Patch(patch) => patch.is_new,
        Update::Absent | Update::Elsewhere | Update::Expiry(_) | Update::Deferred => false,
    }
}

impl Following for Follower<'_> {
    type Error = Error;

    fn progress(&self) -> &ProgressDisplay {
        &self.progress
    }

    fn client_writes(&self) -> u64 {
        self.client_writes
    }

    fn advance(&mut self) -> Result<()> {
        let has_pages = self.has_pages();
        if !has_pages {
            thread::sleep(self.timers.next_poll.saturating_duration_since(Instant::now())); // polling interval
        }
        match self.step(!has_pages || Instant::now() >= self.timers.next_poll) {
            Err(error) if error.is_unavailable() => {
                self.notice(&error);
                thread::sleep(RETRY_PAUSE); // deliberate delay: before a retry
            }
            result => result?,
        }
        if Instant::now() >= self.timers.next_report {
            self.report();
        }
        let is_refresh_due = Instant::now() >= self.timers.next_refresh;
        if (is_refresh_due || !self.repairs.is_empty())
            && let Err(error) = self.continue_repairs()
        {
            self.notice(&error);
        }
        if is_refresh_due {
            self.timers.next_refresh = Instant::now() + REFRESH_INTERVAL;
            self.source.server.refresh_addresses();
            self.target.server.refresh_addresses();
            // A library or an index that the target refuses must not stop the copy of the keys. It fails the cut-over.
            let libraries = self.definitions.copy_libraries(&mut self.source.server, &mut self.target.server);
            let indexes = self.definitions.copy_indexes(&mut self.source.server, &mut self.target.server);
            if let Err(error) = libraries.and(indexes) {
                self.notice(&error);
            }
        }
        Ok(())
    }

    fn catch_up(&mut self) -> Result<()> {
        let start_ms = wall_ms();
        self.step(true)?;
        while self.as_of_ms < start_ms {
            self.step(!self.has_pages() || Instant::now() >= self.timers.next_poll)?;
        }
        Ok(())
    }

    fn repair(&mut self) -> Result<()> {
        self.definitions.forget_libraries();
        self.definitions
            .copy_libraries(&mut self.source.server, &mut self.target.server)
            .map_err(|error| Error::CutOver(format!("cannot copy the function libraries: {error}")))?;
        self.definitions
            .copy_indexes(&mut self.source.server, &mut self.target.server)
            .map_err(|error| Error::CutOver(format!("cannot copy the search indexes: {error}")))
    }

    fn check_ready(&mut self) -> Result<()> {
        if self.ranges.iter().any(|range| range.has_intents) {
            return Err(Error::CutOver("the source has not finished a cross-range transaction".into()));
        }
        if self.has_pages() || !self.ranges.iter().all(Range::is_copied) {
            return Err(Error::CutOver("some keys are still being copied".into()));
        }
        Ok(())
    }

    fn count_missing(&mut self, doubt: watch::Doubt) -> Result<u64> {
        // A mirror may restart often. It copies a key whole again once a change finds it missing, so
        // an eviction during an earlier process shows as an absent key.
        let extent = if doubt == watch::Doubt::Resumed { Extent::Absent } else { Extent::All };
        verify::count_differences(
            &mut self.source.server,
            &mut self.target.server,
            &self.options.dialect.skipped,
            extent,
        )
    }

    fn complete(&mut self) -> Result<()> {
        self.target.release(&Checkpoint::default())?;
        // The cut-over is complete even if the source has gone by now. The way back then needs its mark deleted.
        if let Ok(Some(mark)) = self.source_value(checkpoint::REPLACED_KEY) {
            self.target.record_takeover(&mark)?;
        }
        let _ = self.source.server.call(0, &["MESH", "MIRROR", "FORGET", &self.options.name]);
        Ok(())
    }
}
