//! Writes restored keys into a mesh that may have others of the same names.
//!
//! Unless the operator wants those overwritten, a key is first written only if it is absent. One that
//! exists with another value is then merged, or else written under another name, or else left.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use keyval_engine::values::Kind;
use keyval_types::{Database, Slot};

use super::merging;
use super::present::{self, Presence};
use super::report::{Conflicts, Report, Resolution};
use crate::backup::Failure;
use crate::backup::flushed::Piece;
use crate::backup::flushed::marks::Marks;
use crate::backup::scalars::Blob;
use crate::backup::value::Key;
use crate::backup::writing::{QueueSize, Writer};

/// How often a key is written that exists at each attempt, and is gone when it is compared.
const MAX_ATTEMPTS: usize = 5;

/// How often the prefix is put before a name that is taken.
const MAX_PREFIXES: usize = 8;

/// What becomes of a key that the mesh has already.
#[derive(Clone, Debug, Args)]
pub struct Policy {
    /// Restore even if the mesh is not empty, overwriting keys of the same name.
    #[arg(long, conflicts_with_all = ["keep_existing", "merge", "rename_prefix", "conflicts"])]
    pub over: bool,
    /// Restore even if the mesh is not empty, leaving keys of the same name as they are.
    #[arg(long)]
    pub keep_existing: bool,
    /// Merge lists, sets, hashes, sorted sets and streams with those of the same name. The restored elements come first, and a
    /// present field or score stays.
    #[arg(long)]
    merge: bool,
    /// If a key exists with another value and is not merged, restore it with this prefix before its name.
    #[arg(long, value_name = "PREFIX", value_parser = OsStringValueParser::new().try_map(parse_prefix))]
    rename_prefix: Option<Bytes>,
    /// Write a line of JSON to this file for each key that was left, merged or renamed.
    #[arg(long, value_name = "FILE")]
    pub conflicts: Option<PathBuf>,
}

fn parse_prefix(prefix: OsString) -> Result<Bytes, &'static str> {
    if prefix.is_empty() { Err("the prefix is empty") } else { Ok(prefix.into_encoded_bytes().into()) }
}

impl Policy {
    /// Whether the operator has asked to keep the values that the mesh has.
    pub fn keeps_present_values(&self) -> bool {
        self.keep_existing || self.merge || self.rename_prefix.is_some()
    }

    /// What the operator can do about the keys that were left.
    pub fn advice(&self) -> &'static str {
        match (self.merge, &self.rename_prefix) {
            (false, None) => {
                "To keep both values, run it again with --merge, --rename-prefix PREFIX or both. To keep one, pass \
                 --keep-existing or --over"
            }
            _ => "To keep both values, run it again with a new --rename-prefix PREFIX",
        }
    }
}

pub struct Placer<'a> {
    pub writer: Writer<'a>,
    /// None if keys are overwritten.
    policy: Option<&'a Policy>,
    marks: Marks,
    report: Report,
    queue: Vec<Key>,
    queued_names: HashSet<Bytes>,
    queue_size: QueueSize,
}

impl<'a> Placer<'a> {
    pub fn new(writer: Writer<'a>, policy: Option<&'a Policy>, marks: Marks, report: Report) -> Self {
        Self {
            writer,
            policy,
            marks,
            report,
            queue: Vec::new(),
            queued_names: HashSet::new(),
            queue_size: QueueSize::default(),
        }
    }

    /// Whether the last value that is put under a name prevails. Otherwise the first one does.
    pub fn overwrites(&self) -> bool {
        self.policy.is_none()
    }

    fn database(&mut self) -> Database {
        self.writer.heads().database()
    }

    /// Sets the database of the following keys.
    pub fn select(&mut self, database: Database) -> Result<(), Failure> {
        if database != self.database() {
            self.flush()?;
        }
        self.writer.select(database)
    }

    /// Restores a key, at the latest in the next [`Self::flush`]. `piece` is the flush that it comes from.
    pub fn put(&mut self, key: Key, piece: Option<&Piece>) -> Result<(), Failure> {
        let database = self.database();
        if self.overwrites() {
            self.marks.add(database, &key);
            return self.writer.put(key);
        }
        if piece.is_some_and(|piece| self.marks.has(piece, database, &key)) {
            return Ok(self.report.add(database, &key.name, Resolution::RestoredEarlier)?);
        }
        if self.queued_names.contains(&key.name) {
            self.flush()?;
        }
        self.queued_names.insert(key.name.clone());
        let is_full = self.queue_size.add(key.value.len(), key.bytes());
        self.queue.push(key);
        if is_full { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        self.writer.flush()?;
        let mut keys = std::mem::take(&mut self.queue);
        self.queued_names.clear();
        self.queue_size = QueueSize::default();
        // A range replicates and acknowledges consecutive writes together.
        keys.sort_by_cached_key(|key| Slot::of_key(&key.name));
        let placed = self.place(&keys);
        self.marks.send();
        placed
    }

    /// Returns the writer, what became of the existing keys, and the warnings. Call it after [`Self::flush`].
    pub fn finish(self) -> Result<(Writer<'a>, Conflicts, Vec<String>), Failure> {
        Ok((self.writer, self.report.finish()?, self.marks.warnings))
    }

    fn place(&mut self, keys: &[Key]) -> Result<(), Failure> {
        let Some(policy) = self.policy else { return Ok(()) };
        let database = self.database();
        let mut mergeable = Vec::new();
        let mut left = Vec::new();
        for (key, presence) in keys.iter().zip(self.write_absent(keys)?) {
            match presence {
                Presence::Absent => self.marks.add(database, key),
                Presence::Identical => self.settle(key, Resolution::Identical)?,
                Presence::SameType if policy.merge => mergeable.push(key),
                Presence::Other if policy.merge => left.push((key, merging::left(merging::OTHER_TYPE))),
                Presence::SameType | Presence::Other => left.push((key, Resolution::Left { why: None })),
            }
        }
        let merged = merging::merge(self.writer.heads(), &mergeable)?;
        for (key, resolution) in mergeable.into_iter().zip(merged) {
            match resolution {
                Resolution::Left { .. } => left.push((key, resolution)),
                // The list has no mark, so a client may have pushed the same elements again.
                Resolution::RestoredEarlier if self.marks.are_in_use() && key.value.kind() == Kind::List => {
                    left.push((key, merging::left(merging::SHARED_ELEMENTS)));
                }
                _ => self.settle(key, resolution)?,
            }
        }
        if let Some(prefix) = &policy.rename_prefix {
            return self.rename(left.into_iter().map(|(key, _)| key).collect(), prefix);
        }
        for (key, resolution) in left {
            self.report.add(database, &key.name, resolution)?;
        }
        Ok(())
    }

    /// Records that the mesh has the key's value under its name.
    fn settle(&mut self, key: &Key, resolution: Resolution) -> Result<(), Failure> {
        let database = self.database();
        self.marks.add(database, key);
        Ok(self.report.add(database, &key.name, resolution)?)
    }

    /// Writes the keys that the mesh lacks. Returns what it had under each name.
    fn write_absent(&mut self, keys: &[Key]) -> Result<Vec<Presence>, Failure> {
        let mut presences = vec![Presence::Absent; keys.len()];
        let mut unwritten: Vec<usize> = (0..keys.len()).collect();
        for _ in 0..MAX_ATTEMPTS {
            let attempted = std::mem::take(&mut unwritten);
            let existing = self.writer.put_absent(&attempted.iter().map(|index| &keys[*index]).collect::<Vec<_>>())?;
            let existing_keys: Vec<&Key> = existing.iter().map(|found| &keys[attempted[found.index]]).collect();
            for (found, presence) in existing.iter().zip(present::compare(self.writer.heads(), &existing_keys)?) {
                match presence {
                    Presence::Absent => unwritten.push(attempted[found.index]),
                    Presence::Identical if found.may_be_own => {}
                    _ => presences[attempted[found.index]] = presence,
                }
            }
        }
        // Such a key is a busy queue, which a merge copes with.
        unwritten.into_iter().for_each(|index| presences[index] = Presence::SameType);
        Ok(presences)
    }

    fn rename(&mut self, mut keys: Vec<&Key>, prefix: &[u8]) -> Result<(), Failure> {
        let database = self.database();
        for count in 1..=MAX_PREFIXES {
            let prefix = prefix.repeat(count);
            let with_prefix =
                |key: &&Key| Key { name: [&prefix[..], &key.name[..]].concat().into(), ..Key::clone(key) };
            let copies: Vec<Key> = keys.iter().map(with_prefix).collect();
            let presences = self.write_absent(&copies)?;
            for ((key, copy), presence) in std::mem::take(&mut keys).into_iter().zip(copies).zip(presences) {
                match presence {
                    Presence::Absent | Presence::Identical => {
                        self.report.add(database, &key.name, Resolution::Renamed { name: Blob(copy.name) })?;
                    }
                    Presence::SameType | Presence::Other => keys.push(key),
                }
            }
        }
        for key in keys {
            self.report.add(database, &key.name, merging::left("the names with the prefix are taken too"))?;
        }
        Ok(())
    }
}
