//! What became of the keys that the mesh already had.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use keyval_types::Database;
use serde::Serialize;

use crate::backup::folder::{self, FolderError};
use crate::backup::scalars::Blob;

/// How many of the keys that were left are named on the terminal, and in the result of `--json`.
const MAX_PRINTED_KEYS: usize = 20;
const MAX_LISTED_KEYS: usize = 1_000;

/// What became of a key that was not simply written.
#[derive(Debug, Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Resolution {
    /// The mesh has the same value.
    Identical,
    /// An earlier run has restored or merged this list or stream.
    RestoredEarlier,
    Merged {
        /// Whether a consumer group will get entries again that it has had.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        redelivers: bool,
    },
    Renamed {
        name: Blob,
    },
    /// The mesh keeps its other value.
    Left {
        /// Why the key was not merged or renamed, if that was asked for.
        #[serde(skip_serializing_if = "Option::is_none")]
        why: Option<String>,
    },
}

#[derive(Debug, Serialize)]
struct Line {
    database: usize,
    key: Blob,
    #[serde(flatten)]
    resolution: Resolution,
}

/// The number of keys with each [`Resolution`].
#[derive(Debug, Default, Serialize)]
pub struct Conflicts {
    identical: u64,
    restored_earlier: u64,
    merged: u64,
    renamed: u64,
    left: u64,
    /// The first of those that were left.
    left_keys: Vec<Line>,
    #[serde(skip)]
    redelivering: u64,
}

impl Conflicts {
    /// The number of keys for which nothing was written.
    pub fn existing(&self) -> u64 {
        self.identical + self.restored_earlier + self.left
    }

    /// What was done about the others, if anything.
    pub fn summary(&self) -> Option<String> {
        let Self { merged, renamed, .. } = self;
        (merged + renamed > 0).then(|| format!("{merged} were merged, and {renamed} restored under another name"))
    }

    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.restored_earlier > 0 {
            let count = self.restored_earlier;
            warnings.push(format!("{count} lists or streams were restored before, and were not written again"));
        }
        if self.redelivering > 0 {
            warnings.push(format!(
                "in {} streams a consumer group went back to its undelivered old entries, and will get the newer ones again",
                self.redelivering
            ));
        }
        warnings
    }

    /// Names the keys that were left, on lines of their own.
    pub fn describe_left(&self) -> Option<String> {
        if self.left == 0 {
            return None;
        }
        let mut text = format!("{} keys were not restored, because they exist with another value:", self.left);
        for Line { database, key, resolution } in self.left_keys.iter().take(MAX_PRINTED_KEYS) {
            let _ = write!(text, "\n  {key} in database {database}");
            if let Resolution::Left { why: Some(why) } = resolution {
                let _ = write!(text, ": {why}");
            }
        }
        if self.left > MAX_PRINTED_KEYS as u64 {
            text.push_str("\n  and more; --conflicts FILE lists all");
        }
        Some(text)
    }
}

/// Counts the resolutions, and writes them to the file of `--conflicts`.
pub struct Report {
    conflicts: Conflicts,
    file: Option<(PathBuf, BufWriter<File>)>,
}

impl Report {
    pub fn new(path: Option<&Path>) -> Result<Self, FolderError> {
        let create = |path: &Path| match folder::private().truncate(true).open(path) {
            Ok(file) => Ok((path.to_owned(), BufWriter::new(file))),
            Err(error) => Err(FolderError::Io { path: path.to_owned(), error }),
        };
        Ok(Self { conflicts: Conflicts::default(), file: path.map(create).transpose()? })
    }

    pub fn add(&mut self, database: Database, key: &Bytes, resolution: Resolution) -> Result<(), FolderError> {
        let conflicts = &mut self.conflicts;
        match resolution {
            Resolution::Identical => {
                conflicts.identical += 1;
                return Ok(());
            }
            Resolution::RestoredEarlier => conflicts.restored_earlier += 1,
            Resolution::Merged { redelivers } => {
                conflicts.merged += 1;
                conflicts.redelivering += u64::from(redelivers);
            }
            Resolution::Renamed { .. } => conflicts.renamed += 1,
            Resolution::Left { .. } => conflicts.left += 1,
        }
        let line = Line { database: database.number(), key: Blob(key.clone()), resolution };
        if let Some((path, file)) = &mut self.file {
            let json = serde_json::to_string(&line).expect("plain data always has an encoding");
            writeln!(file, "{json}").map_err(|error| FolderError::Io { path: path.clone(), error })?;
        }
        if matches!(line.resolution, Resolution::Left { .. }) && conflicts.left_keys.len() < MAX_LISTED_KEYS {
            conflicts.left_keys.push(line);
        }
        Ok(())
    }

    pub fn finish(self) -> Result<Conflicts, FolderError> {
        if let Some((path, mut file)) = self.file {
            file.flush().map_err(|error| FolderError::Io { path, error })?;
        }
        Ok(self.conflicts)
    }
}
