//! Handshakes in memory with version 1 certificates, and with certificates whose only name is their common name.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, Issuer, KeyPair, NameConstraints, SanType,
    SigningKey, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection,
    SupportedProtocolVersion,
};
use tempfile::TempDir;
use x509_cert::der::asn1::BitString;
use x509_cert::der::{Any, Decode, Encode, Tagged};

use crate::trust::Trust;
use crate::{Connector, ConnectorOptions, NodeConfig, NodeFiles};

/// A chain and a key.
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: KeyPair,
}

impl Identity {
    fn resolver(&self) -> Arc<SingleCertAndKey> {
        let key = PrivateKeyDer::Pkcs8(self.key.serialize_der().into());
        let signer = crate::provider().key_provider.load_private_key(key).unwrap();
        Arc::new(SingleCertAndKey::from(CertifiedKey::new(self.chain.clone(), signer)))
    }
}

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    folder: TempDir,
}

fn params_for(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn pem(certificate: &[u8]) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(certificate))
}

impl Authority {
    fn new(name: &str) -> Self {
        Self::with(name, None, |_| {})
    }

    fn with(name: &str, parent: Option<&Self>, adjust: fn(&mut CertificateParams)) -> Self {
        let (mut params, key) = (params_for(name), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        adjust(&mut params);
        let signed = parent.map_or_else(|| params.self_signed(&key), |parent| params.signed_by(&key, &parent.issuer));
        let certificate = signed.unwrap().der().clone();
        Self { issuer: Issuer::new(params, key), certificate, folder: TempDir::new().unwrap() }
    }

    fn version_3(&self, name: &str, adjust: fn(&mut CertificateParams)) -> Identity {
        let (mut params, key) = (params_for(name), KeyPair::generate().unwrap());
        params.use_authority_key_identifier_extension = true;
        adjust(&mut params);
        Identity { chain: vec![params.signed_by(&key, &self.issuer).unwrap().der().clone()], key }
    }

    fn version_1(&self, name: &str, adjust: fn(&mut CertificateParams)) -> Identity {
        let Identity { chain, key } = self.version_3(name, adjust);
        let [signed, algorithm, _] = Vec::<Any>::from_der(&chain[0]).unwrap().try_into().unwrap();
        // Version 1 lacks the tagged fields: the version, and the extensions.
        let mut fields: Vec<Any> = signed.decode_as().unwrap();
        fields.retain(|field| !field.tag().is_context_specific());
        let signed = Any::encode_from(&fields).unwrap();
        let signature = self.issuer.key().sign(&signed.to_der().unwrap()).unwrap();
        let signature = Any::encode_from(&BitString::from_bytes(&signature).unwrap()).unwrap();
        Identity { chain: vec![vec![signed, algorithm, signature].to_der().unwrap().into()], key }
    }

    fn write(&self, name: &str, text: String) -> PathBuf {
        let path = self.folder.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    fn file(&self) -> PathBuf {
        self.write("ca.pem", pem(&self.certificate))
    }

    fn file_of(&self, identity: &Identity) -> PathBuf {
        self.write("identity.pem", format!("{}{}", pem(&identity.chain[0]), identity.key.serialize_pem()))
    }

    fn node(&self) -> NodeConfig {
        let cert = self.file_of(&self.version_3("node", |_| {}));
        NodeFiles { cert, key: None, ca: Some(self.file()) }.load().unwrap()
    }

    /// The outcome of a node's handshake with a client that trusts this authority.
    fn accept(
        &self,
        server: &Arc<ServerConfig>,
        client: &Identity,
        version: &'static SupportedProtocolVersion,
    ) -> Result<(), Error> {
        let config = ClientConfig::builder_with_provider(crate::provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Trust::new(vec![self.certificate.clone()])))
            .with_client_cert_resolver(client.resolver());
        let name = ServerName::try_from("node").unwrap();
        handshake(ClientConnection::new(Arc::new(config), name).unwrap(), server.clone())
    }

    /// The outcome of a handshake of a tool that trusts this authority.
    fn dial(&self, server: &Identity, address: &str, name: Option<&str>) -> Result<(), Error> {
        let config = ServerConfig::builder_with_provider(crate::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(server.resolver());
        let ca = self.file();
        let connector = Connector::new(ConnectorOptions { ca: Some(ca.as_path()), cert: None, key: None, name });
        handshake(connector.unwrap().start(address).unwrap(), Arc::new(config))
    }
}

fn handshake(client: ClientConnection, server: Arc<ServerConfig>) -> Result<(), Error> {
    let (mut client, mut server) = (Connection::Client(client), Connection::Server(ServerConnection::new(server)?));
    for _ in 0..3 {
        transfer(&mut client, &mut server)?;
        transfer(&mut server, &mut client)?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(())
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut unread = bytes.as_slice();
    while !unread.is_empty() {
        to.read_tls(&mut unread).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

fn expired(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2020, 1, 1);
}

fn only_for_example_org(params: &mut CertificateParams) {
    let permitted_subtrees = vec![GeneralSubtree::DnsName("example.org".into())];
    params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
}

#[test]
fn a_version_1_certificate_admits_a_client_but_no_peer() {
    let ca = Authority::new("ca");
    let (node, client) = (ca.node(), ca.version_1("app", |_| {}));
    for version in [&TLS12, &TLS13] {
        assert_eq!(ca.accept(&node.for_certified_clients, &client, version), Ok(()));
        assert_eq!(ca.accept(&node.for_optional_certificates, &client, version), Ok(()));
        assert!(ca.accept(&node.for_peers, &client, version).is_err());
    }
    let files = NodeFiles { cert: ca.file_of(&client), key: None, ca: Some(ca.file()) };
    assert!(files.load().unwrap_err().to_string().contains("version 3"));
}

#[test]
fn a_version_1_certificate_needs_its_issuer_signature_validity_and_key() {
    let ca = Authority::new("ca");
    let node = ca.node();
    let with_another_key = Identity { key: KeyPair::generate().unwrap(), ..ca.version_1("app", |_| {}) };
    for (client, error) in [
        (Authority::new("other").version_1("app", |_| {}), CertificateError::UnknownIssuer),
        (Authority::new("ca").version_1("app", |_| {}), CertificateError::BadSignature),
        (ca.version_1("app", expired), CertificateError::Expired),
        (ca.version_1("app", |params| params.not_before = date_time_ymd(2099, 1, 1)), CertificateError::NotValidYet),
        (with_another_key, CertificateError::BadSignature),
    ] {
        for version in [&TLS12, &TLS13] {
            let outcome = ca.accept(&node.for_certified_clients, &client, version);
            assert_eq!(outcome, Err(Error::InvalidCertificate(error.clone())));
        }
    }
}

#[test]
fn only_a_valid_and_unconstrained_authority_vouches_for_a_version_1_certificate() {
    let flaws: [fn(&mut CertificateParams); 3] =
        [expired, only_for_example_org, |params| params.is_ca = IsCa::ExplicitNoCa];
    for flaw in flaws {
        let ca = Authority::with("ca", None, flaw);
        let outcome = ca.dial(&ca.version_1("db", |_| {}), "db:1", None);
        assert_eq!(outcome, Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)));
    }
}

#[test]
fn the_intermediate_of_a_version_1_certificate_must_be_in_the_ca_file() {
    let root = Authority::new("root");
    let intermediate = Authority::with("intermediate", Some(&root), |_| {});
    let mut server = intermediate.version_1("db", |_| {});
    server.chain.push(intermediate.certificate.clone());
    assert!(root.dial(&server, "db:1", None).unwrap_err().to_string().contains("tls.ca or --cacert"));
    assert_eq!(intermediate.dial(&server, "db:1", None), Ok(()));
}

#[test]
fn a_tool_loads_a_version_1_certificate_only_with_its_key() {
    let ca = Authority::new("ca");
    let load = |identity: &Identity| {
        let (authorities, cert) = (ca.file(), ca.file_of(identity));
        let (ca, cert) = (Some(authorities.as_path()), Some(cert.as_path()));
        Connector::new(ConnectorOptions { ca, cert, key: None, name: None })
    };
    let identity = ca.version_1("app", |_| {});
    load(&identity).unwrap();
    let error = load(&Identity { key: KeyPair::generate().unwrap(), ..identity }).unwrap_err();
    assert!(error.to_string().contains("does not match"), "{error}");
}

#[test]
fn the_common_name_is_the_host_name_without_alternative_names() {
    let ca = Authority::new("ca");
    for issue in [Authority::version_1, Authority::version_3] {
        for (common_name, address, name, is_accepted) in [
            ("DB.example.org", "db.example.org:1", None, true),
            ("127.0.0.1", "127.0.0.1:1", None, true),
            ("*.example.org", "db.example.org:1", None, true),
            ("Redis server", "127.0.0.1:1", Some("Redis server"), true),
            ("Redis server", "127.0.0.1:1", Some("db"), false),
            ("*.example.org", "a.db.example.org:1", None, false),
            ("*.org", "example.org:1", None, false),
            ("*.0.0.1", "127.0.0.1:1", None, false),
        ] {
            match ca.dial(&issue(&ca, common_name, |_| {}), address, name) {
                Ok(()) => assert!(is_accepted, "{common_name} at {address}"),
                Err(error) => assert!(!is_accepted && error.to_string().contains(common_name), "{error}"),
            }
        }
    }
}

#[test]
fn the_common_name_does_not_get_around_alternative_names_or_name_constraints() {
    let ca = Authority::new("ca");
    let named = ca.version_3("db", |params| params.subject_alt_names = vec![SanType::DnsName("a".try_into().unwrap())]);
    assert!(ca.dial(&named, "db:1", None).is_err());
    let constrained = Authority::with("constrained", Some(&ca), only_for_example_org);
    let mut server = constrained.version_3("db", |_| {});
    assert!(constrained.dial(&server, "db:1", None).is_err());
    server.chain.push(constrained.certificate.clone());
    assert!(ca.dial(&server, "db:1", None).is_err());
}
