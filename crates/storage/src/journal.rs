//! A node's identity, Raft vote and Raft log, stored in the file `node.redb` in its data directory.
//!
//! Each [`Journal::write`] is one transaction, durable when it returns. Commits are two-phase, because redb's faster mode repairs a
//! damaged last commit by rolling it back, and a voter must never retract a vote or an acknowledgement. Every record has a checksum
//! over its key and its bytes, so an error can name the corrupt record.
//!
//! A damaged journal is never repaired or modified. The error gives the path and what to try. A directory without a journal gets
//! one with a new node id, so a node that lost its disk returns as a different node and never votes twice.
//!
//! Calls block, so the control actor makes them on a dedicated thread. `keyval_messages::election` defines the records.

use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use crc::{CRC_32_ISO_HDLC, Crc};
use keyval_messages::election::{Entry, JournalWrite, Recovered};
use keyval_os::{clock, files};
use keyval_types::{Incarnation, MeshId, NodeId};
use keyval_wire::codec;
use rand::RngCore;
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{
    Database, DatabaseError, ReadOnlyDatabase, ReadableDatabase, ReadableTable, StorageBackend, StorageError,
    TableDefinition, WriteTransaction,
};
use rustix::fs::{Access, access};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::corruption;
use super::preallocated::Preallocated;

/// The file in the data directory.
pub const FILE: &str = "node.redb";

/// The on-disk format. A file of any other format is refused, because its log records cannot be decoded.
const FORMAT: u32 = 2;

const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const CHECKSUM: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);

/// redb's page cache can be small, because the log is read once and then kept in memory.
const CACHE_BYTES: usize = 1 << 20;

/// How many times `copy_to_memory` rereads a journal that is being written, looking for two equal reads.
const MAX_COPY_ATTEMPTS: usize = 1000;

/// Identifies a node and one run of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Generated when the data directory is first used, and never changed.
    pub node: NodeId,
    /// Identifies this start of the node. It is higher than that of every earlier start.
    pub incarnation: Incarnation,
}

/// What is wrong with a data directory. Each message names the path and what to try.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document each variant")]
pub enum JournalError {
    #[error("DataDirInUse: the data directory {path} is in use by another keyval process; give each node its own node.data_dir", path = path.display())]
    InUse { path: PathBuf },
    #[error("DataDirNotADirectory: {path} is not a directory; set node.data_dir to a directory, or to a path where one can be created", path = path.display())]
    NotADirectory { path: PathBuf },
    #[error("DataDirPermission: cannot access {path}: {cause}; make the user that runs keyval its owner, or set another node.data_dir", path = path.display())]
    Permission { path: PathBuf, cause: String },
    #[error("DiskFull: the disk that holds {path} is full; free some space. Nothing that was committed is lost", path = path.display())]
    Full { path: PathBuf },
    #[error("JournalDamaged: {path} is damaged: {what}; nothing was changed. Move the data directory away and restart to join as a new node", path = path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("JournalNewer: {path} was written by a later version of keyval (format {found}, this version uses {FORMAT}); start that version", path = path.display())]
    Newer { path: PathBuf, found: u32 },
    #[error("JournalOlder: {path} was written by an earlier version of keyval (format {found}, this version uses {FORMAT}); start that version, or move the data directory away to join as a new node", path = path.display())]
    Older { path: PathBuf, found: u32 },
    #[error("DataDirOfOtherMesh: {path} belongs to mesh {found}, not to {wanted}; use another node.data_dir", path = path.display())]
    OtherMesh { path: PathBuf, found: MeshId, wanted: MeshId },
    #[error("DiskFailed: {path}: {cause}; fix the disk and restart the node", path = path.display())]
    Io { path: PathBuf, cause: String },
}

impl JournalError {
    /// The stable error code, as it appears in logs and docs/errors.md.
    pub fn code(&self) -> &'static str {
        match self {
            Self::InUse { .. } => "DataDirInUse",
            Self::NotADirectory { .. } => "DataDirNotADirectory",
            Self::Permission { .. } => "DataDirPermission",
            Self::Full { .. } => "DiskFull",
            Self::Damaged { .. } => "JournalDamaged",
            Self::Newer { .. } => "JournalNewer",
            Self::Older { .. } => "JournalOlder",
            Self::OtherMesh { .. } => "DataDirOfOtherMesh",
            Self::Io { .. } => "DiskFailed",
        }
    }
}

type Outcome<T> = Result<T, JournalError>;

/// Removes the journal of a data directory, after its node has left the mesh: its id will never be admitted again.
///
/// # Errors
/// When the file cannot be deleted, or the directory cannot be synced.
pub fn remove(directory: &Path) -> Result<(), JournalError> {
    let path = directory.join(FILE);
    fs::remove_file(&path).and_then(|()| files::sync_name(&path)).map_err(|error| io_error(&path, &error))
}

/// The contents of a stopped node's journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalContents {
    /// The node's id and its last incarnation.
    pub identity: Identity,
    /// The mesh it belongs to, if it belongs to one.
    pub mesh: Option<MeshId>,
    /// Term and vote, the newest snapshot, and the log after it.
    pub recovered: Recovered,
}

/// Reads the journal of a stopped node. The file is not modified, because redb opens an in-memory copy of it.
///
/// # Errors
/// When the journal is missing, in use or corrupt.
pub fn inspect(directory: &Path) -> Outcome<JournalContents> {
    let path = directory.join(FILE);
    if let Err(DatabaseError::DatabaseAlreadyOpen) = ReadOnlyDatabase::open(&path) {
        return Err(JournalError::InUse { path: directory.into() });
    }
    let copy = copy_to_memory(&path).map_err(|error| io_error(&path, &error))?;
    let open = || Database::builder().create_with_backend(copy).map_err(|error| open_error(&path, error));
    let store = doubting(&path, open)?;
    let placeholder = Identity { node: NodeId(0), incarnation: Incarnation(0) };
    let journal = Journal { path: path.clone(), store, identity: placeholder, previous_incarnation: None, mesh: None };
    journal.check_format()?;
    let missing = || journal.damaged("the node's id is missing");
    let identity = Identity {
        node: journal.meta("node")?.ok_or_else(missing)?,
        incarnation: journal.meta("incarnation")?.ok_or_else(missing)?,
    };
    Ok(JournalContents { identity, mesh: journal.meta("mesh")?, recovered: journal.recover()? })
}

/// Whether a process has the journal open, or the file system cannot tell. Takes no lock, so it cannot keep a node from starting.
pub fn may_be_in_use(directory: &Path) -> bool {
    let Ok(file) = File::open(directory.join(FILE)) else { return false };
    let is_locked = |file: FileBackend| file.query_lock_range(Bound::Unbounded, Bound::Unbounded).ok();
    FileBackend::new(file).ok().and_then(is_locked).unwrap_or(true)
}

/// Copies a journal that its node may be writing. Two equal reads show a state that a crash could have left, which redb can open.
fn copy_to_memory(path: &Path) -> io::Result<InMemoryBackend> {
    let mut previous = fs::read(path)?;
    for _ in 0..MAX_COPY_ATTEMPTS {
        let bytes = fs::read(path)?;
        if bytes == previous {
            let copy = InMemoryBackend::new();
            copy.set_len(bytes.len() as u64)?;
            copy.write(0, &bytes)?;
            return Ok(copy);
        }
        previous = bytes;
    }
    Err(io::Error::other("it changed during every attempt to read it"))
}

/// The open journal of one node. It locks the file against other processes.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    store: Database,
    identity: Identity,
    previous_incarnation: Option<Incarnation>,
    mesh: Option<MeshId>,
}

impl Journal {
    /// Opens the journal in a data directory, creating both if necessary. Starts a new incarnation, which is durable when this
    /// returns.
    ///
    /// # Errors
    /// When the directory cannot be used, or the journal is corrupt or has another format.
    pub fn open(directory: &Path) -> Outcome<Self> {
        let path = directory.join(FILE);
        files::create_directory(directory, files::USUAL).map_err(|error| directory_error(directory, &error))?;
        let exists = path.metadata().is_ok_and(|file| file.len() > 0);
        let store = match doubting(&path, || open_store(&path, exists)) {
            // A node that crashed while creating its journal has not announced its id yet, so it can safely start over.
            Err(JournalError::Damaged { .. }) if exists && corruption::is_unfinished(&path) => {
                fs::remove_file(&path).map_err(|error| io_error(&path, &error))?;
                return Self::open(directory);
            }
            store => store?,
        };
        if !exists {
            // Sync the directory, so that the new file's name is as durable as its content.
            files::sync_name(&path).map_err(|error| io_error(&path, &error))?;
        }
        Self::begin(path, store, new_node_id(), clock::wall_ms())
    }

    /// Does what [`Journal::open`] would, to a copy in memory. Changes nothing on disk, and works while a node has the journal open.
    ///
    /// # Errors
    /// As [`Journal::open`].
    pub fn open_copy(directory: &Path) -> Outcome<Self> {
        let path = directory.join(FILE);
        let exists = path.exists() && !corruption::is_unfinished(&path);
        let copy = if exists {
            let allowed = access(&path, Access::READ_OK | Access::WRITE_OK).map_err(io::Error::from);
            allowed.and_then(|()| copy_to_memory(&path)).map_err(|error| io_error(&path, &error))?
        } else {
            files::check_directory(directory).map_err(|error| directory_error(directory, &error))?;
            InMemoryBackend::new()
        };
        let store = doubting(&path, || open_backend(&path, copy, exists))?;
        Self::begin(path, store, new_node_id(), clock::wall_ms())
    }

    /// Opens a journal on a simulated disk. `new` is the node id to use if the journal has none, and `wall_ms` the simulated time.
    ///
    /// # Errors
    /// When the journal is corrupt.
    #[cfg(any(test, feature = "test-util"))]
    pub fn open_simulated(disk: impl StorageBackend, new: NodeId, wall_ms: u64) -> Outcome<Self> {
        let path = PathBuf::from("made up");
        let store = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(disk);
        Self::begin(path.clone(), store.map_err(|error| open_error(&path, error))?, new, wall_ms)
    }

    fn begin(path: PathBuf, store: Database, new: NodeId, wall_ms: u64) -> Outcome<Self> {
        let placeholder = Identity { node: NodeId(0), incarnation: Incarnation(0) };
        let mut journal = Self { path, store, identity: placeholder, previous_incarnation: None, mesh: None };
        journal.start_incarnation(new, wall_ms)?;
        Ok(journal)
    }

    /// This node's id and current incarnation.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The incarnation before the current one. None at the node's first start.
    pub fn previous_incarnation(&self) -> Option<Incarnation> {
        self.previous_incarnation
    }

    /// The mesh that this node belongs to, once it has founded or joined one.
    pub fn mesh(&self) -> Option<MeshId> {
        self.mesh
    }

    /// Permanently records the mesh that this node belongs to.
    ///
    /// # Errors
    /// When the node already belongs to another mesh, or the disk fails.
    pub fn set_mesh(&mut self, mesh: MeshId) -> Outcome<()> {
        if let Some(found) = self.mesh.filter(|found| *found != mesh) {
            return Err(JournalError::OtherMesh { path: self.path.clone(), found, wanted: mesh });
        }
        self.change(|transaction| put_meta(transaction, "mesh", &mesh))?;
        self.mesh = Some(mesh);
        Ok(())
    }

    /// Loads the Raft state: term and vote, the newest snapshot, and the log after it.
    ///
    /// # Errors
    /// When a record is damaged, or missing.
    pub fn recover(&self) -> Outcome<Recovered> {
        let hard = self.meta("hard")?.unwrap_or_default();
        let snapshot = self.meta("snapshot")?;
        let entries = self.log()?;
        Ok(Recovered { hard, snapshot, entries })
    }

    /// Applies the saves in order, in one atomic and durable transaction.
    ///
    /// # Errors
    /// When the disk fails. Earlier writes remain valid, but the journal must be reopened before further use.
    pub fn write(&mut self, saves: &[JournalWrite]) -> Outcome<()> {
        self.change(|transaction| saves.iter().try_for_each(|save| put(transaction, save)))
    }

    /// Reopens the journal after a failed write.
    ///
    /// # Errors
    /// When the disk still fails, or the file is gone.
    pub fn reopen(&mut self) -> Outcome<()> {
        if !self.path.exists() {
            return Err(self.damaged("it no longer exists"));
        }
        let placeholder = Database::builder().create_with_backend(InMemoryBackend::new());
        // Drop the old database first, to release its lock on the file.
        drop(std::mem::replace(&mut self.store, placeholder.map_err(|error| open_error(&self.path, error))?));
        self.store = doubting(&self.path, || open_store(&self.path, true))?;
        Ok(())
    }

    fn start_incarnation(&mut self, new: NodeId, wall_ms: u64) -> Outcome<()> {
        let found = self.check_format()?;
        let node = match self.meta("node")? {
            Some(node) => node,
            None if found.is_none() => new,
            None => return Err(self.damaged("the node's id is missing")),
        };
        let last: Option<Incarnation> = self.meta("incarnation")?;
        let incarnation = Incarnation(last.map_or(1, |last| last.next().0).max(wall_ms));
        self.mesh = self.meta("mesh")?;
        self.change(|transaction| {
            put_meta(transaction, "format", &FORMAT)?;
            put_meta(transaction, "node", &node)?;
            put_meta(transaction, "incarnation", &incarnation)?;
            transaction.open_table(LOG).map(|_| ()).map_err(redb::Error::from)
        })?;
        self.identity = Identity { node, incarnation };
        self.previous_incarnation = last;
        Ok(())
    }

    /// Returns the stored format, or `None` for a new journal. Fails if this version cannot read the format.
    fn check_format(&self) -> Outcome<Option<u32>> {
        let path = self.path.clone();
        match self.meta::<u32>("format")? {
            Some(found) if found > FORMAT => Err(JournalError::Newer { path, found }),
            Some(found) if found < FORMAT => Err(JournalError::Older { path, found }),
            found => Ok(found),
        }
    }

    fn change(&self, work: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>) -> Outcome<()> {
        let attempt = || {
            let mut transaction = self.store.begin_write()?;
            transaction.set_two_phase_commit(true);
            work(&transaction)?;
            transaction.commit()?;
            Ok(())
        };
        attempt().map_err(|error: redb::Error| self.error(error))
    }

    fn meta<T: DeserializeOwned>(&self, name: &str) -> Outcome<Option<T>> {
        let read = || {
            let table = match self.store.begin_read()?.open_table(META) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
                table => table?,
            };
            Ok(table.get(name)?.map(|sealed| sealed.value().to_vec()))
        };
        let sealed: Option<Vec<u8>> = read().map_err(|error: redb::Error| self.error(error))?;
        sealed.map(|sealed| self.unseal(name.as_bytes(), name, &sealed)).transpose()
    }

    fn log(&self) -> Outcome<Vec<Entry>> {
        let read = || {
            let table = self.store.begin_read()?.open_table(LOG)?;
            let records =
                table.iter()?.map(|record| record.map(|(index, sealed)| (index.value(), sealed.value().to_vec())));
            records.collect::<Result<Vec<_>, _>>().map_err(redb::Error::from)
        };
        let records: Vec<(u64, Vec<u8>)> = read().map_err(|error: redb::Error| self.error(error))?;
        let unseal = |(index, sealed): (u64, Vec<u8>)| {
            let entry: Entry = self.unseal(&index.to_be_bytes(), &format!("record {index} of the log"), &sealed)?;
            if entry.index == index { Ok(entry) } else { Err(self.damaged("a record of the log is out of place")) }
        };
        records.into_iter().map(unseal).collect()
    }

    /// Verifies the checksum of a record stored under `name`, and decodes it.
    fn unseal<T: DeserializeOwned>(&self, name: &[u8], description: &str, sealed: &[u8]) -> Outcome<T> {
        let bytes = sealed.split_first_chunk::<4>().filter(|(sum, bytes)| **sum == checksum(name, bytes));
        let Some((_, bytes)) = bytes else {
            return Err(self.damaged(&format!("{description} does not match its checksum")));
        };
        codec::decode(bytes).map_err(|error| self.damaged(&format!("{description} is {error}")))
    }

    fn damaged(&self, what: &str) -> JournalError {
        JournalError::Damaged { path: self.path.clone(), what: what.into() }
    }

    fn error(&self, error: redb::Error) -> JournalError {
        match error {
            redb::Error::Io(error) => io_error(&self.path, &error),
            redb::Error::Corrupted(what) => self.damaged(&what),
            other => JournalError::Io { path: self.path.clone(), cause: other.to_string() },
        }
    }
}

fn put(transaction: &WriteTransaction, save: &JournalWrite) -> Result<(), redb::Error> {
    if let Some(hard) = &save.hard {
        put_meta(transaction, "hard", hard)?;
    }
    let mut log = transaction.open_table(LOG)?;
    if let Some(snapshot) = &save.snapshot {
        put_meta(transaction, "snapshot", snapshot)?;
        // A corrupt entry is treated as conflicting with the snapshot, which then replaces the whole log.
        let reached = log.get(snapshot.index)?.is_some_and(|sealed| {
            let entry = sealed.value().get(4..).map(codec::decode::<Entry>);
            entry.is_some_and(|entry| entry.is_ok_and(|entry| entry.term == snapshot.term))
        });
        let last = if reached { snapshot.index } else { u64::MAX };
        log.retain_in(..=last, |_, _| false)?;
    }
    if let Some(first) = save.entries.first() {
        log.retain_in(first.index.., |_, _| false)?;
    }
    for entry in &save.entries {
        log.insert(entry.index, seal(&entry.index.to_be_bytes(), entry).as_slice())?;
    }
    Ok(())
}

fn put_meta<T: Serialize>(transaction: &WriteTransaction, name: &str, value: &T) -> Result<(), redb::Error> {
    transaction.open_table(META)?.insert(name, seal(name.as_bytes(), value).as_slice())?;
    Ok(())
}

/// Encodes a value after a checksum of its bytes and its key. Covering the key detects a misplaced record as well as a
/// modified one.
fn seal<T: Serialize>(name: &[u8], value: &T) -> Vec<u8> {
    let mut sealed = vec![0; 4];
    codec::encode_into(value, &mut sealed);
    let sum = checksum(name, &sealed[4..]);
    sealed[..4].copy_from_slice(&sum);
    sealed
}

fn checksum(name: &[u8], bytes: &[u8]) -> [u8; 4] {
    let mut digest = CHECKSUM.digest();
    digest.update(name);
    digest.update(bytes);
    digest.finalize().to_be_bytes()
}

fn new_node_id() -> NodeId {
    loop {
        let id = rand::rngs::OsRng.next_u64();
        if id != 0 {
            return NodeId(id);
        }
    }
}

fn directory_error(directory: &Path, error: &io::Error) -> JournalError {
    match error.kind() {
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
            JournalError::NotADirectory { path: directory.into() }
        }
        _ => io_error(directory, error),
    }
}

fn open_store(path: &Path, exists: bool) -> Outcome<Database> {
    open_backend(path, Preallocated::open(path).map_err(|error| open_error(path, error))?, exists)
}

fn open_backend(path: &Path, backend: impl StorageBackend, exists: bool) -> Outcome<Database> {
    let store = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(backend);
    let mut store = store.map_err(|error| open_error(path, error))?;
    if exists {
        // Reads every page, so that corruption is found at startup and not when a vote depends on it.
        store.check_integrity().map_err(|error| open_error(path, error))?;
    }
    Ok(store)
}

/// Runs `open`, and turns a panic of redb into [`JournalError::Damaged`].
fn doubting<T>(path: &Path, open: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    let damaged = JournalError::Damaged { path: path.into(), what: "its pages are inconsistent".into() };
    corruption::catch_corruption(&damaged, open).unwrap_or(Err(damaged))
}

fn open_error(path: &Path, error: DatabaseError) -> JournalError {
    let damaged = |what: String| JournalError::Damaged { path: path.into(), what };
    match error {
        DatabaseError::DatabaseAlreadyOpen => JournalError::InUse { path: path.parent().unwrap_or(path).into() },
        DatabaseError::Storage(StorageError::Io(error)) => match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => damaged(error.to_string()),
            _ => io_error(path, &error),
        },
        DatabaseError::Storage(StorageError::Corrupted(what)) => damaged(what),
        DatabaseError::UpgradeRequired(format) => damaged(format!("the store has the unknown format {format}")),
        DatabaseError::RepairAborted => damaged("it was not closed cleanly and cannot be read".into()),
        other => JournalError::Io { path: path.into(), cause: other.to_string() },
    }
}

fn io_error(path: &Path, error: &io::Error) -> JournalError {
    let path = path.to_path_buf();
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => JournalError::Full { path },
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            JournalError::Permission { path, cause: error.to_string() }
        }
        _ => JournalError::Io { path, cause: error.to_string() },
    }
}

#[cfg(test)]
mod tests;
