//! File access for the write-ahead log and the annex. These files need no lock, because the lock on the redb file covers them.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use redb::StorageBackend;
use rustix::fs::OFlags;

/// The memory alignment that direct I/O requires.
const ALIGNMENT: usize = 4 << 10;

/// A file next to the redb file.
#[derive(Debug)]
pub struct SideFile {
    file: File,
    /// The same file opened with `O_DIRECT`, for writes.
    direct: Option<File>,
}

impl SideFile {
    /// Opens or creates the file.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        Ok(Self { file, direct: None })
    }

    /// Opens an existing file for reading.
    pub fn open_read_only(path: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, direct: None })
    }

    /// Like [`SideFile::open`], but writes bypass the page cache, which only slows a file that is synced every few blocks and rarely
    /// read. Falls back to buffered writes if the file system lacks direct I/O.
    pub fn open_direct(path: &Path) -> io::Result<Self> {
        let cached = Self::open(path)?;
        let direct = File::options().write(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path).ok();
        Ok(Self { direct, ..cached })
    }
}

impl StorageBackend for SideFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if let Some(direct) = &self.direct {
            let mut aligned = Vec::<u8>::with_capacity(data.len() + ALIGNMENT);
            let start = aligned.as_ptr().addr().wrapping_neg() % ALIGNMENT;
            aligned.resize(start, 0);
            aligned.extend_from_slice(data);
            match direct.write_all_at(&aligned[start..], offset) {
                // This disk needs a larger alignment, so fall back to a buffered write.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                written => return written,
            }
        }
        self.file.write_all_at(data, offset)
    }
}
