//! The `[tls]` section.

use std::path::PathBuf;

use keyval_tls::NodeFiles;

/// `[tls]`.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct TlsSettings {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub mode: TlsMode,
    pub require_client_cert: bool,
}

/// Whether a node with a certificate also uses plain connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// TLS only.
    #[default]
    Required,
    /// Both kinds, on the same ports.
    Optional,
}

/// The certificate files, if TLS is on.
pub fn tls_files(tls: &TlsSettings) -> Option<NodeFiles> {
    Some(NodeFiles { cert: tls.cert.clone()?, key: tls.key.clone(), ca: tls.ca.clone() })
}
