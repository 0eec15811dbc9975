//! The logs of slow commands, large requests and large replies.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::client::Reply;

/// A log keeps at most this many entries, whatever its parameter says. An entry takes up to 7 KiB.
const MAX_ENTRIES: u64 = 16_384;

/// One of the three logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    /// By duration. `SLOWLOG` reads this one.
    Slow,
    /// By the size of the request.
    LargeRequest,
    /// By the size of the reply.
    LargeReply,
}

impl LogKind {
    /// Each stands at the index `kind as usize`.
    pub const ALL: [Self; 3] = [Self::Slow, Self::LargeRequest, Self::LargeReply];

    pub(crate) fn parse(name: &[u8]) -> Result<Self, Reply> {
        let index =
            ["slow", "large-request", "large-reply"].iter().position(|it| name.eq_ignore_ascii_case(it.as_bytes()));
        let unknown = || Reply::error("ERR type should be one of the following: slow, large-request, large-reply");
        index.map(|index| Self::ALL[index]).ok_or_else(unknown)
    }
}

/// A logged command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// When it ended, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Its duration in microseconds, or the size of its request or reply in bytes.
    pub value: u64,
    /// See [`Excerpt::to_logged`](crate::statistics::Excerpt::to_logged).
    pub arguments: Vec<Bytes>,
    /// The client's address.
    pub client: String,
    /// The name from `CLIENT SETNAME`, or empty.
    pub client_name: String,
}

/// The latest entries of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandLog {
    /// Newest first.
    entries: VecDeque<Arc<LogEntry>>,
    next_id: u64,
}

impl CommandLog {
    /// Adds an entry, and drops the oldest beyond `max_len`.
    pub fn push(&mut self, entry: LogEntry, max_len: u64) {
        self.entries.push_front(Arc::new(entry));
        self.next_id += 1;
        self.truncate(max_len);
    }

    /// Keeps the newest entries. Ids are never reused.
    pub fn truncate(&mut self, max_len: u64) {
        self.entries.truncate(max_len.min(MAX_ENTRIES) as usize);
    }

    /// The entries with their ids, newest first.
    pub fn entries(&self) -> impl Iterator<Item = (u64, &LogEntry)> {
        (0..self.next_id).rev().zip(self.entries.iter().map(|entry| &**entry))
    }
}
