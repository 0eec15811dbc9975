//! Decides which certificates are accepted.
//!
//! A node's certificate is checked as a server certificate on both ends of a peer connection. So it needs no client usage, and a
//! certificate that was issued only for clients cannot pass as a node's. Names are not checked between nodes, whose addresses change.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use crate::pem::Validity;

/// Verifies the other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    roots: Arc<RootCertStore>,
    /// Accepted without a chain. `openssl req -x509` marks a self-signed certificate as a CA, which webpki refuses as a leaf.
    pinned: Vec<CertificateDer<'static>>,
    /// Accepted without a chain and under any name.
    own: Option<CertificateDer<'static>>,
    /// If set, a server's certificate must be valid for the dialled name or for one of these.
    other_names: Option<Vec<ServerName<'static>>>,
    /// Accepts client certificates besides those of nodes.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    /// Whether a client may connect without a certificate.
    allows_anonymous: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let algorithms = crate::provider().signature_verification_algorithms;
        Self {
            roots: Arc::new(roots),
            pinned: authorities,
            own: None,
            other_names: None,
            clients: None,
            allows_anonymous: false,
            algorithms,
        }
    }

    pub fn with_own(self, own: Option<CertificateDer<'static>>) -> Self {
        Self { own, ..self }
    }

    pub fn checking_names(self, other_names: Vec<ServerName<'static>>) -> Self {
        Self { other_names: Some(other_names), ..self }
    }

    pub fn accepting_clients(self) -> Self {
        let clients = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), crate::provider()).build().ok();
        Self { clients, ..self }
    }

    pub fn allowing_anonymous(self) -> Self {
        Self { allows_anonymous: true, ..self }
    }

    pub fn verify_node(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.pinned.iter().chain(&self.own).any(|known| known == leaf) {
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
            let checked = Validity::of(leaf).and_then(|validity| validity.check(now));
            return checked.map_err(|_| CertificateError::Expired.into());
        }
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, self.algorithms.all)
    }

    fn verify_name(&self, leaf: &CertificateDer<'_>, dialled: &ServerName<'_>) -> Result<(), Error> {
        let Some(other_names) = &self.other_names else { return Ok(()) };
        let parsed = ParsedCertificate::try_from(leaf)?;
        let is_own = self.own.as_ref().is_some_and(|own| own == leaf);
        if is_own || other_names.iter().any(|name| verify_server_name(&parsed, name).is_ok()) {
            return Ok(());
        }
        verify_server_name(&parsed, dialled)
    }
}

/// The methods that both verifier traits have.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Trust {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_node(leaf, intermediates, now)?;
        self.verify_name(leaf, name).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Trust {
    verify_signatures!();

    fn client_auth_mandatory(&self) -> bool {
        !self.allows_anonymous
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.as_ref().map_or(&[], |clients| clients.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let as_node = || self.verify_node(leaf, intermediates, now).map(|()| ClientCertVerified::assertion());
        match &self.clients {
            Some(clients) => {
                clients.verify_client_cert(leaf, intermediates, now).or_else(|error| as_node().map_err(|_| error))
            }
            None => as_node(),
        }
    }
}
