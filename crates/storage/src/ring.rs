//! The files of a node's rings, and the record that tells whether they have kept all their writes (guards D1 and D6 in
//! docs/internals/protocol.md). `keyval_replication` has the format of their contents.
//!
//! The archive's folder has `ring.N` for each worker N, and `ring` with the [`State`]. A ring's writes are in the kernel's page cache,
//! which outlasts a process but not a power cut. So the state names that cache, and a start under the same name has lost nothing.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use keyval_os::files;
use keyval_types::Incarnation;
use keyval_wire::codec;
use rustix::fs::{Advice, fadvise, major, minor};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

const STATE_FILE: &str = "ring";

/// The state file begins with these bytes, and then the version of its format and of the rings'.
const MAGIC: &[u8] = b"KVRING\0";
const FORMAT: u8 = 1;

/// The state has one sector, so that it is replaced atomically and needs no free space. After the magic bytes and the format come
/// a checksum of the rest, a byte with the length of the CBOR, the CBOR, and zeros.
const STATE_BYTES: usize = 512;

/// A ring is filled in pieces of this size. Larger ones would give it large pages in the cache, which slow down small writes.
const PAGE_BYTES: usize = 4096;

/// What an incarnation has recorded about its rings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    /// Seeds the checksums of the frames. It is random, and stays for as long as the archive does.
    salt: u64,
    incarnation: Incarnation,
    /// The node has kept every write that it has acknowledged from this incarnation on.
    intact_since: Incarnation,
    /// The identity of the page cache that holds the rings. None if every acknowledged write is synced.
    cache: Option<u64>,
    /// The number of rings.
    count: usize,
}

/// The rings in an archive's folder, as a starting node finds them.
#[derive(Clone, Debug)]
pub struct Rings {
    directory: PathBuf,
    /// None if no incarnation has used a ring here.
    found: Option<State>,
    salt: u64,
}

impl Rings {
    /// The rings of a new archive. Any files that the folder has belong to another.
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), found: None, salt: rand::random() }
    }

    /// The rings of an archive that exists.
    ///
    /// # Errors
    /// If the state cannot be read, or is from a later release.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let found = match fs::read(directory.join(STATE_FILE)) {
            Ok(bytes) => decode(&bytes)?,
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok(Self { salt: found.as_ref().map_or_else(rand::random, |state| state.salt), found, ..Self::new(directory) })
    }

    /// The names of the files of the rings in a folder.
    pub fn files_in(directory: &Path) -> Vec<String> {
        let rings = (0..).map(ring_name).take_while(|name| directory.join(name).exists());
        [STATE_FILE.to_owned()].into_iter().chain(rings).collect()
    }

    /// The seed of the frames' checksums.
    pub fn salt(&self) -> u64 {
        self.salt
    }

    /// Passes the content of each ring to `each`.
    ///
    /// # Errors
    /// If a ring cannot be read. One that is missing is skipped, and [`Rings::intact_since`] allows for that.
    pub fn read(&self, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        for path in self.paths().filter(|path| path.exists()) {
            let mut file = File::open(path)?;
            // Reading ahead would also cache the file in large pages.
            fadvise(&file, 0, None, Advice::Random)?;
            let mut content = Vec::new();
            file.read_to_end(&mut content)?;
            each(&content);
        }
        Ok(())
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        (0..self.found.as_ref().map_or(0, |state| state.count)).map(|worker| self.directory.join(ring_name(worker)))
    }

    /// The first incarnation from which on the archive and the rings have every acknowledged write. The node runs as `current`,
    /// and last ran as `previous`.
    pub fn intact_since(&self, previous: Option<Incarnation>, current: Incarnation) -> Incarnation {
        // An incarnation that has left no state may have been a release without rings.
        let Some(state) = self.found.as_ref().filter(|state| Some(state.incarnation) == previous) else {
            return current;
        };
        let has_rings = || self.paths().all(|path| path.exists());
        match state.cache {
            None => state.intact_since,
            Some(cache) if self.cache_identity().is_ok_and(|it| it == cache) && has_rings() => state.intact_since,
            Some(_) => current,
        }
    }

    /// Makes `count` rings of this size ready for an incarnation. The archive must have the writes that the rings have held.
    ///
    /// # Errors
    /// If the disk is full or fails.
    pub fn activate(
        &self,
        (current, intact_since): (Incarnation, Incarnation),
        count: usize,
        bytes: usize,
    ) -> io::Result<Vec<File>> {
        // No write is acknowledged without a sync until the rings exist.
        self.record_synced((current, intact_since))?;
        for name in Self::files_in(&self.directory).iter().skip(1 + count).rev() {
            fs::remove_file(self.directory.join(name))?;
        }
        let rings = (0..count).map(|worker| self.allocate(worker, bytes)).collect::<io::Result<Vec<File>>>()?;
        if count > 0 {
            let cache = Some(self.cache_identity()?);
            self.write_state(&State { salt: self.salt, incarnation: current, intact_since, cache, count })?;
        }
        Ok(rings)
    }

    /// Records that the archive has every write that this incarnation has acknowledged or will acknowledge.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn record_synced(&self, (current, intact_since): (Incarnation, Incarnation)) -> io::Result<()> {
        self.write_state(&State { salt: self.salt, incarnation: current, intact_since, cache: None, count: 0 })
    }

    /// Opens a ring whose blocks are all allocated, so that a full disk does not keep it from being written.
    fn allocate(&self, worker: usize, bytes: usize) -> io::Result<File> {
        let file = self.create(&ring_name(worker))?;
        let length = file.metadata()?.len() as usize;
        let mut missing = (length / PAGE_BYTES * PAGE_BYTES..bytes).step_by(PAGE_BYTES);
        if let Err(error) = missing.try_for_each(|offset| file.write_all_at(&[0; PAGE_BYTES], offset as u64)) {
            // The archive needs the last free space more.
            file.set_len(length as u64)?;
            return Err(error);
        }
        file.set_len(bytes as u64)?;
        Ok(file)
    }

    fn create(&self, name: &str) -> io::Result<File> {
        File::options().write(true).create(true).truncate(false).mode(files::PRIVATE).open(self.directory.join(name))
    }

    fn write_state(&self, state: &State) -> io::Result<()> {
        let encoded = codec::encode(state);
        let mut body = [&[encoded.len() as u8][..], &encoded].concat();
        body.resize(STATE_BYTES - MAGIC.len() - 9, 0);
        let file = self.create(STATE_FILE)?;
        file.write_all_at(&[MAGIC, &[FORMAT], &XxHash3_64::oneshot(&body).to_le_bytes(), &body].concat(), 0)?;
        file.sync_data()?;
        files::sync_name(&self.directory.join(STATE_FILE))
    }

    /// Changes whenever the rings may have lost unsynced pages: with each boot, when their disk is attached again, and when the folder
    /// is copied.
    fn cache_identity(&self) -> io::Result<u64> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let file = fs::metadata(self.directory.join(STATE_FILE))?;
        let device = format!("/sys/dev/block/{}:{}", major(file.dev()), minor(file.dev()));
        // A disk has this number from Linux 5.15 on, and a partition finds it at its disk.
        let attachment = ["diskseq", "../diskseq"].map(|name| fs::read_to_string(format!("{device}/{name}")).ok());
        Ok(XxHash3_64::oneshot(&codec::encode(&(boot, attachment, file.dev(), file.ino(), file.created().ok()))))
    }
}

fn ring_name(worker: usize) -> String {
    format!("{STATE_FILE}.{worker}")
}

/// None if the state is damaged, or was being created.
fn decode(bytes: &[u8]) -> io::Result<Option<State>> {
    let Some((format, rest)) = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first) else { return Ok(None) };
    let Some((checksum, body)) = rest.split_first_chunk() else { return Ok(None) };
    if u64::from_le_bytes(*checksum) != XxHash3_64::oneshot(body) {
        return Ok(None);
    }
    if *format != FORMAT {
        return Err(io::Error::other(format!(
            "its rings have format {format}, but this version of keyval uses format {FORMAT}; start the version that wrote them"
        )));
    }
    Ok(body.split_first().and_then(|(length, rest)| codec::decode(rest.get(..usize::from(*length))?).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts an incarnation, and returns since when the node is intact.
    fn start(directory: &Path, incarnation: u64) -> u64 {
        let rings = Rings::open(directory).unwrap();
        let current = Incarnation(incarnation);
        let since = rings.intact_since(Some(Incarnation(incarnation - 1)), current);
        rings.activate((current, since), 2, 8192).unwrap();
        since.0
    }

    fn copy_of(directory: &Path) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        for name in Rings::files_in(directory) {
            fs::copy(directory.join(&name), copy.path().join(&name)).unwrap();
        }
        copy
    }

    #[test]
    fn a_node_stays_intact_through_crashes_but_not_through_a_start_that_left_no_state() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!([1, 2, 3, 5, 6].map(|incarnation| start(folder.path(), incarnation)), [1, 1, 1, 5, 5]);
    }

    #[test]
    fn another_page_cache_matters_only_without_a_clean_stop() {
        let folder = tempfile::tempdir().unwrap();
        start(folder.path(), 1);
        assert_eq!(start(copy_of(folder.path()).path(), 2), 2);
        Rings::open(folder.path()).unwrap().record_synced((Incarnation(1), Incarnation(1))).unwrap();
        assert_eq!(start(copy_of(folder.path()).path(), 2), 1);
    }

    #[test]
    fn a_missing_ring_or_a_damaged_state_vouches_for_nothing() {
        let folder = tempfile::tempdir().unwrap();
        start(folder.path(), 1);
        fs::remove_file(folder.path().join("ring.1")).unwrap();
        assert_eq!(start(folder.path(), 2), 2);
        File::options().write(true).open(folder.path().join("ring")).unwrap().write_all_at(&[0xff], 20).unwrap();
        assert_eq!(start(folder.path(), 3), 3);
    }

    #[test]
    fn rings_of_a_later_format_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        start(folder.path(), 1);
        File::options().write(true).open(folder.path().join("ring")).unwrap().write_all_at(&[2], 7).unwrap();
        assert!(Rings::open(folder.path()).unwrap_err().to_string().contains("format 2"));
    }
}
