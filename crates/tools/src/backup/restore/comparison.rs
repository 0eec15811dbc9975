//! Finds the keys in which a mesh differs from a source, although their ranges differ.
//!
//! Each key's name and digest go into one of several temporary files, by the hash of the name. Only
//! one of those is in memory at a time.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, BufWriter, Read, Seek, Write};

use bytes::Bytes;
use keyval_types::Database;
use keyval_wire::codec;
use tempfile::SpooledTempFile;
use twox_hash::XxHash3_64;

use crate::backup::folder::FolderError;
use crate::backup::scalars::Blob;
use crate::backup::value::Key;
use crate::backup::{Failure, digest, temporary_folder};

const BUCKETS: usize = 128;

/// A larger bucket moves from memory to a file.
const MAX_MEMORY_BYTES: usize = 128 << 10;

#[derive(Clone, Copy)]
pub enum Side {
    Source,
    Mesh,
}

/// A key that the two sides do not have alike.
pub struct Difference {
    pub database: Database,
    pub name: Bytes,
    pub is_in_source: bool,
    pub is_in_mesh: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match (self.is_in_source, self.is_in_mesh) {
            (true, true) => "has another value or expiry",
            (true, false) => "is missing",
            (false, _) => "is not in the source",
        };
        write!(f, "{} in database {} {what}", Blob(self.name.clone()), self.database)
    }
}

/// The side, the database's number, the name and the digest.
type Record = (usize, usize, Bytes, u64);

pub struct Comparison {
    buckets: Vec<BufWriter<SpooledTempFile>>,
}

impl Comparison {
    pub fn new() -> Self {
        let bucket = |_| BufWriter::new(tempfile::spooled_tempfile_in(MAX_MEMORY_BYTES, temporary_folder()));
        Self { buckets: (0..BUCKETS).map(bucket).collect() }
    }

    pub fn add(&mut self, side: Side, database: Database, key: &Key) -> Result<(), Failure> {
        let record: Record = (side as usize, database.number(), key.name.clone(), digest::of(key));
        let bucket = &mut self.buckets[XxHash3_64::oneshot(&key.name) as usize % BUCKETS];
        bucket.write_all(&codec::encode(&record)).map_err(failure)
    }

    /// Calls `each` with some differences at a time, sorted by database. No key may be added afterwards.
    pub fn differences(&mut self, mut each: impl FnMut(Vec<Difference>) -> Result<(), Failure>) -> Result<(), Failure> {
        self.buckets.iter_mut().try_for_each(|bucket| each(differences_in(bucket).map_err(failure)?))
    }
}

fn differences_in(bucket: &mut BufWriter<SpooledTempFile>) -> io::Result<Vec<Difference>> {
    let mut bytes = Vec::new();
    bucket.rewind()?;
    bucket.get_mut().read_to_end(&mut bytes)?;
    let mut digests: HashMap<(usize, Bytes), [Option<u64>; 2]> = HashMap::new();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let ((side, database, name, digest), length) = codec::decode_first::<Record>(rest).map_err(io::Error::other)?;
        digests.entry((database, name)).or_default()[side] = Some(digest);
        rest = &rest[length..];
    }
    let mut differences = Vec::new();
    for ((database, name), [source, mesh]) in digests.into_iter().filter(|(_, [source, mesh])| source != mesh) {
        let database = Database::new(database as i64).ok_or(io::ErrorKind::InvalidData)?;
        differences.push(Difference { database, name, is_in_source: source.is_some(), is_in_mesh: mesh.is_some() });
    }
    differences.sort_by_key(|difference| difference.database);
    Ok(differences)
}

fn failure(error: io::Error) -> Failure {
    FolderError::Io { path: temporary_folder(), error }.into()
}
