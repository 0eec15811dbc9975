//! The identifiers and units that every layer shares. docs/concepts.md has the glossary.
//!
//! They are newtypes, so that a term is never compared with an epoch.

mod database;
mod eviction;
mod feature_level;
mod ids;
pub mod near;
mod slot;
pub mod span;
mod time;

pub use database::Database;
pub use eviction::Eviction;
pub use feature_level::FeatureLevel;
pub use ids::{Epoch, Generation, Incarnation, MeshId, NodeId, Sequence, Stamp, Term, Version};
pub use slot::{RangeId, SLOTS, Slot};
pub use time::{Instant, Now, Timing};
