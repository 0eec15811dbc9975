//! The HTTP console.

pub mod server;
