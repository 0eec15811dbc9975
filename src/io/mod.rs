//! The node's sockets and streams, without any protocol, and the released paths of the other operating-system helpers.

pub mod handshake_thread;
pub mod privacy;
pub mod sockets;
pub mod streams;
pub mod tls;
pub(crate) mod unix_socket;

pub use keyval_os::{allocator, files};
#[allow(deprecated)]
pub use keyval_storage::deprecated::doubt;
pub use keyval_storage::{corruption, journal};

/// The monotonic clock and the wall clock.
pub mod clock {
    pub use keyval_os::clock::{now, wall_ms};
}
pub(crate) mod webhook;
