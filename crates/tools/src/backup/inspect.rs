//! `keyval ctl backup list` and `keyval ctl backup verify`. Neither needs a mesh.

use std::io::Write;

use clap::Subcommand;
use indicatif::HumanBytes;
use keyval_os::output::{escape_field, say_to, table};
use keyval_types::{MeshId, RangeId};
use serde::Serialize;

use super::cancellation::Cancellation;
use super::catalog::{self, Condition, Entry};
use super::folder::Sum;
use super::log::{self, Span, Store};
use super::scheduled::{self, Hold};
use super::state::MeshState;
use super::{Failure, ProgressLine, Target, extract, source, time};

/// The subcommands of `keyval ctl backup`.
#[derive(Debug, Subcommand)]
pub enum Inspection {
    /// List the backups in a directory or under an S3 prefix, the oldest first, and the spans that a continuous backup can restore.
    List {
        /// A directory or `s3://BUCKET/PREFIX`, such as backup.target.
        #[arg(value_parser = super::target())]
        target: Target,
    },
    /// Read backups as a restore would, check every checksum, and replay the log of a continuous backup. Exits with 1 if one is damaged, or none is complete.
    Verify {
        /// One backup, or a directory or `s3://BUCKET/PREFIX` with several.
        #[arg(value_parser = super::target())]
        target: Target,
    },
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    location: String,
    /// `complete`, `verified`, `unfinished`, `too-new` or `damaged`.
    state: &'static str,
    #[serde(flatten)]
    contents: Option<Contents>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Why retention keeps the backup beyond `backup.keep`.
    #[serde(skip_serializing_if = "Option::is_none")]
    held: Option<String>,
}

#[derive(Debug, Serialize)]
struct Contents {
    mesh: String,
    cut_ms: u64,
    #[serde(flatten)]
    sum: Sum,
    /// The length of the data file.
    stored_bytes: u64,
    /// What the backup has besides keys and function libraries.
    includes: Vec<&'static str>,
}

impl Row {
    fn of(entry: &Entry) -> Self {
        let contents = entry.condition.manifest().map(|manifest| Contents {
            mesh: manifest.mesh().to_string(),
            cut_ms: manifest.cut_ms,
            sum: manifest.sum,
            stored_bytes: manifest.length(),
            includes: MeshState::decode(manifest.state.as_ref()).unwrap_or_default().parts(),
        });
        let state = match entry.condition {
            Condition::Complete(_) => "complete",
            Condition::Unfinished => "unfinished",
            Condition::TooNew(_) => "too-new",
            Condition::Truncated(_) | Condition::Unreadable(_) => "damaged",
        };
        let name = if entry.name.is_empty() { ".".to_owned() } else { entry.name.clone() };
        Self {
            name,
            location: entry.location.to_string(),
            state,
            contents,
            error: entry.condition.damage(),
            held: None,
        }
    }

    fn verified(entry: &Entry) -> Self {
        let row = Self::of(entry);
        match entry.condition.complete().map(|_| verify(&entry.location)) {
            Some(Ok(())) => Self { state: "verified", ..row },
            Some(Err(failure)) => Self { state: "damaged", error: Some(failure.to_string()), ..row },
            None => row,
        }
    }

    fn cells(&self) -> Vec<String> {
        let details = self.contents.as_ref().map_or_else(
            || ["-"; 5].map(str::to_owned),
            |contents| {
                let includes = [&["keys"][..], &contents.includes[..]].concat().join(",");
                let (taken, size) = (time(contents.cut_ms).to_string(), HumanBytes(contents.stored_bytes).to_string());
                [taken, contents.sum.keys.to_string(), size, includes, contents.mesh.clone()]
            },
        );
        [escape_field(&self.name).into_owned(), self.state.to_owned()].into_iter().chain(details).collect()
    }
}

impl Inspection {
    /// Runs the subcommand, and returns whether nothing is wrong.
    pub(crate) fn run(&self, json: bool, output: &mut dyn Write) -> Result<bool, Failure> {
        let (Self::List { target } | Self::Verify { target }) = self;
        let verifies = matches!(self, Self::Verify { .. });
        let entries = catalog::list(target)?;
        let holds = scheduled::held(&entries);
        let row = |entry: &Entry| {
            let row = if verifies { Row::verified(entry) } else { Row::of(entry) };
            Row { held: holds.iter().find(|hold| hold.name() == entry.name).map(Hold::to_string), ..row }
        };
        let rows: Vec<Row> = entries.iter().map(row).collect();
        let log = |mesh| LogRow::of(target, mesh, &entries, verifies);
        let logs: Vec<LogRow> = Store::meshes(target)?.into_iter().map(log).collect();
        if json {
            say_to(output, serde_json::json!({ "backups": rows, "logs": logs }));
        } else {
            say_to(output, render(target, &rows));
            logs.iter().for_each(|log| say_to(output, log));
        }
        let has = |state: &str| rows.iter().any(|row| row.state == state);
        let has_verified = has("verified") || logs.iter().any(|log| log.keys.is_some());
        Ok(!verifies
            || (has_verified && !has("damaged") && !has("too-new") && logs.iter().all(|log| log.error.is_none())))
    }
}

/// The log of a continuous backup.
#[derive(Debug, Serialize)]
struct LogRow {
    mesh: String,
    spans: Vec<Span>,
    /// The number of keys at its end, if it was replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl LogRow {
    fn of(target: &Target, mesh: MeshId, entries: &[Entry], verifies: bool) -> Self {
        let mut row = Self { mesh: mesh.to_string(), spans: Vec::new(), keys: None, error: None };
        let backups = catalog::complete(entries, |other| other == mesh);
        let inspected = Store::open(target, mesh, &Cancellation::default()).and_then(|store| {
            row.spans = log::restorable_spans(&store, &backups)?;
            row.keys = verifies.then(|| log::verify(&store, &backups)).transpose()?;
            Ok(())
        });
        Self { error: inspected.err().map(|failure| failure.to_string()), ..row }
    }
}

impl std::fmt::Display for LogRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "log of mesh {}:", self.mesh)?;
        for (index, span) in self.spans.iter().enumerate() {
            if let Some(earlier) = self.spans[..index].last() {
                let what = if span.from_ms < earlier.to_ms { "clock reset" } else { "gap" };
                write!(f, "\n  {what:11} {} to {}", time(earlier.to_ms), time(span.from_ms))?;
            }
            write!(f, "\n  restorable  {} to {}", time(span.from_ms), time(span.to_ms))?;
        }
        match (&self.error, self.keys) {
            (Some(error), _) => write!(f, "\n  {}", escape_field(error)),
            (None, Some(keys)) => write!(f, "\n  verified    {keys} keys at its end"),
            (None, None) if self.spans.is_empty() => write!(f, " nothing can be restored from it yet"),
            (None, None) => Ok(()),
        }
    }
}

fn render(target: &Target, rows: &[Row]) -> String {
    if rows.is_empty() {
        return format!("no backups in {target}");
    }
    let titles: Vec<String> = "name state time keys size includes mesh".split(' ').map(str::to_owned).collect();
    let cells: Vec<Vec<String>> = std::iter::once(titles).chain(rows.iter().map(Row::cells)).collect();
    let error = |row: &Row| Some(format!("{}: {}", escape_field(&row.name), escape_field(row.error.as_deref()?)));
    let notes = rows.iter().filter_map(error).chain(rows.iter().filter_map(|row| row.held.clone()));
    std::iter::once(table(&cells)).chain(notes).collect::<Vec<_>>().join("\n")
}

fn verify(location: &Target) -> Result<(), Failure> {
    let (data, manifest) = source::open_backup(location)?;
    MeshState::decode(manifest.state.as_ref())?;
    let (line, mut sum) = (ProgressLine::new(data.ranges(), "verifying"), Sum::default());
    for range in 0..data.ranges() {
        let keyspace = data.read_cut(RangeId(range as u16), &manifest)?;
        extract::keys(&keyspace).for_each(|key| sum.add(&key));
        line.0.inc(1);
    }
    match sum == manifest.sum {
        true => Ok(()),
        false => Err(Failure::Input(format!("BackupDamaged: it has {sum}, but its manifest says {}", manifest.sum))),
    }
}
