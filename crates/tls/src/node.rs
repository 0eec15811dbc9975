//! The TLS configurations of a node's ports and of its connections to peers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, Error, ServerConfig};

use crate::pem::{self, FileError, PemFile, Validity};
use crate::trust::Trust;

const CALLER_SUFFIX: &str = ".node.keyval";
const CALLER_DIGITS: usize = 16;

/// The files that `tls.cert`, `tls.key` and `tls.ca` name.
#[derive(Clone, Debug)]
pub struct NodeFiles {
    /// The node's certificate, followed by any intermediates.
    pub cert: PathBuf,
    /// Its key. None: the key is in `cert`.
    pub key: Option<PathBuf>,
    /// The authorities of peers and clients. None: peers must present the node's own certificate.
    pub ca: Option<PathBuf>,
}

/// What a node needs for TLS, from one reading of its files.
#[derive(Debug)]
pub struct NodeConfig {
    /// Accepts anyone.
    pub for_anyone: Arc<ServerConfig>,
    /// Accepts clients with a certificate.
    pub for_certified_clients: Arc<ServerConfig>,
    /// Accepts anyone, but asks for a certificate and verifies one that is sent.
    pub for_optional_certificates: Arc<ServerConfig>,
    /// Accepts nodes.
    pub for_peers: Arc<ServerConfig>,
    /// Connects to nodes.
    pub to_peers: Arc<ClientConfig>,
    /// The start of the certificate's validity.
    pub valid_from: SystemTime,
    /// The end of the certificate's validity.
    pub valid_until: SystemTime,
}

impl NodeFiles {
    /// The bytes of the files, to detect changes. Modification times miss a swapped symbolic link or a restored file.
    pub fn contents(&self) -> Vec<Result<Vec<u8>, FileError>> {
        [self.cert(), self.key()].into_iter().chain(self.ca()).map(PemFile::read).collect()
    }

    /// Reads the files, and checks that a peer with the same `tls.ca` would accept the certificate.
    ///
    /// # Errors
    /// Names the file that is unreadable, malformed, expired or inconsistent with the others.
    pub fn load(&self) -> Result<NodeConfig, FileError> {
        let (identity, validity) = pem::identity(self.cert(), self.key())?;
        pem::require_version_3(self.cert(), &identity.cert[0])?;
        let trust = self.trust(&identity.cert)?;
        let identity = Arc::new(SingleCertAndKey::from(identity));
        let mut to_peers = ClientConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust.clone()))
            .with_client_cert_resolver(identity.clone());
        to_peers.resumption = Resumption::disabled();
        Ok(NodeConfig {
            for_anyone: server_config(&identity, NoClientAuth),
            for_certified_clients: server_config(&identity, trust.clone().accepting_clients()),
            for_optional_certificates: server_config(&identity, trust.clone().accepting_clients().allowing_anonymous()),
            for_peers: server_config(&identity, trust),
            to_peers: Arc::new(to_peers),
            valid_from: validity.from,
            valid_until: validity.until,
        })
    }

    fn trust(&self, chain: &[CertificateDer<'static>]) -> Result<Trust, FileError> {
        let Some(ca) = self.ca() else { return Ok(Trust::new(Vec::new()).with_own(Some(chain[0].clone()))) };
        let trust = Trust::new(valid_authorities(ca)?);
        match trust.verify_node(&chain[0], &chain[1..], UnixTime::now()) {
            Ok(()) => Ok(trust),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
                let ca = ca.path.display();
                Err(self
                    .cert()
                    .error(format!("the certificate is not signed by tls.ca {ca}, or an intermediate is missing")))
            }
            Err(error) => Err(self.cert().error(format!("peers would refuse the certificate: {error}"))),
        }
    }

    fn cert(&self) -> PemFile<'_> {
        PemFile { option: "tls.cert", path: &self.cert }
    }

    fn key(&self) -> PemFile<'_> {
        PemFile { option: "tls.key", path: self.key.as_ref().unwrap_or(&self.cert) }
    }

    fn ca(&self) -> Option<PemFile<'_>> {
        self.ca.as_ref().map(|path| PemFile { option: "tls.ca", path })
    }
}

/// The certificates of a CA file that are valid now. webpki does not check the dates of a root, but most clients do.
fn valid_authorities(ca: PemFile<'_>) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let (mut authorities, mut last_problem) = (ca.certificates()?, String::new());
    authorities.retain(|authority| {
        let checked = Validity::of(authority).and_then(|validity| validity.check(SystemTime::now()));
        checked.map_err(|problem| last_problem = problem).is_ok()
    });
    if authorities.is_empty() { Err(ca.error(last_problem)) } else { Ok(authorities) }
}

/// Sessions are not resumed, so every connection is checked against the current files.
fn server_config(identity: &Arc<SingleCertAndKey>, verifier: impl ClientCertVerifier + 'static) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(crate::provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(identity.clone());
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

/// The server name that a node sends to its peers. It holds the caller's id, so that the proxy of `keyval-lab chaos` can tell links apart.
pub fn server_name_for(caller: u64) -> ServerName<'static> {
    ServerName::try_from(format!("{caller:0CALLER_DIGITS$x}{CALLER_SUFFIX}")).expect("a valid DNS name")
}

/// The caller's id in the bytes of a node's ClientHello.
pub fn caller_of(hello: &[u8]) -> Option<u64> {
    let mut names = hello.windows(CALLER_DIGITS + CALLER_SUFFIX.len());
    let digits = names.find_map(|name| name.strip_suffix(CALLER_SUFFIX.as_bytes()))?;
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}
