//! The data engine: the keyspace of one range, the data types and the data commands. It knows nothing of replication.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod commands;
pub mod documents;
pub mod intents;
pub mod keyspace;
pub mod rdb;
pub mod values;
