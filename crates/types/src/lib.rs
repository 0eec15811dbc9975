//! The identifiers and units that every layer shares. docs/concepts.md has the glossary.
//!
//! They are newtypes, so that a term is never compared with an epoch.

mod address;
mod compression;
mod database;
pub mod document;
mod eviction;
mod feature_level;
pub mod glob;
mod ids;
mod keyspace_events;
mod machine;
pub mod prefetch;
mod shard;
mod slot;
pub mod span;
mod time;
pub mod time_text;

pub use address::Address;
pub use compression::CompressionMode;
pub use database::Database;
pub use eviction::Eviction;
pub use feature_level::{FeatureLevel, GatedCommand};
pub use ids::{Epoch, Generation, Incarnation, MeshId, NodeId, Sequence, Stamp, Term, Version};
pub use keyspace_events::KeyspaceEvents;
pub use machine::Machine;
pub use shard::ShardId;
pub use slot::{RangeId, SLOTS, Slot};
pub use time::{Instant, Now, Timing};
