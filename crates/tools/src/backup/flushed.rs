//! The keys that the nodes have kept of recent flushes: `keyval restore --flushed` and `keyval ctl flushed`.
//!
//! Every replica keeps its own, so each range is read from the node that has most of it. All are downloaded before the first
//! is written, because the nodes give flushed keys up when other keys need the memory.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::flushes::{FlushList, KeptFlush};
use keyval_messages::follow::{FollowPosition, FollowReply};
use keyval_messages::ownership::MemberState;
use keyval_messages::status::Nodes;
use keyval_os::output::{complain, escape_field, say_to, table};
use keyval_types::{Database, RangeId, Stamp};
use keyval_wire::codec;
use serde_json::json;

use super::connection::Connection;
use super::folder::Data;
use super::ranges::database_of;
use super::reading::unnamed_data;
use super::{Failure, ProgressLine, describe_mesh, json, time};

/// A node, and the flushes that it remembers.
struct Keeper {
    name: String,
    connection: Connection,
    flushes: Vec<KeptFlush>,
    /// See [`FlushList::complete_since_ms`].
    complete_since_ms: Vec<Option<u64>>,
}

/// Asks every node. The second result names those that cannot tell.
fn keepers(connection: &mut Connection) -> Result<(Vec<Keeper>, Vec<String>), Failure> {
    let roster: Nodes = json(connection, "NODES")?;
    let own = json::<keyval_messages::status::Status>(connection, "STATUS")?.me.id;
    let mut keepers = Vec::new();
    let mut missing = Vec::new();
    for node in roster.nodes {
        // The announced address of the given node may not be reachable from here.
        let address = if node.id == own { connection.address() } else { &node.client };
        let mut connection = Connection::new(address, connection.connect_options().password.as_deref());
        match connection.call(&["MESH", "FLUSHED", "LIST"]) {
            Ok(Reply::Bulk(text)) => {
                let FlushList { flushes, mut complete_since_ms } =
                    serde_json::from_slice(&text).map_err(|error| Failure::BadReply(error.to_string()))?;
                // A node that is cut off from the others does not know that it was removed from its chains.
                if node.state == MemberState::Suspect.to_string() {
                    complete_since_ms.fill(None);
                }
                keepers.push(Keeper { name: node.name, connection, flushes, complete_since_ms });
            }
            Ok(other) => return Err(Failure::BadReply(format!("{other:?}"))),
            Err(error) if node.id == own => return Err(error.into()),
            Err(error) => missing.push(format!("{} was not asked: {error}", node.name)),
        }
    }
    Ok((keepers, missing))
}

impl Keeper {
    /// Whether this node would remember a flush of the range at that time, had it deleted keys.
    fn would_remember(&self, range: RangeId, wall_ms: u64) -> bool {
        let since_ms = self.complete_since_ms.get(usize::from(range.0)).copied().flatten();
        since_ms.is_some_and(|since_ms| since_ms < wall_ms)
    }

    /// The newest is first.
    fn kept_of(&self, range: RangeId) -> Vec<KeptFlush> {
        let is_wanted = |it: &KeptFlush| it.flush.range == range && it.flush.is_kept && it.flush.keys > 0;
        let mut kept: Vec<KeptFlush> = self.flushes.iter().copied().filter(is_wanted).collect();
        kept.sort_by_key(|it| Reverse((it.flush.wall_ms, it.flush.id)));
        kept
    }

    fn download(&mut self, KeptFlush { worker, flush }: KeptFlush, data: &mut Data) -> Result<bool, Failure> {
        let command = format!("MESH FLUSHED READ {worker} {} {}", flush.range, flush.id);
        let command: Vec<Bytes> = command.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let mut position = Vec::new();
        loop {
            let Ok(Reply::Bulk(page)) = self.connection.call(&[&command[..], &position[..]].concat()) else {
                return Ok(false);
            };
            let page: FollowReply = codec::decode(&page).map_err(|error| Failure::BadReply(error.to_string()))?;
            data.add(flush.range, &page)?;
            let Some(after) = page.place.after else { return Ok(true) };
            position = vec![Bytes::from(if page.place.in_elements { "ELEMENT" } else { "KEY" }), after];
        }
    }
}

/// The downloaded keys.
pub struct Flushed {
    /// The first has the newest flush of each range, the second the one before, and so on.
    pub layers: Vec<Data>,
    pub newest_ms: u64,
    pub warnings: Vec<String>,
    /// What is known to be missing.
    pub shortfall: Option<String>,
}

impl Flushed {
    /// Downloads what was flushed since a time, from the databases that are wanted.
    pub fn fetch(
        connection: &mut Connection,
        since_ms: u64,
        is_wanted: impl Fn(Database) -> bool,
    ) -> Result<Self, Failure> {
        let (mesh, ranges) = describe_mesh(connection)?;
        let (mut keepers, warnings) = keepers(connection)?;
        for keeper in &mut keepers {
            keeper
                .flushes
                .retain(|it| it.flush.wall_ms >= since_ms && is_wanted(database_of(it.flush.range, ranges.sharded)));
        }
        let all = || keepers.iter().flat_map(|keeper| &keeper.flushes);
        let Some(newest_ms) = all().map(|it| it.flush.wall_ms).max() else {
            let why =
                "no node remembers such a flush: it is older than recovery.keep_flushed, or they have restarted since";
            return Err(Failure::Input([why.to_owned()].into_iter().chain(warnings).collect::<Vec<_>>().join("; ")));
        };
        let flushed_ranges: BTreeSet<RangeId> = all().map(|it| it.flush.range).collect();
        let line = ProgressLine::new(flushed_ranges.len(), "fetching");
        let mut layers: Vec<Data> = Vec::new();
        let mut lost_keys = 0;
        for range in flushed_ranges.iter().copied() {
            let deleted = |keeper: &Keeper| {
                keeper.flushes.iter().filter(|it| it.flush.range == range).map(|it| it.flush.keys).sum::<usize>()
            };
            let mut missing = keepers.iter().map(deleted).max().unwrap_or(0);
            keepers.sort_by_cached_key(|keeper| {
                Reverse(keeper.kept_of(range).iter().map(|it| it.flush.keys).sum::<usize>())
            });
            for keeper in &mut keepers {
                let kept = keeper.kept_of(range);
                while layers.len() < kept.len() {
                    layers.push(unnamed_data(mesh, ranges)?);
                }
                let mut is_whole = true;
                for (flush, layer) in kept.iter().zip(&mut layers) {
                    layer.include(usize::from(range.0) + 1);
                    is_whole = is_whole && keeper.download(*flush, layer)?;
                }
                if is_whole {
                    missing -= kept.iter().map(|it| it.flush.keys).sum::<usize>();
                    break;
                }
                // A part of a range may lack elements of its collections.
                let place = FollowPosition { applied: Stamp::default(), after: None, in_elements: false };
                for layer in &mut layers[..kept.len()] {
                    layer.add(
                        range,
                        &FollowReply { anew: true, changes: Vec::new(), place: place.clone(), behind: 0 },
                    )?;
                }
            }
            lost_keys += missing;
            line.0.inc(1);
        }
        let forgotten = forgotten_ranges(&keepers, &flushed_ranges).map(|range| database_of(range, ranges.sharded));
        let forgotten: Vec<usize> = forgotten.filter(|database| is_wanted(*database)).map(Database::number).collect();
        let databases: Vec<String> = BTreeSet::from_iter(&forgotten).iter().map(ToString::to_string).collect();
        let lacks = [
            (
                lost_keys,
                format!("{lost_keys} flushed keys were given up, for lack of memory or because of later flushes"),
            ),
            (
                forgotten.len(),
                format!(
                    "no node that was asked can tell what was flushed from {} of the ranges of database {}",
                    forgotten.len(),
                    databases.join(", ")
                ),
            ),
        ];
        let lacks: Vec<String> = lacks.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text).collect();
        Ok(Self { layers, newest_ms, warnings, shortfall: (!lacks.is_empty()).then(|| lacks.join(", and ")) })
    }
}

/// The ranges that may have lost keys in a flush, although no node remembers it. A range lost none
/// if a replica that would remember its flush has no record of one.
fn forgotten_ranges(keepers: &[Keeper], flushed_ranges: &BTreeSet<RangeId>) -> impl Iterator<Item = RangeId> {
    let first_ms = keepers.iter().flat_map(|keeper| &keeper.flushes).map(|kept| kept.flush.wall_ms).min().unwrap_or(0);
    let count = keepers.iter().map(|keeper| keeper.complete_since_ms.len()).max().unwrap_or(0);
    let lost_none = move |range: RangeId| keepers.iter().any(|keeper| keeper.would_remember(range, first_ms));
    (0..).map(RangeId).take(count).filter(move |range| !flushed_ranges.contains(range) && !lost_none(*range))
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
    let (mut keepers, missing) = keepers(&mut connection)?;
    let mut rows = vec![["node", "database", "last flush", "deleted keys", "kept"].map(String::from).to_vec()];
    let mut entries = Vec::new();
    for keeper in &mut keepers {
        if erases {
            keeper.connection.call(&["MESH", "FLUSHED", "ERASE"])?;
        }
        let mut by_database: BTreeMap<usize, Vec<KeptFlush>> = BTreeMap::new();
        for kept in keeper.flushes.iter().filter(|it| it.flush.keys > 0) {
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
        (true, _) => say_to(output, json!({ "flushed": entries, "missing": missing })),
        (false, true) => say_to(output, "no node keeps flushed keys"),
        (false, false) => say_to(output, table(&rows)),
    }
    Ok(missing.is_empty())
}
