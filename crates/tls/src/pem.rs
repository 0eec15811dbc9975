//! Reads certificates and keys from PEM files.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use keyval_types::time_text::format_time;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_cert::der::Decode;
use x509_cert::{Certificate, Version};

use crate::version_1::Version1;

/// Several times a system's whole CA bundle.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// A certificate, key or CA file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{option} {}: {reason}", .path.display())]
pub struct FileError {
    option: &'static str,
    path: PathBuf,
    reason: String,
}

/// A file, and the setting or flag that names it.
#[derive(Clone, Copy)]
pub(crate) struct PemFile<'a> {
    pub option: &'static str,
    pub path: &'a Path,
}

impl PemFile<'_> {
    pub fn error(self, reason: impl Display) -> FileError {
        FileError { option: self.option, path: self.path.to_owned(), reason: reason.to_string() }
    }

    pub fn read(self) -> Result<Vec<u8>, FileError> {
        let mut bytes = Vec::new();
        let read = File::open(self.path)
            .and_then(|file| keyval_os::text::to_utf8(file).take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
        if read.map_err(|error| self.error(error))? as u64 > MAX_FILE_BYTES {
            return Err(self.error("the file is larger than 4 MiB"));
        }
        Ok(bytes)
    }

    /// At least one certificate. Other PEM sections are skipped.
    pub fn certificates(self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        match CertificateDer::pem_slice_iter(&self.read()?).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.is_empty() => Err(self.error("the file holds no certificate in PEM format")),
            found => found.map_err(|error| self.malformed(&error)),
        }
    }

    fn private_key(self) -> Result<PrivateKeyDer<'static>, FileError> {
        let bytes = self.read()?;
        PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| match error {
            _ if String::from_utf8_lossy(&bytes).contains("ENCRYPTED") => {
                self.error("the key is encrypted; remove its passphrase with `openssl pkey`")
            }
            pem::Error::NoItemsFound => self.error("the file holds no private key in PEM format"),
            error => self.malformed(&error),
        })
    }

    /// Does not quote the parser's error, which may contain a part of a key.
    fn malformed(self, error: &pem::Error) -> FileError {
        match error {
            pem::Error::MissingSectionEnd { .. } => self.error("the file is truncated: a PEM section has no END line"),
            _ => self.error("the file is not valid PEM"),
        }
    }
}

/// When a certificate may be used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    pub from: SystemTime,
    pub until: SystemTime,
}

impl Validity {
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let validity = *parse(certificate)?.tbs_certificate().validity();
        Ok(Self { from: validity.not_before.to_system_time(), until: validity.not_after.to_system_time() })
    }

    pub fn check(self, now: SystemTime) -> Result<(), String> {
        if now < self.from {
            return Err(format!("the certificate is not valid before {}", format_time(self.from)));
        }
        if now > self.until {
            return Err(format!("the certificate expired at {}", format_time(self.until)));
        }
        Ok(())
    }
}

fn parse(certificate: &CertificateDer<'_>) -> Result<Certificate, String> {
    Certificate::from_der(certificate).map_err(|error| format!("the certificate is malformed: {error}"))
}

/// Refuses a certificate that webpki would not parse for its version.
pub(crate) fn require_version_3(file: PemFile<'_>, certificate: &CertificateDer<'_>) -> Result<(), FileError> {
    if parse(certificate).is_ok_and(|parsed| parsed.tbs_certificate().version() != Version::V3) {
        return Err(file.error("the certificate is not X.509 version 3; issue it with a subjectAltName extension"));
    }
    Ok(())
}

fn check_keys_match(identity: &CertifiedKey) -> Result<(), rustls::Error> {
    let Some(certificate) = Version1::parse(&identity.cert[0]) else { return identity.keys_match() };
    let expected = certificate.public_key()?;
    match identity.key.public_key() {
        Some(key) if key[..] == expected[..] => Ok(()),
        _ => Err(rustls::InconsistentKeys::KeyMismatch.into()),
    }
}

/// Loads a chain that is valid now, and the key of its first certificate.
pub(crate) fn identity(cert: PemFile<'_>, key: PemFile<'_>) -> Result<(CertifiedKey, Validity), FileError> {
    let chain = cert.certificates()?;
    let validity = Validity::of(&chain[0]).map_err(|reason| cert.error(reason))?;
    validity.check(SystemTime::now()).map_err(|reason| cert.error(reason))?;
    if Version1::parse(&chain[0]).is_none() {
        require_version_3(cert, &chain[0])?;
    }
    let signer = crate::provider().key_provider.load_private_key(key.private_key()?).map_err(|_| {
        key.error("the key is malformed or unsupported; use RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")
    })?;
    let identity = CertifiedKey::new(chain, signer);
    match check_keys_match(&identity) {
        Ok(()) => Ok((identity, validity)),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(key.error(format!("the key does not match the first certificate in {}", cert.path.display())))
        }
        Err(error) => Err(cert.error(error)),
    }
}
