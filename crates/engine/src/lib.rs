//! The data engine: the keyspace of one range, the RESP protocol, and the data commands. It knows nothing of replication.

pub mod commands;
pub mod keyspace;
pub mod resp;
