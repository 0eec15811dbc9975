//! Finds the backups under a directory or S3 prefix, from their manifests and the sizes of their data files.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use keyval_types::MeshId;

use super::folder::{DATA, FolderError, MANIFEST, Manifest};
use super::objects::Objects;
use super::{Failure, Target};

/// A backup, or what is there of one.
#[derive(Debug)]
pub struct Entry {
    /// Its name under the target. Empty if the target itself is the backup.
    pub name: String,
    pub location: Target,
    pub condition: Condition,
}

/// A complete backup.
#[derive(Clone, Copy, Debug)]
pub struct Backup<'a> {
    pub entry: &'a Entry,
    pub manifest: &'a Manifest,
    /// See [`time_ms`].
    pub time_ms: u64,
}

/// Something that cannot be read, and the times of which it may have had the data.
#[derive(Clone, Debug)]
pub struct Damage {
    pub message: String,
    pub from_ms: u64,
    pub to_ms: u64,
}

/// What can be told about a backup without reading its data.
#[derive(Debug)]
pub enum Condition {
    Complete(Manifest),
    /// The data file is missing, or has another length than the manifest says.
    Truncated(Manifest),
    /// The manifest cannot be read, for this reason.
    Unreadable(String),
    /// A later release has written the backup. This is the error of a restore.
    TooNew(String),
    /// There is no manifest.
    Unfinished,
}

impl Condition {
    /// `length_of_data` is None if the data file is missing.
    pub fn of(text: &[u8], path: &Path, length_of_data: impl FnOnce(&Manifest) -> Option<u64>) -> Self {
        match Manifest::read(text, path) {
            Ok(manifest) if length_of_data(&manifest) == Some(manifest.length()) => Self::Complete(manifest),
            Ok(manifest) => Self::Truncated(manifest),
            Err(error @ FolderError::TooNew { .. }) => Self::TooNew(error.to_string()),
            Err(error) => Self::Unreadable(error.to_string()),
        }
    }

    pub fn manifest(&self) -> Option<&Manifest> {
        match self {
            Self::Complete(manifest) | Self::Truncated(manifest) => Some(manifest),
            Self::Unreadable(_) | Self::TooNew(_) | Self::Unfinished => None,
        }
    }

    pub fn complete(&self) -> Option<&Manifest> {
        if let Self::Complete(manifest) = self { Some(manifest) } else { None }
    }

    /// Why the backup cannot be restored, unless it is complete or merely unfinished.
    pub fn damage(&self) -> Option<String> {
        match self {
            Self::Truncated(_) => Some("the data file is missing or has the wrong length".into()),
            Self::Unreadable(why) | Self::TooNew(why) => Some(why.clone()),
            Self::Complete(_) | Self::Unfinished => None,
        }
    }
}

/// The backup at a target, if it is one, and the backups directly under it. The oldest is first.
pub fn list(target: &Target) -> Result<Vec<Entry>, Failure> {
    let entries: Vec<Entry> = match target {
        Target::Folder(folder) => {
            let own =
                examine(folder).map(|condition| Entry { name: String::new(), location: target.clone(), condition });
            own.into_iter().chain(in_folder(folder)?).collect()
        }
        Target::Objects(place) => Objects::new(place)?.entries()?,
    };
    let order: Vec<_> = entries.iter().map(|entry| order_of(entry, &entries)).collect();
    let mut ordered: Vec<_> = order.into_iter().zip(entries).collect();
    ordered.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(ordered.into_iter().map(|(_, entry)| entry).collect())
}

/// The latest time of which a backup can be. That is its own, unless a backup that follows it has an earlier one.
pub fn time_ms(manifest: &Manifest, entries: &[Entry]) -> u64 {
    let others = entries.iter().filter_map(|entry| entry.condition.manifest());
    let later = others.filter(|other| other.follows_ms.contains(&manifest.cut_ms) && other.mesh() == manifest.mesh());
    later.map(|other| other.cut_ms.saturating_sub(1)).fold(manifest.cut_ms, u64::min)
}

/// Sorts backups in the order in which they were taken.
pub fn order_of(entry: &Entry, entries: &[Entry]) -> (Option<(u64, u64)>, String) {
    (entry.condition.manifest().map(|manifest| (time_ms(manifest, entries), manifest.cut_ms)), entry.name.clone())
}

/// The backups directly under a directory. Hidden folders, such as attempts in progress, are left out.
pub fn in_folder(folder: &Path) -> Result<Vec<Entry>, FolderError> {
    let visible = subfolders(folder)?.into_iter().filter(|(name, _)| !name.starts_with('.'));
    let entry = |(name, path): (String, PathBuf)| {
        Some(Entry { name, condition: examine(&path)?, location: Target::Folder(path) })
    };
    Ok(visible.filter_map(entry).collect())
}

/// The names and paths of a directory's subdirectories. Symbolic links are not followed.
pub fn subfolders(folder: &Path) -> Result<Vec<(String, PathBuf)>, FolderError> {
    let failed = |error| FolderError::Io { path: folder.to_owned(), error };
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.push((entry.file_name().to_string_lossy().into_owned(), entry.path()));
        }
    }
    Ok(found)
}

/// None if the directory has no file of a backup.
pub fn examine(folder: &Path) -> Option<Condition> {
    let (path, data) = (folder.join(MANIFEST), folder.join(DATA));
    match fs::read(&path) {
        Ok(text) => Some(Condition::of(&text, &path, |_| fs::metadata(&data).ok().map(|file| file.len()))),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            data.exists().then_some(Condition::Unfinished)
        }
        // Only root may look into this folder, which every ext4 volume has.
        Err(_) if folder.ends_with("lost+found") => None,
        Err(error) => Some(Condition::Unreadable(format!("{}: {error}", path.display()))),
    }
}

/// The complete backups of the wanted meshes, the oldest first.
pub fn complete<'a>(entries: &'a [Entry], is_wanted: impl Fn(MeshId) -> bool) -> Vec<Backup<'a>> {
    let backup = |entry: &'a Entry| {
        let manifest = entry.condition.complete().filter(|manifest| is_wanted(manifest.mesh()))?;
        Some(Backup { entry, manifest, time_ms: time_ms(manifest, entries) })
    };
    let mut backups: Vec<Backup<'_>> = entries.iter().filter_map(backup).collect();
    backups.sort_by_key(|backup| (backup.time_ms, backup.manifest.cut_ms));
    backups
}
