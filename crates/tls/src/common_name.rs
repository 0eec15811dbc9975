//! The common name of a server's certificate. It stands for the host name if there are no subject alternative names, as in OpenSSL.

use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::{NameConstraints, SubjectAltName};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The most specific common name. None if the certificate has subject alternative names, which then are its only names.
pub(crate) fn of(certificate: &[u8]) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let fields = certificate.tbs_certificate();
    if !matches!(fields.get_extension::<SubjectAltName>(), Ok(None)) {
        return None;
    }
    let name = fields.subject().iter().filter(|attribute| attribute.oid == COMMON_NAME).last()?;
    String::from_utf8(name.value.value().to_vec()).ok()
}

/// Whether a common name covers `host`. A leading `*` stands for one label of a DNS name.
pub(crate) fn covers(name: &str, host: &str) -> bool {
    let is_address = host.parse::<std::net::IpAddr>().is_ok();
    let by_wildcard = match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => !is_address && domain.contains('.') && domain.eq_ignore_ascii_case(rest),
        _ => false,
    };
    by_wildcard || name.eq_ignore_ascii_case(host)
}

/// Whether an authority may issue certificates for any name.
pub(crate) fn is_unconstrained(authority: &[u8]) -> bool {
    Certificate::from_der(authority)
        .is_ok_and(|parsed| matches!(parsed.tbs_certificate().get_extension::<NameConstraints>(), Ok(None)))
}
