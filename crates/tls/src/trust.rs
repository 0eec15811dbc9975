//! Decides which certificates are accepted.
//!
//! A node's certificate is checked as a server certificate on both ends of a peer connection. So it needs no client usage, and a
//! certificate that was issued only for clients cannot pass as a node's. Names are not checked between nodes, whose addresses change.
//!
//! *Legacy* certificates are those of X.509 version 1, and those whose only name is their common name. Client ports accept them, and so do
//! tools that were given a CA file. The peer port refuses version 1, which cannot state that it is meant for a client.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use crate::common_name;
use crate::pem::Validity;
use crate::version_1::Version1;

/// Verifies the other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    roots: Arc<RootCertStore>,
    /// Accepted without a chain. `openssl req -x509` marks a self-signed certificate as a CA, which webpki refuses as a leaf.
    pinned: Vec<CertificateDer<'static>>,
    /// Accepted without a chain and under any name.
    own: Option<CertificateDer<'static>>,
    /// If set, a server's certificate must be valid for the dialled name or for one of these.
    other_names: Option<Vec<String>>,
    /// Accepts client certificates besides those of nodes.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    /// Whether a client may connect without a certificate.
    allows_anonymous: bool,
    accepts_legacy: bool,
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
            accepts_legacy: false,
            algorithms,
        }
    }

    pub fn with_own(self, own: Option<CertificateDer<'static>>) -> Self {
        Self { own, ..self }
    }

    pub fn checking_names(self, other_names: Vec<String>) -> Self {
        Self { other_names: Some(other_names), ..self }
    }

    pub fn accepting_clients(self) -> Self {
        let clients = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), crate::provider()).build().ok();
        Self { clients, ..self }.accepting_legacy()
    }

    pub fn accepting_legacy(self) -> Self {
        Self { accepts_legacy: true, ..self }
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
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
        match Version1::parse(leaf) {
            Some(leaf) if self.accepts_legacy => {
                return leaf.verify(&self.pinned, intermediates, time, &self.algorithms);
            }
            Some(_) => return Err(CertificateError::UnknownIssuer.into()),
            None => {}
        }
        if self.pinned.iter().chain(&self.own).any(|known| known == leaf) {
            let checked = Validity::of(leaf).and_then(|validity| validity.check(time));
            return checked.map_err(|_| CertificateError::Expired.into());
        }
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, self.algorithms.all)
    }

    fn verify_name(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(other_names) = &self.other_names else { return Ok(()) };
        if self.own.as_ref().is_some_and(|own| own == leaf) {
            return Ok(());
        }
        if let Some(name) = self.trusted_common_name(leaf, intermediates, now) {
            let covers = |host: &str| common_name::covers(&name, host);
            if covers(&dialled.to_str()) || other_names.iter().map(String::as_str).any(covers) {
                return Ok(());
            }
            let (expected, presented) = (dialled.to_owned(), vec![format!("the common name {name:?}")]);
            return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
        }
        let parsed = ParsedCertificate::try_from(leaf)?;
        let mut other_names = other_names.iter().filter_map(|name| ServerName::try_from(name.as_str()).ok());
        if other_names.any(|name| verify_server_name(&parsed, &name).is_ok()) {
            return Ok(());
        }
        verify_server_name(&parsed, dialled)
    }

    /// The common name, if it counts as the host name. webpki does not apply name constraints to it, so the certificate needs a chain
    /// without any.
    fn trusted_common_name(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<String> {
        let name = common_name::of(leaf).filter(|_| self.accepts_legacy)?;
        let trust = Self::new(unconstrained(&self.pinned)).accepting_legacy();
        trust.verify_node(leaf, &unconstrained(intermediates), now).ok().map(|()| name)
    }
}

fn unconstrained<'a>(authorities: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    authorities.iter().filter(|authority| common_name::is_unconstrained(authority)).cloned().collect()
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
            match Version1::parse(certificate) {
                Some(certificate) => certificate.verify_tls12_signature(message, signature, &self.algorithms),
                None => verify_tls12_signature(message, certificate, signature, &self.algorithms),
            }
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            match Version1::parse(certificate) {
                Some(certificate) => certificate.verify_tls13_signature(message, signature, &self.algorithms),
                None => verify_tls13_signature(message, certificate, signature, &self.algorithms),
            }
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
        self.verify_name(leaf, intermediates, name, now).map(|()| ServerCertVerified::assertion())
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
            Some(clients) if Version1::parse(leaf).is_none() => {
                clients.verify_client_cert(leaf, intermediates, now).or_else(|error| as_node().map_err(|_| error))
            }
            _ => as_node(),
        }
    }
}
