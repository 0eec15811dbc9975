//! The keys that the nodes have kept of recent flushes: `keyval restore --flushed` and `keyval ctl flushed`.
//!
//! Every replica keeps its own (`keepers`), and their records together tell which flushes there have
//! been (`history`). All are downloaded before the first key is written, because the nodes give
//! flushed keys up when other keys need the memory (`displacement`). `listing` tells the commands apart.

pub(super) mod displacement;
mod history;
pub(super) mod keepers;
pub(super) mod listing;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use keyval_messages::flushes::{FlushList, FlushedIndex, KeptFlush};
use keyval_messages::follow::{FollowPosition, FollowReply};
use keyval_os::output::{complain, escape_field, say_to, table};
use keyval_types::{Database, RangeId, Stamp};
use serde_json::json;

use self::history::{History, RangeFlush};
use self::keepers::Keeper;
use self::listing::ListedFlush;
use super::connection::Connection;
use super::folder::{Data, FolderError};
use super::libraries::Libraries;
use super::ranges::database_of;
use super::reading::unnamed_data;
use super::restore::marks::{self, Origin};
use super::scalars::Blob;
use super::state::MeshState;
use super::{Failure, ProgressLine, describe_mesh, moment, time};
use crate::transfer::indexes::IndexDefinition;

/// How long before its keys a flush may have dropped the search indexes.
const INDEX_LEAD_MS: u64 = 2_000;

/// Which flushes are undone. The default is all.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct FlushChoice {
    /// With --flushed, undo only the last command that has deleted keys of the chosen databases.
    #[arg(long, conflicts_with = "target")]
    newest: bool,
    /// With --flushed, leave out the flushes from before this time.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true, conflicts_with = "target")]
    since: Option<u64>,
}

/// The downloaded keys of one flush of one range.
#[derive(Clone, Debug)]
pub struct Piece {
    pub layer: usize,
    pub range: RangeId,
    /// One for each node that keeps the keys.
    pub origins: Vec<Origin>,
    keys: usize,
    /// The memory that they take on a node.
    bytes: usize,
}

/// The downloaded keys.
pub struct Flushed {
    /// The first has the newest flush of each range, the second the one before, and so on.
    pub layers: Vec<Data>,
    /// The newest first.
    pub pieces: Vec<Piece>,
    pub newest_ms: u64,
    pub warnings: Vec<String>,
    /// What is known to be missing.
    pub shortfall: Option<String>,
    indexes: Vec<IndexDefinition>,
    /// All flushes, chosen or not.
    pub listed: Vec<ListedFlush>,
    pub keepers: Vec<Keeper>,
    /// How many keys the nodes keep, wanted or not.
    kept_keys: usize,
}

impl Flushed {
    /// Downloads the chosen flushes of the databases that are wanted.
    pub fn fetch(
        connection: &mut Connection,
        choice: FlushChoice,
        is_wanted: impl Fn(Database) -> bool,
    ) -> Result<Self, Failure> {
        let (mesh, ranges) = describe_mesh(connection)?;
        Self::download(connection, ranges.sharded, choice, &is_wanted, &|_| unnamed_data(mesh, ranges))
    }

    /// Writes all that the nodes keep into `folder`, as one backup for each layer. Returns their paths.
    fn save(connection: &mut Connection, folder: &Path) -> Result<Vec<PathBuf>, Failure> {
        let (mesh, ranges) = describe_mesh(connection)?;
        let path_of = |layer: usize| folder.join((layer + 1).to_string());
        let begin = |layer| Data::begin(&path_of(layer), mesh, ranges.sharded);
        let mut flushed = Self::download(connection, ranges.sharded, FlushChoice::default(), &|_| true, &begin)?;
        let state = flushed.state();
        for (layer, data) in flushed.layers.iter_mut().enumerate() {
            let pieces = flushed.pieces.iter().filter(|piece| piece.layer == layer);
            let downloaded: BTreeSet<RangeId> = pieces.map(|piece| piece.range).collect();
            // A backup has a record of every range. This one also supersedes a download that broke off.
            let place = FollowPosition { applied: Stamp::default(), after: None, in_elements: false };
            let empty = FollowReply { anew: true, changes: Vec::new(), place, behind: 0 };
            for range in (0..data.ranges() as u16).map(RangeId).filter(|range| !downloaded.contains(range)) {
                data.add(range, &empty)?;
            }
            data.finish(&path_of(layer), flushed.newest_ms, Libraries::default(), Some(state.encode()))?;
        }
        Ok((0..flushed.layers.len()).map(path_of).collect())
    }

    fn download(
        connection: &mut Connection,
        sharded_ranges: usize,
        choice: FlushChoice,
        is_wanted: &dyn Fn(Database) -> bool,
        begin_layer: &dyn Fn(usize) -> Result<Data, FolderError>,
    ) -> Result<Self, Failure> {
        let (mut keepers, warnings) = keepers::ask_all(connection)?;
        let mut history = history_of(&mut keepers, sharded_ranges);
        let lists: Vec<&FlushList> = keepers.iter().map(|keeper| &keeper.list).collect();
        let kept_keys = history.flushes.iter().filter(|it| it.kept().next().is_some()).map(|it| it.keys).sum();
        let (listed, since_ms) = history.select(choice, is_wanted);
        let indexes = newest_indexes(&lists, since_ms, is_wanted);
        let unexpired_ms = history.flushes.iter().filter(|flush| !flush.has_expired).map(|flush| flush.wall_ms).max();
        let Some(newest_ms) = unexpired_ms.or(indexes.iter().map(|index| index.wall_ms).max()) else {
            let why = "no node remembers such a flush: it is older than recovery.keep_flushed, was erased, or they \
                       have restarted since";
            return Err(Failure::Input([why.to_owned()].into_iter().chain(warnings).collect::<Vec<_>>().join("; ")));
        };
        let indexes = indexes.into_iter().map(definition_of).collect();
        let mut flushed = Self {
            layers: Vec::new(),
            pieces: Vec::new(),
            newest_ms,
            warnings,
            shortfall: None,
            indexes,
            listed,
            keepers,
            kept_keys,
        };
        let line = ProgressLine::new(history.flushes.len(), "fetching");
        let mut used_layers: BTreeMap<RangeId, usize> = BTreeMap::new();
        let mut lost = Vec::new();
        for flush in &history.flushes {
            let layer = used_layers.entry(flush.range).or_default();
            if *layer == flushed.layers.len() && flush.kept().next().is_some() {
                flushed.layers.push(begin_layer(*layer)?);
            }
            if flushed.download_piece(flush, *layer)? {
                *layer += 1;
            } else {
                if flush.kept().next().is_some() {
                    flushed.kept_keys -= flush.keys;
                }
                lost.push(flush);
            }
            line.0.inc(1);
        }
        flushed.shortfall = history.shortfall(&lost, is_wanted);
        Ok(flushed)
    }

    /// Tries each node that keeps the keys of the flush. Returns whether one has sent them all.
    fn download_piece(&mut self, flush: &RangeFlush, layer: usize) -> Result<bool, Failure> {
        for (keeper, kept) in flush.kept() {
            let data = &mut self.layers[layer];
            data.include(usize::from(flush.range.0) + 1);
            if self.keepers[keeper].download(kept, data)? {
                let origin = |(keeper, KeptFlush { worker, flush }): (usize, KeptFlush)| {
                    Origin::new(keeper, marks::digest(&[worker as u64, flush.id, flush.wall_ms]))
                };
                self.pieces.push(Piece {
                    layer,
                    range: flush.range,
                    origins: flush.kept().map(origin).collect(),
                    keys: flush.keys,
                    bytes: kept.flush.bytes,
                });
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The search indexes that the flushes have dropped.
    pub fn state(&self) -> MeshState {
        MeshState { indexes: self.indexes.clone(), ..MeshState::default() }
    }
}

fn history_of(keepers: &mut [Keeper], sharded_ranges: usize) -> History {
    let commands = keepers.iter_mut().flat_map(Keeper::commands).collect();
    let lists: Vec<&FlushList> = keepers.iter().map(|keeper| &keeper.list).collect();
    let mut history = History::new(&lists, sharded_ranges);
    let commands = listing::all_commands(commands, &history.events);
    listing::assign_numbers(&mut history.flushes, &commands, sharded_ranges);
    history
}

/// The last definition of each name, the newest first.
fn newest_indexes<'a>(
    lists: &[&'a FlushList],
    since_ms: u64,
    is_wanted: &dyn Fn(Database) -> bool,
) -> Vec<&'a FlushedIndex> {
    let mut indexes: Vec<&FlushedIndex> = lists.iter().copied().flat_map(|list| &list.indexes).collect();
    indexes.retain(|index| index.wall_ms + INDEX_LEAD_MS >= since_ms);
    indexes.retain(|index| Database::new(index.database as i64).is_some_and(is_wanted));
    indexes.sort_by_key(|index| Reverse(index.wall_ms));
    let mut names = BTreeSet::new();
    indexes.retain(|index| names.insert((index.database, index.arguments.first().cloned())));
    indexes
}

fn definition_of(index: &FlushedIndex) -> IndexDefinition {
    IndexDefinition {
        db: index.database,
        arguments: index.arguments.iter().cloned().map(Blob).collect(),
        aliases: index.aliases.iter().cloned().map(Blob).collect(),
    }
}

/// `keyval ctl flushed`. Returns whether every node has answered.
pub fn list(
    at: &str,
    password: Option<&str>,
    erases: bool,
    as_json: bool,
    output: &mut dyn Write,
) -> Result<bool, Failure> {
    let mut connection = Connection::new(at, password);
    let (_, ranges) = describe_mesh(&mut connection)?;
    let (mut keepers, missing) = keepers::ask_all(&mut connection)?;
    let mut flushes = listing::list(&history_of(&mut keepers, ranges.sharded).flushes, |_| false, ranges.sharded);
    flushes.retain(|flush| flush.kept > 0 && !erases);
    let mut rows = vec![["node", "database", "last flush", "deleted keys", "kept"].map(String::from).to_vec()];
    let mut entries = Vec::new();
    for keeper in &mut keepers {
        if erases {
            keeper.connection.call(&["MESH", "FLUSHED", "ERASE"])?;
        }
        let mut by_database: BTreeMap<usize, Vec<KeptFlush>> = BTreeMap::new();
        for kept in keeper.list.flushes.iter().filter(|it| it.flush.keys > 0) {
            by_database.entry(database_of(kept.flush.range, ranges.sharded).number()).or_default().push(*kept);
        }
        for (database, flushes) in by_database {
            let last_ms = flushes.iter().map(|it| it.flush.wall_ms).max().unwrap_or(0);
            let deleted: usize = flushes.iter().map(|it| it.flush.keys).sum();
            let kept: usize = flushes.iter().filter(|it| it.flush.is_kept && !erases).map(|it| it.flush.keys).sum();
            let figures = [database.to_string(), time(last_ms).to_string(), deleted.to_string(), kept.to_string()];
            rows.push([escape_field(&keeper.name).into_owned()].into_iter().chain(figures).collect());
            entries.push(json!({ "node": keeper.name, "database": database, "last_ms": last_ms, "deleted": deleted, "kept": kept }));
        }
    }
    missing.iter().for_each(complain);
    match (as_json, entries.is_empty()) {
        (true, _) => say_to(output, json!({ "flushes": flushes, "flushed": entries, "missing": missing })),
        (false, true) => say_to(output, "no node keeps flushed keys"),
        (false, false) if flushes.is_empty() => say_to(output, table(&rows)),
        (false, false) => say_to(output, format_args!("{}\n\n{}", listing::table(&flushes), table(&rows))),
    }
    Ok(missing.is_empty())
}
