//! The names of the keys that a restore or an import has written, so that it can look for them if
//! the mesh may have lost some.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};

use keyval_client::command;
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::{Database, Slot};
use tempfile::SpooledTempFile;

use super::heads::{Heads, Outcome};
use super::staging::MAX_CLOCK_SKEW_MS;
use super::{Failure, temporary_folder};

/// A longer list moves from memory to a temporary file.
const MAX_MEMORY_BYTES: usize = 16 << 20;

/// How many keys are looked up in one round trip.
const BATCH_KEYS: usize = 1_000;

/// Each record has the database, the end time and the name's length as little-endian numbers of
/// eight bytes, and then the name.
pub struct WrittenKeys {
    file: io::BufWriter<SpooledTempFile>,
    /// The first failure to write. It matters only if the keys have to be looked for.
    error: Option<io::Error>,
    databases: BTreeSet<Database>,
}

struct Record {
    database: Database,
    /// When the key, or the last of its fields, expires.
    ends_ms: u64,
    name: Vec<u8>,
}

impl Default for WrittenKeys {
    fn default() -> Self {
        let file = tempfile::spooled_tempfile_in(MAX_MEMORY_BYTES, temporary_folder());
        Self { file: io::BufWriter::new(file), error: None, databases: BTreeSet::new() }
    }
}

impl WrittenKeys {
    pub fn add(&mut self, database: Database, name: &[u8], ends_ms: u64) {
        self.databases.insert(database);
        if self.error.is_none() {
            let header = [database.number() as u64, ends_ms, name.len() as u64].map(u64::to_le_bytes);
            self.error = self.file.write_all(header.as_flattened()).and_then(|()| self.file.write_all(name)).err();
        }
    }

    /// Whether evictions have spared these keys, and the databases to which they were written are no caches.
    pub fn have_escaped_eviction(&mut self, heads: &mut Heads<'_>) -> Result<bool, Failure> {
        let mut may_be_evicted = false;
        for database in &self.databases {
            let info = match heads.connection().call_in(database.number() as u64, &["INFO".into(), "memory".into()])? {
                Reply::Bulk(text) => String::from_utf8_lossy(&text).into_owned(),
                Reply::Verbatim(text) => text,
                _ => return Ok(false),
            };
            if info.contains("maxmemory_policy:allkeys") {
                return Ok(false);
            }
            let has_group_rule = *database == Database::ZERO && info.contains("memory_rule_group_");
            may_be_evicted |= has_group_rule || !info.contains("maxmemory_policy:noeviction");
        }
        Ok(!may_be_evicted || self.count_missing(heads)? == 0)
    }

    /// The number of keys that the mesh lacks although they have not expired.
    pub fn count_missing(&mut self, heads: &mut Heads<'_>) -> Result<u64, Failure> {
        if let Some(error) = &self.error {
            return Err(failure(io::Error::new(error.kind(), error.to_string())));
        }
        self.file.rewind().map_err(failure)?;
        let mut input = BufReader::new(self.file.get_mut());
        let mut batch: Vec<Record> = Vec::new();
        let mut missing = 0;
        while let Some(record) = read_record(&mut input).map_err(failure)? {
            if batch.len() == BATCH_KEYS || batch.last().is_some_and(|last| last.database != record.database) {
                missing += count_absent(std::mem::take(&mut batch), heads)?;
            }
            batch.push(record);
        }
        Ok(missing + count_absent(batch, heads)?)
    }
}

fn read_record(input: &mut impl BufRead) -> io::Result<Option<Record>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut header = [[0; 8]; 3];
    input.read_exact(header.as_flattened_mut())?;
    let [database, ends_ms, length] = header.map(u64::from_le_bytes);
    let database = Database::new(database as i64).ok_or(io::ErrorKind::InvalidData)?;
    let mut name = Vec::new();
    input.take(length).read_to_end(&mut name)?;
    Ok(Some(Record { database, ends_ms, name }))
}

/// Looks up keys of one database.
fn count_absent(mut records: Vec<Record>, heads: &mut Heads<'_>) -> Result<u64, Failure> {
    let mut absent = 0;
    while let Some(first) = records.first() {
        heads.select(first.database);
        let encoded: Vec<_> = records.iter().map(|record| command(&[b"EXISTS", &record.name[..]])).collect();
        let slots = records.iter().map(|record| Slot::of_key(&record.name));
        let outcomes = heads.exchange(&slots.zip(encoded.iter().map(Vec::as_slice)).collect::<Vec<_>>());
        let latest_ms = wall_ms() + MAX_CLOCK_SKEW_MS;
        let mut outage = None;
        for (record, outcome) in std::mem::take(&mut records).into_iter().zip(outcomes) {
            match outcome {
                Outcome::Done(reply) => absent += u64::from(reply == Reply::Integer(0) && record.ends_ms > latest_ms),
                Outcome::Refused(cause) => return Err(cause.into()),
                Outcome::NotApplied(cause) | Outcome::Uncertain(cause) => {
                    records.push(record);
                    outage = Some(cause);
                }
            }
        }
        outage.map_or(Ok(()), |cause| heads.wait(cause))?;
    }
    Ok(absent)
}

fn failure(error: io::Error) -> Failure {
    Failure::Input(format!("cannot keep their names in {} (set TMPDIR): {error}", temporary_folder().display()))
}
