//! Generates certificate authorities and certificates in a temporary folder.

use std::fs;
use std::path::Path;

use keyval_tls::{Connector, ConnectorOptions};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use tempfile::TempDir;

use super::Access;

/// The start of 2100 and of 2101, in seconds since 1970.
pub const YEAR_2100: u64 = 4_102_444_800;
pub const YEAR_2101: u64 = 4_133_980_800;

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The PEM text and the file of its certificate.
    pub pem: String,
    pub file: String,
    folder: TempDir,
}

/// The paths of a certificate and its key.
pub struct Identity {
    pub cert: String,
    pub key: String,
}

impl Authority {
    pub fn new(name: &str) -> Self {
        Self::signed_by(name, None)
    }

    pub fn signed_by(name: &str, parent: Option<&Self>) -> Self {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.use_authority_key_identifier_extension = true;
        let signed = parent.map_or_else(|| params.self_signed(&key), |parent| params.signed_by(&key, &parent.issuer));
        let (pem, folder) = (signed.expect("a certificate").pem(), tempfile::tempdir().expect("a folder"));
        let mut authority = Self { issuer: Issuer::new(params, key), pem, file: String::new(), folder };
        authority.file = authority.write("ca.pem", &authority.pem);
        authority
    }

    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    pub fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).expect("a writable folder");
        self.path(name)
    }

    /// A server certificate for 127.0.0.1 that expires in 2100.
    pub fn node(&self, name: &str) -> Identity {
        self.issue(name, |_| {})
    }

    pub fn client(&self, name: &str) -> Identity {
        self.issue(name, |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth])
    }

    pub fn issue(&self, name: &str, adjust: impl FnOnce(&mut CertificateParams)) -> Identity {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        params.not_after = date_time_ymd(2100, 1, 1);
        adjust(&mut params);
        let key = KeyPair::generate().expect("a key");
        let cert = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        Identity {
            cert: self.write(&format!("{name}.crt"), &cert),
            key: self.write(&format!("{name}.key"), &key.serialize_pem()),
        }
    }

    /// The settings of a node with this certificate.
    pub fn settings<'a>(&'a self, node: &'a Identity) -> [(&'a str, &'a str); 3] {
        [("KEYVAL__TLS__CERT", &node.cert), ("KEYVAL__TLS__KEY", &node.key), ("KEYVAL__TLS__CA", &self.file)]
    }

    pub(super) fn access(&self, client: Option<&Identity>) -> Access {
        Access(Some(self.connector(client)))
    }

    /// A client that trusts this authority's file.
    pub fn connector(&self, client: Option<&Identity>) -> Connector {
        let (cert, key) = client.map(|client| (Path::new(&client.cert), Path::new(&client.key))).unzip();
        let options = ConnectorOptions { ca: Some(Path::new(&self.file)), cert, key, name: None };
        Connector::new(options).expect("usable files")
    }
}
