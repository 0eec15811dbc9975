//! What earlier runs have restored from the same source.
//!
//! Clients consume and delete restored data, so the mesh's keys cannot tell a second run that it
//! would bring finished work back. A run therefore leaves marks on the nodes, which keep them as
//! opaque numbers (`MESH FLUSHED MARK`).
//!
//! Every run divides a range's keys into the same parts. It marks a part as begun before it writes
//! any of its keys. Afterwards it marks which keys are restored, and the part as ended.
//!
//! - A part that was begun more often than ended has had an interrupted run. Any of its keys that
//!   is not marked as restored may have been written or not.
//! - A part lists either the restored keys or the exceptions, whichever are fewer. So the usual
//!   restore takes three marks for a thousand keys.
//! - Two runs that ask for the same time may read different sources, as when a backup has been
//!   deleted meanwhile. If a range has the same contents in both, the earlier marks apply.
//!   Otherwise its keys may have been written or not.

use std::collections::{BTreeMap, HashMap, HashSet};

use keyval_client::ClientError;
use keyval_engine::keyspace::{Entry, Keyspace};
use keyval_messages::client::Reply;
use keyval_messages::flushes::MARK_BYTES;
use keyval_types::{Database, RangeId};
use twox_hash::XxHash3_64;

use crate::backup::database_of;
use crate::backup::flushed::keepers::Keeper;

/// The average number of keys in a part.
const PART_KEYS: usize = 1_024;

/// The most marks in one command.
const MAX_SENT_MARKS: usize = 100_000;

/// What earlier runs have done with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Earlier {
    Nothing,
    Restored,
    /// The mesh's value has got the old members that it lacked, but some old values are nowhere yet.
    PartlyMerged,
    Unknown,
}

/// What a mark says. Its subject is a part's number, the digest of a key's name, or zero.
#[derive(Clone, Copy)]
enum Kind {
    PartBegun,
    PartEnded,
    /// All keys of the part are restored, but for the exceptions.
    PartRestored,
    KeyExcepted,
    KeyRestored,
    KeyPartlyMerged,
    /// The mesh has lost keys during a run, so a restored one may be missing through no client's doing.
    RangeLost,
    /// A run that was asked for a time has begun to write the range.
    RangeBegun,
}

/// Identifies a range of a source to one node.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The position of the node among the keepers.
    pub keeper: usize,
    pub id: u64,
    /// Identifies the range at the time that was asked for, whatever its contents.
    request: Option<u64>,
}

impl Origin {
    pub fn new(keeper: usize, id: u64) -> Self {
        Self { keeper, id, request: None }
    }

    fn mark(self, kind: Kind, subject: u64) -> u64 {
        digest(&[self.id, kind as u64, subject])
    }
}

pub fn digest(numbers: &[u64]) -> u64 {
    numbers.iter().fold(0, |seed, number| XxHash3_64::oneshot_with_seed(seed, &number.to_le_bytes()))
}

/// Divides the keys of a range into its parts.
pub fn divide(keyspace: &Keyspace) -> Vec<Vec<Entry<'_>>> {
    let mut parts = vec![Vec::new(); keyspace.len().div_ceil(PART_KEYS).max(1)];
    let count = parts.len() as u64;
    for entry in keyspace.keys() {
        parts[(XxHash3_64::oneshot(entry.key()) % count) as usize].push(entry);
    }
    parts
}

struct Node {
    keeper: Keeper,
    /// How often the node has got each mark. None if it should know, but has not told.
    earlier: Option<HashMap<u64, u32>>,
    takes_marks: bool,
    unsent: Vec<u8>,
}

impl Node {
    fn count(&self, origin: Origin, kind: Kind, subject: u64) -> u32 {
        match &self.earlier {
            Some(earlier) if !earlier.is_empty() => earlier.get(&origin.mark(kind, subject)).copied().unwrap_or(0),
            _ => 0,
        }
    }

    fn has(&self, origin: Origin, kind: Kind, subject: u64) -> bool {
        self.count(origin, kind, subject) > 0
    }

    fn has_restored(&self, origin: Origin, part: u64, name: u64) -> bool {
        self.has(origin, Kind::KeyRestored, name)
            || self.has(origin, Kind::PartRestored, part) && !self.has(origin, Kind::KeyExcepted, name)
    }

    /// Whether a run that was asked for the same time has found other contents in the range.
    fn has_begun_other_contents(&self, origin: Origin) -> bool {
        let Some(request) = origin.request else { return false };
        self.count(Origin::new(origin.keeper, request), Kind::RangeBegun, 0) > self.count(origin, Kind::RangeBegun, 0)
    }

    fn add(&mut self, origin: Origin, kind: Kind, subject: u64) {
        self.unsent.extend(origin.mark(kind, subject).to_le_bytes());
    }
}

/// A part that this run is working on. Names are digests.
struct Part {
    origins: Vec<Origin>,
    number: u64,
    /// The keys that are not known to be restored.
    open: HashSet<u64>,
    restored: Vec<u64>,
    partly_merged: Vec<u64>,
    /// Whether any key is to be written.
    is_needed: bool,
    is_begun: bool,
}

/// A key in one of the parts that have not ended.
#[derive(Clone, Copy)]
pub struct Ticket {
    part: usize,
    name: u64,
}

pub struct Marks {
    nodes: Vec<Node>,
    /// For each database that has been flushed, a digest of the nodes' records of that.
    flushes: BTreeMap<Database, u64>,
    /// By the order in which they were opened.
    parts: BTreeMap<usize, Part>,
    last_part: usize,
    /// The origins of all parts that were begun, by keeper and id.
    begun: HashSet<(usize, u64)>,
    pub warnings: Vec<String>,
}

impl Marks {
    /// Fetches the marks of earlier runs. A dry run leaves none.
    pub fn fetch(keepers: Vec<Keeper>, sharded_ranges: usize, is_dry_run: bool) -> Self {
        let mut flushes: BTreeMap<Database, u64> = BTreeMap::new();
        for record in keepers.iter().flat_map(|keeper| keeper.list.flushes.iter().chain(&keeper.list.expired)) {
            let sum = flushes.entry(database_of(record.flush.range, sharded_ranges)).or_default();
            *sum = sum.wrapping_add(digest(&[record.flush.id, record.flush.wall_ms]));
        }
        let mut warnings = Vec::new();
        let mut nodes = Vec::new();
        for mut keeper in keepers {
            let reply = keeper.connection.call(&["MESH", "FLUSHED", "MARKS"]);
            if let Err(error) = &reply {
                warnings.push(format!("{} cannot tell what an earlier run has restored: {error}", keeper.name));
            }
            let takes_marks = reply.is_ok() && !is_dry_run;
            let earlier = match reply {
                Ok(reply) => Some(decode(reply)),
                // A node of release 0.4.0 has never taken a mark.
                Err(ClientError::Refused(_)) => Some(HashMap::new()),
                Err(_) => None,
            };
            nodes.push(Node { keeper, earlier, takes_marks, unsent: Vec::new() });
        }
        Self { nodes, flushes, parts: BTreeMap::new(), last_part: 0, begun: HashSet::new(), warnings }
    }

    /// Identifies a range in a backup, a cut or an archive, by the time of its data and by the time
    /// that was asked for. A flush of its database makes the work of earlier runs void, and so
    /// changes the ids.
    pub fn origins_of_snapshot(
        &self,
        data_ms: u64,
        wanted_ms: Option<u64>,
        database: Database,
        range: RangeId,
        keyspace: &Keyspace,
    ) -> Vec<Origin> {
        let flushes = self.flushes.get(&database).copied().unwrap_or(0);
        let keepers = 0..self.nodes.len();
        let id = digest(&[data_ms, range.0.into(), keyspace.len() as u64, flushes]);
        let mut origins: Vec<Origin> = keepers.clone().map(|keeper| Origin::new(keeper, id)).collect();
        if let Some(wanted_ms) = wanted_ms {
            let request = digest(&[wanted_ms, range.0.into(), flushes]);
            let id = digest(&[request, keyspace.digest()]);
            origins.extend(keepers.map(|keeper| Origin { keeper, id, request: Some(request) }));
        }
        origins
    }

    /// Makes this the part of the following keys.
    pub fn open_part(&mut self, origins: &[Origin], number: usize, entries: &[Entry<'_>]) {
        if self.parts.get(&self.last_part).is_some_and(|part| !part.is_needed) {
            self.parts.remove(&self.last_part);
        }
        self.last_part += 1;
        let part = Part {
            origins: origins.to_vec(),
            number: number as u64,
            open: entries.iter().map(|entry| XxHash3_64::oneshot(entry.key())).collect(),
            restored: Vec::new(),
            partly_merged: Vec::new(),
            is_needed: false,
            is_begun: false,
        };
        self.parts.insert(self.last_part, part);
    }

    pub fn ticket(&self, name: &[u8]) -> Ticket {
        Ticket { part: self.last_part, name: XxHash3_64::oneshot(name) }
    }

    fn part(&mut self, ticket: Ticket) -> &mut Part {
        self.parts.get_mut(&ticket.part).expect("a part ends after its last key")
    }

    pub fn earlier(&self, ticket: Ticket) -> Earlier {
        let part = &self.parts[&ticket.part];
        let any =
            |test: &dyn Fn(&Node, Origin) -> bool| part.origins.iter().any(|it| test(&self.nodes[it.keeper], *it));
        let is_interrupted = |node: &Node, origin| {
            node.count(origin, Kind::PartBegun, part.number) > node.count(origin, Kind::PartEnded, part.number)
        };
        let known = if any(&|node, origin| node.has_restored(origin, part.number, ticket.name)) {
            Earlier::Restored
        } else if any(&|node, origin| node.has(origin, Kind::KeyPartlyMerged, ticket.name)) {
            Earlier::PartlyMerged
        } else {
            let is_untold = !part.origins.is_empty() && !any(&|node, _| node.earlier.is_some());
            let is_in_doubt = is_untold || any(&is_interrupted) || any(&Node::has_begun_other_contents);
            return if is_in_doubt { Earlier::Unknown } else { Earlier::Nothing };
        };
        if any(&|node, origin| node.has(origin, Kind::RangeLost, 0)) { Earlier::Unknown } else { known }
    }

    /// Notes that the key will be written after the next [`Self::begin`].
    pub fn announce(&mut self, ticket: Ticket) {
        self.part(ticket).is_needed = true;
    }

    pub fn add_restored(&mut self, ticket: Ticket) {
        let part = self.part(ticket);
        part.open.remove(&ticket.name);
        part.restored.push(ticket.name);
    }

    pub fn add_partly_merged(&mut self, ticket: Ticket) {
        self.part(ticket).partly_merged.push(ticket.name);
    }

    /// Marks the parts of the announced keys as begun.
    pub fn begin(&mut self) {
        for part in self.parts.values_mut().filter(|part| part.is_needed && !part.is_begun) {
            part.is_begun = true;
            for origin in &part.origins {
                let node = &mut self.nodes[origin.keeper];
                let is_first_part = self.begun.insert((origin.keeper, origin.id));
                if is_first_part && let Some(request) = origin.request {
                    node.add(Origin::new(origin.keeper, request), Kind::RangeBegun, 0);
                    node.add(*origin, Kind::RangeBegun, 0);
                }
                node.add(*origin, Kind::PartBegun, part.number);
            }
        }
        self.send();
    }

    /// Ends the parts, whose announced keys must have their outcomes. The last stays open if it has more keys.
    pub fn end(&mut self, has_more_keys: bool) {
        let open = self.parts.split_off(&(self.last_part + usize::from(!has_more_keys)));
        for part in std::mem::replace(&mut self.parts, open).values().filter(|part| part.is_begun) {
            part.origins.iter().for_each(|origin| end_part(part, *origin, &mut self.nodes[origin.keeper]));
        }
        self.send();
    }

    /// Withdraws the claim that the keys of this run and earlier ones have reached the clients.
    pub fn add_loss(&mut self) {
        for (keeper, id) in std::mem::take(&mut self.begun) {
            self.nodes[keeper].add(Origin::new(keeper, id), Kind::RangeLost, 0);
        }
        self.send();
    }

    fn send(&mut self) {
        for node in &mut self.nodes {
            for marks in std::mem::take(&mut node.unsent).chunks(MAX_SENT_MARKS * MARK_BYTES) {
                if node.takes_marks
                    && let Err(error) = node.keeper.connection.call(&[&b"MESH"[..], b"FLUSHED", b"MARK", marks])
                {
                    let name = &node.keeper.name;
                    self.warnings
                        .push(format!("a second run may write keys again, because {name} took no note: {error}"));
                    node.takes_marks = false;
                }
            }
        }
    }
}

/// The order matters, because the node may get only the first of these marks.
fn end_part(part: &Part, origin: Origin, node: &mut Node) {
    let lists_exceptions = part.open.len() < part.restored.len() && !node.has(origin, Kind::PartRestored, part.number);
    if lists_exceptions {
        part.open.iter().for_each(|name| node.add(origin, Kind::KeyExcepted, *name));
        node.add(origin, Kind::PartRestored, part.number);
    }
    for name in part.restored.iter().copied() {
        let is_covered = lists_exceptions && !node.has(origin, Kind::KeyExcepted, name);
        if !is_covered && !node.has_restored(origin, part.number, name) {
            node.add(origin, Kind::KeyRestored, name);
        }
    }
    for name in part.partly_merged.iter().filter(|name| part.open.contains(name)) {
        node.add(origin, Kind::KeyPartlyMerged, *name);
    }
    node.add(origin, Kind::PartEnded, part.number);
}

/// Counts the marks in a reply to `MESH FLUSHED MARKS`.
fn decode(reply: Reply) -> HashMap<u64, u32> {
    let mut counts = HashMap::new();
    let Reply::Array(batches) = reply else { return counts };
    for batch in batches {
        if let Reply::Array(fields) = batch
            && let [_, Reply::Bulk(packed)] = &fields[..]
        {
            for mark in packed.as_chunks::<MARK_BYTES>().0 {
                *counts.entry(u64::from_le_bytes(*mark)).or_default() += 1;
            }
        }
    }
    counts
}
