//! A simulated disk for tests. It can be full, and can lose power at any write.
//!
//! An operating system writes back in any order, a sector at a time. So after a power loss each write since the last sync may
//! independently be present or missing, and the last surviving one may be torn.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use rand::Rng;
use redb::StorageBackend;

/// The unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;

/// One file on a simulated disk. Clones share the file.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    file: Arc<Mutex<File>>,
    /// The number of writes and syncs left before the power fails. `None`: it never fails.
    power: Arc<Mutex<Option<u32>>>,
}

#[derive(Clone, Debug, Default)]
struct File {
    current: Vec<u8>,
    /// The content as of the last sync.
    synced: Vec<u8>,
    /// The changes since the last sync, in order.
    unsynced: Vec<Change>,
    full: bool,
}

#[derive(Clone, Debug)]
enum Change {
    Length(usize),
    Bytes(usize, Vec<u8>),
}

impl Disk {
    /// Creates a file with this content, already synced.
    pub fn with(current: Vec<u8>) -> Self {
        let file = Arc::new(Mutex::new(File { synced: current.clone(), current, ..File::default() }));
        Self { file, power: Arc::default() }
    }

    /// Puts this file on the same disk as `other`, so that both lose power together.
    pub fn on_same_disk_as(self, other: &Self) -> Self {
        Self { power: other.power.clone(), ..self }
    }

    /// The current content, including unsynced writes.
    pub fn bytes(&self) -> Vec<u8> {
        self.lock().current.clone()
    }

    /// Makes writes and syncs fail as on a full disk, or succeed again.
    pub fn fill(&self, full: bool) {
        self.lock().full = full;
    }

    /// Makes the disk fail after this many further writes and syncs.
    pub fn lose_power_after(&self, changes: u32) {
        *self.power.lock().expect("the lock is not poisoned") = Some(changes);
    }

    /// Picks at random one of the states that the file could have after a power loss.
    pub fn after_power_loss(&self, random: &mut impl Rng) -> Self {
        let file = self.lock();
        let (mut current, kept) = (file.synced.clone(), random.gen_range(0.0..=1.0));
        let mut surviving: Vec<&Change> = file.unsynced.iter().filter(|_| random.gen_bool(kept)).collect();
        let torn = surviving.pop();
        surviving.into_iter().for_each(|change| change.apply(&mut current));
        if let Some(Change::Bytes(at, data)) = torn {
            let sectors = random.gen_range(0..=data.len().div_ceil(SECTOR));
            write(&mut current, *at, &data[..data.len().min(sectors * SECTOR)]);
        }
        Self::with(current)
    }

    fn lock(&self) -> MutexGuard<'_, File> {
        self.file.lock().expect("the lock is not poisoned")
    }

    fn take(&self) -> io::Result<MutexGuard<'_, File>> {
        let file = self.lock();
        if file.full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        match &mut *self.power.lock().expect("the lock is not poisoned") {
            Some(0) => return Err(io::Error::other("the power is off")),
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(file)
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let mut file = self.take()?;
        change.apply(&mut file.current);
        file.unsynced.push(change);
        Ok(())
    }
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Length(length) => bytes.resize(*length, 0),
            Self::Bytes(at, data) => write(bytes, *at, data),
        }
    }
}

/// Drops the bytes beyond the end of the file, which occur if the change that extended it was lost.
fn write(bytes: &mut [u8], at: usize, data: &[u8]) {
    if let Some(here) = bytes.get_mut(at..) {
        let length = data.len().min(here.len());
        here[..length].copy_from_slice(&data[..length]);
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.lock().current.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let file = self.lock();
        let here = file.current.get(offset as usize..).and_then(|bytes| bytes.get(..out.len()));
        out.copy_from_slice(here.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::Length(len as usize))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut file = self.take()?;
        // Replaying the few unsynced pages is faster than copying the whole file.
        let File { synced, unsynced, .. } = &mut *file;
        unsynced.drain(..).for_each(|change| change.apply(synced));
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change(Change::Bytes(offset as usize, data.to_vec()))
    }
}
