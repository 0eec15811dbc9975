//! Reads a mesh range by range, for an export.
//!
//! In a mesh that can have key groups, a key may move between two ranges at any time. Ranges that were read one after the other could
//! then both have it, or neither. So such a mesh is first copied to a temporary file as of one cut, like a backup (`copying`).

use std::thread;
use std::time::{Duration, Instant};

use keyval_engine::keyspace::Keyspace;
use keyval_messages::follow::FollowReply;
use keyval_types::{Database, MeshId, RangeId};

use super::connection::Connection;
use super::copying::Copier;
use super::folder::{Data, FolderError};
use super::ranges::{Ranges, database_of};
use super::{Failure, ProgressLine, describe_mesh, intents, temporary_folder};

/// How long an export waits for a range's pending cross-range transactions to finish, and the pause between its checks.
const INTENT_TIMEOUT: Duration = Duration::from_secs(60);
const INTENT_POLL: Duration = Duration::from_millis(2);

/// The ranges of a mesh, which together have each key once.
pub struct MeshReader {
    ranges: Ranges,
    /// None if keys cannot move, so that each range is read from the mesh when it is needed.
    cut: Option<Data>,
}

impl MeshReader {
    /// Looks up the ranges, and copies them if keys can move between them.
    pub fn open(connection: &mut Connection) -> Result<Self, Failure> {
        let (mesh, ranges) = describe_mesh(connection)?;
        if !ranges.keys_can_move {
            return Ok(Self { ranges, cut: None });
        }
        let mut data = unnamed_data(mesh, ranges)?;
        data.include(ranges.total);
        Copier::new(connection, &mut data, ranges, ProgressLine::new(ranges.total, "copying")).run()?;
        Ok(Self { ranges: Ranges { total: data.ranges(), ..ranges }, cut: Some(data) })
    }

    /// The number of ranges.
    pub fn ranges(&self) -> usize {
        self.ranges.total
    }

    /// The keys of a range, and their database.
    pub fn read(&self, connection: &mut Connection, range: RangeId) -> Result<(Database, Keyspace), Failure> {
        let keyspace = match &self.cut {
            Some(data) => data.read(range)?,
            None => fetch(connection, range, self.ranges)?,
        };
        Ok((database_of(range, self.ranges.sharded), keyspace))
    }

    /// Fails if keys may have moved between the ranges that were read.
    pub fn finish(self, connection: &mut Connection) -> Result<(), Failure> {
        if self.cut.is_none() && describe_mesh(connection)?.1.keys_can_move {
            return Err(Failure::Input(
                "the mesh completed an upgrade during the export, so keys may have moved; run the command again".into(),
            ));
        }
        Ok(())
    }
}

/// A data file whose folder is removed at once, so that nothing stays behind however the process ends.
fn unnamed_data(mesh: MeshId, ranges: Ranges) -> Result<Data, FolderError> {
    let path = temporary_folder();
    let folder = tempfile::tempdir_in(&path).map_err(|error| FolderError::Io { path, error })?;
    Data::begin(folder.path(), mesh, ranges.sharded)
}

/// Reads a range as of a single write, including every cross-range transaction that was acknowledged before the call.
fn fetch(connection: &mut Connection, range: RangeId, ranges: Ranges) -> Result<Keyspace, Failure> {
    let (mut keyspace, mut place) = (Keyspace::new(), None);
    // The cross-range transactions that were pending when the range was first fully read, and when that was. The loop waits for
    // them.
    let mut first = None;
    loop {
        let question = ranges.follow(range, place.as_ref(), None);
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
