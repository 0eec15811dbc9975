//! Holds a large collection in a temporary file, so that it can be written to the mesh in bounded memory, again if a failover
//! interrupts.
//!
//! The file has no name, so it goes with the process. It holds the elements as the CBOR items of an export. Only its trailer, such
//! as the groups of a stream, stays in memory.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::ops::RangeInclusive;

use bytes::Bytes;
use keyval_engine::values::Kind;
use keyval_engine::values::rebuild::Commands;

use super::import::Entry;
use super::objects::temporary_folder;
use super::staging::Collection;
use super::value::{self, Key, Value};
use super::writing::Writer;
use super::{Failure, items};

pub struct Spool {
    name: Bytes,
    kind: Kind,
    expires_ms: Option<u64>,
    ends_ms: u64,
    file: File,
    /// What the type's length command replies for the whole collection.
    length: usize,
    is_empty: bool,
    has_expiring_items: bool,
    /// The items that must be known before the first is written.
    trailer: Option<Value>,
    /// Why the file could not be read back. The collection written to the mesh then fails its length check, and never replaces the
    /// key.
    read_error: RefCell<Option<String>>,
}

impl Spool {
    pub fn new(name: Bytes, kind: Kind, expires_ms: Option<u64>) -> Result<Self, Failure> {
        let file = tempfile::tempfile_in(temporary_folder()).map_err(failure)?;
        let (length, has_expiring_items, trailer, read_error) = Default::default();
        Ok(Self {
            name,
            kind,
            expires_ms,
            ends_ms: 0,
            file,
            length,
            is_empty: true,
            has_expiring_items,
            trailer,
            read_error,
        })
    }

    /// Adds elements of the collection's type.
    pub fn append(&mut self, mut value: Value) -> Result<(), Failure> {
        self.length += value.length();
        self.ends_ms = self.ends_ms.max(value::ends_ms(&value, self.expires_ms));
        self.is_empty &= value.is_empty();
        self.has_expiring_items |= value.expiring_items().next().is_some();
        match (&mut self.trailer, value.split_trailer()) {
            (Some(trailer), Some(more)) => assert!(trailer.append(more), "all parts have the same type"),
            (trailer, Some(first)) => *trailer = Some(first),
            (_, None) => {}
        }
        let mut parts = Key { name: Bytes::new(), value, expires_ms: None }.into_parts();
        parts.try_for_each(|part| self.file.write_all(&items::item(&part))).map_err(failure)
    }

    /// Whether no key can hold the collection, because it has no element and its type needs one.
    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Replaces the key in the mesh.
    pub fn write(self, writer: &mut Writer<'_>) -> Result<(), Failure> {
        let written = writer.put_large(&self);
        written.map_err(|cause| self.read_error.take().map_or(cause, failure))
    }

    /// Iterates over the stored batches of elements from the file's start. Any earlier iterator shares the file position, and
    /// becomes invalid.
    fn parts(&self) -> impl Iterator<Item = Key> {
        let rewound = (&self.file).rewind().map_err(|error: io::Error| error.to_string());
        let entries = rewound.err().map(Err).into_iter().chain(items::Items::new(&self.file, usize::MAX));
        entries.map_while(|entry| match entry {
            Ok(Entry::Key(part)) => Some(part.key),
            other => {
                self.read_error.replace(Some(other.err().unwrap_or_else(|| "it is damaged".into())));
                None
            }
        })
    }
}

impl Collection for Spool {
    fn name(&self) -> &Bytes {
        &self.name
    }

    fn kind(&self) -> Kind {
        self.kind
    }

    fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }

    fn ends_ms(&self) -> u64 {
        self.ends_ms
    }

    fn commands(&self, temporary: Bytes) -> Commands<'_> {
        Value::rebuild_parts(self.kind, || self.parts().map(|part| part.value), self.trailer.as_ref(), temporary)
    }

    fn expected_length(&self, latest_ms: u64) -> RangeInclusive<usize> {
        let count_lasting = || self.parts().map(|part| *part.expected_length(latest_ms).start()).sum();
        let lasting = self.has_expiring_items.then(count_lasting).filter(|_| self.read_error.borrow().is_none());
        lasting.unwrap_or(self.length)..=self.length
    }
}

fn failure(error: impl std::fmt::Display) -> Failure {
    let folder = temporary_folder();
    Failure::Input(format!("cannot keep a large collection in {} (set TMPDIR): {error}", folder.display()))
}
