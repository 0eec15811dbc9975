//! The data engine: the keyspace of one range, and the RESP protocol.

pub mod keyspace;
pub mod resp;
