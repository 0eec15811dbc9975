//! The archive in a file beside the node: what a copy was when it was last folded, and behind it what was appended since.
//!
//! An append is one transaction of a few large values, however many ranges it speaks of, and no key has an entry of its own: hundreds of
//! thousands of small changes a second cost as many bytes, and little more. Each range has a *base*, each of its keys once, and
//! a *tail*, its pieces of the log. [`Archive::compact`] folds tails into their bases before they outgrow them, so reading a copy never
//! takes much more than its size. This is a log-structured merge (O'Neil et al. 1996) of two levels, a tree for each range.
//!
//! What is small, as when somebody waits for each write, is noted beside the store first (`pad`), with one sync. The changes of what is large
//! lie beside it for good (`annex`).
//!
//! Whatever is read has a checksum: a byte that is not what was written costs one range, until that begins anew, and no other (two bytes of
//! the pad may cost all).
//! Where the store itself fails it is opened again with the next request. Why this shape, and what it costs:
//! docs/decisions/0008-archive-engine.md.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use redb::{Database, StorageError};

use super::{Archive, ArchiveError, Volume};
use crate::io::doubt;
use crate::messages::archive::{Archived, Record};
use crate::messages::chain::Change;
use crate::messages::changes;
use crate::types::{Epoch, RangeId};

mod annex;
mod beside;
mod fold;
mod held;
mod newest;
mod noted;
mod opened;
mod pad;
mod store;
#[cfg(test)]
mod tests;

use beside::Beside;
use held::Held;
use opened::Opened;
use store::{Fault, Files, Opener, Readers, Reading};

/// Pages that are read again soon, and what a transaction changes. The system's own cache holds the rest. Folding fills it.
const CACHE_BYTES: usize = 8 << 20;

/// How much is done and written at a time, in bytes but for the last.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    /// How long a sheet of the log becomes. Shorter ones cost more to write, longer ones more to read for one range's sake.
    sheet: usize,
    /// How long a piece of a base becomes.
    piece: usize,
    /// No tail is folded for its own sake before it is longer.
    tail: u64,
    /// How much of a tail is folded at once, or as much as the range holds: so much memory it takes.
    fold: u64,
    /// Nor is what is oldest in the log before that is longer.
    log: u64,
    /// How much a step of folding reads.
    step: usize,
    /// How many values a step deletes, at least while there are as many.
    sweep: u64,
    /// How long the pad is. Whoever writes while the store takes what stands there waits for it: a few milliseconds for this much.
    pad: usize,
    /// What changes more is not noted there, but goes to the store at once.
    note: usize,
    /// What changes more lies in the annex, which is worth one more sync then.
    annex: usize,
}

/// Sheets and pieces fill a page of the store, with what it notes beside them.
const USUAL: Sizes = Sizes {
    sheet: (16 << 10) - 64,
    piece: (64 << 10) - 64,
    tail: 16 << 20,
    fold: 64 << 20,
    log: 64 << 20,
    step: 4 << 20,
    sweep: 1024,
    pad: 1 << 20,
    note: 32 << 10,
    annex: 64 << 10,
};

/// An archive in a directory. No other process can open it meanwhile.
pub struct Embedded {
    place: String,
    open: Opener,
    sizes: Sizes,
    readers: Readers,
    /// None after it failed.
    opened: Mutex<Option<Opened>>,
}

impl Embedded {
    /// The store's file in the archive's directory.
    pub const FILE: &str = "archive.redb";

    /// The pad's, beside it.
    pub const PAD: &str = "archive.pad";

    /// That of the annex.
    pub const ANNEX: &str = "archive.annex";

    /// All its files. The store's comes last: who removes them in this order leaves none of the others without it.
    pub const FILES: [&str; 3] = [Self::PAD, Self::ANNEX, Self::FILE];

    /// Opens the archive in a directory, or makes both.
    ///
    /// # Errors
    /// When the directory cannot be used, or what it holds cannot be believed.
    pub fn open(directory: &Path) -> Result<Self, ArchiveError> {
        let (path, place) = (directory.join(Self::FILE), directory.display().to_string());
        let (pad, annex) = (directory.join(Self::PAD), directory.join(Self::ANNEX));
        // The file's name must be as lasting as its content.
        let made = fs::create_dir_all(directory)
            .and_then(|()| [&path, &pad, &annex].into_iter().try_for_each(|path| Beside::open(path).map(drop)))
            .and_then(|()| File::open(directory)?.sync_all());
        made.map_err(|error| ArchiveError::Unavailable { place: place.clone(), cause: store::io_cause(&error) })?;
        let made = path.clone();
        let open = move || {
            let store = Database::builder().set_cache_size(CACHE_BYTES).create(&made)?;
            let pad = Beside::open_direct(&pad).map_err(StorageError::Io)?;
            let annex = Beside::open(&annex).map_err(StorageError::Io)?;
            Ok(Files { store, pad: Some(Box::new(pad)), annex: Arc::new(annex) })
        };
        match Self::over(place.clone(), USUAL, Box::new(open)) {
            // Who ended while it made its first archive has kept nothing in it.
            Err(ArchiveError::Ruined { .. }) if doubt::is_unfinished(&path) => {
                fs::remove_file(&path)
                    .map_err(|error| ArchiveError::Unavailable { place, cause: store::io_cause(&error) })?;
                Self::open(directory)
            }
            opened => opened,
        }
    }

    /// Opens the archive that a directory is known to have: none is made in the place of one that is lost.
    ///
    /// # Errors
    /// As [`Embedded::open`], and when its store is missing or has nothing in it.
    pub fn reopen(directory: &Path) -> Result<Self, ArchiveError> {
        let what = match Self::is_in(directory) {
            false => "is missing",
            true if doubt::is_unfinished(&directory.join(Self::FILE)) => "is empty",
            true => return Self::open(directory),
        };
        Err(ArchiveError::Ruined { place: directory.display().to_string(), what: format!("{} {what}", Self::FILE) })
    }

    /// Whether a directory has an archive.
    pub fn is_in(directory: &Path) -> bool {
        directory.join(Self::FILE).exists()
    }

    fn over(place: String, sizes: Sizes, open: Opener) -> Result<Self, ArchiveError> {
        let archive = Self { place, open, sizes, readers: Readers::default(), opened: Mutex::new(None) };
        let what = "its pages are inconsistent".into();
        let ruined = ArchiveError::Ruined { place: archive.place.clone(), what };
        doubt::doubting(&ruined, || archive.with(|_| Ok(()))).unwrap_or(Err(ruined.clone()))?;
        Ok(archive)
    }

    /// Does something with the store, which is opened if it failed before.
    fn with<T>(&self, work: impl FnOnce(&mut Opened) -> Result<T, Fault>) -> Result<T, ArchiveError> {
        // What is in memory is changed by single steps, once what they say is on disk.
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        let done = match &mut *opened {
            Some(opened) => work(opened),
            None => {
                let files = store::open(&self.place, &self.open)?;
                Opened::new(files, self.readers.clone(), self.sizes).and_then(|new| work(opened.insert(new)))
            }
        };
        done.map_err(|fault| match fault {
            Fault::Refused(error) => error,
            Fault::Store(error) => {
                *opened = None;
                store::store_error(&self.place, &error)
            }
        })
    }

    /// The same when the store has all that was noted.
    fn settled<T>(&self, work: impl FnOnce(&mut Opened) -> Result<T, Fault>) -> Result<T, ArchiveError> {
        self.with(|opened| opened.settle().and_then(|()| work(opened)))
    }

    fn read_held(
        &self,
        range: RangeId,
        held: &Held,
        reading: &Reading,
        each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<Archived, ArchiveError> {
        if let Some(what) = &held.damage {
            return Err(ArchiveError::Damaged { range, what: what.clone() });
        }
        let copy = held.copy.ok_or(ArchiveError::Missing(range))?;
        let base = (held.base.first..held.base.end).map(|number| reading.base(range, number));
        let tail = held.tail.iter().filter(|place| place.length > 0).map(|place| reading.piece(range, *place));
        base.chain(tail)
            .try_for_each(|text| changes::read_all(text?).map(&mut *each).map_err(|what| store::damaged(range, what)))
            // A store that cannot be read is opened again, whoever finds out.
            .or_else(|fault| self.with(|_| Err(fault)))?;
        Ok(copy)
    }
}

impl Archive for Embedded {
    fn append(&self, records: &[Record]) -> Result<(), ArchiveError> {
        if records.is_empty() {
            return Ok(());
        }
        self.with(|opened| opened.append(records))
    }

    fn ranges(&self) -> Result<BTreeMap<RangeId, Archived>, ArchiveError> {
        self.settled(|opened| {
            Ok(opened.ranges().iter().filter_map(|(range, held)| Some((range, held.copy?))).collect())
        })
    }

    fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<Archived, ArchiveError> {
        let (held, reading) = self.settled(|opened| {
            let held = opened.ranges().get(range).ok_or(Fault::Refused(ArchiveError::Missing(range)))?;
            Ok((held.clone(), opened.reading()?))
        })?;
        self.read_held(range, &held, &reading, each)
    }

    fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError> {
        self.with(|opened| opened.fence(range, epoch))
    }

    fn compact(&self, busy: bool) -> Result<bool, ArchiveError> {
        self.with(|opened| opened.compact(busy))
    }

    fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError> {
        let ranges: Vec<RangeId> =
            self.settled(|opened| Ok(opened.ranges().iter().map(|(range, _)| range).collect()))?;
        let mut damaged = Vec::new();
        for range in ranges {
            match self.read(range, &mut |_| ()) {
                // Not held, or not any more.
                Ok(_) | Err(ArchiveError::Missing(_)) => {}
                Err(ArchiveError::Damaged { what, .. }) => damaged.push((range, what)),
                Err(error) => return Err(error),
            }
        }
        Ok(damaged)
    }

    fn volume(&self) -> Volume {
        let length = |file| Path::new(&self.place).join(file).metadata().map_or(0, |file| file.len());
        let unfolded = self.with(|opened| Ok(opened.unfolded()));
        Volume { stored: Self::FILES.into_iter().map(length).sum(), unfolded: unfolded.unwrap_or_default() }
    }
}

impl fmt::Debug for Embedded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Embedded").field("place", &self.place).finish_non_exhaustive()
    }
}
