//! The peer protocol, and the CBOR encoding that the Raft log and the disk share with it.
//!
//! A peer connection carries four protocol bytes from each side, the handshake, and then message frames until it breaks. `codec`
//! encodes values, `frame` delimits them, and `handshake` decides which peers are accepted. `envelope` puts a message into a frame.
//! docs/internals/protocol.md specifies the formats.
//! Sockets and their timeouts belong to the actors.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod acks;
pub mod codec;
pub mod envelope;
mod fast_path;
pub mod frame;
pub mod handshake;
