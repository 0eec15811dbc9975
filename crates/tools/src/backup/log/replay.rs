//! Rebuilds the ranges as of one cut, from a backup and the segments after it.
//!
//! All segments are read, and each range's writes are checked for gaps, before the first key is restored.

use std::sync::OnceLock;

use keyval_engine::intents::{self, ForeignShares};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::{Reader as ChangeReader, put_change};
use keyval_messages::follow::FollowReply;
use keyval_messages::shard_log::LoggedWrites;
use keyval_types::{MeshId, RangeId, Stamp};

use super::segment::{Fault, MAX_HEADER_BYTES, Name, RangeWrites, Reader, Record};
use super::spool::{History, Spool};
use super::store::Store;
use super::survey::Point;
use crate::backup::catalog::Backup;
use crate::backup::folder::{Data, Manifest};
use crate::backup::libraries::Libraries;
use crate::backup::source::open_backup;
use crate::backup::state::{MeshState, StoredState};
use crate::backup::{Failure, time};

/// How many intact backups a replay tries to start from.
const MAX_BASES: usize = 3;

/// Where the chain of segments is broken.
#[derive(Clone)]
pub struct Break {
    /// The first segment after the break.
    pub next: Name,
    pub message: String,
}

/// Why a cut cannot be restored.
pub struct Unreplayable {
    pub message: String,
    /// No cut from this time on is worth another attempt.
    pub since_ms: u64,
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
    /// Whether any of the added writes is a flush.
    is_flushed: bool,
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
            self.is_flushed = self.is_flushed || has_flush(changes);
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

fn has_flush(changes: &[u8]) -> bool {
    let mut reader = ChangeReader::new(changes);
    std::iter::from_fn(|| reader.change_ref()).any(|change| matches!(change, ChangeRef::Clear))
}

/// The mesh as of one cut.
pub struct Replay {
    pub mesh: MeshId,
    pub cut_ms: u64,
    pub sharded: usize,
    pub libraries: Libraries,
    pub state: Option<StoredState>,
    /// What the result lacks.
    pub warnings: Vec<String>,
    /// The last cut before the first flush since the backup from which the replay starts.
    pub flushed_after_ms: Option<u64>,
    /// The newest break. The replay has only the segments after it.
    pub(super) broken: Option<Break>,
    base: Option<(Data, Manifest)>,
    ranges: Vec<RangeReplay>,
    skipped: Vec<RangeId>,
    /// Whether the skipped ranges are read from the backup.
    uses_base_for_skipped: bool,
    /// Whether changes of the libraries, users, settings or indexes may be lost in the break.
    lacks_definitions: bool,
    /// The time of the last complete cut that has been passed.
    passed_ms: u64,
    spool: Spool,
    /// Collected when the first range is read.
    foreign: OnceLock<ForeignShares>,
}

impl Replay {
    /// Prepares the restore of a cut. `backups` are those of the log's mesh, the oldest first.
    pub fn open(
        store: &Store,
        backups: &[Backup<'_>],
        point: Point,
        accepts_gaps: bool,
    ) -> Result<Result<Self, Unreplayable>, Failure> {
        let mut bases = backups.iter().rev().filter(|backup| backup.time_ms <= point.wall_ms);
        let mut usable = None;
        let mut message = None;
        let mut since_ms = 0;
        // If the log does not continue a backup, an earlier one may do, or the log's own first copy.
        for attempt in 0..=MAX_BASES {
            let mut base = None;
            while base.is_none()
                && attempt < MAX_BASES
                && let Some(backup) = bases.next()
            {
                match open_backup(&backup.entry.location) {
                    Ok(opened) => base = Some(opened),
                    Err(failure) => message = message.or(Some(failure.to_string())),
                }
            }
            let is_last_attempt = base.is_none();
            let replay = Self::build(store, point, base)?;
            let inexact = replay.inexact_ranges();
            if inexact == 0 && !replay.lacks_definitions {
                usable = Some(replay);
                break;
            }
            let broken = replay.break_after_base().cloned();
            if accepts_gaps && (inexact == 0 || !point.is_complete && broken.is_none()) {
                usable = usable.or(Some(replay));
            }
            if let Some(broken) = broken {
                since_ms = since_ms.max(broken.next.start_ms);
                message = message.or(Some(broken.message));
            }
            if is_last_attempt {
                break;
            }
        }
        let Some(mut replay) = usable else {
            let lack = || format!("BackupDamaged: the log lacks writes before {}", time(point.wall_ms));
            return Ok(Err(Unreplayable { message: message.unwrap_or_else(lack), since_ms }));
        };
        if replay.inexact_ranges() > 0 || !point.is_complete {
            let warning = "the log has a gap at this time, so some ranges are older than the others, or empty";
            replay.warnings.push(warning.into());
        }
        if replay.lacks_definitions {
            let warning = "the function libraries, search indexes, users and settings may be older, or missing";
            replay.warnings.push(warning.into());
        }
        Ok(Ok(replay))
    }

    /// Decides on the ranges that `backup.skip` leaves out of the log. With `uses_backup`, they are
    /// restored as the backup has them, if possible.
    pub fn settle_skipped(&mut self, uses_backup: bool) {
        if self.skipped.is_empty() {
            return;
        }
        // Once the groups have changed, a group's range may have had other keys in the backup.
        let groups = |state: Option<&StoredState>| Some(MeshState::decode(state).ok()?.settings?.groups);
        let has_group =
            |range: &RangeId| usize::from(range.0) >= self.sharded && range.pinned_database(self.sharded).is_none();
        let manifest = self.base.as_ref().map(|(_, manifest)| manifest).filter(|manifest| {
            uses_backup
                && (!self.skipped.iter().any(has_group)
                    || groups(manifest.state.as_ref()) == groups(self.state.as_ref()))
        });
        self.uses_base_for_skipped = manifest.is_some();
        let fate = manifest.map_or("not restored".into(), |it| format!("restored as of {}", time(it.cut_ms)));
        self.warnings.push(format!("the databases and key groups in backup.skip are {fate}"));
    }

    pub(super) fn build(store: &Store, point: Point, base: Option<(Data, Manifest)>) -> Result<Self, Failure> {
        let (chain, broken) = chain_to(store, point, base.as_ref().map(|(_, manifest)| manifest))?;
        let mut replay = Self::start(store.mesh, point, base, broken)?;
        let mut is_first = true;
        for (index, (name, length)) in chain.iter().copied().enumerate() {
            store.read_ahead(chain[index..].iter().copied());
            let added = store.read(name, Some(length)).and_then(|bytes| {
                let added = replay.add_segment(&bytes.unwrap_or_default(), length, is_first);
                added.map_err(|what| store.unreadable(name, what))
            });
            is_first = added.is_err();
            if let Err(failure) = added {
                // The later segments may have all that is needed.
                let Some((next, _)) = chain.get(index + 1).copied() else { return Err(failure) };
                replay =
                    Self::start(store.mesh, point, replay.base, Some(Break { next, message: failure.to_string() }))?;
            }
            let histories = replay.ranges.iter_mut().flat_map(|it| [Some(&mut it.history), it.copy.as_mut()]);
            replay.spool.trim(histories.flatten())?;
        }
        Ok(replay)
    }

    /// A replay that has no segment yet.
    fn start(
        mesh: MeshId,
        point: Point,
        base: Option<(Data, Manifest)>,
        broken: Option<Break>,
    ) -> Result<Self, Failure> {
        let manifest = base.as_ref().map(|(_, manifest)| manifest);
        let stamps = manifest.map(Manifest::stamps).unwrap_or_default();
        let mut replay = Self {
            mesh,
            cut_ms: point.wall_ms,
            sharded: 0,
            libraries: manifest.map(|it| it.libraries.clone()).unwrap_or_default(),
            state: manifest.and_then(|it| it.state.clone()),
            warnings: Vec::new(),
            flushed_after_ms: None,
            broken,
            ranges: stamps.into_iter().map(|at| RangeReplay { at: Some(at), ..RangeReplay::default() }).collect(),
            skipped: Vec::new(),
            uses_base_for_skipped: false,
            lacks_definitions: false,
            passed_ms: manifest.map_or(0, |it| it.cut_ms),
            spool: Spool::new()?,
            foreign: OnceLock::new(),
            base,
        };
        replay.lacks_definitions = replay.break_after_base().is_some();
        Ok(replay)
    }

    /// The break, unless the backup is from after it.
    fn break_after_base(&self) -> Option<&Break> {
        let base_ms = self.base.as_ref().map(|(_, manifest)| manifest.cut_ms);
        self.broken.as_ref().filter(|broken| base_ms.is_none_or(|base_ms| base_ms < broken.next.start_ms))
    }

    fn add_segment(&mut self, bytes: &[u8], length: u64, is_first: bool) -> Result<(), Fault> {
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
                    self.lacks_definitions = false;
                }
                Record::Cut { wall_ms, is_complete, .. } => self.pass_cut(wall_ms, is_complete),
            }
        }
        if reader.offset() == length {
            Ok(())
        } else {
            Err(format!("it ends at byte {} of {length}", reader.offset()).into())
        }
    }

    fn pass_cut(&mut self, wall_ms: u64, is_complete: bool) {
        if self.flushed_after_ms.is_none() && self.ranges.iter().any(|range| range.is_flushed) {
            self.flushed_after_ms = Some(self.passed_ms);
        }
        if is_complete {
            self.passed_ms = self.passed_ms.max(wall_ms);
        }
    }

    fn include(&mut self, count: usize) {
        self.ranges.resize_with(count.max(self.ranges.len()), RangeReplay::default);
    }

    pub(super) fn inexact_ranges(&self) -> usize {
        self.ranges.iter().filter(|range| !range.is_exact()).count()
    }

    pub fn ranges(&self) -> usize {
        self.ranges.len()
    }

    /// The keys of a range, with the cross-range transactions that had committed.
    pub fn read(&self, range: RangeId) -> Result<Keyspace, Failure> {
        if self.skipped.contains(&range) {
            return match &self.base {
                Some((data, manifest)) if self.uses_base_for_skipped && usize::from(range.0) < data.ranges() => {
                    Ok(data.read_cut(range, manifest)?)
                }
                _ => Ok(Keyspace::new()),
            };
        }
        let mut keyspace = self.read_unresolved(range)?;
        let read = |other| self.read_unresolved(other).ok();
        match intents::resolve((range, &mut keyspace), self.foreign_shares()?, read).undecidable {
            0 => Ok(keyspace),
            count => {
                Err(Failure::Input(format!("BackupDamaged: {count} transactions of range {range} are unreadable")))
            }
        }
    }

    /// A backup has no intents, so only the ranges whose logs have some are read for this.
    fn foreign_shares(&self) -> Result<&ForeignShares, Failure> {
        if let Some(foreign) = self.foreign.get() {
            return Ok(foreign);
        }
        let mut foreign = ForeignShares::default();
        for (range, _) in (0..).map(RangeId).zip(&self.ranges).filter(|(_, replay)| replay.history.has_intents) {
            foreign.add(range, &self.read_unresolved(range)?);
        }
        Ok(self.foreign.get_or_init(|| foreign))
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

/// Consecutive segments, the oldest first, each with the length of it that counts.
type Chain = Vec<(Name, u64)>;

/// The segments that lead to a cut: from the backup, the first segment or a break.
fn chain_to(store: &Store, point: Point, base: Option<&Manifest>) -> Result<(Chain, Option<Break>), Failure> {
    let stamps = base.map(Manifest::stamps).unwrap_or_default();
    let is_in_base =
        |(index, place): (usize, &Option<Stamp>)| place.zip(stamps.get(index)).is_some_and(|(place, at)| place <= *at);
    let header_of = |name| store.header(name)?.ok_or_else(|| store.unreadable(name, "it is missing, or has no header"));
    let names = store.names()?;
    let mut chain = vec![(point.segment, point.length)];
    let mut name = point.segment;
    let mut header = header_of(name)?;
    let broken = loop {
        let has_reached_base = base.is_some_and(|it| header.began_ms(name) <= it.cut_ms)
            && header.places.iter().enumerate().all(is_in_base);
        let previous = header.previous.filter(|(previous, _)| !has_reached_base && *previous < name);
        let Some((previous, length)) = previous else { break None };
        let earlier = &names[..names.partition_point(|name| *name <= previous)];
        store.read_ahead(earlier.iter().rev().map(|name| (*name, MAX_HEADER_BYTES as u64)));
        match header_of(previous) {
            Ok(earlier) => header = earlier,
            Err(failure) => break Some(Break { next: name, message: failure.to_string() }),
        }
        chain.push((previous, length));
        name = previous;
    };
    chain.reverse();
    Ok((chain, broken))
}
