//! Which certificate files a node accepts, and how it refuses the others.

use rcgen::date_time_ymd;

use super::certificates::{Authority, Identity};
use super::*;

fn read(path: &str) -> String {
    fs::read_to_string(path).expect("a readable file")
}

fn check(cert: &str, key: &str, ca: &str) -> Output {
    keyval(&["node", "--check"], &[("KEYVAL__TLS__CERT", cert), ("KEYVAL__TLS__KEY", key), ("KEYVAL__TLS__CA", ca)])
}

#[test]
fn an_error_names_the_file_and_the_reason() {
    let ca = Authority::new("ca");
    let (good, other, client) = (ca.node("good"), ca.node("other"), ca.client("client"));
    let expired = ca.issue("expired", |params| params.not_after = date_time_ymd(2020, 1, 1));
    let early = ca.issue("early", |params| params.not_before = date_time_ymd(2099, 1, 1));
    let foreign_ca = Authority::new("foreign");
    let foreign = foreign_ca.node("foreign");
    let (missing, empty) = (ca.path("missing"), ca.write("empty", ""));
    let truncated = ca.write("truncated", &read(&good.cert)[..200]);
    let garbage = ca.write("garbage", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    let encrypted = ca.write("encrypted", &read(&good.key).replace("PRIVATE", "ENCRYPTED PRIVATE"));
    for (cert, key, ca, culprit, reason) in [
        (&expired.cert, &expired.key, &ca.file, &expired.cert, "expired at 2020-01-01"),
        (&early.cert, &early.key, &ca.file, &early.cert, "not valid before 2099-01-01"),
        (&foreign.cert, &foreign.key, &ca.file, &foreign.cert, "not signed by tls.ca"),
        (&client.cert, &client.key, &ca.file, &client.cert, "peers would refuse"),
        (&missing, &good.key, &ca.file, &missing, "No such file"),
        (&truncated, &good.key, &ca.file, &truncated, "truncated"),
        (&garbage, &good.key, &ca.file, &garbage, "malformed"),
        (&good.key, &good.cert, &ca.file, &good.key, "no certificate"),
        (&good.cert, &other.key, &ca.file, &other.key, "does not match"),
        (&good.cert, &empty, &ca.file, &empty, "no private key"),
        (&good.cert, &encrypted, &ca.file, &encrypted, "encrypted;"),
        (&good.cert, &good.key, &empty, &empty, "no certificate"),
        (&good.cert, &good.key, &expired.cert, &expired.cert, "expired at"),
    ] {
        assert_fails_with(&check(cert, key, ca), &[culprit, reason]);
    }
    assert_fails_with(&check("", &good.key, ""), &["tls.key", "tls.cert"]);

    let mut mesh = Mesh::without_nodes(plan(1));
    mesh.add_with(0, &ca.settings(&expired));
    assert_eq!(mesh.ended(0), Some(1));
    assert!(log(&mesh, 0).contains(&format!("tls.cert {}: the certificate expired", expired.cert)));
}

#[test]
fn chains_combined_files_and_windows_text_are_accepted() {
    let root = Authority::new("root");
    let intermediate = Authority::signed_by("intermediate", Some(&root));
    let Identity { cert, key } = intermediate.node("node");
    assert_fails_with(&check(&cert, &key, &root.file), &["intermediate is missing"]);
    let all =
        format!("\u{feff}{}Bag Attributes\n{}{}", read(&key), read(&cert), intermediate.pem).replace('\n', "\r\n");
    let all = root.write("all.pem", &all);
    let mut mesh = Mesh::without_nodes(plan(2));
    for _ in 0..2 {
        mesh.add_with(0, &[("KEYVAL__TLS__CERT", &all), ("KEYVAL__TLS__CA", &root.file)]);
    }
    root.access(None).until_settled(&mesh, &[0, 1]);
}

#[test]
#[ignore = "slow: make test-long"]
fn self_signed_certificates_with_pkcs1_and_sec1_keys_work_without_a_ca() {
    let folder = Authority::new("unused");
    let (cert, key) = (folder.path("cert"), folder.path("key"));
    let openssl = |arguments: &str| succeeded(Command::new("openssl").args(arguments.split(' ')).output().unwrap());
    for (generate, header) in
        [("genrsa -traditional", "RSA PRIVATE"), ("ecparam -genkey -name prime256v1", "EC PRIVATE")]
    {
        openssl(&format!("{generate} -out {key}"));
        assert!(read(&key).contains(header));
        openssl(&format!("req -x509 -key {key} -out {cert} -subj /CN=keyval -addext subjectAltName=IP:127.0.0.1"));
        let mut mesh = Mesh::without_nodes(plan(2));
        for _ in 0..2 {
            mesh.add_with(0, &[("KEYVAL__TLS__CERT", &cert), ("KEYVAL__TLS__KEY", &key)]);
        }
        folder.write("ca.pem", &read(&cert));
        folder.access(None).until_settled(&mesh, &[0, 1]);
    }
}
