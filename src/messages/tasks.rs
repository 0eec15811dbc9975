//! Work that one node asks of others on behalf of a client. Needs feature level 5.

use keyval_types::Version;
use serde::{Deserialize, Serialize};

/// Work that one node asks another to do for a client. Every task is idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Wait until all workers of the receiving node use this version of the dictionary, or a later one.
    Adopt(Version),
    /// Sync all changes to the receiving node's archive, for `SAVE`.
    Save,
    /// Start a full compaction of the receiving node's archive.
    Compact,
}
