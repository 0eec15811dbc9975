//! Files and directories that survive a power failure. Neither that nor a reader sees a partly replaced file.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{Access, access};

/// File mode that leaves the permissions to the umask.
pub const USUAL: u32 = 0o666;
/// File mode that gives access to the owner only.
pub const PRIVATE: u32 = 0o600;

/// Atomically creates or replaces the file at `path`.
///
/// # Errors
/// When the file cannot be written.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_name(path)
}

/// Makes a new or renamed entry durable, by syncing the directory that lists it.
///
/// # Errors
/// When the directory cannot be opened or synced.
pub fn sync_name(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

/// Durably creates a directory and its missing parents. Of [`USUAL`] or [`PRIVATE`], whoever may read may also enter.
///
/// # Errors
/// When a directory cannot be created or synced.
pub fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing: Vec<&Path> = path.ancestors().take_while(|part| !part.exists()).collect();
    DirBuilder::new().recursive(true).mode(mode | (mode & 0o444) >> 2).create(&path)?;
    missing.into_iter().try_for_each(sync_name)
}

/// Checks that this process could create files in the directory at `path`, after creating it if necessary. Changes nothing.
///
/// # Errors
/// When the nearest part of the path that exists is not a writable directory.
pub fn check_directory(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let is_missing = |part: &Path| part.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    let existing = path.ancestors().find(|part| !is_missing(part)).ok_or(io::ErrorKind::NotFound)?;
    if !existing.metadata()?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(access(existing, Access::WRITE_OK | Access::EXEC_OK)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_replaced_as_a_whole() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file.json");
        for content in ["a long one", "short"] {
            replace(&path, content.as_bytes(), PRIVATE).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "nothing else is left");
    }
}
