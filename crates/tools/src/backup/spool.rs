//! Holds a large collection in a temporary file, so that it can be written to the mesh in bounded memory, again if a failover
//! interrupts.
//!
//! The file has no name, so it goes with the process. It holds the elements as the CBOR items of an export. Only the groups of a
//! stream stay in memory.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::import::Entry;
use super::objects::temporary_folder;
use super::rebuild::{self, Commands};
use super::staging::Collection;
use super::stream::{self, StreamItem};
use super::value::{Key, Value};
use super::writing::Writer;
use super::{Failure, items};

pub struct Spool {
    name: Bytes,
    type_name: &'static str,
    expires_ms: Option<u64>,
    file: File,
    /// The number of elements in the file.
    len: usize,
    has_field_expiry: bool,
    /// For a stream: its state, groups, consumers and pending entries, which stay in memory.
    stream_rest: Vec<StreamItem>,
    /// Why the file could not be read back. The collection written to the mesh then fails its length check, and never replaces the
    /// key.
    read_error: RefCell<Option<String>>,
}

impl Spool {
    pub fn new(name: Bytes, type_name: &'static str, expires_ms: Option<u64>) -> Result<Self, Failure> {
        let file = tempfile::tempfile_in(temporary_folder()).map_err(failure)?;
        let (stream_rest, read_error) = Default::default();
        Ok(Self { name, type_name, expires_ms, file, len: 0, has_field_expiry: false, stream_rest, read_error })
    }

    /// Adds elements of the collection's type.
    pub fn append(&mut self, mut value: Value) -> Result<(), Failure> {
        match &mut value {
            Value::Hash(fields) => self.has_field_expiry |= fields.iter().any(|field| field.expires_ms.is_some()),
            Value::Stream(items) => self.stream_rest.extend(items.split_off(stream::entries(items).count())),
            _ => {}
        }
        self.len += value.len();
        let mut parts = Key { name: Bytes::new(), value, expires_ms: None }.into_parts();
        parts.try_for_each(|part| self.file.write_all(&items::item(&part))).map_err(failure)
    }

    /// Whether no key can hold the collection, because it has no element and is not a stream.
    pub fn is_empty(&self) -> bool {
        self.len == 0 && self.stream_rest.is_empty()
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

    fn stream_entries(&self) -> impl Iterator<Item = stream::Entry> {
        let items =
            self.parts().flat_map(|part| if let Value::Stream(items) = part.value { items } else { Vec::new() });
        items.filter_map(|item| if let StreamItem::Entry(entry) = item { Some(entry) } else { None })
    }
}

impl Collection for Spool {
    fn name(&self) -> &Bytes {
        &self.name
    }

    fn type_name(&self) -> &'static str {
        self.type_name
    }

    fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }

    fn commands(&self, temporary: Bytes) -> Commands<'_> {
        match &self.stream_rest[..] {
            [] => Box::new(self.parts().flat_map(move |part| part.commands(temporary.clone()).collect::<Vec<_>>())),
            rest => rebuild::build_stream(temporary, || self.stream_entries(), stream::state(rest), rest),
        }
    }

    fn expected_length(&self, latest_ms: u64) -> RangeInclusive<usize> {
        let count_lasting = || self.parts().map(|part| *part.expected_length(latest_ms).start()).sum();
        let lasting = self.has_field_expiry.then(count_lasting).filter(|_| self.read_error.borrow().is_none());
        lasting.unwrap_or(self.len)..=self.len
    }
}

fn failure(error: impl std::fmt::Display) -> Failure {
    let folder = temporary_folder();
    Failure::Input(format!("cannot keep a large collection in {} (set TMPDIR): {error}", folder.display()))
}
