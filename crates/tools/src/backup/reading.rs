//! Reads a mesh range by range, for an export.
//!
//! In a mesh that can have key groups, a key may move between two ranges at any time. Ranges that were read one after the other could
//! then both have it, or neither. So such a mesh is first copied to a temporary file as of one cut, like a backup (`copying`).
//!
//! A user who may not pause writes gets no cut. The ranges are then read one after the other while no
//! key moves, and the export fails if one may have moved after all.

use std::thread;
use std::time::{Duration, Instant};

use keyval_client::ClientError;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::status::Status;
use keyval_messages::status::{KeyLayout, Map};
use keyval_os::output::complain;
use keyval_types::{Database, MeshId, RangeId};

use super::connection::{Connection, is_denied};
use super::copying::Copier;
use super::folder::{Data, FolderError};
use super::ranges::{Ranges, database_of};
use super::{Failure, ProgressLine, describe_mesh, json, temporary_folder};
use keyval_engine::intents;
use keyval_messages::follow::{FollowReply, follow_command};

/// How long an export waits for a range's pending cross-range transactions to finish, and the pause between its checks.
const INTENT_TIMEOUT: Duration = Duration::from_secs(60);
const INTENT_POLL: Duration = Duration::from_millis(2);

/// How long an export without a cut waits for a move of keys to end, and the pause between its checks.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
const MOVE_POLL: Duration = Duration::from_millis(100);

const GRANT_ADVICE: &str = "allow the user +mesh|pause +mesh|resume +mesh|stamps";

/// The ranges of a mesh, which together have each key once.
pub struct MeshReader {
    ranges: Ranges,
    origin: Origin,
}

/// Where the ranges are read from.
enum Origin {
    /// A copy as of one instant.
    Cut(Data),
    /// The mesh, which must keep this layout.
    SettledMesh(KeyLayout),
}

impl MeshReader {
    /// Looks up the ranges, and copies them if the user may take a cut.
    pub fn open(connection: &mut Connection) -> Result<Self, Failure> {
        let (mesh, ranges) = describe_mesh(connection)?;
        if let Some(denial) = denial_of_cut(connection) {
            return Self::open_without_cut(connection, &denial);
        }
        let mut data = unnamed_data(mesh, ranges)?;
        data.include(ranges.total);
        Copier::new(connection, &mut data, ProgressLine::new(ranges.total, "copying")).run()?;
        Ok(Self { ranges: Ranges { total: data.ranges(), ..ranges }, origin: Origin::Cut(data) })
    }

    fn open_without_cut(connection: &mut Connection, denial: &ClientError) -> Result<Self, Failure> {
        complain(format_args!(
            "warning: {denial}, so each range is read at a different time; for a snapshot of one instant, {GRANT_ADVICE}"
        ));
        let started = Instant::now();
        let map = loop {
            let map: Map = json(connection, "MAP")?;
            if !map.layout.moving {
                break map;
            }
            if started.elapsed() > MOVE_TIMEOUT {
                return Err(without_cut("keys have been moving between ranges for a minute", "try again later"));
            }
            thread::sleep(MOVE_POLL); // polling interval
        };
        let (_, ranges) = describe_mesh(connection)?;
        let group_ranges = map.groups.iter().map(|group| group.range).chain(map.spare_ranges);
        let total = group_ranges.map(|range| usize::from(range) + 1).fold(ranges.total, usize::max);
        Ok(Self { ranges: Ranges { total, ..ranges }, origin: Origin::SettledMesh(map.layout) })
    }

    /// The number of ranges.
    pub fn ranges(&self) -> usize {
        self.ranges.total
    }

    /// The keys of a range, and their database.
    pub fn read(&self, connection: &mut Connection, range: RangeId) -> Result<(Database, Keyspace), Failure> {
        let keyspace = match &self.origin {
            Origin::Cut(data) => data.read(range)?,
            Origin::SettledMesh(_) => fetch(connection, range)?,
        };
        Ok((database_of(range, self.ranges.sharded), keyspace))
    }

    /// Fails if keys may have moved between the ranges that were read.
    pub fn finish(self, connection: &mut Connection) -> Result<(), Failure> {
        match self.origin {
            Origin::SettledMesh(layout) if !has_layout(connection, layout)? => Err(without_cut(
                "keys may have moved between ranges during the export, so it may lack some or have them twice",
                "run the command again",
            )),
            _ => Ok(()),
        }
    }
}

/// The refusal of a command that a cut needs, if the user lacks a permission.
fn denial_of_cut(connection: &mut Connection) -> Option<ClientError> {
    // A node checks permissions before arguments, so the invalid duration pauses nothing.
    let probes: [&[&str]; 2] = [&["MESH", "PAUSE", "never"], &["MESH", "STAMPS"]];
    probes.into_iter().find_map(|probe| connection.call(probe).err().filter(is_denied))
}

/// Whether the mesh still has this layout. A node without a commander may have missed a change.
fn has_layout(connection: &mut Connection, layout: KeyLayout) -> Result<bool, Failure> {
    let status: Status = json(connection, "STATUS")?;
    let map: Map = json(connection, "MAP")?;
    Ok(status.commander.is_some() && map.layout == layout)
}

fn without_cut(problem: &str, advice: &str) -> Failure {
    Failure::Input(format!("{problem}; {advice}, or {GRANT_ADVICE}"))
}

/// A data file whose folder is removed at once, so that nothing stays behind however the process ends.
pub fn unnamed_data(mesh: MeshId, ranges: Ranges) -> Result<Data, FolderError> {
    let path = temporary_folder();
    let folder = tempfile::tempdir_in(&path).map_err(|error| FolderError::Io { path, error })?;
    Data::begin(folder.path(), mesh, ranges.sharded)
}

/// Reads a range as of a single write, including every cross-range transaction that was acknowledged before the call.
fn fetch(connection: &mut Connection, range: RangeId) -> Result<Keyspace, Failure> {
    let (mut keyspace, mut place) = (Keyspace::new(), None);
    // The cross-range transactions that were pending when the range was first fully read, and when that was. The loop waits for
    // them.
    let mut first = None;
    loop {
        let question = follow_command(range, place.as_ref(), None);
        let Some(reply) = connection.read_all::<FollowReply>(&[question])?.pop().flatten() else { continue };
        if reply.anew {
            keyspace = Keyspace::new();
        }
        reply.changes.iter().for_each(|change| keyspace.apply(change));
        if reply.place.after.is_none() {
            let intents = intents::names(&keyspace);
            let (awaited, since) = first.get_or_insert_with(|| (intents.clone(), Instant::now()));
            if awaited.is_disjoint(&intents) {
                return Ok(keyspace);
            }
            if since.elapsed() > INTENT_TIMEOUT {
                return Err(Failure::Undecided(range));
            }
            thread::sleep(INTENT_POLL); // polling interval
        }
        place = Some(reply.place);
    }
}
