//! The layout of a backup directory: an append-only data file, and a manifest that is written last.
//!
//! Each record is one reply to `MESH FOLLOW` (`keyval_messages::follow`), with a length and a checksum. The first record identifies
//! the mesh. So an interrupted backup resumes after its last complete record. The manifest describes the cut, the consistent snapshot:
//! the file's length and each range's contents. Nothing is restored if the manifest is missing or does not match the data.

pub mod space;

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use keyval_engine::keyspace::{Keyspace, is_deferred_write};
use keyval_messages::chain::{Change, IntervalDigest};
use keyval_messages::collections::needs_level_12;
use keyval_messages::follow::{FollowPosition, FollowReply};
use keyval_os::files;
use keyval_types::{MeshId, RangeId, Stamp};
use keyval_wire::codec;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::cancellation::Cancellation;
use super::libraries::Libraries;
use super::ranges::MAX_UNSHARDED;
use super::scheduled::Holds;
use super::state::StoredState;
use super::value::Key;
use super::{digest, extract};

/// The format of the data file's framing, and of a backup that holds only strings.
const FORMAT: u32 = 1;
/// The format in the manifest of a backup that has records of collections.
const FORMAT_WITH_COLLECTIONS: u32 = 2;
/// The format of a backup that has function libraries, or ranges of pinned databases or key groups.
const FORMAT_WITH_DATABASES: u32 = 3;
/// The format of a backup that has tombstones, or the log of a Bloom filter.
const FORMAT_WITH_DEFERRED_WRITES: u32 = 4;
/// The format of a backup that has a packed hash with expiries, or the drop of a collection.
const FORMAT_OF_LEVEL_12: u32 = 5;
/// Later manifests have this text in their `form` field, and the format number in `format`. Release 0.1.0 has no error for a newer
/// format, but its parse error quotes a `form` that is not a number.
const NOTICE_FOR_OLD_READERS: &str = "this backup needs a keyval newer than 0.1.0";
/// The name of the data file.
pub const DATA: &str = "ranges.data";
/// The name of the manifest, whose presence marks a backup as complete.
pub const MANIFEST: &str = "manifest.json";
/// The size of the length and checksum before each record.
const HEADER_BYTES: usize = 12;
/// The maximum size of the first record. A longer file without a readable first record is not a backup.
const MAX_ORIGIN_BYTES: u64 = 128;

/// Why a backup directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// A file cannot be read or written.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// A file is corrupt.
    #[error("BackupDamaged: {}: {what}; nothing was restored past this point", path.display())]
    Damaged {
        /// The file's path.
        path: PathBuf,
        /// A description of the corruption, for the error message.
        what: String,
    },
    /// A later release wrote the backup, in a format that this one cannot read.
    #[error("BackupTooNew: {} has format {form}, and this keyval reads formats up to {FORMAT_OF_LEVEL_12}; use a newer keyval", path.display())]
    TooNew {
        /// The path of the backup's manifest.
        path: PathBuf,
        /// The format number that the manifest names.
        form: u64,
    },
    /// The backup was interrupted, and has no manifest.
    #[error("BackupUnfinished: {} has no manifest; run `keyval ctl backup` with the same target to resume the backup", .0.display())]
    Unfinished(PathBuf),
    /// The directory already holds a complete backup.
    #[error("BackupExists: {} already contains a complete backup; choose another target", .0.display())]
    Exists(PathBuf),
    /// The directory holds an unfinished backup of another mesh.
    #[error("BackupOtherMesh: {} contains an unfinished backup of another mesh; choose another directory", .0.display())]
    OtherMesh(PathBuf),
    /// Another process is writing the backup.
    #[error("BackupInUse: another process is writing to {}", .0.display())]
    InUse(PathBuf),
}

/// The first record of the data file, which identifies the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    form: u32,
    mesh: MeshId,
    /// The number of ranges that share the slots, not counting those of pinned (single-range) databases.
    ranges: u32,
}

/// Describes a complete backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    #[serde(flatten)]
    origin: Origin,
    /// When client writes were paused for the snapshot, in Unix milliseconds.
    pub cut_ms: u64,
    /// The length of the data file in bytes.
    length: u64,
    /// The totals over all ranges.
    #[serde(flatten)]
    pub sum: Sum,
    /// The last write and the digest of each range in the snapshot.
    ranges_held: Vec<Cut>,
    /// The function libraries, read just after the snapshot.
    #[serde(default, skip_serializing_if = "Libraries::is_empty")]
    pub libraries: Libraries,
    /// The users, settings and key groups. They do not affect the format, because a reader may ignore them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<StoredState>,
    /// For a scheduled backup, the earlier ones that retention must keep. A reader may ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holds: Option<Box<Holds>>,
    /// The times of the backups that were complete before this one began, and yet are dated later,
    /// because a clock has been set back since. A reader may ignore it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follows_ms: Vec<u64>,
    /// Covers the fields whose damage opening the data file would not show. Releases up to 0.4.0
    /// omit and ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<String>,
}

/// A range's last write and the digest of its contents, as of the backup's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Cut {
    applied: Stamp,
    contents: IntervalDigest,
}

/// The count, size and digest of a set of keys. The digest does not depend on how the keys are spread over ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    /// The number of keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
    /// The digest of the keys' logical content. Without collections, it equals the digest of `keyval ctl verify`.
    #[serde(with = "hexadecimal")]
    pub digest: u64,
}

mod hexadecimal {
    use serde::de::{Deserialize, Deserializer, Error};
    use serde::ser::Serializer;

    pub fn serialize<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{number:016x}"))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(D::Error::custom)
    }
}

impl Sum {
    /// Counts one more key.
    pub fn add(&mut self, key: &Key) {
        self.keys += 1;
        self.bytes += key.bytes() as u64;
        self.digest = self.digest.wrapping_add(digest::of(key));
    }
}

impl std::fmt::Display for Sum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys, {} bytes, digest {:016x}", self.keys, self.bytes, self.digest)
    }
}

/// The open data file, with an index of each range's records.
#[derive(Debug)]
pub struct Data {
    path: PathBuf,
    file: File,
    origin: Origin,
    length: u64,
    ranges: Vec<RangeIndex>,
    /// Present if a serving node writes the file.
    background: Option<Cancellation>,
}

/// The index of one range's records.
#[derive(Clone, Debug, Default)]
struct RangeIndex {
    /// How far the range has been copied. `None` before its first record.
    place: Option<FollowPosition>,
    /// The offset and length of each record since the range's copy last restarted.
    records: Vec<(u64, u32)>,
    /// Whether any record, even a superseded one, changes a collection.
    has_collections: bool,
    /// Whether any record, even a superseded one, has a tombstone or a part of a Bloom filter's log.
    has_deferred_writes: bool,
    needs_level_12: bool,
}

impl Manifest {
    /// Parses a manifest.
    ///
    /// # Errors
    /// When the manifest is invalid, or has a newer format.
    pub fn read(text: &[u8], path: &Path) -> Result<Self, FolderError> {
        let damaged =
            |error: serde_json::Error| FolderError::Damaged { path: path.to_owned(), what: error.to_string() };
        let mut fields: serde_json::Map<_, _> = serde_json::from_slice(text).map_err(damaged)?;
        if let Some(format) = fields.remove("format") {
            fields.insert("form".into(), format);
        }
        let manifest: Self = match fields.get("form").and_then(serde_json::Value::as_u64) {
            Some(form) if form > FORMAT_OF_LEVEL_12.into() => {
                return Err(FolderError::TooNew { path: path.to_owned(), form });
            }
            _ => serde_json::from_value(fields.into()).map_err(damaged)?,
        };
        if manifest.checksum.as_ref().is_some_and(|stored| *stored != manifest.expected_checksum()) {
            return Err(FolderError::Damaged { path: path.to_owned(), what: "checksum mismatch".into() });
        }
        Ok(manifest)
    }

    fn expected_checksum(&self) -> String {
        let mut covered =
            format!("{} {} {} {}", self.mesh(), self.cut_ms, self.libraries.0.len(), self.state.is_some());
        for Cut { applied, contents } in &self.ranges_held {
            covered += &format!(" {} {} {} {}", applied.epoch.0, applied.sequence.0, contents.keys, contents.digest);
        }
        format!("{:016x}", XxHash3_64::oneshot(covered.as_bytes()))
    }

    /// Encodes the manifest as it is stored.
    pub fn written(&self) -> Vec<u8> {
        if self.origin.form == FORMAT {
            return serde_json::to_vec(self).expect("plain data always has an encoding");
        }
        let mut fields = serde_json::json!(self);
        fields["format"] = std::mem::replace(&mut fields["form"], NOTICE_FOR_OLD_READERS.into());
        fields.to_string().into_bytes()
    }

    /// Writes the manifest into a backup's directory, atomically.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn store(&self, folder: &Path) -> Result<(), FolderError> {
        let path = folder.join(MANIFEST);
        files::replace(&path, &self.written(), files::PRIVATE).map_err(|error| FolderError::Io { path, error })
    }

    /// The length of the data file in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The last write of each range.
    pub fn stamps(&self) -> Vec<Stamp> {
        self.ranges_held.iter().map(|cut| cut.applied).collect()
    }

    /// The mesh that was backed up.
    pub fn mesh(&self) -> MeshId {
        self.origin.mesh
    }

    /// A name for the data file that is unique to this backup.
    pub fn name_of_data(&self) -> String {
        format!("{}-{}.data", self.origin.mesh, self.cut_ms)
    }
}

/// Why reading ended before the end of the file.
enum ScanError {
    Disk(io::Error),
    Damage(String),
}

impl Data {
    /// Starts a backup of this mesh in a directory, or resumes an interrupted one.
    ///
    /// # Errors
    /// When the directory holds a complete backup or one of another mesh, or cannot be written.
    pub fn begin(folder: &Path, mesh: MeshId, ranges: usize) -> Result<Self, FolderError> {
        let path = folder.join(DATA);
        let failed = |error| FolderError::Io { path: path.clone(), error };
        if folder.join(MANIFEST).exists() {
            return Err(FolderError::Exists(folder.to_owned()));
        }
        files::create_directory(folder, files::USUAL).map_err(failed)?;
        let file = private().truncate(false).open(&path).map_err(failed)?;
        file.try_lock().map_err(|_| FolderError::InUse(path.clone()))?;
        let origin = Origin { form: FORMAT, mesh, ranges: ranges as u32 };
        let mut data = Self {
            path: path.clone(),
            file,
            origin,
            length: 0,
            ranges: vec![RangeIndex::default(); ranges],
            background: None,
        };
        match data.scan() {
            Ok(found) if found.is_some_and(|found| found != origin) => {
                return Err(FolderError::OtherMesh(folder.to_owned()));
            }
            Err(ScanError::Damage(what))
                if data.length == 0 && file_length(&data.file).map_err(failed)? > MAX_ORIGIN_BYTES =>
            {
                return Err(data.damaged(what));
            }
            Ok(_) | Err(ScanError::Damage(_)) => {}
            Err(ScanError::Disk(error)) => return Err(failed(error)),
        }
        // Anything after the last complete record is a write that was interrupted.
        data.file.set_len(data.length).map_err(failed)?;
        if data.length == 0 {
            data.write(&codec::encode(&origin))?;
        }
        Ok(data)
    }

    /// Opens a complete backup and verifies it.
    ///
    /// # Errors
    /// When the backup is unfinished or corrupt.
    pub fn open(folder: &Path) -> Result<(Self, Manifest), FolderError> {
        let path = folder.join(MANIFEST);
        let text = fs::read(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if folder.join(DATA).exists() => FolderError::Unfinished(folder.to_owned()),
            _ => FolderError::Io { path: path.clone(), error },
        })?;
        let manifest = Manifest::read(&text, &path)?;
        let path = folder.join(DATA);
        let file = File::open(&path).map_err(|error| FolderError::Io { path: path.clone(), error })?;
        Ok((Self::read_whole(file, path, &manifest)?, manifest))
    }

    /// Verifies that a data file is complete, intact, and matches the manifest.
    ///
    /// # Errors
    /// When the file is unreadable, corrupt or does not match.
    pub fn read_whole(file: File, path: PathBuf, manifest: &Manifest) -> Result<Self, FolderError> {
        let ranges = vec![RangeIndex::default(); manifest.ranges_held.len()];
        let mut data = Self {
            path,
            file,
            origin: Origin { form: FORMAT, ..manifest.origin },
            length: 0,
            ranges,
            background: None,
        };
        match data.scan() {
            Err(ScanError::Disk(error)) => Err(data.failed(error)),
            Err(ScanError::Damage(what)) => Err(data.damaged(what)),
            Ok(found)
                if found != Some(data.origin)
                    || data.ranges() != manifest.ranges_held.len()
                    || (data.form(&manifest.libraries), data.length) != (manifest.origin.form, manifest.length) =>
            {
                Err(data.damaged("the file does not match the manifest".into()))
            }
            Ok(_) => Ok(data),
        }
    }

    /// Makes reads fail after a cancellation, and writes before the disk is full, because the node may have its archive there.
    pub fn run_in_background(&mut self, cancellation: Cancellation) {
        self.background = Some(cancellation);
    }

    /// Indexes the records, up to the first incomplete or corrupt one.
    fn scan(&mut self) -> Result<Option<Origin>, ScanError> {
        let mut reader = BufReader::with_capacity(1 << 20, self.file.try_clone().map_err(ScanError::Disk)?);
        let end = file_length(&self.file).map_err(ScanError::Disk)?;
        let mut origin = None;
        while self.length < end {
            let payload = read_record(&mut reader, self.length, end)?;
            let place = format!("at byte {}", self.length);
            let unknown = |error: codec::CodecError| ScanError::Damage(format!("{place}: {error}"));
            if origin.is_none() {
                origin = Some(codec::decode::<Origin>(&payload).map_err(unknown)?);
                // The file belongs to another mesh, so its records are irrelevant.
                if origin != Some(self.origin) {
                    return Ok(origin);
                }
            } else {
                let (range, reply): (RangeId, FollowReply) = codec::decode(&payload).map_err(unknown)?;
                self.include(usize::from(range.0) + 1);
                let kept = self.ranges.get_mut(usize::from(range.0));
                let kept = kept.ok_or_else(|| ScanError::Damage(format!("{place}: range {range} does not exist")))?;
                kept.note(&reply, (self.length, payload.len() as u32));
            }
            self.length += (HEADER_BYTES + payload.len()) as u64;
        }
        Ok(origin)
    }

    /// The oldest backup format that can represent all records of the file and these function libraries.
    fn form(&self, libraries: &Libraries) -> u32 {
        if self.ranges.iter().any(|kept| kept.needs_level_12) {
            return FORMAT_OF_LEVEL_12;
        }
        if self.ranges.iter().any(|kept| kept.has_deferred_writes) {
            return FORMAT_WITH_DEFERRED_WRITES;
        }
        if self.ranges() > self.sharded_ranges() || !libraries.is_empty() {
            return FORMAT_WITH_DATABASES;
        }
        if self.ranges.iter().any(|kept| kept.has_collections) { FORMAT_WITH_COLLECTIONS } else { FORMAT }
    }

    /// The number of ranges in the backup, including those of pinned (single-range) databases and key groups.
    pub fn ranges(&self) -> usize {
        self.ranges.len()
    }

    /// The number of ranges that share the slots, not counting those of pinned (single-range) databases.
    pub fn sharded_ranges(&self) -> usize {
        self.origin.ranges as usize
    }

    /// Grows the index to `total` ranges, for pinned databases and key groups. It stops at the most that a mesh can have.
    pub fn include(&mut self, total: usize) {
        let total = total.min(self.sharded_ranges() + MAX_UNSHARDED).max(self.ranges());
        self.ranges.resize_with(total, RangeIndex::default);
    }

    /// The length of the file in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// How far a range has been copied. `None` before its first record.
    pub fn place(&self, range: RangeId) -> Option<&FollowPosition> {
        self.ranges[usize::from(range.0)].place.as_ref()
    }

    /// Appends a range's reply to `MESH FOLLOW`.
    ///
    /// # Errors
    /// When the data file cannot be written.
    pub fn add(&mut self, range: RangeId, reply: &FollowReply) -> Result<(), FolderError> {
        let kept = &self.ranges[usize::from(range.0)];
        if !reply.anew && kept.place.as_ref() == Some(&reply.place) {
            return Ok(());
        }
        let at = self.length;
        let payload = codec::encode(&(range, reply));
        self.write(&payload)?;
        self.ranges[usize::from(range.0)].note(reply, (at, payload.len() as u32));
        Ok(())
    }

    fn write(&mut self, payload: &[u8]) -> Result<(), FolderError> {
        if self.background.is_some() {
            space::check(&self.file, payload.len() as u64).map_err(|error| self.failed(error))?;
        }
        let mut record = Vec::with_capacity(HEADER_BYTES + payload.len());
        record.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        record.extend_from_slice(&checksum(payload, self.length).to_le_bytes());
        record.extend_from_slice(payload);
        self.file.write_all_at(&record, self.length).map_err(|error| self.failed(error))?;
        self.length += record.len() as u64;
        Ok(())
    }

    /// Loads what has been copied of a range so far.
    ///
    /// # Errors
    /// When a record is unreadable or corrupt.
    pub fn read(&self, range: RangeId) -> Result<Keyspace, FolderError> {
        let mut keyspace = Keyspace::new();
        for (at, length) in &self.ranges[usize::from(range.0)].records {
            if self.background.as_ref().is_some_and(Cancellation::is_cancelled) {
                return Err(self.failed(io::ErrorKind::Interrupted.into()));
            }
            let mut record = vec![0; HEADER_BYTES + *length as usize];
            self.file.read_exact_at(&mut record, *at).map_err(|error| self.failed(error))?;
            let reply = check(&record[..HEADER_BYTES], &record[HEADER_BYTES..], *at).and_then(|()| {
                codec::decode::<(RangeId, FollowReply)>(&record[HEADER_BYTES..]).map_err(|error| error.to_string())
            });
            let (_, reply) = reply.map_err(|what| self.damaged(what))?;
            reply.changes.iter().for_each(|change| keyspace.apply(change));
        }
        Ok(keyspace)
    }

    /// Loads a range of a complete backup, and checks it against the manifest.
    ///
    /// # Errors
    /// When the range is unreadable or differs from the manifest.
    pub fn read_cut(&self, range: RangeId, manifest: &Manifest) -> Result<Keyspace, FolderError> {
        let keyspace = self.read(range)?;
        let cut = manifest.ranges_held[usize::from(range.0)];
        let applied = self.place(range).map(|place| place.applied);
        if applied != Some(cut.applied) || keyspace.contents(0, None) != cut.contents {
            return Err(self.damaged(format!("range {range} does not match the manifest")));
        }
        Ok(keyspace)
    }

    /// Completes the backup: syncs the data file, then writes the manifest.
    ///
    /// # Errors
    /// When the data file cannot be read, or a file cannot be written.
    pub fn finish(
        &self,
        folder: &Path,
        cut_ms: u64,
        libraries: Libraries,
        state: Option<StoredState>,
    ) -> Result<Manifest, FolderError> {
        let (mut sum, mut ranges_held) = (Sum::default(), Vec::new());
        for range in (0..self.ranges.len()).map(|range| RangeId(range as u16)) {
            let keyspace = self.read(range)?;
            extract::keys(&keyspace).for_each(|key| sum.add(&key));
            let applied = self.place(range).map(|place| place.applied).unwrap_or_default();
            ranges_held.push(Cut { applied, contents: keyspace.contents(0, None) });
        }
        let origin = Origin { form: self.form(&libraries), ..self.origin };
        let mut manifest = Manifest {
            origin,
            cut_ms,
            length: self.length,
            sum,
            ranges_held,
            libraries,
            state,
            holds: None,
            follows_ms: Vec::new(),
            checksum: None,
        };
        manifest.checksum = Some(manifest.expected_checksum());
        self.file.sync_all().map_err(|error| self.failed(error))?;
        manifest.store(folder).map(|()| manifest)
    }

    fn failed(&self, error: io::Error) -> FolderError {
        FolderError::Io { path: self.path.clone(), error }
    }

    fn damaged(&self, what: String) -> FolderError {
        FolderError::Damaged { path: self.path.clone(), what }
    }
}

impl RangeIndex {
    fn note(&mut self, reply: &FollowReply, record: (u64, u32)) {
        if reply.anew {
            self.records.clear();
        }
        self.records.push(record);
        self.has_collections |= reply.changes.iter().any(|change| {
            matches!(change, Change::PutCollection(..) | Change::PutElement(..) | Change::DeleteElement(_))
        });
        self.has_deferred_writes |= reply.changes.iter().any(|change| is_deferred_write(change.into()));
        self.needs_level_12 |= reply.changes.iter().any(|change| needs_level_12(change.into()));
        self.place = Some(reply.place.clone());
    }
}

fn file_length(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.len())
}

fn read_record(reader: &mut impl Read, at: u64, end: u64) -> Result<Vec<u8>, ScanError> {
    let left = end - at;
    let short = || ScanError::Damage(format!("at byte {at}: truncated"));
    if left < HEADER_BYTES as u64 {
        return Err(short());
    }
    let mut head = [0; HEADER_BYTES];
    reader.read_exact(&mut head).map_err(ScanError::Disk)?;
    let length = u64::from(u32::from_le_bytes(head[..4].try_into().expect("four bytes")));
    if left < HEADER_BYTES as u64 + length {
        return Err(short());
    }
    let mut payload = vec![0; length as usize];
    reader.read_exact(&mut payload).map_err(ScanError::Disk)?;
    check(&head, &payload, at).map_err(ScanError::Damage)?;
    Ok(payload)
}

fn check(head: &[u8], payload: &[u8], at: u64) -> Result<(), String> {
    let is_good = head[4..] == checksum(payload, at).to_le_bytes();
    if is_good { Ok(()) } else { Err(format!("at byte {at}: checksum mismatch")) }
}

/// The XXH3 hash of a record and its offset. Covering the offset detects a misplaced record as well as a modified one.
fn checksum(payload: &[u8], at: u64) -> u64 {
    XxHash3_64::oneshot_with_seed(at, payload)
}

/// Options for a file that other users cannot read, because it holds client data.
pub fn private() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).create(true).mode(files::PRIVATE);
    options
}

#[cfg(test)]
mod tests;
