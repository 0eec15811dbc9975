//! Where keys and heads are: shards, key groups, pinned databases and workers.

pub mod following_clients;
pub mod groups;
pub mod pinned;
pub mod shards;
pub mod workers;
