//! The TLS configuration with which the tools connect to client and cluster ports.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};

use crate::pem::{self, FileError, PemFile};
use crate::trust::Trust;

/// What a [`Connector`] is made from.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectorOptions<'a> {
    /// The trusted authorities. None: those of the system, which vouch for no version 1 certificate and no common name.
    pub ca: Option<&'a Path>,
    /// The client's certificate. A server that presents this same certificate is trusted under any name.
    pub cert: Option<&'a Path>,
    /// Its key. None: the key is in `cert`.
    pub key: Option<&'a Path>,
    /// A host name that is accepted in any node's certificate, besides the address dialled.
    pub name: Option<&'a str>,
}

/// Starts TLS sessions with nodes.
#[derive(Clone, Debug)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Reads the files.
    ///
    /// # Errors
    /// Names the file that cannot be used.
    pub fn new(options: ConnectorOptions<'_>) -> Result<Self, FileError> {
        let authorities = match options.ca {
            Some(path) => PemFile { option: "--cacert", path }.certificates()?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let load = |path| {
            let key = PemFile { option: "--key", path: options.key.unwrap_or(path) };
            pem::identity(PemFile { option: "--cert", path }, key).map(|(identity, _)| identity)
        };
        let identity = options.cert.map(load).transpose()?;
        let trust = Trust::new(authorities)
            .with_own(identity.as_ref().map(|identity| identity.cert[0].clone()))
            .checking_names(options.name.map(|name| name.trim_matches(['[', ']']).to_owned()).into_iter().collect());
        let trust = if options.ca.is_some() { trust.accepting_legacy() } else { trust };
        let builder = ClientConfig::builder_with_provider(crate::provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust));
        Ok(Self(Arc::new(match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        })))
    }

    /// Starts a session with the node at `host:port`.
    ///
    /// # Errors
    /// When the host is neither a DNS name nor an IP address.
    pub fn start(&self, address: &str) -> io::Result<ClientConnection> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = server_name(host).ok_or_else(|| io::Error::other("the host is not a valid TLS server name"))?;
        ClientConnection::new(self.0.clone(), name).map_err(io::Error::other)
    }
}

fn server_name(host: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).ok()
}
