//! Keeps a scheduled backup from filling a disk that the node may need.

use std::fs::File;
use std::io;

/// A backup leaves a twentieth of the disk free, up to this many bytes.
const MAX_RESERVE: u64 = 1 << 30;

/// Fails if `more` bytes in this file would use up the reserve.
pub fn check(file: &File, more: u64) -> io::Result<()> {
    // Not every network file system reports its size.
    let Ok(disk) = rustix::fs::fstatvfs(file) else { return Ok(()) };
    check_reserve(disk.f_blocks.saturating_mul(disk.f_frsize), disk.f_bavail.saturating_mul(disk.f_frsize), more)
}

fn check_reserve(size: u64, free: u64, more: u64) -> io::Result<()> {
    let reserve = MAX_RESERVE.min(size / 20);
    if size == 0 || free >= reserve + more {
        return Ok(());
    }
    let (free, reserve) = (free >> 20, reserve >> 20);
    let why = format!(
        "the disk is full: {free} MiB are free, and a scheduled backup leaves {reserve} MiB; make room, or lower backup.keep"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_stops_before_the_disk_is_full() {
        assert!(check_reserve(2000, 110, 10).is_ok());
        assert_eq!(check_reserve(2000, 110, 11).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(check_reserve(1 << 50, 2 * MAX_RESERVE, 10).is_ok());
        assert!(check_reserve(0, 0, 10).is_ok());
    }
}
