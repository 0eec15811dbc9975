//! The archive on the node's own disk: a two-level log-structured merge store (O'Neil et al. 1996) on top of redb.
//!
//! An append is one transaction of a few large values, however many ranges it touches. Keys have no redb entries of their own, so
//! small changes cost little more than their bytes. Each range has a *base*, a sorted run that holds each key once, and a *tail*,
//! its changes in the shared log since then. [`Archive::compact`] merges a tail into its base before it outgrows it, so loading a
//! range never reads much more than its size.
//!
//! There are three files. The *store* is the redb database. Small appends first go to a write-ahead log (`wal`), which takes a single
//! sync. The changes of large appends stay outside redb, in a value log called the *annex* (`annex`).
//!
//! Everything that is read is checksummed. One corrupt byte loses at most one range, until that range is rewritten from scratch. Two
//! corrupt bytes in the write-ahead log may lose all ranges.
//!
//! After a failure the store is reopened by the next request, and read through an `overlay` until a write succeeds. `reclaim` returns
//! space when the node is quiet. docs/internals/decisions/0008-archive-engine.md has the reasons and the costs.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::Change;
use keyval_messages::changes;
use keyval_os::files;
use keyval_types::{Epoch, FeatureLevel, RangeId};
use redb::backends::InMemoryBackend;
use redb::{Database, DatabaseError, StorageBackend};

use super::{Archive, ArchiveError, ArchiveSize};
use crate::corruption;

mod annex;
mod catalog;
mod compaction;
mod open_archive;
mod overlay;
mod reclaim;
mod side_file;
mod sorted_changes;
mod spilled_runs;
mod store;
#[cfg(test)]
mod tests;
mod wal;
mod wal_buffer;

use catalog::RangeState;
use open_archive::OpenArchive;
use overlay::Overlay;
use side_file::SideFile;
use store::{Fault, Files, Opener, Readers, Snapshot};

/// The largest size of redb's page cache, which compaction fills for good. It only needs the inner
/// pages of the tables; the OS page cache holds the rest.
const CACHE_BYTES: usize = 1 << 20;

/// The default of [`Sizes::compaction`].
const COMPACTION_BYTES: usize = 64 << 20;

/// Size limits and thresholds of the archive. All are in bytes, except `sweep`, which is a count.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// The size of a log segment, one redb value of changes. Smaller ones cost more to write, larger ones more to read for one
    /// range.
    segment: usize,
    /// The size of one redb value of a range's base (its compacted, sorted data).
    piece: usize,
    /// A range's uncompacted changes (its log tail) must exceed this size before their size triggers a compaction.
    tail: u64,
    /// The uncompacted changes that one compaction sorts in memory. It merges more only in a larger range, through runs on disk.
    compaction: u64,
    /// The log must exceed this size before ranges are compacted to free its oldest appends.
    log: u64,
    /// How much one compaction step reads.
    step: usize,
    /// The number of obsolete redb values that one step deletes, if there are that many.
    sweep: u64,
    /// The size of the write-ahead log. Writers wait while a full one is checkpointed, a few milliseconds at the default size.
    wal: usize,
    /// A larger append bypasses the write-ahead log.
    wal_entry: usize,
    /// A larger append goes to the annex (the value log outside redb), which at that size is worth the extra sync.
    annex: usize,
}

/// `segment` and `piece` are sized so that each such value fills a redb page together with redb's own overhead.
const DEFAULT_SIZES: Sizes = Sizes {
    segment: (16 << 10) - 64,
    piece: (64 << 10) - 64,
    tail: 16 << 20,
    compaction: COMPACTION_BYTES as u64,
    log: 64 << 20,
    step: 4 << 20,
    sweep: 1024,
    wal: 1 << 20,
    wal_entry: 128 << 10,
    annex: 64 << 10,
};

/// An archive in a local directory, locked against other processes.
pub struct Embedded {
    /// The directory, as error messages show it.
    place: String,
    /// Opens the files for writing.
    open: Opener,
    /// Opens the same files through overlays that keep all writes in memory, to read the archive while the disk refuses writes.
    open_overlay: Option<Opener>,
    sizes: Sizes,
    readers: Readers,
    /// Whether the mesh is known to have committed feature level 13.
    is_marked: AtomicBool,
    state: Mutex<State>,
}

/// The open archive: writable (`opened`), or with its writes kept in memory (`overlay`). At most one of the two is set.
#[derive(Default)]
struct State {
    opened: Option<OpenArchive>,
    overlay: Option<OpenArchive>,
    /// The last failure of the disk, until an append succeeds.
    failure: Option<ArchiveError>,
    /// The size of the archived data in the node's memory, once `set_live_bytes` has reported it.
    live_bytes: Option<u64>,
}

impl Embedded {
    /// The name of the redb file in the archive's directory.
    pub const FILE: &str = "archive.redb";

    /// The name of the write-ahead log.
    pub const WAL: &str = "archive.pad";

    /// The name of the value log, which holds the changes of large appends.
    pub const ANNEX: &str = "archive.annex";

    /// All files of an archive. The redb file is last, so that deleting them in this order never leaves the others without it.
    pub const FILES: [&str; 3] = [Self::WAL, Self::ANNEX, Self::FILE];

    /// Opens the archive in a directory, creating both if necessary.
    ///
    /// # Errors
    /// When the directory cannot be used, or the archive is corrupt.
    pub fn open(directory: &Path) -> Result<Self, ArchiveError> {
        Self::open_within(directory, COMPACTION_BYTES)
    }

    /// Like [`Embedded::open`]. A compaction takes about `memory` bytes, and the page cache at most an eighth of that.
    pub fn open_within(directory: &Path, memory: usize) -> Result<Self, ArchiveError> {
        let (path, place) = (directory.join(Self::FILE), directory.display().to_string());
        create_files(directory)
            .map_err(|error| ArchiveError::Unavailable { place: place.clone(), cause: store::io_cause(&error) })?;
        match Self::in_directory(directory, memory).probe(|archive| archive.with(|_| Ok(()))) {
            // The process crashed while creating the archive, so it holds no data yet.
            Err(ArchiveError::Ruined { .. }) if corruption::is_unfinished(&path) => {
                fs::remove_file(&path)
                    .map_err(|error| ArchiveError::Unavailable { place, cause: store::io_cause(&error) })?;
                Self::open_within(directory, memory)
            }
            opened => opened,
        }
    }

    /// Opens an archive that must already exist, so that a lost one is not silently replaced. On a full or read-only disk it
    /// can be read, and appends fail until the disk recovers.
    ///
    /// # Errors
    /// As [`Embedded::open`], and when the redb file is missing or empty.
    pub fn reopen(directory: &Path) -> Result<Self, ArchiveError> {
        Self::reopen_within(directory, COMPACTION_BYTES)
    }

    /// Like [`Embedded::reopen`], with `memory` as for [`Embedded::open_within`].
    pub fn reopen_within(directory: &Path, memory: usize) -> Result<Self, ArchiveError> {
        Self::require_store(directory)?;
        // An older format lacks some of the files. If they cannot be created, opening them reports the error.
        let _ = create_files(directory);
        Self::in_directory(directory, memory).probe(|archive| archive.readable(|_| Ok(())))
    }

    /// Checks that [`Embedded::reopen`] would succeed, without writing. The files of an archive that is in use change all the
    /// time, so they are not opened.
    ///
    /// # Errors
    /// As [`Embedded::reopen`].
    pub fn check_files(directory: &Path, is_in_use: bool) -> Result<(), ArchiveError> {
        Self::require_store(directory)?;
        if is_in_use {
            return Ok(());
        }
        let (place, directory) = (directory.display().to_string(), directory.to_owned());
        let archive = Self::new(place, DEFAULT_SIZES, Box::new(move || open_overlays_or_empty(&directory)));
        archive.probe(|archive| archive.with(|_| Ok(()))).map(drop)
    }

    fn require_store(directory: &Path) -> Result<(), ArchiveError> {
        let what = match Self::exists_in(directory) {
            false => "is missing",
            true if corruption::is_unfinished(&directory.join(Self::FILE)) => "is empty",
            true => return Ok(()),
        };
        Err(ArchiveError::Ruined { place: directory.display().to_string(), what: format!("{} {what}", Self::FILE) })
    }

    /// Whether a directory has an archive.
    pub fn exists_in(directory: &Path) -> bool {
        directory.join(Self::FILE).exists()
    }

    fn in_directory(directory: &Path, memory: usize) -> Self {
        let (writable, read_only) = (directory.to_owned(), directory.to_owned());
        let (sizes, cache) = (Sizes { compaction: memory as u64, ..DEFAULT_SIZES }, CACHE_BYTES.min(memory / 8));
        let archive = Self::new(directory.display().to_string(), sizes, Box::new(move || open_files(&writable, cache)));
        Self { open_overlay: Some(Box::new(move || open_overlays(&read_only))), ..archive }
    }

    fn new(place: String, sizes: Sizes, open: Opener) -> Self {
        Self {
            place,
            open,
            open_overlay: None,
            sizes,
            readers: Readers::default(),
            is_marked: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    #[cfg(test)]
    fn over(place: String, sizes: Sizes, open: Opener) -> Result<Self, ArchiveError> {
        Self::new(place, sizes, open).probe(|archive| archive.with(|_| Ok(())))
    }

    /// Runs `access` as the first use of the files. A panic of redb at that point is reported as a damaged archive.
    fn probe(self, access: impl FnOnce(&Self) -> Result<(), ArchiveError>) -> Result<Self, ArchiveError> {
        let corrupt = ArchiveError::Ruined { place: self.place.clone(), what: "its pages are inconsistent".into() };
        corruption::catch_corruption(&corrupt, || access(&self)).unwrap_or(Err(corrupt.clone()))?;
        Ok(self)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is only updated after the disk, in single steps, so it is consistent even if the lock is poisoned.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` on the writable store, which is opened again after a failure.
    fn with<T>(&self, work: impl FnOnce(&mut OpenArchive) -> Result<T, Fault>) -> Result<T, ArchiveError> {
        self.with_locked(&mut self.state(), work)
    }

    fn with_locked<T>(
        &self,
        state: &mut State,
        work: impl FnOnce(&mut OpenArchive) -> Result<T, Fault>,
    ) -> Result<T, ArchiveError> {
        // Open snapshots still read the files through the in-memory overlay, so the files must not be reopened for writing yet.
        if let Some(failure) = state.failure.as_ref().filter(|_| state.overlay.is_some() && self.readers.any()) {
            return Err(failure.clone());
        }
        state.overlay = None;
        let result = self.open_in(&mut state.opened, &self.open).and_then(work);
        result.map_err(|fault| self.record_fault(state, fault))
    }

    /// Runs the read-only `work` after moving the write-ahead log into redb. While the disk refuses writes, this happens in an
    /// in-memory overlay of the files.
    fn readable<T>(&self, work: impl Fn(&mut OpenArchive) -> Result<T, Fault>) -> Result<T, ArchiveError> {
        let state = &mut *self.state();
        let settled = |opened: &mut OpenArchive| opened.checkpoint().and_then(|()| work(opened));
        let Some(open_overlay) = &self.open_overlay else { return self.with_locked(state, settled) };
        if state.failure.is_none() {
            match self.with_locked(state, settled) {
                Err(ArchiveError::Unavailable { .. }) => {}
                result => return result,
            }
        }
        state.opened = None;
        let result = self.open_in(&mut state.overlay, open_overlay).and_then(work);
        result.map_err(|fault| self.record_fault(state, fault))
    }

    fn open_in<'a>(&self, slot: &'a mut Option<OpenArchive>, open: &Opener) -> Result<&'a mut OpenArchive, Fault> {
        match slot {
            Some(opened) => Ok(opened),
            None => {
                let files = store::open(&self.place, open).map_err(Fault::Refused)?;
                Ok(slot.insert(OpenArchive::new(files, self.readers.clone(), self.sizes)?))
            }
        }
    }

    fn record_fault(&self, state: &mut State, fault: Fault) -> ArchiveError {
        let error = match fault {
            Fault::Refused(error) => error,
            Fault::Store(error) => {
                state.opened = None;
                // redb refuses further reads after an I/O error.
                state.overlay.take_if(|_| !self.readers.any());
                store::store_error(&self.place, &error)
            }
        };
        if let ArchiveError::Unavailable { .. } = error {
            state.failure = Some(error.clone());
        }
        error
    }

    fn metadata(&self, file: &str) -> io::Result<fs::Metadata> {
        Path::new(&self.place).join(file).metadata()
    }

    fn read_range(
        &self,
        range: RangeId,
        stored: &RangeState,
        snapshot: &Snapshot,
        each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<ArchivedCopy, ArchiveError> {
        if let Some(what) = &stored.damage {
            return Err(ArchiveError::Damaged { range, what: what.clone() });
        }
        let copy = stored.copy.ok_or(ArchiveError::Missing(range))?;
        let base = (stored.base.first..stored.base.end).map(|number| snapshot.base(range, number));
        let tail = stored.tail.iter().filter(|place| place.length > 0).map(|place| snapshot.piece(range, *place));
        base.chain(tail)
            .try_for_each(|encoded| {
                changes::read_all(encoded?).map(&mut *each).map_err(|what| store::damaged(range, what))
            })
            // A reader's failure also makes the next request reopen the store.
            .map_err(|fault| self.record_fault(&mut self.state(), fault))?;
        Ok(copy)
    }
}

/// Creates the missing files, and makes their names durable.
fn create_files(directory: &Path) -> io::Result<()> {
    files::create_directory(directory, files::USUAL)?;
    for file in [Embedded::FILE, Embedded::WAL, Embedded::ANNEX] {
        SideFile::open(&directory.join(file))?;
    }
    File::open(directory)?.sync_all()
}

fn open_files(directory: &Path, cache_bytes: usize) -> Result<Files, DatabaseError> {
    let store = Database::builder().set_cache_size(cache_bytes).create(directory.join(Embedded::FILE))?;
    let wal = SideFile::open_direct(&directory.join(Embedded::WAL))?;
    let annex = SideFile::open(&directory.join(Embedded::ANNEX))?;
    Ok(Files { store, wal: Some(Box::new(wal)), annex: Arc::new(annex) })
}

fn open_overlays(directory: &Path) -> Result<Files, DatabaseError> {
    let overlay = |file| SideFile::open_read_only(&directory.join(file)).and_then(Overlay::new);
    let store = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(overlay(Embedded::FILE)?)?;
    Ok(Files { store, wal: Some(Box::new(overlay(Embedded::WAL)?)), annex: Arc::new(overlay(Embedded::ANNEX)?) })
}

/// Like `open_overlays`, but a missing write-ahead log or value log counts as the empty file that `create_files` would leave.
fn open_overlays_or_empty(directory: &Path) -> Result<Files, DatabaseError> {
    let overlay = |file: &str| SideFile::open_read_only(&directory.join(file)).and_then(Overlay::new);
    let side_file = |file: &str| -> io::Result<Box<dyn StorageBackend>> {
        match overlay(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Box::new(InMemoryBackend::new())),
            opened => Ok(Box::new(opened?)),
        }
    };
    let store = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(overlay(Embedded::FILE)?)?;
    let (wal, annex) = (side_file(Embedded::WAL)?, side_file(Embedded::ANNEX)?);
    Ok(Files { store, wal: Some(wal), annex: annex.into() })
}

impl Archive for Embedded {
    fn set_feature_level(&self, level: FeatureLevel) {
        self.is_marked.fetch_or(level >= FeatureLevel::MARKED_ARCHIVES, Ordering::Relaxed);
    }

    fn append(&self, records: &[Record]) -> Result<(), ArchiveError> {
        if records.is_empty() {
            return Ok(());
        }
        let state = &mut *self.state();
        self.with_locked(state, |opened| opened.append(records, self.is_marked.load(Ordering::Relaxed)))?;
        state.failure = None;
        Ok(())
    }

    fn ranges(&self) -> Result<BTreeMap<RangeId, ArchivedCopy>, ArchiveError> {
        self.readable(|opened| {
            Ok(opened.ranges().iter().filter_map(|(range, stored)| Some((range, stored.copy?))).collect())
        })
    }

    fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<ArchivedCopy, ArchiveError> {
        let (stored, snapshot) = self.readable(|opened| {
            let stored = opened.ranges().get(range).ok_or(Fault::Refused(ArchiveError::Missing(range)))?;
            Ok((stored.clone(), opened.snapshot()?))
        })?;
        self.read_range(range, &stored, &snapshot, each)
    }

    fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError> {
        self.with(|opened| opened.fence(range, epoch))
    }

    fn compact(&self, busy: bool) -> Result<bool, ArchiveError> {
        let state = &mut *self.state();
        let live_bytes = state.live_bytes;
        self.with_locked(state, |opened| {
            let more = opened.compact(busy, live_bytes)?;
            if !more && !busy {
                opened.shrink(|| self.metadata(Self::FILE).map_or(0, |file| file.blocks() * 512))?;
            }
            Ok(more)
        })
    }

    fn compaction_step_bytes(&self, busy: bool) -> usize {
        self.state().opened.as_ref().map_or(0, |opened| opened.step_bytes(busy))
    }

    fn set_live_bytes(&self, bytes: u64) {
        self.state().live_bytes = Some(bytes);
    }

    fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError> {
        let ranges: Vec<RangeId> =
            self.readable(|opened| Ok(opened.ranges().iter().map(|(range, _)| range).collect()))?;
        let mut damaged = Vec::new();
        for range in ranges {
            match self.read(range, &mut |_| ()) {
                // A range may have been dropped since it was listed.
                Ok(_) | Err(ArchiveError::Missing(_)) => {}
                Err(ArchiveError::Damaged { what, .. }) => damaged.push((range, what)),
                Err(error) => return Err(error),
            }
        }
        Ok(damaged)
    }

    fn volume(&self) -> ArchiveSize {
        let length = |file| self.metadata(file).map_or(0, |file| file.len());
        // An attempt to open the files for writing would discard the overlay, which is slow to open again.
        let state = self.state();
        let unfolded = state.opened.as_ref().or(state.overlay.as_ref()).map_or(0, OpenArchive::uncompacted_bytes);
        ArchiveSize { stored: Self::FILES.into_iter().map(length).sum(), unfolded }
    }
}

impl fmt::Debug for Embedded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Embedded").field("place", &self.place).finish_non_exhaustive()
    }
}
