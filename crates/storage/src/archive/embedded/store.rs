//! The store below: redb, one file, and what its tables hold.
//!
//! Each transaction is stable when it returns. It commits in two phases and with the map of free pages (`quick_repair`): without these,
//! a store that was not closed is walked from end to end before it opens, and one flipped byte anywhere is the end of all of it. With
//! them nothing is read at the start, and a byte is found where it is.

use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use redb::{
    Database, DatabaseError, ReadOnlyTable, ReadableDatabase, ReadableTable, StorageBackend, StorageError, Table,
    TableDefinition, WriteTransaction,
};

use super::super::ArchiveError;
use super::super::piece::{self, Place};
use super::annex;
use super::held::BASE_NUMBERS;
use keyval_types::RangeId;

/// The format of an archive that has only ever held strings, which release 0.1.0 can open. Format 4 had no annex and format 3 no
/// write-ahead log. Format 2 sorted a base by key instead of by hash.
const STRINGS_FORMAT: u64 = 5;

/// The format from the first change of a collection on.
pub const DATA_TYPES_FORMAT: u64 = 6;

/// The first form: without a sum of what must be there.
const WITHOUT_SUM: u64 = 1;

/// `format`; `salt`: of the pad; `noted`, twice: the number up to which the store
/// has all that was noted there; `folding`: the first piece of a base that is being written over several transactions; `there`: the sum of [`there`] over
/// all entries and appends.
pub const META: TableDefinition<&str, u64> = TableDefinition::new("meta");
/// What each range was when it was last folded.
pub const ENTRIES: TableDefinition<u16, &[u8]> = TableDefinition::new("entries");
/// Pieces of bases.
pub const BASES: TableDefinition<u64, &[u8]> = TableDefinition::new("bases");
/// What was appended since, in the order in which it came: for each append its news, twice, and its sheets, unless the annex has them.
pub const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");

/// The file of the pad, as it is written and read.
pub type PadFile = Box<dyn StorageBackend>;

/// The files of an archive, open.
pub struct Files {
    pub store: Database,
    /// Without it each append is a transaction.
    pub pad: Option<PadFile>,
    pub annex: Arc<dyn StorageBackend>,
}

/// Opens them.
pub type Opener = Box<dyn Fn() -> Result<Files, DatabaseError> + Send + Sync>;

/// What an entry adds to the sum of what is there. The library finds a value by keys that it does not check: where one of them is
/// damaged, others are not found either, and a copy would be taken for whole without its newest writes. (An append adds the number of
/// its first sheet, which is larger than all of these.)
pub fn there(range: RangeId) -> u64 {
    u64::from(range.0) + 1
}

/// Why something was not done.
#[derive(Debug)]
pub enum Fault {
    /// The store fails, and must be opened again.
    Store(redb::Error),
    /// The store is well.
    Refused(ArchiveError),
}

impl<E: Into<redb::Error>> From<E> for Fault {
    fn from(error: E) -> Self {
        Self::Store(error.into())
    }
}

/// The store as it was at one instant, whatever is written meanwhile.
pub struct Reading {
    bases: ReadOnlyTable<u64, &'static [u8]>,
    log: ReadOnlyTable<u64, &'static [u8]>,
    annex: Arc<dyn StorageBackend>,
    /// Counts this one among them.
    _reader: Weak<()>,
}

/// Those who read. The annex keeps no older states, so it is left as it is while there are any, even where the store was opened again meanwhile.
#[derive(Clone, Debug, Default)]
pub struct Readers(Arc<()>);

impl Readers {
    /// One more, for as long as this is kept.
    fn enter(&self) -> Weak<()> {
        Arc::downgrade(&self.0)
    }

    /// Whether anybody reads.
    pub fn are_there(&self) -> bool {
        Arc::weak_count(&self.0) > 0
    }
}

impl Reading {
    pub fn new(store: &Database, annex: Arc<dyn StorageBackend>, readers: &Readers) -> Result<Self, Fault> {
        let transaction = store.begin_read()?;
        Ok(Self {
            bases: transaction.open_table(BASES)?,
            log: transaction.open_table(LOG)?,
            annex,
            _reader: readers.enter(),
        })
    }

    /// What was appended at a place: changes as they are written.
    pub fn piece(&self, range: RangeId, place: Place) -> Result<Bytes, Fault> {
        let Place { sheet: number, from, length } = place;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let damaged = |what: &str| damaged(range, format!("log segment {number:x} {what}"));
        if let Some(start) = annex::start_of(number) {
            let mut piece = vec![0; length as usize];
            match self.annex.read(start + u64::from(from), &mut piece) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(damaged("is truncated")),
                read => read.map_err(redb::Error::Io)?,
            }
            piece::unseal(&piece, range, number).map_err(|what| damaged(&what))?;
            return Ok(Bytes::from(piece).slice(piece::CHECKSUM..));
        }
        let sheet = self.log.get(number)?.ok_or_else(|| damaged("is missing"))?;
        let piece = sheet.value().get(from as usize..).and_then(|piece| piece.get(..length as usize));
        let piece = piece.ok_or_else(|| damaged("is truncated"))?;
        piece::unseal(piece, range, number).map(Bytes::copy_from_slice).map_err(|what| damaged(&what))
    }

    /// A piece of a base.
    pub fn base(&self, range: RangeId, number: u64) -> Result<Bytes, Fault> {
        let damaged = |what: &str| damaged(range, format!("piece {number:x} of its base {what}"));
        let piece = self.bases.get(number)?.ok_or_else(|| damaged("is missing"))?;
        piece::unseal(piece.value(), range, number).map(Bytes::copy_from_slice).map_err(|what| damaged(&what))
    }
}

/// What is wrong with a range's copy.
pub fn damaged(range: RangeId, what: String) -> Fault {
    Fault::Refused(ArchiveError::Damaged { range, what })
}

/// One transaction, stable when this returns.
pub fn change<T>(store: &Database, work: impl FnOnce(&WriteTransaction) -> Result<T, Fault>) -> Result<T, Fault> {
    let mut transaction = store.begin_write()?;
    transaction.set_two_phase_commit(true);
    transaction.set_quick_repair(true);
    let done = work(&transaction)?;
    transaction.commit()?;
    Ok(done)
}

/// Deletes the first so many of what has these numbers. Says how many there were.
pub fn sweep(
    table: &mut Table<'_, u64, &'static [u8]>,
    numbers: &RangeInclusive<u64>,
    most: u64,
) -> Result<u64, Fault> {
    // What is long gone has numbers as well: begin where there is something.
    let Some(first) = table.range(numbers.clone())?.next().transpose()?.map(|(number, _)| number.value()) else {
        return Ok(0);
    };
    let mut found = 0;
    table.retain_in(first..=(first + most - 1).min(*numbers.end()), |_, _| {
        found += 1;
        false
    })?;
    Ok(found)
}

/// Opens a store, or makes one.
///
/// # Errors
/// When it cannot be used. Each says what to do.
pub fn open(place: &str, open: &Opener) -> Result<Files, ArchiveError> {
    let files = open().map_err(|error| open_error(place, error))?;
    let found = change(&files.store, |transaction| {
        let mut meta = transaction.open_table(META)?;
        let found = meta.get("format")?.map(|format| format.value());
        if found.is_none_or(is_known) {
            if found == Some(WITHOUT_SUM) {
                meta.remove("there")?;
            }
            meta.insert("format", found.unwrap_or(0).max(STRINGS_FORMAT))?;
            transaction.open_table(ENTRIES)?;
            transaction.open_table(LOG)?;
            let mut bases = transaction.open_table(BASES)?;
            // A base that was being written when the process ended is no use to anybody.
            if let Some(first) = meta.remove("folding")?.map(|first| first.value()) {
                bases.retain_in(first..=first | BASE_NUMBERS, |_, _| false)?;
            }
        }
        Ok(found)
    });
    match found {
        Ok(Some(found)) if !is_known(found) => {
            Err(ArchiveError::OtherFormat { place: place.into(), found, known: DATA_TYPES_FORMAT })
        }
        Ok(_) => Ok(files),
        Err(Fault::Store(error)) => Err(store_error(place, &error)),
        Err(Fault::Refused(error)) => Err(error),
    }
}

fn is_known(format: u64) -> bool {
    (WITHOUT_SUM..=DATA_TYPES_FORMAT).contains(&format)
}

fn open_error(place: &str, error: DatabaseError) -> ArchiveError {
    match error {
        DatabaseError::DatabaseAlreadyOpen => ArchiveError::InUse { place: place.into() },
        DatabaseError::Storage(StorageError::Io(error))
            if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
        {
            ArchiveError::Ruined { place: place.into(), what: error.to_string() }
        }
        DatabaseError::RepairAborted | DatabaseError::UpgradeRequired(_) => {
            ArchiveError::Ruined { place: place.into(), what: error.to_string() }
        }
        error => store_error(place, &error.into()),
    }
}

/// What an operator is told of a store that does not work.
pub fn store_error(place: &str, error: &redb::Error) -> ArchiveError {
    let cause = match error {
        redb::Error::Corrupted(what) => return ArchiveError::Ruined { place: place.into(), what: what.clone() },
        redb::Error::TableTypeMismatch { .. }
        | redb::Error::TypeDefinitionChanged { .. }
        | redb::Error::TableIsMultimap(_) => {
            return ArchiveError::Ruined { place: place.into(), what: error.to_string() };
        }
        redb::Error::Io(error) => io_cause(error),
        redb::Error::PreviousIo => "its disk failed recently".into(),
        other => other.to_string(),
    };
    ArchiveError::Unavailable { place: place.into(), cause }
}

/// What to do about an error of the system.
pub fn io_cause(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "the disk is full; free some space, and archiving resumes automatically".into()
        }
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            format!("{error}; make the user that runs keyval its owner")
        }
        _ => format!("{error}; fix the disk, and archiving resumes automatically"),
    }
}
