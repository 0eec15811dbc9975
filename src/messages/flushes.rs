//! The reply to `MESH FLUSHED LIST`.

use std::time::Duration;

use bytes::Bytes;
use keyval_types::RangeId;
use serde::{Deserialize, Serialize};

/// How long a node remembers that a flush has happened, even if it keeps the keys for less.
pub const RECORD_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The size of one mark of `MESH FLUSHED MARK`, which stands for a key that has been restored.
pub const MARK_BYTES: usize = 8;

/// One flush of one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flush {
    /// Unique on a worker.
    pub id: u64,
    /// The range.
    pub range: RangeId,
    /// When this replica applied it.
    pub wall_ms: u64,
    /// The number of keys that it deleted.
    pub keys: usize,
    /// Whether those are still there.
    pub is_kept: bool,
    /// The memory that they took.
    #[serde(default)]
    pub bytes: usize,
}

/// A flush that a node remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFlush {
    /// The worker that has it.
    pub worker: usize,
    /// The flush.
    #[serde(flatten)]
    pub flush: Flush,
}

/// A time in which a node would have recorded any flush that deleted keys of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The range.
    pub range: RangeId,
    /// Its start, in Unix milliseconds.
    pub from_ms: u64,
    /// Its end. None while the node is a serving replica.
    pub to_ms: Option<u64>,
    /// The replica was removed without notice, so it may have missed the last writes before the end.
    pub is_cut_off: bool,
}

/// A flush command in the mesh's event history, which outlasts restarts. It may have deleted nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushEvent {
    /// When it was sent.
    pub wall_ms: u64,
    /// None for `FLUSHALL`.
    pub database: Option<u64>,
}

/// A search index that a flush has dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushedIndex {
    /// When this node learned of the flush.
    pub wall_ms: u64,
    /// Its database.
    pub database: u64,
    /// The arguments of `FT.CREATE`, which begin with the name.
    pub arguments: Vec<Bytes>,
    /// Its aliases.
    pub aliases: Vec<Bytes>,
}

/// What a node knows about recent flushes. Release 0.4.0 knows only the first two fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushList {
    /// The flushes that it remembers. The flush of an empty range is no write, and is not among them.
    pub flushes: Vec<KeptFlush>,
    /// By range: the Unix time in milliseconds from which `flushes` lacks none that deleted keys.
    /// None if the node is no serving replica.
    pub complete_since_ms: Vec<Option<u64>>,
    /// The flushes that were erased, or are older than `recovery.keep_flushed`.
    #[serde(default)]
    pub expired: Vec<KeptFlush>,
    /// When `flushes` and `expired` together lack no flush.
    #[serde(default)]
    pub spans: Option<Vec<Span>>,
    /// The flush commands of the last [`RECORD_LIFETIME`].
    #[serde(default)]
    pub events: Vec<FlushEvent>,
    /// The search indexes that recent flushes have dropped.
    #[serde(default)]
    pub indexes: Vec<FlushedIndex>,
    /// How much memory other keys can take before the node gives flushed ones up.
    #[serde(default)]
    pub spare_bytes: Option<u64>,
}
