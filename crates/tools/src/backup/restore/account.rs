//! The account of a restore: what became of every key in its source, and how recent that source is.
//!
//! - Each key of the source gets exactly one [`Outcome`]. A restore whose counts differ fails.
//! - [`Account::verdict`] alone derives the summary and the exit code.
//! - A restore succeeds only if the mesh has every chosen value, or a flag has chosen otherwise.

use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;

use keyval_dictionary::backups::describe_span;
use keyval_types::Database;
use serde::Serialize;

use super::policy::Policy;
use crate::backup::flushed::listing::{self, ListedFlush};
use crate::backup::folder::{self, FolderError, Sum};
use crate::backup::scalars::Blob;
use crate::backup::{CacheFlag, Done, time};
use crate::transfer::losses::Losses;

/// How many keys of one outcome are named on the terminal, and in the result of `--json`.
const MAX_PRINTED_KEYS: usize = 20;
const MAX_LISTED_KEYS: usize = 1_000;

/// Cuts are a second apart, so data that is this close to the wanted time is as recent as it can be.
const MAX_SILENT_LAG_MS: u64 = 1_250;

/// What became of a key.
#[derive(Debug, Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    Restored,
    Expired,
    NotSelected,
    /// The mesh has the same value.
    Identical,
    /// An earlier run has restored, merged or renamed the key.
    RestoredEarlier,
    /// The mesh's value now has all of the old one.
    Merged {
        /// Whether a consumer group will get entries again that it has had.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        redelivers: bool,
    },
    Renamed {
        name: Blob,
        /// Whether the mesh's value has also got the old fields or members that it lacked.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        merged: bool,
    },
    /// The mesh keeps its other value.
    Left {
        /// Why the key was not merged or renamed, if that was asked for.
        #[serde(skip_serializing_if = "Option::is_none")]
        why: Option<String>,
    },
    /// The mesh lacks the value, but an earlier run may have written it and a client removed it.
    Uncertain,
}

impl Outcome {
    /// Whether no later run has anything to do for the key.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::NotSelected | Self::Left { .. } | Self::Uncertain)
    }
}

#[derive(Debug, Serialize)]
struct Line {
    database: usize,
    key: Blob,
    #[serde(flatten)]
    outcome: Outcome,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in database {}", self.key, self.database)?;
        match &self.outcome {
            Outcome::Left { why: Some(why) } => write!(f, ": {why}"),
            Outcome::Renamed { name, merged: false } => write!(f, " as {name}"),
            Outcome::Renamed { name, merged: true } => write!(f, " as {name}, because not all of it could be merged"),
            _ => Ok(()),
        }
    }
}

/// The number of keys with each [`Outcome`], and the first of those that an operator must look at.
#[derive(Debug, Default, Serialize)]
struct Counts {
    restored: u64,
    expired: u64,
    not_selected: u64,
    identical: u64,
    restored_earlier: u64,
    merged: u64,
    renamed: u64,
    left: u64,
    uncertain: u64,
    renamed_keys: Vec<Line>,
    left_keys: Vec<Line>,
    uncertain_keys: Vec<Line>,
    #[serde(skip)]
    redelivering: u64,
}

impl Counts {
    /// The keys for which nothing was written, because the mesh has or had them.
    fn existing(&self) -> u64 {
        self.identical + self.restored_earlier + self.left
    }

    fn total(&self) -> u64 {
        self.restored + self.expired + self.not_selected + self.merged + self.renamed + self.uncertain + self.existing()
    }

    fn describe(&self) -> String {
        let counts = [
            (self.restored, "restored"),
            (self.merged, "merged"),
            (self.renamed, "renamed"),
            (self.identical, "identical"),
            (self.restored_earlier, "restored earlier"),
            (self.expired, "expired"),
            (self.not_selected, "not selected"),
            (self.left, "left"),
            (self.uncertain, "uncertain"),
        ];
        let mut text = format!("{} keys in the source", self.total());
        for (count, outcome) in counts.into_iter().filter(|(count, _)| *count > 0) {
            let _ = write!(text, ", {count} {outcome}");
        }
        text
    }
}

#[derive(Default)]
pub struct Account {
    /// The number of keys that the source has yielded.
    pub source_keys: u64,
    /// The keys that are selected and have not expired.
    pub chosen: Sum,
    /// The Unix time of the data, and the one that the operator has asked for.
    pub data_ms: u64,
    pub wanted_ms: Option<u64>,
    /// With `--flushed`, all that the nodes remember.
    pub flushes: Vec<ListedFlush>,
    /// Which of users, settings and groups were chosen.
    pub includes: Vec<&'static str>,
    /// With `--exact`, the number of keys that only the mesh had.
    pub deleted: Option<u64>,
    pub losses: Losses,
    /// What is known to be missing besides the counted keys. Each fails the restore.
    pub shortfalls: Vec<String>,
    pub warnings: Vec<String>,
    counts: Counts,
    /// The file of `--conflicts`.
    file: Option<(PathBuf, BufWriter<File>)>,
}

/// The result of a restore.
pub struct Verdict {
    pub text: String,
    pub json: serde_json::Value,
    pub warnings: Vec<String>,
    /// The restore has succeeded if there is none.
    pub problems: Vec<String>,
}

/// The result as `--json` prints it.
#[derive(Serialize)]
struct Summary<'a> {
    #[serde(flatten)]
    done: &'a Done,
    source_keys: u64,
    #[serde(flatten)]
    counts: &'a Counts,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<u64>,
    /// How much older the data is than the wanted time.
    #[serde(skip_serializing_if = "Option::is_none")]
    behind_ms: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    flushes: Vec<ListedFlush>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

impl Account {
    pub fn new(policy: &Policy) -> Result<Self, FolderError> {
        let create = |path: &PathBuf| match folder::private().truncate(true).open(path) {
            Ok(file) => Ok((path.clone(), BufWriter::new(file))),
            Err(error) => Err(FolderError::Io { path: path.clone(), error }),
        };
        Ok(Self { file: policy.conflicts.as_ref().map(create).transpose()?, ..Self::default() })
    }

    /// Adds the keys of a database that is not selected.
    pub fn add_unselected(&mut self, keys: u64) {
        self.source_keys += keys;
        self.counts.not_selected += keys;
    }

    pub fn add(&mut self, database: Database, key: &[u8], outcome: Outcome) -> Result<(), FolderError> {
        let counts = &mut self.counts;
        let (count, listed) = match outcome {
            Outcome::Restored => (&mut counts.restored, None),
            Outcome::Expired => (&mut counts.expired, None),
            Outcome::NotSelected => (&mut counts.not_selected, None),
            Outcome::Identical => (&mut counts.identical, None),
            Outcome::RestoredEarlier => (&mut counts.restored_earlier, None),
            Outcome::Merged { .. } => (&mut counts.merged, None),
            Outcome::Renamed { .. } => (&mut counts.renamed, Some(&mut counts.renamed_keys)),
            Outcome::Left { .. } => (&mut counts.left, Some(&mut counts.left_keys)),
            Outcome::Uncertain => (&mut counts.uncertain, Some(&mut counts.uncertain_keys)),
        };
        *count += 1;
        counts.redelivering += u64::from(matches!(outcome, Outcome::Merged { redelivers: true }));
        if matches!(outcome, Outcome::Restored | Outcome::Expired | Outcome::NotSelected | Outcome::Identical) {
            return Ok(());
        }
        let line = Line { database: database.number(), key: Blob::copy_of(key), outcome };
        if let Some((path, file)) = &mut self.file {
            let json = serde_json::to_string(&line).expect("plain data always has an encoding");
            writeln!(file, "{json}").map_err(|error| FolderError::Io { path: path.clone(), error })?;
        }
        if let Some(listed) = listed.filter(|listed| listed.len() < MAX_LISTED_KEYS) {
            listed.push(line);
        }
        Ok(())
    }

    pub fn verdict(mut self, policy: &Policy, cache: CacheFlag) -> Verdict {
        let counts = &self.counts;
        let mut problems = self.shortfalls;
        let mut warnings = self.warnings;
        if let Some((path, file)) = &mut self.file
            && let Err(error) = file.flush()
        {
            problems.push(format!("{}: {error}", path.display()));
        }
        if counts.total() != self.source_keys {
            problems.push(format!("internal error: {} of {} keys are accounted for", counts.total(), self.source_keys));
        }
        if !self.losses.are_accepted(cache) {
            problems.push(self.losses.explain(policy.advice_on_losses()));
        }
        if counts.left > 0 {
            let left =
                name_keys(counts.left, "were not restored, because they exist with another value", &counts.left_keys);
            match policy.keep_existing {
                true => warnings.push(left),
                false => problems.push(format!("{left}\n{}", policy.advice_on_left())),
            }
        }
        if counts.uncertain > 0 {
            let what = "were not restored, because an earlier run may have written what clients have since removed";
            let uncertain = name_keys(counts.uncertain, what, &counts.uncertain_keys);
            problems.push(format!("{uncertain}\n{}", policy.advice_on_uncertain()));
        }
        if counts.restored_earlier > 0 {
            warnings.push(format!("{} keys were restored before, and were not written again", counts.restored_earlier));
        }
        if counts.redelivering > 0 {
            warnings.push(format!(
                "in {} streams a consumer group went back to its undelivered old entries, and will get the newer ones again",
                counts.redelivering
            ));
        }
        let behind_ms = self.wanted_ms.map(|wanted_ms| wanted_ms.saturating_sub(self.data_ms));
        if let Some(behind_ms) = behind_ms.filter(|behind_ms| *behind_ms > MAX_SILENT_LAG_MS) {
            warnings.push(format!(
                "the data is from {} before the wanted time, and lacks all writes after {}",
                describe_span(behind_ms),
                time(self.data_ms)
            ));
        }
        warnings.extend(listing::warning(&self.flushes));

        let mut lines = Vec::new();
        lines.extend((!self.flushes.is_empty()).then(|| listing::table(&self.flushes)));
        let mut done = Done {
            cut_ms: self.data_ms,
            sum: self.chosen,
            paused_ms: None,
            over: Some(counts.expired),
            existing: (!policy.overwrites()).then_some(counts.existing()),
            includes: self.includes,
            warnings,
            losses: self.losses,
        };
        lines.extend([done.to_string(), counts.describe()]);
        lines.extend(self.deleted.map(|count| format!("{count} other keys deleted")));
        if counts.renamed > 0 {
            lines.push(name_keys(counts.renamed, "were restored under another name", &counts.renamed_keys));
        }
        lines.extend(policy.dry_run.then(|| "This was a dry run. Nothing was written".to_owned()));
        let json = serde_json::json!(Summary {
            done: &done,
            source_keys: self.source_keys,
            counts,
            deleted: self.deleted,
            behind_ms,
            flushes: self.flushes,
            dry_run: policy.dry_run,
        });
        Verdict { text: lines.join("\n"), json, warnings: std::mem::take(&mut done.warnings), problems }
    }
}

/// Says what became of some keys, and names the first on lines of their own.
fn name_keys(count: u64, what: &str, lines: &[Line]) -> String {
    let mut text = format!("{count} keys {what}:");
    for line in lines.iter().take(MAX_PRINTED_KEYS) {
        let _ = write!(text, "\n  {line}");
    }
    if count > MAX_PRINTED_KEYS as u64 {
        text.push_str("\n  and more; --conflicts FILE lists all");
    }
    text
}
