//! Connections between nodes.

pub mod connection;
pub mod dispatcher;
pub mod handshake;
pub mod link;
pub mod link_manager;
pub mod listener;
