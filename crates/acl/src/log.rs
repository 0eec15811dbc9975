//! The entries of `ACL LOG`: recent refusals, with repetitions counted.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

const DEFAULT_ENTRIES: usize = 128;

/// Bounds the memory that clients can fill without logging in. An entry takes up to a few KiB.
const MAX_ENTRIES: usize = 16_384;

/// A refusal is counted in an equal one among this many of the latest, if that is at most [`GROUPING_MS`] old.
const GROUPING_ENTRIES: usize = 10;
const GROUPING_MS: u64 = 60_000;

/// Longer keys, channels and user names are cut off.
const MAX_TEXT_BYTES: usize = 1_024;

/// What was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// `auth`, `database`, `command`, `key` or `channel`.
    pub reason: &'static str,
    /// `toplevel` or `multi`.
    pub context: &'static str,
    /// The name of the command, key or channel.
    pub object: Bytes,
    /// The name of the user.
    pub user: Bytes,
}

impl Refusal {
    /// Copies the texts, within a limit.
    pub fn new(reason: &'static str, context: &'static str, object: &[u8], user: &[u8]) -> Self {
        let [object, user] = [object, user].map(|text| Bytes::copy_from_slice(&text[..text.len().min(MAX_TEXT_BYTES)]));
        Self { reason, context, object, user }
    }
}

/// One or more equal refusals.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Rises with each entry.
    pub id: u64,
    /// What was refused.
    pub refusal: Refusal,
    /// How often.
    pub count: u64,
    /// The `CLIENT INFO` of the latest client.
    pub client: String,
    /// The Unix time of the first refusal, in milliseconds.
    pub created_ms: u64,
    /// That of the latest.
    pub updated_ms: u64,
}

/// The latest entries of a node.
#[derive(Debug, Default)]
pub struct Log {
    entries: VecDeque<Entry>,
    next_id: u64,
    /// None for the default.
    max_entries: Option<usize>,
}

impl Log {
    /// The `CONFIG` parameter for the number of entries.
    pub const LENGTH_PARAMETER: &str = "acllog-max-len";

    /// Takes the length from the parameters that `CONFIG SET` has set. A longer log is cut at the next refusal.
    pub fn configure(&mut self, parameters: &BTreeMap<String, String>) {
        self.max_entries = parameters.get(Self::LENGTH_PARAMETER).and_then(|length| length.parse().ok());
    }

    /// Adds a refusal.
    pub fn record(&mut self, refusal: Refusal, client: String, wall_ms: u64) {
        let is_alike = |it: &Entry| it.refusal == refusal && wall_ms.abs_diff(it.updated_ms) <= GROUPING_MS;
        let position = self.entries.iter().take(GROUPING_ENTRIES).position(is_alike);
        let entry = match position.and_then(|position| self.entries.remove(position)) {
            Some(earlier) => Entry { count: earlier.count + 1, client, updated_ms: wall_ms, ..earlier },
            None => {
                self.next_id += 1;
                Entry { id: self.next_id - 1, refusal, count: 1, client, created_ms: wall_ms, updated_ms: wall_ms }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(self.max_entries.unwrap_or(DEFAULT_ENTRIES).min(MAX_ENTRIES));
    }

    /// The entries, newest first.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}
