//! Work that one node asks of others on behalf of a client. Needs feature level 5.

use keyval_types::Version;
use serde::{Deserialize, Serialize};

/// What a node is asked to do. Doing it twice does no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Wait until its stores use this version of the dictionary, or a later one.
    Adopt(Version),
    /// Sync all changes to its archive.
    Save,
    /// Start a full compaction of its archive.
    Compact,
}
