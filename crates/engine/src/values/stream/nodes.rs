//! The steps in which `~` trims a stream.
//!
//! Valkey stores a stream in nodes, and trims approximately by removing whole ones. keyval stores single entries, so it computes where
//! the nodes would end: after every so many of the entries ever added.

use keyval_messages::config::RuntimeConfig;

use super::Fields;

/// What an entry takes in a node besides its values. A node stores the field names only once.
const ENTRY_OVERHEAD_BYTES: usize = 8;
const VALUE_OVERHEAD_BYTES: usize = 2;

/// Without a `LIMIT`, one command removes at most this many nodes, and at most [`MAX_DEFAULT_LIMIT`] entries.
const DEFAULT_LIMIT_NODES: usize = 100;
const MAX_DEFAULT_LIMIT: usize = 1_000_000;

/// The limits on a node. Zero is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    entries: u32,
    bytes: u32,
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl NodeLimits {
    /// The `CONFIG` parameter for the entries of a node.
    pub const ENTRIES_PARAMETER: &str = "stream-node-max-entries";

    /// The `CONFIG` parameter for the bytes of a node.
    pub const BYTES_PARAMETER: &str = "stream-node-max-bytes";

    const DEFAULT: Self = Self { entries: 100, bytes: 4096 };

    /// The limits that `CONFIG SET` has set, or else the defaults.
    pub fn of(config: &RuntimeConfig) -> Self {
        let number = |name: &str| Some(config.remembered.get(name)?.parse::<u64>().ok()?.min(u32::MAX.into()) as u32);
        Self {
            entries: number(Self::ENTRIES_PARAMETER).unwrap_or(Self::DEFAULT.entries),
            bytes: number(Self::BYTES_PARAMETER).unwrap_or(Self::DEFAULT.bytes),
        }
    }

    /// The most entries that a command without `LIMIT` removes.
    pub(crate) fn default_trim_limit(self) -> usize {
        let entries = if self.entries == 0 { Self::DEFAULT.entries } else { self.entries };
        (entries as usize).saturating_mul(DEFAULT_LIMIT_NODES).min(MAX_DEFAULT_LIMIT)
    }

    /// How many of the `count` oldest entries form whole nodes. `removed` entries have left the stream before them.
    ///
    /// All entries are assumed to have the size of the oldest, so that an `XADD` which trims nothing reads only that one.
    pub(super) fn whole_nodes(self, count: usize, removed: u64, oldest: Fields<'_>) -> usize {
        let entry_bytes = oldest.fold(ENTRY_OVERHEAD_BYTES, |sum, (_, value)| sum + VALUE_OVERHEAD_BYTES + value.len());
        let [entries, bytes] = [self.entries, self.bytes].map(|limit| if limit == 0 { u32::MAX } else { limit });
        let per_node = (u64::from(bytes) / entry_bytes as u64).clamp(1, entries.into());
        let in_last_node = (removed % per_node + count as u64) % per_node;
        count.saturating_sub(in_last_node as usize)
    }
}
