//! Verifies X.509 version 1 certificates, which `openssl x509 -req` makes unless it is given extensions, and which webpki does not parse.
//!
//! Such a certificate has no extensions, so it states no purpose and cannot be an authority's. It is accepted only if it is valid now and
//! signed directly by a trusted authority. No path through intermediates is built. The signature algorithms are those of webpki.

use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{self, Decode, Encode, Reader, SliceReader};
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, NameConstraints};
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};
use x509_cert::{Certificate, TbsCertificate, Version};

/// Enough for 8192-bit RSA keys. Strangers send certificates, and parsing a name takes quadratic time.
const MAX_BYTES: usize = 4 << 10;

const INDIRECT_ISSUER: &str =
    "the issuer of an X.509 version 1 certificate must itself be in the CA file (tls.ca or --cacert)";

/// A well-formed version 1 certificate, not verified yet.
pub(crate) struct Version1<'a> {
    parsed: Certificate,
    /// The bytes that the issuer's signature covers.
    signed: &'a [u8],
}

impl<'a> Version1<'a> {
    /// None for a certificate of another version, or a malformed one.
    pub fn parse(certificate: &'a [u8]) -> Option<Self> {
        if certificate.len() > MAX_BYTES {
            return None;
        }
        let parsed = Certificate::from_der(certificate).ok()?;
        let signed = SliceReader::new(AnyRef::from_der(certificate).ok()?.value()).ok()?.tlv_bytes().ok()?;
        is_version_1(parsed.tbs_certificate()).then_some(Self { parsed, signed })
    }

    pub fn public_key(&self) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
        let encoded = self.parsed.tbs_certificate().subject_public_key_info().to_der();
        encoded.map(SubjectPublicKeyInfoDer::from).map_err(|_| CertificateError::BadEncoding.into())
    }

    /// Checks the validity period, the issuer and its signature. `intermediates` only affect the error.
    pub fn verify(
        &self,
        authorities: &[CertificateDer<'_>],
        intermediates: &[CertificateDer<'_>],
        now: SystemTime,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let fields = self.parsed.tbs_certificate();
        check_validity(fields, now)?;
        // Several authorities may have the same name, as during a rotation.
        let issuers: Vec<TbsCertificate> = authorities
            .iter()
            .filter_map(|authority| Certificate::from_der(authority).ok())
            .map(|authority| authority.tbs_certificate().clone())
            .filter(|authority| authority.subject() == fields.issuer())
            .filter(|authority| check_validity(authority, now).is_ok() && may_issue(authority) == Ok(true))
            .collect();
        if issuers.iter().any(|issuer| self.is_signed_by(issuer.subject_public_key_info(), algorithms)) {
            return Ok(());
        }
        Err(Error::InvalidCertificate(match (issuers.is_empty(), intermediates.is_empty()) {
            (false, _) => CertificateError::BadSignature,
            (true, true) => CertificateError::UnknownIssuer,
            (true, false) => {
                let reason: Box<dyn std::error::Error + Send + Sync> = INDIRECT_ISSUER.into();
                CertificateError::Other(OtherError(Arc::from(reason)))
            }
        }))
    }

    /// Checks that the other end of a TLS 1.2 handshake has this certificate's key.
    pub fn verify_tls12_signature(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = self.parsed.tbs_certificate().subject_public_key_info();
        let is_valid = algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signature.scheme)
            .flat_map(|(_, candidates)| candidates.iter())
            .any(|algorithm| verifies(*algorithm, key, message, signature.signature()));
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    /// Checks that the other end of a TLS 1.3 handshake has this certificate's key.
    pub fn verify_tls13_signature(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.public_key()?, signature, algorithms)
    }

    fn is_signed_by(&self, key: &SubjectPublicKeyInfoOwned, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let signature_algorithm = self.parsed.signature_algorithm();
        let Some(signature) = self.parsed.signature().as_bytes() else { return false };
        self.parsed.tbs_certificate().signature() == signature_algorithm
            && algorithms.all.iter().any(|algorithm| {
                has_id(signature_algorithm, &algorithm.signature_alg_id())
                    && verifies(*algorithm, key, self.signed, signature)
            })
    }
}

fn is_version_1(fields: &TbsCertificate) -> bool {
    fields.version() == Version::V1 && fields.extensions().is_none()
}

fn check_validity(fields: &TbsCertificate, now: SystemTime) -> Result<(), CertificateError> {
    if now < fields.validity().not_before.to_system_time() {
        return Err(CertificateError::NotValidYet);
    }
    if now > fields.validity().not_after.to_system_time() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Whether a trusted certificate is an authority's. One with name constraints does not count, because nothing here would enforce them.
fn may_issue(authority: &TbsCertificate) -> der::Result<bool> {
    if is_version_1(authority) {
        return Ok(authority.issuer() == authority.subject());
    }
    Ok(authority.get_extension::<BasicConstraints>()?.is_some_and(|(_, constraints)| constraints.ca)
        && authority.get_extension::<KeyUsage>()?.is_none_or(|(_, usage)| usage.key_cert_sign())
        && authority.get_extension::<NameConstraints>()?.is_none())
}

fn verifies(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: &SubjectPublicKeyInfoOwned,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some(key_bytes) = key.subject_public_key.as_bytes() else { return false };
    has_id(&key.algorithm, &algorithm.public_key_alg_id())
        && algorithm.verify_signature(key_bytes, message, signature).is_ok()
}

/// `id` is an algorithm identifier as rustls holds it: in DER, without the header of its sequence.
fn has_id(algorithm: &AlgorithmIdentifierOwned, id: &[u8]) -> bool {
    algorithm.to_der().is_ok_and(|encoded| AnyRef::from_der(&encoded).is_ok_and(|sequence| sequence.value() == id))
}
