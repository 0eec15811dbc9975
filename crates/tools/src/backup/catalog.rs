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
    /// There is no manifest.
    Unfinished,
}

impl Condition {
    /// `length_of_data` is None if the data file is missing.
    pub fn of(text: &[u8], path: &Path, length_of_data: impl FnOnce(&Manifest) -> Option<u64>) -> Self {
        match Manifest::read(text, path) {
            Ok(manifest) if length_of_data(&manifest) == Some(manifest.length()) => Self::Complete(manifest),
            Ok(manifest) => Self::Truncated(manifest),
            Err(error) => Self::Unreadable(error.to_string()),
        }
    }

    pub fn manifest(&self) -> Option<&Manifest> {
        match self {
            Self::Complete(manifest) | Self::Truncated(manifest) => Some(manifest),
            Self::Unreadable(_) | Self::Unfinished => None,
        }
    }

    pub fn complete(&self) -> Option<&Manifest> {
        if let Self::Complete(manifest) = self { Some(manifest) } else { None }
    }

    /// Why the backup cannot be restored, unless it is complete or merely unfinished.
    pub fn damage(&self) -> Option<String> {
        match self {
            Self::Truncated(_) => Some("the data file is missing or has the wrong length".into()),
            Self::Unreadable(why) => Some(why.clone()),
            Self::Complete(_) | Self::Unfinished => None,
        }
    }
}

/// The backup at a target, if it is one, and the backups directly under it. The oldest is first.
pub fn list(target: &Target) -> Result<Vec<Entry>, Failure> {
    let mut entries: Vec<Entry> = match target {
        Target::Folder(folder) => {
            let own =
                examine(folder).map(|condition| Entry { name: String::new(), location: target.clone(), condition });
            own.into_iter().chain(in_folder(folder)?).collect()
        }
        Target::Objects(place) => Objects::new(place)?.entries()?,
    };
    entries.sort_by_key(|entry| (entry.condition.manifest().map(|manifest| manifest.cut_ms), entry.name.clone()));
    Ok(entries)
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

/// The complete backups of the wanted meshes, in the order of the entries.
pub fn complete(entries: &[Entry], is_wanted: impl Fn(MeshId) -> bool) -> Vec<Backup<'_>> {
    let backups = entries.iter().filter_map(|entry| Some(Backup { entry, manifest: entry.condition.complete()? }));
    backups.filter(|backup| is_wanted(backup.manifest.mesh())).collect()
}
