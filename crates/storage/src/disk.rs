//! A disk that is made up, for tests of what keeps a file on one: it can be full, and lose its power at any write.
//!
//! An operating system writes back what it was given in any order, and a sector at a time. So whatever came since the last sync
//! may be there after a loss of power or not, each write by itself, and the last of them in part.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use rand::Rng;
use redb::StorageBackend;

/// What a disk writes whole or not at all.
const SECTOR: usize = 512;

/// One file on a disk. Clones are the same one.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    file: Arc<Mutex<File>>,
    /// How many writes and syncs it takes until the power goes off.
    power: Arc<Mutex<Option<u32>>>,
}

#[derive(Clone, Debug, Default)]
struct File {
    now: Vec<u8>,
    /// As it was when it was last synced.
    stable: Vec<u8>,
    /// What came since, in its order.
    unsynced: Vec<Change>,
    full: bool,
}

#[derive(Clone, Debug)]
enum Change {
    Length(usize),
    Bytes(usize, Vec<u8>),
}

impl Disk {
    /// One with this on it.
    pub fn with(now: Vec<u8>) -> Self {
        let file = Arc::new(Mutex::new(File { stable: now.clone(), now, ..File::default() }));
        Self { file, power: Arc::default() }
    }

    /// The same file, on the disk of this one: they lose their power together.
    pub fn beside(self, other: &Self) -> Self {
        Self { power: other.power.clone(), ..self }
    }

    /// All that is there.
    pub fn bytes(&self) -> Vec<u8> {
        self.lock().now.clone()
    }

    /// From now on it has no room, or has some again.
    pub fn fill(&self, full: bool) {
        self.lock().full = full;
    }

    /// After so many writes and syncs more it does nothing.
    pub fn lose_power_after(&self, changes: u32) {
        *self.power.lock().expect("nobody panics while holding it") = Some(changes);
    }

    /// What may be there when the power is back.
    pub fn after_power_loss(&self, random: &mut impl Rng) -> Self {
        let file = self.lock();
        let (mut now, kept) = (file.stable.clone(), random.gen_range(0.0..=1.0));
        let mut there: Vec<&Change> = file.unsynced.iter().filter(|_| random.gen_bool(kept)).collect();
        let torn = there.pop();
        there.into_iter().for_each(|change| change.apply(&mut now));
        if let Some(Change::Bytes(at, data)) = torn {
            let sectors = random.gen_range(0..=data.len().div_ceil(SECTOR));
            write(&mut now, *at, &data[..data.len().min(sectors * SECTOR)]);
        }
        Self::with(now)
    }

    fn lock(&self) -> MutexGuard<'_, File> {
        self.file.lock().expect("nobody panics while holding it")
    }

    fn take(&self) -> io::Result<MutexGuard<'_, File>> {
        let file = self.lock();
        if file.full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        match &mut *self.power.lock().expect("nobody panics while holding it") {
            Some(0) => return Err(io::Error::other("the power is off")),
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(file)
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let mut file = self.take()?;
        change.apply(&mut file.now);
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

/// Nothing is kept beyond the end of a file, where that it became longer was lost.
fn write(bytes: &mut [u8], at: usize, data: &[u8]) {
    if let Some(here) = bytes.get_mut(at..) {
        let length = data.len().min(here.len());
        here[..length].copy_from_slice(&data[..length]);
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.lock().now.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let file = self.lock();
        let here = file.now.get(offset as usize..).and_then(|bytes| bytes.get(..out.len()));
        out.copy_from_slice(here.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::Length(len as usize))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut file = self.take()?;
        // Quicker than to copy all of it, for a sync comes after a few pages.
        let File { stable, unsynced, .. } = &mut *file;
        unsynced.drain(..).for_each(|change| change.apply(stable));
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change(Change::Bytes(offset as usize, data.to_vec()))
    }
}
