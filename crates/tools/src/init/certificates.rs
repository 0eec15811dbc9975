//! The mesh's private CA, and the certificates of its hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use keyval_tls::NodeFiles;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::host::Host;

const AUTHORITY_NAME: &str = "keyval CA";
const AUTHORITY_DAYS: u64 = 20 * 365;
/// Apple's clients refuse a certificate that is valid for more than 825 days.
pub(super) const HOST_DAYS: u64 = 2 * 365;

/// The DNS names and IP addresses that a certificate is valid for.
#[derive(Clone, Debug)]
pub(super) struct Names(BTreeSet<String>);

impl Names {
    /// The names by which tools on the host itself connect.
    pub fn loopback() -> Self {
        Self(["localhost", "127.0.0.1", "::1"].map(str::to_owned).into())
    }

    /// The names of the first certificate in a PEM file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let unreadable = |error: &dyn std::error::Error| format!("cannot read {}: {error}", path.display());
        let der = CertificateDer::from_pem_file(path).map_err(|error| unreadable(&error))?;
        let certificate = Certificate::from_der(&der).map_err(|error| unreadable(&error))?;
        let mut names = Self::loopback();
        if let Some((_, listed)) =
            certificate.tbs_certificate().get_extension::<SubjectAltName>().map_err(|error| unreadable(&error))?
        {
            names.0.extend(listed.0.iter().filter_map(name_as_text));
        }
        Ok(names)
    }

    pub fn extend(&mut self, names: Vec<String>) {
        self.0.extend(names);
    }

    pub fn shared_with(&self, other: &Self) -> Self {
        Self(&self.0 & &other.0)
    }
}

fn name_as_text(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(octets) => {
            let address = match <[u8; 4]>::try_from(octets.as_bytes()) {
                Ok(version_4) => IpAddr::from(version_4),
                Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets.as_bytes()).ok()?),
            };
            Some(address.to_string())
        }
        _ => None,
    }
}

/// The CA. Its key is all that it needs to issue certificates, because its name is fixed.
pub(super) struct Authority {
    key: KeyPair,
}

impl Authority {
    pub fn generate() -> Result<Self, String> {
        Self::with_key(&generate_key()?)
    }

    pub fn with_key(pem: &str) -> Result<Self, String> {
        let key = KeyPair::from_pem(pem).map_err(|error| format!("cannot use the CA's key: {error}"))?;
        Ok(Self { key })
    }

    pub fn key(&self) -> String {
        self.key.serialize_pem()
    }

    pub fn certificate(&self) -> Result<String, String> {
        Ok(Self::parameters().self_signed(&self.key).map_err(failed)?.pem())
    }

    /// A certificate in PEM format for the host's key.
    pub fn issue(&self, host: &Host, names: &Names, key: &str) -> Result<String, String> {
        let key = KeyPair::from_pem(key).map_err(|error| format!("cannot use the key of {host}: {error}"))?;
        let mut parameters = parameters(&host.node_name(), HOST_DAYS);
        let names: Vec<String> = names.0.iter().cloned().collect();
        parameters.subject_alt_names = CertificateParams::new(names).map_err(failed)?.subject_alt_names;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        parameters.use_authority_key_identifier_extension = true;
        let issuer = Issuer::new(Self::parameters(), &self.key);
        Ok(parameters.signed_by(&key, &issuer).map_err(failed)?.pem())
    }

    /// A certificate in PEM format with which the tools connect.
    pub fn issue_to_client(&self, key: &str) -> Result<String, String> {
        let key = KeyPair::from_pem(key).map_err(|error| format!("cannot use the client's key: {error}"))?;
        let mut parameters = parameters("keyval tools", HOST_DAYS);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        parameters.use_authority_key_identifier_extension = true;
        Ok(parameters.signed_by(&key, &Issuer::new(Self::parameters(), &self.key)).map_err(failed)?.pem())
    }

    fn parameters() -> CertificateParams {
        let mut parameters = parameters(AUTHORITY_NAME, AUTHORITY_DAYS);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        parameters
    }
}

/// The validity begins a day ago, for hosts whose clocks are behind.
fn parameters(common_name: &str, days: u64) -> CertificateParams {
    let now = SystemTime::now();
    let mut parameters = CertificateParams::default();
    parameters.not_before = (now - Duration::from_secs(86_400)).into();
    parameters.not_after = (now + Duration::from_secs(days * 86_400)).into();
    // The default is derived from the key, which a renewal keeps.
    parameters.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters
}

/// A private key in PEM format.
pub(super) fn generate_key() -> Result<String, String> {
    Ok(KeyPair::generate().map_err(failed)?.serialize_pem())
}

/// Checks a new certificate as a node does. That fails if the CA's key is not the one of `ca`.
pub(super) fn verify(cert: PathBuf, key: PathBuf, ca: PathBuf) -> Result<(), String> {
    match (NodeFiles { cert, key: Some(key), ca: Some(ca) }).load() {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("a node would refuse the new certificate; is ca.key the key of ca.crt? {error}")),
    }
}

fn failed(error: rcgen::Error) -> String {
    format!("cannot make a certificate: {error}")
}
