//! The archive in a PostgreSQL database that all drones of a mesh share.
//!
//! `keyval_copies` has a row for each node's copy of each range, and `keyval_keys` has the copies' records. A node
//! writes only under its own id, so nodes need not agree on who writes. When all replicas of a range are gone, any
//! drone can read the newest copy ([`Archive::read_any`]). docs/internals/decisions/0013-shared-archive.md has the reasons.
//!
//! From the bottom up: `url`, `tls`, `socket` and `endpoint` reach a server, and `connection` runs transactions with
//! deadlines. `rows`, `copies` and `schema` define what is stored. `append`, `cleanup` and `writer` write it, and
//! `reader` and `database` read it.

mod append;
mod cleanup;
mod connection;
mod copies;
mod database;
mod drops;
mod endpoint;
mod error;
mod reader;
mod rows;
mod schema;
#[cfg(test)]
pub mod server;
mod socket;
#[cfg(test)]
pub mod tests;
mod tls;
mod url;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::Change;
use keyval_types::{Epoch, FeatureLevel, MeshId, NodeId, RangeId, Stamp};

use self::append::RecordsByRange;
use self::cleanup::Sweep;
use self::connection::Deadline;
pub use self::database::Database;
use self::endpoint::Endpoint;
use self::error::Fault;
pub use self::reader::StoredMesh;
use self::reader::{Readers, Selection};
use self::writer::{Context, Writer};
use super::{Archive, ArchiveError};

/// How often copies that another node has superseded, and key rows without a copy, are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);

/// One node's archive in a PostgreSQL database.
pub struct Postgres {
    endpoint: Endpoint,
    node: i64,
    mesh: OnceLock<String>,
    may_migrate: AtomicBool,
    may_mark: AtomicBool,
    writer: Mutex<Writer>,
    append_deadline: Deadline,
    /// The statement timeout for everything on the write connection except appends.
    deadline: Deadline,
    readers: Readers,
    has_tables: AtomicBool,
    cleanup: Mutex<Cleanup>,
}

#[derive(Default)]
struct Cleanup {
    started: Option<Instant>,
    sweeps: Vec<Sweep>,
}

impl Postgres {
    /// The archive of `node` at a libpq URL such as `postgres://user:password@host/database`. Does not connect yet.
    ///
    /// # Errors
    /// When the URL is invalid, or the certificates that it needs cannot be read.
    pub fn new(url: &str, node: NodeId) -> Result<Self, String> {
        Ok(Self {
            endpoint: Endpoint::new(url)?,
            node: node.0.cast_signed(),
            mesh: OnceLock::new(),
            may_migrate: AtomicBool::new(false),
            may_mark: AtomicBool::new(false),
            writer: Mutex::default(),
            append_deadline: Deadline::default(),
            deadline: Deadline::default(),
            readers: Readers::default(),
            has_tables: AtomicBool::new(false),
            cleanup: Mutex::default(),
        })
    }

    /// The server and database, without credentials.
    pub fn place(&self) -> &str {
        self.endpoint.place()
    }

    /// Logs in and reads the format of the tables, if there are any. Writes nothing.
    ///
    /// # Errors
    /// When the server is unavailable or refuses the login, or the format is too new.
    pub fn check_access(&self) -> Result<(), ArchiveError> {
        self.readers.snapshot(&self.endpoint, schema::format).map(drop)
    }

    /// Marks this node's stored copies as no longer current, because the node has since run without them.
    ///
    /// # Errors
    /// When the server is unavailable.
    pub fn disown(&self) -> Result<(), ArchiveError> {
        self.write(&self.deadline, Writer::disown)
    }

    fn mesh(&self) -> &str {
        self.mesh.get().map_or("", String::as_str)
    }

    fn write<T>(
        &self,
        deadline: &Deadline,
        work: impl FnOnce(&mut Writer, &Context<'_>) -> Result<T, Fault>,
    ) -> Result<T, ArchiveError> {
        let mut writer = lock(&self.writer);
        let Self { ref endpoint, node, .. } = *self;
        let (mesh, may_migrate) = (self.mesh(), self.may_migrate.load(Ordering::Relaxed));
        let may_mark = self.may_mark.load(Ordering::Relaxed);
        let result = deadline
            .attempt(|limit| work(&mut writer, &Context { endpoint, node, mesh, may_migrate, may_mark, limit }));
        self.has_tables.fetch_or(result.is_ok(), Ordering::Relaxed);
        result.map_err(|fault| fault.at(self.place()))
    }

    fn read_selection(
        &self,
        range: RangeId,
        selection: Selection<'_>,
        each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<ArchivedCopy, ArchiveError> {
        // The writer creates the tables. Once they exist, readers do not wait for it.
        if !self.has_tables.load(Ordering::Relaxed) {
            self.ranges()?;
        }
        Ok(self.readers.snapshot(&self.endpoint, |transaction| reader::read(transaction, range, selection, each))?.copy)
    }
}

impl Archive for Postgres {
    fn append(&self, records: &[Record]) -> Result<(), ArchiveError> {
        if records.is_empty() {
            return Ok(());
        }
        let batch = RecordsByRange::new(records)?;
        self.write(&self.append_deadline, |writer, context| writer.append(context, &batch))
    }

    fn ranges(&self) -> Result<BTreeMap<RangeId, ArchivedCopy>, ArchiveError> {
        let versions = self.write(&self.deadline, Writer::versions)?;
        Ok(versions.into_iter().map(|(range, version)| (range, version.copy)).collect())
    }

    fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<ArchivedCopy, ArchiveError> {
        self.read_selection(range, Selection::OfNode(self.node), each)
    }

    fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError> {
        self.write(&self.deadline, |writer, context| writer.fence(context, range, epoch))
    }

    /// Runs one step of deleting obsolete rows. After a failure it waits for the next `CLEANUP_INTERVAL`, so that it does not
    /// delay the retry of an append.
    fn compact(&self, _busy: bool) -> Result<bool, ArchiveError> {
        let mut cleanup = lock(&self.cleanup);
        let mut sweeps = std::mem::take(&mut cleanup.sweeps);
        if let Some(sweep) = sweeps.pop() {
            sweeps.extend(self.write(&self.deadline, |writer, context| {
                writer.transaction(context, |transaction| sweep.step(transaction))
            })?);
        } else if self.mesh.get().is_some() && cleanup.started.is_none_or(|at| at.elapsed() >= CLEANUP_INTERVAL) {
            cleanup.started = Some(Instant::now());
            sweeps = self.write(&self.deadline, |writer, context| {
                writer.transaction(context, |transaction| cleanup::start(transaction, context.mesh))
            })?;
        }
        cleanup.sweeps = sweeps;
        Ok(!cleanup.sweeps.is_empty())
    }

    fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError> {
        let mut damaged = Vec::new();
        for range in self.ranges()?.into_keys() {
            match self.read(range, &mut |_| ()) {
                Err(ArchiveError::Damaged { range, what }) => damaged.push((range, what)),
                // `Missing` means that the node has dropped the range since it was listed.
                Ok(_) | Err(ArchiveError::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(damaged)
    }

    fn rest(&self) {
        self.readers.close();
    }

    fn join(&self, mesh: MeshId) {
        let _ = self.mesh.set(mesh.to_string());
    }

    fn read_any(
        &self,
        range: RangeId,
        after: Option<Stamp>,
        each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<ArchivedCopy, ArchiveError> {
        self.read_selection(range, Selection::OfMesh { mesh: self.mesh(), after }, each)
    }

    fn set_feature_level(&self, level: FeatureLevel) {
        self.may_migrate.fetch_or(level >= FeatureLevel::REJOINING, Ordering::Relaxed);
        self.may_mark.fetch_or(level >= FeatureLevel::MARKED_ARCHIVES, Ordering::Relaxed);
    }

    fn stale_ranges(&self) -> Result<Vec<RangeId>, ArchiveError> {
        self.write(&self.deadline, Writer::stale_ranges)
    }

    fn other_meshes(&self) -> Result<Vec<(MeshId, SystemTime)>, ArchiveError> {
        let meshes = self.write(&self.deadline, |writer, context| {
            writer.transaction(context, |transaction| reader::meshes(transaction, context.mesh))
        })?;
        Ok(meshes.iter().filter(|mesh| mesh.has_keys).map(|mesh| (mesh.id, mesh.last_write)).collect())
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Postgres({})", self.place())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
