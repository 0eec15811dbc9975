//! Reads the commands of one shard's replication stream, each with its offset.

use std::fs::File;

use bytes::BytesMut;
use keyval_messages::client::CommandArgsVec;
use keyval_resp::{Limits, Parser};

use super::feed::Feed;
use super::link::Link;
use crate::migrate::source::Access;
use crate::migrate::{Error, Result};

/// The most bytes of a shard's replication stream that are replayed in one batch.
const BATCH_BYTES: usize = 256 << 10;

/// Parser limits that are effectively off, because the source has already applied its own to these commands.
const LIMITS: Limits =
    Limits { words: usize::MAX, kept: usize::MAX, word: 4 << 30, inline: 64 << 10, command: usize::MAX };

pub struct Shard {
    pub feed: Feed,
    /// The stream's replication id as of the last [`Self::fill`].
    pub replication_id: String,
    /// The replication offset just after the last parsed command.
    pub offset: u64,
    /// The database that the stream has selected.
    pub database: u64,
    parser: Parser,
    input: BytesMut,
    /// The replication offset just after the last byte of `input`.
    input_end: u64,
}

impl Shard {
    /// Starts a thread that replicates from the primary at `address`.
    pub fn attach(access: &Access, address: String) -> Self {
        let feed = Feed::default();
        feed.state().address = address;
        Link::spawn(access.clone(), feed.clone());
        let (parser, input) = (Parser::new(LIMITS), BytesMut::new());
        Self { feed, replication_id: String::new(), offset: 0, database: 0, parser, input, input_end: 0 }
    }

    /// Returns the error of the replication thread, if it has ended.
    pub fn check(&self) -> Result<()> {
        self.feed.state().failure.take().map_or(Ok(()), Err)
    }

    /// The snapshot, once it has arrived.
    pub fn take_snapshot(&mut self) -> Option<File> {
        let (file, offset) = self.feed.state().snapshot.take()?;
        (self.offset, self.input_end) = (offset, offset);
        Some(file)
    }

    /// Takes the next batch of the stream. Returns whether there was any.
    pub fn fill(&mut self) -> Result<bool> {
        self.check()?;
        let mut state = self.feed.state();
        let count = state.stream.pop(&mut self.input, BATCH_BYTES)?;
        self.input_end += count as u64;
        self.replication_id.clone_from(&state.received.replication_id);
        Ok(count > 0)
    }

    pub fn next_command(&mut self) -> Result<Option<CommandArgsVec>> {
        let command = self.parser.next(&mut self.input);
        let command = command.map_err(|why| Error::Source(format!("the replication stream is malformed: {why}")))?;
        if command.is_some() {
            self.offset = self.input_end - self.input.len() as u64;
        }
        Ok(command)
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.feed.state().is_closed = true;
    }
}
