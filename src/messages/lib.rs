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
pub mod cross_range;
pub mod election;
pub mod events;
pub mod flushes;
pub mod follow;
pub mod heartbeat;
pub mod joining;
pub mod monitoring;
pub mod node;
pub mod orders;
pub mod ownership;
pub mod peer;
pub mod pool;
pub mod pubsub;
pub mod replies;
pub mod request;
pub mod response;
pub mod rewind;
pub mod scripts;
pub mod shard_log;
mod shared_causes;
pub mod statistics;
pub mod status;
pub mod tasks;
pub mod watches;
pub mod write_id;
pub mod writes;
