//! The node's sockets and streams, without any protocol.

pub(crate) mod handshake_thread;
pub(crate) mod privacy;
pub mod sockets;
pub(crate) mod streams;
pub(crate) mod tls;
pub(crate) mod unix_socket;
pub(crate) mod webhook;
