//! State shared by all actors of a node.

pub mod client_memory;
pub mod clients;
pub mod connections;
pub mod info;
pub mod node;
pub mod outbox;
