//! Turns PEM files into rustls configurations, for a node ([`NodeConfig`]) and for the tools ([`Connector`]). It opens no sockets.

mod common_name;
mod connector;
mod node;
mod pem;
#[cfg(test)]
mod tests;
mod trust;
mod version_1;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use connector::{Connector, ConnectorOptions};
pub use node::{NodeConfig, NodeFiles, caller_of, server_name_for};
pub use pem::FileError;

/// The first byte that a TLS client sends. No RESP command, HTTP request or peer greeting starts with it.
pub const HANDSHAKE_BYTE: u8 = 0x16;

fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "ring has no post-quantum algorithms, but aws-lc-rs takes minutes to build")]
    Arc::new(rustls::crypto::ring::default_provider())
}
