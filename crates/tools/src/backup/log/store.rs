//! The segments of one mesh's log, in a directory or an object store, and the thread that writes them.
//!
//! In a directory, the writer appends to a segment, and stores the log's [`End`] after each complete
//! cut. An object store gets only new objects, each a whole segment. Those are short and many, so
//! they are read and deleted several at a time.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use keyval_os::clock::wall_ms;
use keyval_os::files;
use keyval_types::MeshId;

use super::segment::{End, Fault, Header, MAX_HEADER_BYTES, Name, Reader};
use crate::backup::cancellation::Cancellation;
use crate::backup::catalog::subfolders;
use crate::backup::folder::{self, FolderError, space};
use crate::backup::objects::Objects;
use crate::backup::{Failure, Target};

/// The name of a log is this, and the id of its mesh.
pub const LOG_PREFIX: &str = "keyval-log-";

/// The name of the file with the log's [`End`]. It sorts before the segments, so a tool that copies
/// a growing log in order copies at least what it describes.
const END_FILE: &str = "0-end";

/// The limits of the requests that an object store gets at once.
const MAX_PARALLEL_REQUESTS: usize = 32;
const MAX_READ_AHEAD_BYTES: u64 = 64 << 20;

/// How many chunks may wait for the writing thread. The follower waits beyond that, and may then have to copy ranges again.
const MAX_WAITING_CHUNKS: usize = 16;

/// Retention keeps the segments from this long before a backup, because two nodes' clocks may have dated them.
const RETENTION_MARGIN_MS: u64 = 10_000;

/// How far back the first listing for the end of a log reaches. Each further one reaches four times as far.
const FIRST_LOOKBACK_MS: u64 = 60_000;

pub struct Store {
    pub mesh: MeshId,
    location: Target,
    backend: Backend,
    /// Read once, before the first listing, so that it describes nothing newer than any listing.
    end: OnceCell<Result<Option<End>, String>>,
    /// Listed once, because a week's log in an object store takes hundreds of requests.
    names: OnceCell<Vec<Name>>,
    /// The starts of segments, by name and length.
    read_ahead: RefCell<BTreeMap<(Name, u64), Bytes>>,
}

enum Backend {
    Folder(PathBuf),
    Objects(Box<Objects>),
}

/// The next bytes of a segment.
pub struct Chunk {
    pub name: Name,
    pub offset: u64,
    pub bytes: Vec<u8>,
    pub is_last: bool,
    /// The time of the last complete cut so far.
    pub as_of_ms: u64,
}

impl Store {
    /// The meshes that have a log under a target.
    pub fn meshes(target: &Target) -> Result<Vec<MeshId>, Failure> {
        let names = match target {
            Target::Folder(folder) => subfolders(folder)?.into_iter().map(|(name, _)| name).collect(),
            Target::Objects(place) => Objects::new(place)?.folder_names()?,
        };
        let mesh = |name: &String| u128::from_str_radix(name.strip_prefix(LOG_PREFIX)?, 16).ok().map(MeshId);
        Ok(names.iter().filter_map(mesh).collect())
    }

    pub fn open(target: &Target, mesh: MeshId, cancellation: &Cancellation) -> Result<Self, Failure> {
        let location = target.child(&format!("{LOG_PREFIX}{mesh}"));
        let backend = match &location {
            Target::Folder(folder) => Backend::Folder(folder.clone()),
            Target::Objects(place) => Backend::Objects(Box::new(Objects::for_job(place, cancellation)?)),
        };
        Ok(Self {
            mesh,
            location,
            backend,
            end: OnceCell::new(),
            names: OnceCell::new(),
            read_ahead: RefCell::default(),
        })
    }

    /// Whether a segment is stored only once it has ended.
    pub fn takes_whole_segments(&self) -> bool {
        matches!(self.backend, Backend::Objects(_))
    }

    /// None if the log has no such file, as in an object store, unless release 0.5.0 wrote there. Else the error's message.
    pub fn end(&self) -> &Result<Option<End>, String> {
        self.end.get_or_init(|| {
            let bytes = self.read_file(END_FILE, None).map_err(|failure| failure.to_string())?;
            let end = bytes.map(|bytes| End::decode(&bytes)).transpose();
            end.map_err(|what| self.unreadable(END_FILE, what).to_string())
        })
    }

    /// The segment that only the end has.
    fn unfinished(&self) -> Option<(Name, &Bytes)> {
        let end = self.end().as_ref().ok()?.as_ref()?;
        Some((end.segment, end.unfinished.as_ref()?))
    }

    /// The segments, the oldest first.
    pub fn names(&self) -> Result<&[Name], Failure> {
        if let Some(names) = self.names.get() {
            return Ok(names);
        }
        let names = self.list()?;
        Ok(self.names.get_or_init(|| names))
    }

    fn list(&self) -> Result<Vec<Name>, Failure> {
        let unfinished = self.unfinished();
        let files: Vec<String> = match &self.backend {
            Backend::Folder(folder) if !folder.exists() => Vec::new(),
            Backend::Folder(folder) => {
                let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
                let names = fs::read_dir(folder).and_then(|entries| entries.map(name).collect());
                names.map_err(|error| FolderError::Io { path: folder.clone(), error })?
            }
            Backend::Objects(objects) => objects.file_names()?,
        };
        let mut names: Vec<Name> = files.iter().filter_map(|file| Name::parse(file)).collect();
        if let Some((name, _)) = unfinished {
            // A writer of another release leaves the end as it is, while retention goes on.
            let has_expired = !names.is_empty() && names.iter().all(|other| other.start_ms > name.start_ms);
            names.extend((!has_expired).then_some(name));
        }
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Announces the next reads in their order, each with its limit.
    pub fn read_ahead(&self, next: impl Iterator<Item = (Name, u64)>) {
        let Backend::Objects(objects) = &self.backend else { return };
        let mut next = next.peekable();
        if next.peek().is_none_or(|first| self.read_ahead.borrow().contains_key(first)) {
            return;
        }
        let mut bytes = 0;
        let fits = |(_, limit): &(Name, u64)| {
            bytes += limit;
            bytes <= MAX_READ_AHEAD_BYTES
        };
        let wanted: Vec<(Name, u64)> = next.take(MAX_PARALLEL_REQUESTS).take_while(fits).collect();
        let files: Vec<(String, u64)> = wanted.iter().map(|(name, limit)| (name.to_string(), *limit)).collect();
        let found = wanted.into_iter().zip(objects.read_files(&files));
        self.read_ahead.replace(found.filter_map(|(request, bytes)| Some((request, bytes?))).collect());
    }

    /// The first `limit` bytes of a segment. None if it does not exist.
    pub fn read(&self, name: Name, limit: Option<u64>) -> Result<Option<Bytes>, Failure> {
        if let Some(bytes) = limit.and_then(|limit| self.read_ahead.borrow_mut().remove(&(name, limit))) {
            return Ok(Some(bytes));
        }
        if let Some(bytes) = self.read_file(&name.to_string(), limit)? {
            return Ok(Some(bytes));
        }
        let Some((_, bytes)) = self.unfinished().filter(|(unfinished, _)| *unfinished == name) else { return Ok(None) };
        Ok(Some(bytes.slice(..limit.map_or(bytes.len(), |limit| bytes.len().min(limit as usize)))))
    }

    fn read_file(&self, file: &str, limit: Option<u64>) -> Result<Option<Bytes>, Failure> {
        let path = match &self.backend {
            Backend::Folder(folder) => folder.join(file),
            Backend::Objects(objects) => return objects.read_file(file, limit),
        };
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|file| file.take(limit.unwrap_or(u64::MAX)).read_to_end(&mut bytes)) {
            Ok(_) => Ok(Some(bytes.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(FolderError::Io { path, error }.into()),
        }
    }

    pub fn header(&self, name: Name) -> Result<Option<Header>, Failure> {
        let bytes = self.read(name, Some(MAX_HEADER_BYTES as u64))?.unwrap_or_default();
        Ok(Reader::open(&bytes).map_err(|what| self.unreadable(name, what))?.map(|(header, _)| header))
    }

    /// The state at the end of the newest segment that has a header, as the header of its successor.
    pub fn tip(&self) -> Result<Option<Header>, Failure> {
        let mut lookback_ms = FIRST_LOOKBACK_MS;
        while let (Backend::Objects(objects), None) = (&self.backend, self.names.get())
            && let Some(start_ms) = wall_ms().checked_sub(lookback_ms)
        {
            let files = objects.file_names_after(&Name { start_ms, nonce: 0 }.to_string())?;
            let mut names: Vec<Name> = files.iter().filter_map(|file| Name::parse(file)).collect();
            names.extend(self.unfinished().map(|(name, _)| name).filter(|name| name.start_ms > start_ms));
            names.sort_unstable();
            if let Some(tip) = self.tip_among(&names)? {
                return Ok(Some(tip));
            }
            lookback_ms *= 4;
        }
        self.tip_among(self.names()?)
    }

    fn tip_among(&self, names: &[Name]) -> Result<Option<Header>, Failure> {
        for name in names.iter().copied().rev() {
            let bytes = self.read(name, None)?.unwrap_or_default();
            let Ok(Some((mut state, mut reader))) = Reader::open(&bytes) else { continue };
            // The log goes on from before any damage.
            while let Ok(Some(record)) = reader.next_record() {
                state.advance(&record);
            }
            return Ok(Some(Header { previous: Some((name, reader.offset())), ..state }));
        }
        Ok(None)
    }

    /// Like [`Self::tip`], but first makes sure that what the successor relies on stays stored.
    pub fn resume(&self) -> Result<Option<Header>, Failure> {
        let Some(mut tip) = self.tip()? else { return Ok(None) };
        let (name, length) = tip.previous.expect("the tip follows a segment");
        match &self.backend {
            Backend::Folder(folder) => {
                // Its writer may have died before it synced.
                let path = folder.join(name.to_string());
                let synced = File::open(&path).and_then(|file| file.sync_data()).and_then(|()| files::sync_name(&path));
                synced.map_err(|error| FolderError::Io { path, error })?;
            }
            Backend::Objects(objects) => {
                if let Some((_, bytes)) = self.unfinished().filter(|(unfinished, _)| *unfinished == name)
                    && objects.read_file(&name.to_string(), Some(1))?.is_none()
                {
                    // The copy gets another name, because the writer may be alive and store more.
                    let copy = Name { nonce: name.nonce.wrapping_add(length as u32), ..name };
                    objects.write_file(&copy.to_string(), bytes.clone())?;
                    tip.previous = Some((copy, length));
                }
            }
        }
        Ok(Some(tip))
    }

    pub fn unreadable(&self, file: impl std::fmt::Display, fault: impl Into<Fault>) -> Failure {
        let path = self.location.child(&file.to_string());
        Failure::Input(match fault.into() {
            Fault::Damaged(what) => format!("BackupDamaged: {path}: {what}"),
            Fault::TooNew(what) => format!("BackupTooNew: {path} {what}; use a newer keyval"),
        })
    }

    /// Deletes the segments that no replay from the backup of this time needs.
    pub fn prune(&self, base_ms: u64) -> Result<(), Failure> {
        let names = self.names()?;
        let earlier = names.partition_point(|name| name.start_ms + RETENTION_MARGIN_MS <= base_ms);
        for some in names[..earlier.saturating_sub(1)].chunks(MAX_PARALLEL_REQUESTS) {
            let files: Vec<String> = some.iter().map(Name::to_string).collect();
            match &self.backend {
                Backend::Folder(folder) => {
                    for path in files.iter().map(|file| folder.join(file)) {
                        fs::remove_file(&path).map_err(|error| FolderError::Io { path, error })?;
                    }
                }
                Backend::Objects(objects) => objects.delete_files(&files)?,
            }
        }
        Ok(())
    }

    /// Stores chunks on another thread, so that a slow disk or upload does not make the follower miss writes.
    pub fn into_writer(self, as_of_ms: Arc<AtomicU64>) -> Result<Writer, Failure> {
        let (chunks, waiting) = mpsc::sync_channel(MAX_WAITING_CHUNKS);
        let unstored = Arc::new(AtomicUsize::new(0));
        let counter = unstored.clone();
        let write = move || self.write_all(&waiting, &counter, &as_of_ms);
        let thread = thread::Builder::new().name("backup-store".into()).spawn(write);
        let thread = thread.map_err(|error| Failure::Input(format!("cannot start a thread: {error}")))?;
        Ok(Writer { chunks: Some(chunks), unstored, thread: Some(thread) })
    }

    fn write_all(&self, chunks: &Receiver<Chunk>, unstored: &AtomicUsize, as_of_ms: &AtomicU64) -> Result<(), Failure> {
        let mut unfinished = Vec::new();
        for (index, chunk) in chunks.iter().enumerate() {
            match &self.backend {
                Backend::Folder(folder) => {
                    let path = folder.join(chunk.name.to_string());
                    append_to_file(&path, &chunk, index == 0).map_err(|error| FolderError::Io { path, error })?;
                    if as_of_ms.swap(chunk.as_of_ms, Ordering::Relaxed) != chunk.as_of_ms {
                        // The log works without its end, so a directory may forbid overwriting.
                        let _ = write_end(folder, &chunk);
                    }
                }
                Backend::Objects(objects) => {
                    unfinished.extend_from_slice(&chunk.bytes);
                    if chunk.is_last {
                        objects.write_file(&chunk.name.to_string(), std::mem::take(&mut unfinished).into())?;
                        as_of_ms.store(chunk.as_of_ms, Ordering::Relaxed);
                    }
                }
            }
            unstored.fetch_sub(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// The segment is synced, so after a crash this file can only claim too little.
fn write_end(folder: &std::path::Path, chunk: &Chunk) -> io::Result<()> {
    let length = chunk.offset + chunk.bytes.len() as u64;
    let end = End { segment: chunk.name, length, as_of_ms: chunk.as_of_ms, unfinished: None };
    folder::private().open(folder.join(END_FILE))?.write_all_at(&end.encode(), 0)
}

/// Only the first chunk creates the directory. If that has gone later, so have the earlier segments,
/// and the log must begin again.
fn append_to_file(path: &std::path::Path, chunk: &Chunk, is_first: bool) -> io::Result<()> {
    let parent = path.parent().expect("a segment is in a folder");
    let is_new = chunk.offset == 0;
    if is_first {
        files::create_directory(parent, files::PRIVATE)?;
    }
    let file = folder::private().create(is_new).open(path)?;
    space::check(&file, chunk.bytes.len() as u64)?;
    file.write_all_at(&chunk.bytes, chunk.offset)?;
    file.sync_data()?;
    if is_new { files::sync_name(path) } else { Ok(()) }
}

/// The follower's end of the writing thread. Dropping it waits until the chunks are stored.
pub struct Writer {
    chunks: Option<SyncSender<Chunk>>,
    /// The number of chunks that the thread has not finished with.
    unstored: Arc<AtomicUsize>,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl Writer {
    pub fn is_busy(&self) -> bool {
        self.unstored.load(Ordering::Relaxed) > 0
    }

    /// Fails if an earlier chunk could not be stored.
    pub fn send(&mut self, chunk: Chunk) -> Result<(), Failure> {
        self.unstored.fetch_add(1, Ordering::Relaxed);
        if self.chunks.as_ref().is_some_and(|chunks| chunks.send(chunk).is_ok()) {
            return Ok(());
        }
        Err(self.thread.take().and_then(|thread| thread.join().ok()?.err()).unwrap_or(Failure::Cancelled))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.chunks = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}
