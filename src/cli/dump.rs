//! `keyval dump`: prints the contents of a stopped node's data directory as text or JSON. As a last resort for recovery, it
//! also exports the keys in the node's archive.
//!
//! The journal is read from a copy and is not modified. The archive is opened in the same way as when the node starts.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use keyval_dictionary::log_entry;
use keyval_messages::election::{Entry, Payload};
use keyval_messages::node::{LogEntry, Proposal};
use keyval_messages::ownership::Member;
use keyval_os::output::{complain, say, table};
use keyval_storage::archive::{Archive, Embedded};
use keyval_storage::journal::{self, JournalContents};
use keyval_storage::ring::Rings;
use keyval_tools::backup::{ExportFormat, ExportOptions, ExportWriter};
use keyval_types::{Instant, RangeId};
use serde::Serialize;

use crate::actors::archive::directory::ARCHIVE_DIR;
use crate::actors::archive::reader;
use crate::actors::control::recovery::committed_dictionary;
use keyval_engine::intents;

/// The most characters of a log entry in the text output. An entry that moves many ranges lists all of them.
const MAX_ENTRY_CHARS: usize = 160;

/// Arguments of `keyval dump`.
#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// The data directory of a node (`node.data_dir`).
    directory: PathBuf,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Export the keys in the node's archive to a file (- for standard output), in the format of keyval ctl export.
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    keys: Option<PathBuf>,
}

/// The contents of a data directory. The field names are those of the JSON output.
#[derive(Debug, Serialize)]
struct Dump {
    node: String,
    incarnation: u64,
    mesh: Option<String>,
    /// With `vote` and `commit`, Raft's hard state: the latest term, the vote cast in it, and the known commit index.
    term: u64,
    vote: Option<String>,
    commit: u64,
    /// The dictionary's version after applying all committed entries.
    version: Option<u64>,
    roster: Vec<RosterEntry>,
    log: Vec<Record>,
    archive: Vec<ArchivedRange>,
}

#[derive(Debug, Serialize)]
struct RosterEntry {
    id: String,
    name: String,
    standing: String,
    incarnation: u64,
    peer: String,
}

#[derive(Debug, Serialize)]
struct Record {
    index: u64,
    term: u64,
    says: String,
}

#[derive(Debug, Serialize)]
struct ArchivedRange {
    range: u16,
    epoch: u64,
    generation: u64,
    applied: String,
    whole: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let result = match &arguments.keys {
        Some(file) => write_keys(arguments, file),
        None => read(arguments).map(|dump| match arguments.json {
            true => say(serde_json::to_string(&dump).expect("plain data always has an encoding")),
            false => say(dump.render()),
        }),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            complain(why);
            ExitCode::FAILURE
        }
    }
}

/// Exports each range as of its last write in the archive or the rings. Unreadable ranges are reported, and the others are still exported.
fn write_keys(arguments: &Arguments, file: &Path) -> Result<(), String> {
    let directory = arguments.directory.join(ARCHIVE_DIR);
    if !Embedded::exists_in(&directory) {
        return Err(format!("{} has no embedded archive", arguments.directory.display()));
    }
    let archive = Embedded::reopen(&directory).map_err(|error| error.to_string())?;
    let sharded = sharded_ranges(&arguments.directory)?;
    if !matches!(ExportOptions::default().format(file), Ok(ExportFormat::Lines)) {
        complain(format_args!("warning: {} will hold JSON Lines, the only format of --keys", file.display()));
    }
    let mut output = std::io::stdout().lock();
    let mut outlet = ExportWriter::open(file, false, &mut output).map_err(|error| error.to_string())?;
    let mut missing = 0;
    let rings = Rings::open(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let replay = reader::replay(&archive, &rings)?;
    let read = |range| {
        reader::Builder::default().build(range, Instant::default(), |each| reader::read(&archive, &replay, range, each))
    };
    let read_whole = |range| read(range).ok().and_then(|(copy, keyspace)| copy.whole.then_some(keyspace));
    let ranges: Vec<RangeId> = replay.copies.keys().copied().collect();
    let mut foreign = intents::ForeignShares::default();
    for range in ranges.iter().copied() {
        foreign.add(range, &read_whole(range).unwrap_or_default());
    }
    for range in ranges {
        match read(range) {
            Ok((copy, mut keyspace)) if copy.whole => {
                report_intents(range, intents::resolve((range, &mut keyspace), &foreign, read_whole));
                outlet.put(super::backup::database_of(range, sharded), &keyspace).map_err(|error| error.to_string())?
            }
            Ok(_) => missing += 1,
            Err(error) => {
                complain(error);
                missing += 1;
            }
        }
    }
    let sum = outlet.finish().map_err(|error| error.to_string())?;
    complain(format_args!("wrote {sum}"));
    if missing == 0 {
        Ok(())
    } else {
        Err(format!("{missing} ranges are damaged or incomplete, and were not exported"))
    }
}

fn report_intents(range: RangeId, intents::Resolution { applied, undecidable }: intents::Resolution) {
    if applied > 0 {
        complain(format_args!("range {range}: completed {applied} committed cross-range transactions"));
    }
    if undecidable > 0 {
        complain(format_args!(
            "range {range}: left out {undecidable} cross-range transactions, because this archive lacks their decisions"
        ));
    }
}

/// The number of sharded ranges. Only the journal distinguishes them from the ranges of pinned databases.
fn sharded_ranges(directory: &Path) -> Result<usize, String> {
    let contents = journal::inspect(directory).map_err(|error| error.to_string());
    let dictionary = contents.and_then(|contents| committed_dictionary(&contents.recovered));
    match dictionary.and_then(|dictionary| dictionary.ok_or_else(|| "the journal has no dictionary".into())) {
        Ok(dictionary) => Ok(dictionary.sharded_ranges()),
        Err(why) => Err(format!(
            "cannot tell to which databases the keys belong: {why}. If the journal is lost, copy {} from another node of the mesh",
            journal::FILE
        )),
    }
}

fn read(arguments: &Arguments) -> Result<Dump, String> {
    let JournalContents { identity, mesh, recovered } =
        journal::inspect(&arguments.directory).map_err(|error| error.to_string())?;
    let dictionary = committed_dictionary(&recovered)?;
    let roster = dictionary.iter().flat_map(|dictionary| dictionary.roster.values().map(RosterEntry::of)).collect();
    Ok(Dump {
        node: identity.node.to_string(),
        incarnation: identity.incarnation.0,
        mesh: mesh.map(|mesh| mesh.to_string()),
        term: recovered.hard.term.0,
        vote: recovered.hard.vote.map(|node| node.to_string()),
        commit: recovered.hard.commit,
        version: dictionary.as_ref().map(|dictionary| dictionary.version.0),
        roster,
        log: recovered.entries.iter().map(Record::of).collect(),
        // The vote and the log are worth printing even if the archive cannot be read.
        archive: archived(arguments).map_err(complain).unwrap_or_default(),
    })
}

/// The ranges in the node's embedded archive, if it has one.
fn archived(arguments: &Arguments) -> Result<Vec<ArchivedRange>, String> {
    let directory = arguments.directory.join(ARCHIVE_DIR);
    // A shared archive is in a database, not in the data directory.
    if !Embedded::exists_in(&directory) {
        return Ok(Vec::new());
    }
    let ranges =
        Embedded::reopen(&directory).and_then(|archive| archive.ranges()).map_err(|error| error.to_string())?;
    let copy = |(range, copy): (RangeId, keyval_messages::archive::ArchivedCopy)| ArchivedRange {
        range: range.0,
        epoch: copy.epoch.0,
        generation: copy.generation.0,
        applied: copy.applied.to_string(),
        whole: copy.whole,
    };
    Ok(ranges.into_iter().map(copy).collect())
}

impl RosterEntry {
    fn of(member: &Member) -> Self {
        Self {
            id: member.node.id.to_string(),
            name: member.node.name.clone(),
            standing: member.standing.to_string(),
            incarnation: member.node.incarnation.0,
            peer: member.node.addresses.peer.clone(),
        }
    }
}

impl Record {
    fn of(entry: &Entry) -> Self {
        let says = match &entry.payload {
            Payload::Empty => "empty entry (new term)".to_owned(),
            Payload::Seats(change) => format!("{change:?}"),
            Payload::Command(data) => match log_entry::decode(data) {
                Ok(LogEntry { proposal: Some(Proposal::Command(command)), .. }) => format!("{command:?}"),
                Ok(LogEntry { proposal: Some(proposal), .. }) => format!("{proposal:?}"),
                Ok(entry) => format!("{entry:?}"),
                Err(error) => format!("{} bytes: {error}", data.len()),
            },
        };
        Self { index: entry.index, term: entry.term.0, says }
    }
}

impl Dump {
    fn render(&self) -> String {
        let or_none = |text: &Option<String>| text.clone().unwrap_or("none".into());
        let node_line = format!("node    {}, incarnation {}", self.node, self.incarnation);
        let mesh = format!("mesh    {}, dictionary version {}", or_none(&self.mesh), self.version.unwrap_or_default());
        let vote =
            format!("vote    {} in term {}, log committed up to {}", or_none(&self.vote), self.term, self.commit);
        let roster = self.roster.iter().map(|RosterEntry { id, name, standing, incarnation, peer }| {
            vec![name.clone(), id.clone(), standing.clone(), incarnation.to_string(), peer.clone()]
        });
        let log = self.log.iter().map(|Record { index, term, says }| {
            vec![index.to_string(), term.to_string(), says.chars().take(MAX_ENTRY_CHARS).collect()]
        });
        let archive = self.archive.iter().map(|ArchivedRange { range, epoch, generation, applied, whole }| {
            vec![range.to_string(), epoch.to_string(), generation.to_string(), applied.clone(), whole.to_string()]
        });
        let parts = [
            [node_line, mesh, vote].join("\n"),
            listing(&["node", "id", "standing", "incarnation", "peer address"], roster),
            listing(&["record", "term", "content"], log),
            listing(&["range", "epoch", "generation", "last write", "complete"], archive),
        ];
        parts.join("\n\n")
    }
}

fn listing(names: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head = names.iter().map(|name| (*name).to_owned()).collect();
    table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
}
