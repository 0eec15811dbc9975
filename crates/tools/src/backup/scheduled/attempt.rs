//! One attempt at a scheduled backup, in a hidden directory of its own.
//!
//! The attempt holds a lock on its data file until it ends, so a directory whose file is not locked was left by a process that died.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use keyval_os::files;
use keyval_types::MeshId;

use super::name;
use crate::backup::catalog::subfolders;
use crate::backup::folder::{DATA, FolderError};

const RUNNING: &str = "partial";
const DISCARDED: &str = "discarded";

/// The attempt's directory, which is removed on drop unless it was published.
pub struct Attempt {
    folder: PathBuf,
}

impl Attempt {
    /// Removes the remains of this mesh's earlier attempts under `parent`, and creates the directory.
    pub fn begin(parent: &Path, name: &str, mesh: MeshId) -> Result<Self, FolderError> {
        let folder = parent.join(format!(".{name}.{:016x}.{RUNNING}", rand::random::<u64>()));
        files::create_directory(parent, files::USUAL)
            .map_err(|error| FolderError::Io { path: parent.to_owned(), error })?;
        // Remains that cannot be removed are no reason to go without a backup. Retention reports them.
        let _ = sweep(parent, mesh);
        match DirBuilder::new().mode(0o700).create(&folder) {
            Ok(()) => Ok(Self { folder }),
            Err(error) => Err(FolderError::Io { path: parent.to_owned(), error }),
        }
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Gives the directory its final name, in the same parent. This fails if a backup has that name already.
    pub fn publish(&self, destination: &Path) -> Result<(), FolderError> {
        let synced = fs::rename(&self.folder, destination).and_then(|()| files::sync_name(destination));
        synced.map_err(|error| FolderError::Io { path: destination.to_owned(), error })
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Removes the directories of this mesh's attempts that no longer run.
pub fn sweep(parent: &Path, mesh: MeshId) -> Result<(), FolderError> {
    for (found, path) in subfolders(parent)? {
        let parts: Vec<&str> = found.split('.').collect();
        let ["", name, _, RUNNING | DISCARDED] = parts[..] else { continue };
        if name::scheduled_ms(name, mesh).is_none() || is_locked(&path.join(DATA)) {
            continue;
        }
        // A network file system may not share locks. The rename then makes a running attempt fail, where deleting its files could make
        // it publish a directory without them.
        let discarded = path.with_extension(DISCARDED);
        match fs::rename(&path, &discarded).and_then(|()| fs::remove_dir_all(&discarded)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(FolderError::Io { path, error }),
            _ => {}
        }
    }
    Ok(())
}

fn is_locked(path: &Path) -> bool {
    File::options().write(true).open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}
