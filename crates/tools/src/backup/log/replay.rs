//! Rebuilds the ranges as of one cut, from a backup and the segments after it.
//!
//! All segments are read, and each range's writes are checked for gaps, before the first key is restored.

use std::cmp::Reverse;

use keyval_engine::intents;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::changes::put_change;
use keyval_messages::follow::FollowReply;
use keyval_messages::shard_log::LoggedWrites;
use keyval_types::{MeshId, RangeId, Stamp};

use super::MAX_LATENESS_MS;
use super::segment::{Name, RangeWrites, Reader, Record, Span};
use super::spool::{History, Spool};
use super::store::Store;
use crate::backup::cancellation::Cancellation;
use crate::backup::catalog::Entry;
use crate::backup::folder::{Data, Manifest};
use crate::backup::libraries::Libraries;
use crate::backup::source::open_backup;
use crate::backup::state::StoredState;
use crate::backup::{Failure, Target, time};

/// How many backups a replay tries to start from.
const MAX_BASES: usize = 3;

/// A cut, and the length of its segment up to there.
#[derive(Clone, Copy)]
struct Point {
    segment: Name,
    length: u64,
    wall_ms: u64,
    is_complete: bool,
}

/// What the log has of one range.
#[derive(Default)]
struct RangeReplay {
    /// The last write that is included. None if the range has neither a backup nor a copy.
    at: Option<Stamp>,
    /// Whether `history` begins with a copy, and so replaces the backup.
    is_copy: bool,
    history: History,
    /// A copy in progress, which replaces `history` once it is complete.
    copy: Option<History>,
    /// Whether writes are missing after `at`, or the backup is newer than the log.
    has_gap: bool,
    is_ahead: bool,
}

impl RangeReplay {
    fn add_writes(
        &mut self,
        RangeWrites { from, to, writes, .. }: &RangeWrites,
        spool: &mut Spool,
    ) -> Result<(), String> {
        let Some(at) = self.at.filter(|at| !self.has_gap && from <= at) else {
            self.has_gap = true;
            return Ok(());
        };
        if *from != at && *to <= at {
            self.is_ahead = *to < at;
            return Ok(());
        }
        let mut writes = LoggedWrites(writes);
        for (_, changes) in writes.by_ref().filter(|(sequence, _)| *from == at || *sequence > at.sequence) {
            spool.add(&mut self.history, changes);
        }
        self.at = Some(*to);
        self.is_ahead = false;
        if writes.0.is_empty() { Ok(()) } else { Err("a write is malformed".into()) }
    }

    fn add_page(&mut self, page: &FollowReply, spool: &mut Spool) {
        if page.anew {
            self.copy = Some(History::default());
        }
        let Some(copy) = &mut self.copy else {
            // The copy began before these segments. It does no harm if the backup has all of it.
            self.has_gap |= self.at.is_none_or(|at| page.place.applied > at);
            return;
        };
        let mut changes = Vec::new();
        page.changes.iter().for_each(|change| put_change(&mut changes, change.into()));
        spool.add(copy, &changes);
        if let Some(history) = self.copy.take_if(|_| page.place.after.is_none()) {
            *self = Self { at: Some(page.place.applied), is_copy: true, history, ..Self::default() };
        }
    }

    fn is_exact(&self) -> bool {
        self.at.is_some() && !self.has_gap && !self.is_ahead && self.copy.is_none()
    }
}

/// The mesh as of one cut.
pub struct Replay {
    pub cut_ms: u64,
    pub sharded: usize,
    pub libraries: Libraries,
    pub state: Option<StoredState>,
    /// What the result lacks.
    pub warnings: Vec<String>,
    base: Option<(Data, Manifest)>,
    ranges: Vec<RangeReplay>,
    skipped: Vec<RangeId>,
    spool: Spool,
    /// The segment at which the chain ends early, because its predecessor is gone.
    orphan: Option<Name>,
}

impl Replay {
    /// Prepares the restore of a time, or with None of the last cut. `backups` are those under the target.
    pub fn open(
        target: &Target,
        mesh: MeshId,
        backups: &[Entry],
        time_ms: Option<u64>,
        accepts_gaps: bool,
    ) -> Result<Self, Failure> {
        let store = Store::open(target, mesh, &Cancellation::default())?;
        let Some(point) = find_point(&store, time_ms, accepts_gaps)? else {
            let spans = restorable_spans(&store, mesh, backups)?;
            return Err(Failure::Input(describe_miss(time_ms, &spans)));
        };
        let mut best: Option<Self> = None;
        let mut failure = None;
        // If the log does not continue a backup, an earlier one may do, or the log's own first copy.
        for base in bases(backups, mesh, point.wall_ms).into_iter().take(MAX_BASES).map(Some).chain([None]) {
            match Self::build(&store, point, base) {
                Ok(replay) if replay.inexact_ranges() == 0 => {
                    best = Some(replay);
                    break;
                }
                Ok(replay) => best = best.or(Some(replay)),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let Some(mut replay) = best else { return Err(failure.expect("there was an attempt")) };
        let inexact = replay.inexact_ranges();
        if inexact > 0 && !accepts_gaps {
            let advice = "--accept-gaps restores them as they were earlier";
            let why = format!(
                "BackupDamaged: the log lacks writes to {inexact} ranges before {}; {advice}",
                time(point.wall_ms)
            );
            return Err(failure.unwrap_or(Failure::Input(why)));
        }
        if inexact > 0 || !point.is_complete {
            replay
                .warnings
                .push("the log has a gap at this time, so some ranges are older than the others, or empty".into());
        }
        if !replay.skipped.is_empty() {
            replay.warnings.push("the databases and key groups in backup.skip are not restored".into());
        }
        Ok(replay)
    }

    fn build(store: &Store, point: Point, base: Option<&Entry>) -> Result<Self, Failure> {
        let base = base.map(|entry| open_backup(&entry.location)).transpose()?;
        let manifest = base.as_ref().map(|(_, manifest)| manifest);
        let stamps: Vec<Stamp> = manifest.map(Manifest::stamps).unwrap_or_default();
        let mut replay = Self {
            cut_ms: point.wall_ms,
            sharded: 0,
            libraries: manifest.map(|it| it.libraries.clone()).unwrap_or_default(),
            state: manifest.and_then(|it| it.state.clone()),
            warnings: Vec::new(),
            ranges: stamps.iter().map(|at| RangeReplay { at: Some(*at), ..RangeReplay::default() }).collect(),
            skipped: Vec::new(),
            spool: Spool::new()?,
            orphan: None,
            base: None,
        };
        let mut chain = vec![(point.segment, point.length)];
        loop {
            let (name, _) = chain[chain.len() - 1];
            let header = store.header(name)?.ok_or_else(|| store.damaged(name, "it has no header"))?;
            let is_in_base = |(index, place): (usize, &Option<Stamp>)| {
                place.zip(stamps.get(index)).is_some_and(|(place, at)| place <= *at)
            };
            let has_reached_base = manifest.is_some_and(|it| name.start_ms <= it.cut_ms)
                && header.places.iter().enumerate().all(is_in_base);
            match header.previous.filter(|(previous, _)| !has_reached_base && *previous < name) {
                Some(previous) if store.header(previous.0)?.is_some() => chain.push(previous),
                Some(_) => break replay.orphan = Some(name),
                None => break,
            }
        }
        replay.base = base;
        for (index, (name, length)) in chain.into_iter().rev().enumerate() {
            let bytes = store.read(name, Some(length))?.unwrap_or_default();
            replay.add_segment(&bytes, length, index == 0).map_err(|what| store.damaged(name, &what))?;
            let histories = replay.ranges.iter_mut().flat_map(|it| [Some(&mut it.history), it.copy.as_mut()]);
            replay.spool.trim(histories.flatten())?;
        }
        Ok(replay)
    }

    fn add_segment(&mut self, bytes: &[u8], length: u64, is_first: bool) -> Result<(), String> {
        let (header, mut reader) = Reader::open(bytes)?.ok_or("it has no header")?;
        self.sharded = header.sharded;
        self.skipped = header.skipped;
        self.include(header.places.len());
        let places = (0..).map(RangeId).zip(header.places).filter_map(|(range, place)| Some((range, place?)));
        for (range, place) in places.filter(|_| is_first) {
            let start = RangeWrites { range, from: place, to: place, writes: bytes::Bytes::new() };
            self.ranges[usize::from(range.0)].add_writes(&start, &mut self.spool)?;
        }
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Writes(all) => {
                    for writes in all {
                        self.include(usize::from(writes.range.0) + 1);
                        self.ranges[usize::from(writes.range.0)].add_writes(&writes, &mut self.spool)?;
                    }
                }
                Record::Page(range, page) => {
                    self.include(usize::from(range.0) + 1);
                    self.ranges[usize::from(range.0)].add_page(&page, &mut self.spool);
                }
                Record::Definitions(libraries, state) => {
                    self.libraries = libraries;
                    self.state = Some(state);
                }
                Record::Cut { .. } => {}
            }
        }
        if reader.offset() == length { Ok(()) } else { Err(format!("it ends at byte {} of {length}", reader.offset())) }
    }

    fn include(&mut self, count: usize) {
        self.ranges.resize_with(count.max(self.ranges.len()), RangeReplay::default);
    }

    fn inexact_ranges(&self) -> usize {
        self.ranges.iter().filter(|range| !range.is_exact()).count()
    }

    pub fn ranges(&self) -> usize {
        self.ranges.len()
    }

    /// The keys of a range, with the cross-range transactions that had committed.
    pub fn read(&self, range: RangeId) -> Result<Keyspace, Failure> {
        if self.skipped.contains(&range) {
            return Ok(Keyspace::new());
        }
        let mut keyspace = self.read_unresolved(range)?;
        match intents::resolve(&mut keyspace, |other| self.read_unresolved(other).ok()).undecidable {
            0 => Ok(keyspace),
            count => {
                Err(Failure::Input(format!("BackupDamaged: {count} transactions of range {range} are unreadable")))
            }
        }
    }

    fn read_unresolved(&self, range: RangeId) -> Result<Keyspace, Failure> {
        let Some(replay) = self.ranges.get(usize::from(range.0)) else { return Ok(Keyspace::new()) };
        let mut keyspace = match &self.base {
            Some((data, manifest)) if !replay.is_copy && replay.at.is_some() => data.read_cut(range, manifest)?,
            _ => Keyspace::new(),
        };
        self.spool.apply(range, &replay.history, &mut keyspace)?;
        Ok(keyspace)
    }
}

/// A mesh's complete backups up to a time, the newest first.
fn bases(backups: &[Entry], mesh: MeshId, until_ms: u64) -> Vec<&Entry> {
    let cut_ms = |entry: &Entry| entry.condition.complete().filter(|it| it.mesh() == mesh).map(|it| it.cut_ms);
    let mut bases: Vec<&Entry> =
        backups.iter().filter(|entry| cut_ms(entry).is_some_and(|ms| ms <= until_ms)).collect();
    bases.sort_by_key(|entry| Reverse(cut_ms(entry)));
    bases
}

/// The cuts of a segment, up to any damage.
fn points_in(store: &Store, segment: Name) -> Result<Vec<Point>, Failure> {
    let bytes = store.read(segment, None)?.unwrap_or_default();
    let mut points = Vec::new();
    if let Some((_, mut reader)) = Reader::open(&bytes).map_err(|what| store.damaged(segment, &what))? {
        while let Ok(Some(record)) = reader.next_record() {
            if let Record::Cut { wall_ms, is_complete } = record {
                points.push(Point { segment, length: reader.offset(), wall_ms, is_complete });
            }
        }
    }
    Ok(points)
}

fn find_point(store: &Store, time_ms: Option<u64>, accepts_gaps: bool) -> Result<Option<Point>, Failure> {
    let names = store.names()?;
    let Some(time_ms) = time_ms else {
        for name in names.into_iter().rev() {
            if let Some(last) = points_in(store, name)?.into_iter().rfind(|point| point.is_complete || accepts_gaps) {
                return Ok(Some(last));
            }
        }
        return Ok(None);
    };
    let latest_ms = time_ms.saturating_add(MAX_LATENESS_MS);
    // The last segment that began earlier may be a branch that a node has left.
    let first = names.partition_point(|name| name.start_ms <= time_ms).saturating_sub(2);
    let mut points = Vec::new();
    for name in names[first..].iter().take_while(|name| name.start_ms <= latest_ms) {
        points.extend(points_in(store, *name)?);
    }
    points.retain(|point| (time_ms..=latest_ms).contains(&point.wall_ms) && (point.is_complete || accepts_gaps));
    Ok(points.into_iter().min_by_key(|point| (!point.is_complete, point.wall_ms)))
}

fn describe_miss(time_ms: Option<u64>, spans: &[Span]) -> String {
    let Some(time_ms) = time_ms else { return "the log has no complete cut yet; --before restores a backup".into() };
    let earlier = spans.iter().map(|span| span.to_ms).rfind(|ms| *ms < time_ms);
    let later = spans.iter().map(|span| span.from_ms).find(|ms| *ms > time_ms);
    let nearest = [("earlier", earlier), ("later", later)].into_iter();
    let nearest: String =
        nearest.filter_map(|(side, ms)| Some(format!("; the nearest {side} time is {}", time(ms?)))).collect();
    format!("the log cannot restore {}{nearest}. `keyval ctl backup list` shows its spans", time(time_ms))
}

/// The times that can be restored, according to the newest segment, the oldest one and the backups.
pub fn restorable_spans(store: &Store, mesh: MeshId, backups: &[Entry]) -> Result<Vec<Span>, Failure> {
    let (Some(oldest), Some(tip)) = (store.names()?.first().copied(), store.tip()?) else { return Ok(Vec::new()) };
    let mut earliest_ms = 0;
    if store.header(oldest)?.is_none_or(|header| header.previous.is_some()) {
        let cuts =
            bases(backups, mesh, u64::MAX).into_iter().filter_map(|entry| Some(entry.condition.complete()?.cut_ms));
        earliest_ms = cuts.filter(|cut_ms| *cut_ms >= oldest.start_ms).min().unwrap_or(u64::MAX);
    }
    let clipped = tip.spans.into_iter().map(|span| Span { from_ms: span.from_ms.max(earliest_ms), ..span });
    Ok(clipped.filter(|span| span.from_ms <= span.to_ms).collect())
}

/// Replays the log from its oldest restorable time to its end. Returns the number of keys there.
pub fn verify(store: &Store, mesh: MeshId, backups: &[Entry]) -> Result<u64, Failure> {
    let names = store.names()?;
    // A replay reads the newest segment only up to its last cut.
    if let Some(newest) = names.last() {
        let bytes = store.read(*newest, None)?.unwrap_or_default();
        if let Some((_, mut reader)) = Reader::open(&bytes).map_err(|what| store.damaged(*newest, &what))? {
            while reader.next_record().map_err(|what| store.damaged(*newest, &what))?.is_some() {}
        }
    }
    let point = find_point(store, None, false)?.ok_or_else(|| Failure::Input(describe_miss(None, &[])))?;
    let has_origin = store.header(names[0])?.is_some_and(|header| header.previous.is_none());
    let is_covered =
        |entry: &&Entry| !has_origin && entry.condition.complete().is_some_and(|it| it.cut_ms >= names[0].start_ms);
    let base = bases(backups, mesh, point.wall_ms).into_iter().rfind(is_covered);
    let replay = Replay::build(store, point, base)?;
    if let Some(orphan) = replay.orphan.filter(|orphan| *orphan != names[0]) {
        return Err(store.damaged(orphan, "the segment before it is missing"));
    }
    if replay.inexact_ranges() > 0 {
        return Err(
            store.damaged(point.segment, &format!("the log lacks writes to {} ranges", replay.inexact_ranges()))
        );
    }
    (0..replay.ranges()).map(|range| Ok(replay.read(RangeId(range as u16))?.len() as u64)).sum()
}
