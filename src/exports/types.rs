//! The identifiers and units that every layer shares.

pub use keyval_types::{
    Database, Epoch, Eviction, FeatureLevel, Generation, Incarnation, Instant, KeyspaceEvents, MeshId, NodeId, Now,
    RangeId, SLOTS, Sequence, Slot, Stamp, Term, Timing, Version, near,
};

/// Glob patterns, as `SCAN` and ACL rules take them: `*`, `?`, `[a-c]`, `[^x]`, and `\` to escape a
/// character.
pub mod glob {
    pub use keyval_types::glob::{matches, matches_within};
}

/// Prefetches memory into the CPU cache.
pub mod prefetch {
    pub use keyval_types::prefetch::{after_end, prefix, queue_front, rewind, value};
}

/// Serializes a `Duration` as whole nanoseconds, for `#[serde(with = "span")]`.
pub mod span {
    pub use keyval_types::span::{deserialize, serialize};
}
