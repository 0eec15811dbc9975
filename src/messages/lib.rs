//! Plain data that crosses a boundary: between nodes, between actors, or to and from the disk. One file per topic.
//!
//! Nothing here makes decisions or knows its transport. `keyval-wire` frames peer messages, and `keyval-engine` encodes client replies.

pub mod activity;
pub mod archive;
pub mod batch;
pub mod chain;
pub mod changes;
pub mod client;
pub mod collections;
pub mod config;
#[doc(hidden)]
pub mod cross_range;
mod deprecated;
pub mod election;
pub mod events;
pub mod flushes;
pub mod follow;
#[doc(hidden)]
pub mod forwarding;
pub mod heartbeat;
pub mod joining;
pub mod monitoring;
pub mod node;
pub mod orders;
pub mod ownership;
pub mod peer;
pub mod pool;
pub mod pubsub;
#[doc(hidden)]
pub mod replies;
pub mod request;
pub mod response;
pub mod rewind;
pub mod scripts;
pub mod shard_log;
mod shared_causes;
#[doc(hidden)]
pub mod statistics;
pub mod status;
pub mod tasks;
pub mod watches;
pub mod write_id;
pub mod writes;
