//! The archive in a PostgreSQL database that all drones of a mesh share: a row for each copy, and one for each of its keys.
//!
//! A node writes what it holds under its own id, as it would into a directory of its own: nobody has to agree on who writes, and what is
//! true of the other back ends is true here. What is gained: when all who held a range are gone, and their directories with them, any
//! drone can read the newest copy that one of them wrote ([`Archive::read_any`]). So the database holds each key once for every copy.
//!
//! Values are handed over as parameters, a whole append at a time: a few statements, however many ranges and keys it speaks of.
//! Measured, and compared with the embedded one: docs/decisions/0013-shared-archive.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::resume_unwind;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use postgres::config::{Host, SslMode};
use postgres::{Client, Config, IsolationLevel, NoTls, Row, Transaction};
use tokio_postgres_rustls::MakeRustlsConnect;
use twox_hash::XxHash3_64;

use super::{Archive, ArchiveError};
use crate::messages::archive::{Archived, Record};
use crate::messages::chain::{Change, Value};
use crate::types::{Epoch, Generation, MeshId, NodeId, RangeId, Sequence, Stamp};

#[cfg(test)]
pub mod server;
#[cfg(test)]
pub mod tests;
mod writer;

use writer::{Fault, Writer};

/// How many keys are read at a time.
const PIECE: i32 = 256;

/// How long a server may take to answer a call, and to acknowledge what it is sent.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(10));

/// How often copies are looked for that nobody will ask for.
const TIDY: Duration = Duration::from_secs(3600);

const COPY: &str = "copy, range, epoch, generation, applied_epoch, applied_sequence, whole, keys, checksum";

/// An archive in a database.
pub struct Postgres {
    config: Config,
    /// None: connections are not encrypted.
    encryption: Option<MakeRustlsConnect>,
    place: String,
    node: NodeId,
    mesh: OnceLock<MeshId>,
    /// None after it failed.
    writer: Mutex<Option<Writer>>,
    /// Connections that read before, and may soon do so again.
    readers: Mutex<Vec<Client>>,
    /// Set once the tables are there.
    made: OnceLock<()>,
    /// The copies that the database has of this node, as far as this process knows.
    known: Mutex<BTreeSet<RangeId>>,
    tidied: Mutex<Option<Instant>>,
}

impl Postgres {
    /// The archive of this node at `url` (`postgres://user:password@host/database`, encrypted with `?sslmode=require`). Nothing is
    /// asked of the server yet.
    ///
    /// # Errors
    /// When the address cannot be understood, or nobody could say for the server who it is.
    pub fn new(url: &str, node: NodeId) -> Result<Self, String> {
        // Whoever wants encryption here gets what others call so.
        let url = url.replace("sslmode=verify-full", "sslmode=require").replace("sslmode=verify-ca", "sslmode=require");
        let mut config: Config = url.parse().map_err(|error: postgres::Error| cause(&error))?;
        config.application_name("keyval").tcp_user_timeout(PATIENCE.1);
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(PATIENCE.0);
        }
        let host = match config.get_hosts().first() {
            Some(Host::Tcp(name)) => name.clone(),
            Some(Host::Unix(path)) => path.display().to_string(),
            None => return Err("it names no host".into()),
        };
        let encryption = (config.get_ssl_mode() == SslMode::Require).then(encryption).transpose()?;
        let port = config.get_ports().first().filter(|port| **port != 5432).map(|port| format!(":{port}"));
        let (port, database) =
            (port.unwrap_or_default(), config.get_dbname().or(config.get_user()).unwrap_or_default());
        let place = format!("{host}{port}/{database}");
        let (mesh, writer, readers) = (OnceLock::new(), Mutex::default(), Mutex::default());
        let (known, tidied) = (Mutex::default(), Mutex::default());
        Ok(Self { config, encryption, place, node, mesh, writer, readers, made: OnceLock::new(), known, tidied })
    }

    /// Which server, and which of its databases.
    pub fn place(&self) -> &str {
        &self.place
    }

    /// What the node has there is old, for it has done without for a while: it is not its own any more.
    ///
    /// # Errors
    /// When the server cannot be asked now.
    pub fn disown(&self) -> Result<(), ArchiveError> {
        self.with(Writer::disown)
    }

    fn connect(&self) -> Result<Client, Fault> {
        let mut client = match &self.encryption {
            Some(encryption) => self.config.connect(encryption.clone())?,
            None => self.config.connect(NoTls)?,
        };
        // The server may not notice for hours that this end is gone, and keep the locks that the next connection waits for.
        client.batch_execute("SET idle_in_transaction_session_timeout = '30s'")?;
        Ok(client)
    }

    fn known(&self) -> MutexGuard<'_, BTreeSet<RangeId>> {
        // It is changed by single steps.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does something with the connection that writes, which is made again if it failed before.
    fn with<T: Send>(&self, work: impl FnOnce(&mut Writer) -> Result<T, Fault> + Send) -> Result<T, ArchiveError> {
        let mut held = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let writer = &mut *held;
        apart(|| {
            let done = match writer {
                Some(writer) => work(writer),
                None => self
                    .connect()
                    .and_then(|client| Writer::new(client, self.node))
                    .and_then(|new| work(writer.insert(new))),
            };
            if matches!(done, Err(Fault::Server(_))) {
                *writer = None;
            }
            done.map_err(|fault| self.error(fault))
        })
    }

    fn error(&self, fault: Fault) -> ArchiveError {
        match fault {
            Fault::Refused(error) => error,
            Fault::OtherFormat(found) => {
                ArchiveError::OtherFormat { place: self.place.clone(), found, known: writer::FORMAT }
            }
            Fault::Server(error) => ArchiveError::Unavailable { place: self.place.clone(), cause: cause(&error) },
        }
    }

    fn readers(&self) -> MutexGuard<'_, Vec<Client>> {
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a copy by a connection that read another before: for the server a new one is more work than a small range.
    fn by_reader(&self, range: RangeId, whose: Whose, pieces: &SyncSender<Vec<Change>>) -> Result<Archived, Fault> {
        let idle = self.readers().pop().filter(|client| !client.is_closed());
        let mut client = idle.map_or_else(|| self.connect(), Ok)?;
        let read = self.hand_over(&mut client, range, whose, pieces);
        if !matches!(read, Err(Fault::Server(_))) {
            self.readers().push(client);
        }
        read
    }

    fn stream(
        &self,
        range: RangeId,
        whose: Whose,
        each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<Archived, ArchiveError> {
        // Whoever writes has made the tables. Once they are there nobody who reads waits for what is being written.
        if self.made.get().is_none() {
            self.with(|_| Ok(()))?;
            let _ = self.made.set(());
        }
        let (sender, pieces) = sync_channel(1);
        thread::scope(|scope| {
            let reader = scope.spawn(move || self.by_reader(range, whose, &sender));
            pieces.into_iter().for_each(each);
            reader.join().unwrap_or_else(|panic| resume_unwind(panic)).map_err(|fault| self.error(fault))
        })
    }

    /// Reads a copy as it is at one instant, whoever writes meanwhile.
    fn hand_over(
        &self,
        client: &mut Client,
        range: RangeId,
        whose: Whose,
        pieces: &SyncSender<Vec<Change>>,
    ) -> Result<Archived, Fault> {
        let mut reading =
            client.build_transaction().isolation_level(IsolationLevel::RepeatableRead).read_only(true).start()?;
        let place = i32::from(range.0);
        let copies = match whose {
            Whose::Own => {
                let find = format!("SELECT {COPY} FROM keyval_copies WHERE node = $1 AND range = $2 AND current");
                reading.query(&find, &[&signed(self.node.0), &place])?
            }
            Whose::Anybodys { after } => {
                let [epoch, sequence] = [after.map(|it| signed(it.epoch.0)), after.map(|it| signed(it.sequence.0))];
                let find = format!(
                    "SELECT {COPY} FROM keyval_copies WHERE mesh = $1 AND range = $2 AND whole
                     AND ($3::int8 IS NULL OR (applied_epoch, applied_sequence) > ($3, $4::int8))
                     ORDER BY applied_epoch DESC, applied_sequence DESC, copy"
                );
                reading.query(&find, &[&self.mesh(), &place, &epoch, &sequence])?
            }
        };
        let mut damage = None;
        for (row, archived) in copies.iter().filter_map(|row| Some((row, archived(row)?))) {
            let (keys, checksum): (Option<i64>, Option<i64>) = (row.get(7), row.get(8));
            if checksum.is_some_and(|checksum| checksum != checksum_of_copy(range, archived)) {
                damage = Some("its metadata does not match its checksum".into());
                continue;
            }
            damage = Some(match (hand_over_keys(&mut reading, row.get(0), pieces)?, keys) {
                (None, _) => "a key does not match its checksum".into(),
                (Some(found), Some(keys)) if found != keys => format!("it has {found} keys, but {keys} were written"),
                (Some(_), _) => return Ok(archived),
            });
            // Another node's may be whole.
            let _ = pieces.send(vec![Change::Clear]);
        }
        Err(Fault::Refused(match damage {
            Some(what) => ArchiveError::Damaged { range, what },
            None => ArchiveError::Missing(range),
        }))
    }

    fn mesh(&self) -> String {
        self.mesh.get().map_or_else(String::new, MeshId::to_string)
    }
}

/// Says how many there are; none if one is not what was written.
fn hand_over_keys(
    reading: &mut Transaction<'_>,
    copy: i64,
    pieces: &SyncSender<Vec<Change>>,
) -> Result<Option<i64>, Fault> {
    let keys = reading.prepare("SELECT key, value, expires, checksum FROM keyval_keys WHERE copy = $1")?;
    let keys = reading.bind(&keys, &[&copy])?;
    let mut count = 0;
    loop {
        let rows = reading.query_portal(&keys, PIECE)?;
        let Some(changes) = rows.iter().map(change).collect::<Option<Vec<Change>>>() else { return Ok(None) };
        count += changes.len() as i64;
        if changes.is_empty() || pieces.send(changes).is_err() {
            return Ok(Some(count));
        }
    }
}

/// Whose copy is read.
#[derive(Clone, Copy)]
enum Whose {
    Own,
    /// If it ends with a later write than this.
    Anybodys {
        after: Option<Stamp>,
    },
}

impl Archive for Postgres {
    fn append(&self, records: &[Record]) -> Result<(), ArchiveError> {
        let news = writer::gather(records)?;
        if news.is_empty() {
            return Ok(());
        }
        let (mesh, mut known) = (self.mesh(), self.known());
        self.with(|writer| writer.append(&mesh, &news, &known))?;
        for (range, news) in &news {
            let _ = if news.copy.is_some() { known.insert(*range) } else { known.remove(range) };
        }
        Ok(())
    }

    fn ranges(&self) -> Result<BTreeMap<RangeId, Archived>, ArchiveError> {
        let node = signed(self.node.0);
        let find = format!("SELECT {COPY} FROM keyval_copies WHERE node = $1 AND current");
        let rows = self.with(|writer| Ok(writer.client.query(&find, &[&node])?))?;
        let range = |row: &Row| RangeId(row.get::<_, i32>(1) as u16);
        let held: BTreeMap<RangeId, Archived> =
            rows.iter().filter_map(|row| Some((range(row), archived(row)?))).collect();
        self.known().extend(held.keys());
        Ok(held)
    }

    fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<Archived, ArchiveError> {
        self.stream(range, Whose::Own, each)
    }

    fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError> {
        let mesh = self.mesh();
        self.with(|writer| writer.fence(&mesh, range, epoch))
    }

    fn compact(&self, _busy: bool) -> Result<bool, ArchiveError> {
        let mut tidied = self.tidied.lock().unwrap_or_else(PoisonError::into_inner);
        if tidied.is_none_or(|tidied| tidied.elapsed() >= TIDY) {
            self.with(Writer::tidy)?;
            *tidied = Some(Instant::now());
        }
        Ok(false)
    }

    fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError> {
        let mut damaged = Vec::new();
        for range in self.ranges()?.into_keys() {
            match self.read(range, &mut |_| ()) {
                Err(ArchiveError::Damaged { range, what }) => damaged.push((range, what)),
                // Given up meanwhile.
                Ok(_) | Err(ArchiveError::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(damaged)
    }

    fn rest(&self) {
        let idle = std::mem::take(&mut *self.readers());
        apart(move || drop(idle));
    }

    fn join(&self, mesh: MeshId) {
        let _ = self.mesh.set(mesh);
    }

    fn read_any(
        &self,
        range: RangeId,
        after: Option<Stamp>,
        each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<Archived, ArchiveError> {
        self.stream(range, Whose::Anybodys { after }, each)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.rest();
        let writer = self.writer.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        apart(move || drop(writer));
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Postgres({})", self.place)
    }
}

/// The client waits in a runtime of its own, which must not be begun within another.
fn apart<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Connections by which the server proves who it is, to whoever this machine trusts.
fn encryption() -> Result<MakeRustlsConnect, String> {
    let (encryption, _) = MakeRustlsConnect::with_native_certs().map_err(|errors| {
        let why: Vec<String> = errors.iter().map(ToString::to_string).collect();
        format!("no trusted CA certificates were found to verify the server (install ca-certificates, or set SSL_CERT_FILE): {}", why.join(", "))
    })?;
    Ok(encryption)
}

/// Why it failed, without what only a programmer would want to know.
fn cause(error: &postgres::Error) -> String {
    if let Some(answer) = error.as_db_error() {
        return answer.message().to_owned();
    }
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

/// What a row says of a copy, if it is there.
fn archived(row: &Row) -> Option<Archived> {
    let number = |place: usize| unsigned(row.get(place));
    Some(Archived {
        epoch: Epoch(unsigned(row.get::<_, Option<i64>>(2)?)),
        generation: Generation(number(3)),
        applied: Stamp { epoch: Epoch(number(4)), sequence: Sequence(number(5)) },
        whole: row.get(6),
    })
}

/// The key of a row; none if it is not what was written.
fn change(row: &Row) -> Option<Change> {
    let (key, data, expires): (&[u8], &[u8], Option<i64>) = (row.get(0), row.get(1), row.get(2));
    let is_whole = row.get::<_, i64>(3) == checksum(key, data, expires);
    let value = Value { data: Bytes::copy_from_slice(data), expires_ms: expires.map(unsigned) };
    is_whole.then(|| Change::Put(Bytes::copy_from_slice(key), value))
}

/// In place of an end where there is none.
const NEVER: i64 = 0x5A5A_5A5A_5A5A_5A5A;

/// Written so that a new end can be put into it without the value (`writer::EXPIRE`).
fn checksum(key: &[u8], data: &[u8], expires: Option<i64>) -> i64 {
    signed(XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(key), data)) ^ expires.unwrap_or(NEVER)
}

fn checksum_of_copy(range: RangeId, Archived { epoch, generation, applied, whole }: Archived) -> i64 {
    let numbers = [range.0.into(), epoch.0, generation.0, applied.epoch.0, applied.sequence.0, whole.into()];
    signed(XxHash3_64::oneshot(numbers.map(u64::to_le_bytes).as_flattened()))
}

/// The database has no unsigned numbers: the same bits.
fn signed(number: u64) -> i64 {
    number as i64
}

fn unsigned(number: i64) -> u64 {
    number as u64
}
