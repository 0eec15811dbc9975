//! The operating system, ignorant of every protocol: the clock, memory, sockets, files, and the journal on disk.

pub mod clock;
#[cfg(test)]
pub mod disk;
pub mod doubt;
pub mod handshake_thread;
pub mod journal;
mod preallocated;
pub mod privacy;
pub mod sockets;
pub mod streams;
pub mod tls;

pub use keyval_os::{allocator, files};
