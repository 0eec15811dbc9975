//! The reply to `MESH FLUSHED LIST`.

use keyval_types::RangeId;
use serde::{Deserialize, Serialize};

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

/// What a node knows about recent flushes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushList {
    /// The flushes that it remembers. The flush of an empty range is no write, and is not among them.
    pub flushes: Vec<KeptFlush>,
    /// By range: the Unix time in milliseconds from which `flushes` lacks none that deleted keys.
    /// None if the node is no serving replica.
    pub complete_since_ms: Vec<Option<u64>>,
}
