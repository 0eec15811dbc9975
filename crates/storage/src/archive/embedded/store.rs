//! The redb database of the embedded archive: its tables, transactions and errors.
//!
//! Each transaction is durable when it returns. It commits in two phases and saves the map of free pages (`quick_repair`). Otherwise
//! redb would scan the whole file after a crash, and one corrupt byte would make all of it unusable. This way opening needs no scan,
//! and corruption affects only the value that contains it.

use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::{ChangeSegment, Reader};
use keyval_messages::collections::needs_level_12;
use keyval_types::RangeId;
use redb::{
    Database, DatabaseError, ReadOnlyTable, ReadableDatabase, ReadableTable, StorageBackend, StorageError, Table,
    TableDefinition, WriteTransaction,
};

use super::super::ArchiveError;
use super::super::piece::{self, Location};
use super::annex;
use super::catalog::BASE_PIECE_MASK;

/// The format of an archive that has only ever held strings, which release 0.1.0 can open. Format 4 had no annex and format 3 no
/// write-ahead log. Format 2 sorted a base by key instead of by hash.
const STRINGS_FORMAT: u64 = 5;

/// The format of an archive once it has stored a collection. Release 0.1.0 cannot open it.
const DATA_TYPES_FORMAT: u64 = 6;

/// The format once it has stored a packed hash with expiries, or the drop of a collection. Releases
/// up to 0.5.0 cannot open it.
const LEVEL_12_FORMAT: u64 = 7;

/// The format once the mesh has feature level 13. Its records are the same. But the releases up to
/// 0.6.0 cannot read the dictionary then, and their `dump` would put all keys into database 0.
pub const NEWEST_FORMAT: u64 = 8;

/// The first format, whose checksum over redb's keys (see `entry_key_sum`) is not usable.
const FIRST_FORMAT: u64 = 1;

/// Named numbers:
/// - `format`: the on-disk format.
/// - `salt`: the salt of the write-ahead log.
/// - `noted` and `noted, again`: the sequence number of the last checkpoint.
/// - `folding`: the first piece that an unfinished compaction has written.
/// - `there`: the key sum, see [`entry_key_sum`].
pub const META: TableDefinition<&str, u64> = TableDefinition::new("meta");
/// The state of each range as of its last compaction.
pub const ENTRIES: TableDefinition<u16, &[u8]> = TableDefinition::new("entries");
/// The compacted data of each range (its base), split into numbered pieces.
pub const BASES: TableDefinition<u64, &[u8]> = TableDefinition::new("bases");
/// The appends that are not compacted yet, in order. Each has two copies of its header, then its changes unless those are in the
/// value log.
pub const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");

/// The file of the write-ahead log.
pub type WalFile = Box<dyn StorageBackend>;

/// The open files of an archive.
pub struct Files {
    pub store: Database,
    /// Without a write-ahead log, every append is a redb transaction.
    pub wal: Option<WalFile>,
    pub annex: Arc<dyn StorageBackend>,
}

/// Opens an archive's files.
pub type Opener = Box<dyn Fn() -> Result<Files, DatabaseError> + Send + Sync>;

/// What a range's row in [`ENTRIES`] adds to the *key sum*, a checksum over the keys that redb must contain. redb does not verify
/// keys on lookup, so one corrupt key can hide others, and a copy would seem complete without its newest writes. Each append adds
/// the number of its first segment, which is larger than any of these values.
pub fn entry_key_sum(range: RangeId) -> u64 {
    u64::from(range.0) + 1
}

/// Why an operation on the store failed.
#[derive(Debug)]
pub enum Fault {
    /// The store has failed, and must be reopened.
    Store(redb::Error),
    /// The request was refused, but the store is still usable.
    Refused(ArchiveError),
}

impl<E: Into<redb::Error>> From<E> for Fault {
    fn from(error: E) -> Self {
        Self::Store(error.into())
    }
}

/// A read snapshot of the store, unaffected by later writes.
pub struct Snapshot {
    bases: ReadOnlyTable<u64, &'static [u8]>,
    log: ReadOnlyTable<u64, &'static [u8]>,
    annex: Arc<dyn StorageBackend>,
    /// Registers this snapshot with [`Readers`] until it is dropped.
    _reader: Weak<()>,
}

/// Counts the open snapshots, even across a reopening of the store. The value log (annex) has no versions, so it must not change
/// while any exist.
#[derive(Clone, Debug, Default)]
pub struct Readers(Arc<()>);

impl Readers {
    /// Counts one more reader until the result is dropped.
    fn enter(&self) -> Weak<()> {
        Arc::downgrade(&self.0)
    }

    /// Whether any snapshot is open.
    pub fn any(&self) -> bool {
        Arc::weak_count(&self.0) > 0
    }
}

impl Snapshot {
    pub fn new(store: &Database, annex: Arc<dyn StorageBackend>, readers: &Readers) -> Result<Self, Fault> {
        let transaction = store.begin_read()?;
        Ok(Self {
            bases: transaction.open_table(BASES)?,
            log: transaction.open_table(LOG)?,
            annex,
            _reader: readers.enter(),
        })
    }

    /// Reads and verifies one range's run of changes in the log, and returns it still encoded.
    pub fn piece(&self, range: RangeId, place: Location) -> Result<Bytes, Fault> {
        let Location { segment: number, from, length } = place;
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
        let segment = self.log.get(number)?.ok_or_else(|| damaged("is missing"))?;
        let piece = segment.value().get(from as usize..).and_then(|piece| piece.get(..length as usize));
        let piece = piece.ok_or_else(|| damaged("is truncated"))?;
        piece::unseal(piece, range, number).map(Bytes::copy_from_slice).map_err(|what| damaged(&what))
    }

    /// Reads and verifies one redb value of a range's compacted data, and returns its encoded changes.
    pub fn base(&self, range: RangeId, number: u64) -> Result<Bytes, Fault> {
        let damaged = |what: &str| damaged(range, format!("piece {number:x} of its base {what}"));
        let piece = self.bases.get(number)?.ok_or_else(|| damaged("is missing"))?;
        piece::unseal(piece.value(), range, number).map(Bytes::copy_from_slice).map_err(|what| damaged(&what))
    }
}

/// The error for a corrupt copy of a range.
pub fn damaged(range: RangeId, what: String) -> Fault {
    Fault::Refused(ArchiveError::Damaged { range, what })
}

/// Runs `work` in a transaction, which is durable when this returns.
pub fn change<T>(store: &Database, work: impl FnOnce(&WriteTransaction) -> Result<T, Fault>) -> Result<T, Fault> {
    let mut transaction = store.begin_write()?;
    transaction.set_two_phase_commit(true);
    transaction.set_quick_repair(true);
    let done = work(&transaction)?;
    transaction.commit()?;
    Ok(done)
}

/// Deletes up to `most` values from the start of `numbers`, and returns how many it deleted.
pub fn sweep(
    table: &mut Table<'_, u64, &'static [u8]>,
    numbers: &RangeInclusive<u64>,
    most: u64,
) -> Result<u64, Fault> {
    // The span may start with keys that were deleted long ago, so skip to the first that exists.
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

/// Opens or creates a store, and checks its format.
///
/// # Errors
/// When the store cannot be used. The message says what to do.
pub fn open(place: &str, open: &Opener) -> Result<Files, ArchiveError> {
    let files = open().map_err(|error| open_error(place, error))?;
    let found = change(&files.store, |transaction| {
        let mut meta = transaction.open_table(META)?;
        let found = meta.get("format")?.map(|format| format.value());
        if found.is_none_or(is_known) {
            if found == Some(FIRST_FORMAT) {
                meta.remove("there")?;
            }
            meta.insert("format", found.unwrap_or(0).max(STRINGS_FORMAT))?;
            transaction.open_table(ENTRIES)?;
            transaction.open_table(LOG)?;
            let mut bases = transaction.open_table(BASES)?;
            // Delete the partial output of a compaction that a crash or restart interrupted.
            if let Some(first) = meta.remove("folding")?.map(|first| first.value()) {
                bases.retain_in(first..=first | BASE_PIECE_MASK, |_, _| false)?;
            }
        }
        Ok(found)
    });
    match found {
        Ok(Some(found)) if !is_known(found) => {
            Err(ArchiveError::OtherFormat { place: place.into(), found, known: NEWEST_FORMAT })
        }
        Ok(_) => Ok(files),
        Err(Fault::Store(error)) => Err(store_error(place, &error)),
        Err(Fault::Refused(error)) => Err(error),
    }
}

fn is_known(format: u64) -> bool {
    (FIRST_FORMAT..=NEWEST_FORMAT).contains(&format)
}

/// The oldest format whose readers understand all these changes.
pub fn format_of(encoded: ChangeSegment<'_>) -> u64 {
    let of_change = |change: ChangeRef<'_>| match change {
        _ if !change.needs_data_types() => STRINGS_FORMAT,
        _ if needs_level_12(change) => LEVEL_12_FORMAT,
        _ => DATA_TYPES_FORMAT,
    };
    match encoded {
        ChangeSegment::Small(packed) => {
            let mut reader = Reader::new(packed);
            std::iter::from_fn(|| reader.change_ref()).map(of_change).fold(STRINGS_FORMAT, u64::max)
        }
        ChangeSegment::Large(change) => of_change(change.into()),
    }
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

/// Converts a redb error into one for the operator.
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

/// Describes an I/O error, with advice for the operator.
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
