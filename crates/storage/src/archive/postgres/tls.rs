//! Builds the TLS configuration for `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::url::{SslMode, TlsOptions};

pub fn connector(options: &TlsOptions, mode: SslMode) -> Result<MakeRustlsConnect, String> {
    #[allow(deprecated, reason = "ring has no post-quantum algorithms, but aws-lc-rs takes minutes to build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let trusted = match (mode, &options.root_file) {
        (SslMode::Disable, _) | (SslMode::Allow | SslMode::Prefer, None) => None,
        (_, Some(file)) => Some(read_certificates("sslrootcert", file)?),
        (_, None) => Some(system_certificates()?),
    };
    let verifier = Verifier {
        trust: trusted.map(Trust::new),
        checks_name: mode == SslMode::VerifyFull,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.expect("ring supports the default versions").dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match options.identity.as_ref().filter(|_| mode != SslMode::Disable) {
        Some((certificate, key)) => {
            let describe = |error: &dyn std::error::Error| format!("sslkey {}: {error}", key.display());
            let key = PrivateKeyDer::from_pem_file(key).map_err(|error| describe(&error))?;
            let chain = read_certificates("sslcert", certificate)?;
            builder.with_client_auth_cert(chain, key).map_err(|error| describe(&error))?
        }
        None => builder.with_no_client_auth(),
    };
    // A server requires this ALPN protocol with `sslnegotiation=direct`.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}

fn read_certificates(parameter: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(certificates) if certificates.is_empty() => Err("it holds no certificate in PEM format".to_owned()),
        certificates => certificates.map_err(|error| error.to_string()),
    }
    .map_err(|reason| format!("{parameter} {}: {reason}", file.display()))
}

fn system_certificates() -> Result<Vec<CertificateDer<'static>>, String> {
    let found = rustls_native_certs::load_native_certs();
    if !found.certs.is_empty() {
        return Ok(found.certs);
    }
    let reasons: String = found.errors.iter().map(|error| format!(": {error}")).collect();
    Err(format!(
        "no trusted CA certificates were found to verify the server (install ca-certificates, or set sslrootcert){reasons}"
    ))
}

#[derive(Debug)]
struct Trust {
    roots: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl Trust {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Self { roots, certificates }
    }
}

#[derive(Debug)]
struct Verifier {
    /// The certificates to verify the server against. `None` accepts any certificate.
    trust: Option<Trust>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(Trust { roots, certificates }) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(certificate)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all) {
            // `openssl req -x509` marks a self-signed certificate as a CA, which rustls refuses for a server. libpq
            // accepts it if that very certificate is trusted. Expiry is checked first and is a different error.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if certificates.contains(certificate) => {}
            result => result?,
        }
        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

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
}
