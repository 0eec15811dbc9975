//! Sorts the log's changes by range, through a temporary file, so that a replay holds only one range in memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::changes::Reader;
use keyval_types::RangeId;

use crate::backup::folder::FolderError;
use crate::backup::temporary_folder;

const MAX_BUFFERED_BYTES: usize = 64 << 20;

/// The changes that lead to one state of a range, in the packed encoding.
#[derive(Default)]
pub struct History {
    /// The offset and the length of each piece in the file.
    pieces: Vec<(u64, usize)>,
    buffer: Vec<u8>,
    /// Whether any change concerns an intent.
    pub has_intents: bool,
}

pub struct Spool {
    file: File,
    length: u64,
    buffered: usize,
}

fn failed(error: io::Error) -> FolderError {
    FolderError::Io { path: temporary_folder(), error }
}

impl Spool {
    pub fn new() -> Result<Self, FolderError> {
        Ok(Self { file: tempfile::tempfile_in(temporary_folder()).map_err(failed)?, length: 0, buffered: 0 })
    }

    pub fn add(&mut self, history: &mut History, changes: &[u8]) {
        let mut reader = Reader::new(changes);
        let mut tables = std::iter::from_fn(|| reader.change_ref()).filter_map(Ledger::changed_by);
        history.has_intents = history.has_intents || tables.any(|(table, _)| table == Ledger::Intents);
        history.buffer.extend_from_slice(changes);
        self.buffered += changes.len();
    }

    /// Writes the buffers to the file if they are large.
    pub fn trim<'a>(&mut self, all: impl Iterator<Item = &'a mut History>) -> Result<(), FolderError> {
        if self.buffered < MAX_BUFFERED_BYTES {
            return Ok(());
        }
        for history in all.filter(|history| !history.buffer.is_empty()) {
            let buffer = std::mem::take(&mut history.buffer);
            self.file.write_all_at(&buffer, self.length).map_err(failed)?;
            history.pieces.push((self.length, buffer.len()));
            self.length += buffer.len() as u64;
        }
        self.buffered = 0;
        Ok(())
    }

    pub fn apply(&self, range: RangeId, history: &History, keyspace: &mut Keyspace) -> Result<(), FolderError> {
        let mut apply = |changes: &[u8]| {
            let mut reader = Reader::new(changes);
            while !reader.is_at_end() {
                let malformed = || failed(io::Error::other(format!("the log has a malformed change to range {range}")));
                keyspace.apply(reader.change_ref().ok_or_else(malformed)?);
            }
            Ok(())
        };
        for (offset, length) in &history.pieces {
            let mut piece = vec![0; *length];
            self.file.read_exact_at(&mut piece, *offset).map_err(failed)?;
            apply(&piece)?;
        }
        apply(&history.buffer)
    }
}
