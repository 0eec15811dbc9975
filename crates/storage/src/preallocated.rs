//! A redb file that keeps disk blocks allocated beyond its end, so that it stays writable when other files fill the disk.
//!
//! The journal needs this. A node whose archive has filled the disk must still vote, learn that its ranges have moved, and start.
//! Copy-on-write file systems do not honour the reservation, and some refuse it. The file then behaves like any other.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::Path;

use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};
use rustix::fs::{FallocateFlags, fallocate};

/// The space kept allocated beyond the file's end: enough for the Raft entries and snapshots of moving all ranges several times.
const RESERVE_BYTES: u64 = 8 << 20;

#[derive(Debug)]
pub struct Preallocated {
    backend: FileBackend,
    file: File,
}

impl Preallocated {
    /// Opens or creates the file. Its length and content do not change.
    pub fn open(path: &Path) -> Result<Self, DatabaseError> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let this = Self { backend: FileBackend::new(file.try_clone()?)?, file };
        this.reserve(this.len()?);
        Ok(this)
    }

    /// Allocates `RESERVE_BYTES` beyond `length`. Errors are ignored: on a full disk, the blocks already allocated remain.
    fn reserve(&self, length: u64) {
        let _ = fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, length + RESERVE_BYTES);
    }
}

macro_rules! forward_locks {
    ($($method:ident -> $output:ty),*) => {
        $(fn $method(&self, start: Bound<u64>, end: Bound<u64>) -> Result<$output, BackendError> {
            self.backend.$method(start, end)
        })*
    };
}

impl StorageBackend for Preallocated {
    fn len(&self) -> io::Result<u64> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.backend.read(offset, out)
    }

    /// Truncating frees the reserved blocks too, so they are allocated again at once.
    fn set_len(&self, length: u64) -> io::Result<()> {
        self.backend.set_len(length)?;
        self.reserve(length);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.backend.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.backend.close()
    }

    forward_locks!(
        try_lock_range -> bool,
        try_lock_shared_range -> bool,
        lock_range -> (),
        lock_shared_range -> (),
        unlock_range -> (),
        query_lock_range -> bool
    );
}
