//! TLS modes and the choice of a server.

use std::net::TcpListener;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

use super::*;
use crate::archive::postgres::connection::Access;
use crate::archive::postgres::server::free_port;

/// Connects and evaluates a boolean expression.
fn evaluate(url: &str, expression: &str) -> Result<bool, String> {
    let mut connection = Endpoint::new(url)?.connect().map_err(|fault| fault.to_string())?;
    let query = format!("SELECT {expression}");
    let row =
        connection.transaction(Access::Read, Duration::from_secs(10), |transaction| transaction.query_one(&query, &[]));
    Ok(row.unwrap().get(0))
}

/// Each case is a URL query string with its expected result: whether the connection is encrypted, or a part of the error message.
#[track_caller]
fn assert_encryption(server: &Server, cases: &[(&str, Result<bool, &str>)]) {
    for (query, expected) in cases {
        let found = evaluate(&format!("{}?{query}", server.url()), "ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()");
        match (&found, expected) {
            (Ok(found), Ok(expected)) if found == expected => {}
            (Err(found), Err(expected)) if found.contains(expected) => {}
            _ => panic!("{query}: {found:?}, expected {expected:?}"),
        }
    }
}

/// Writes `NAME.crt` and `NAME.key`, self-signed and marked as a CA. Returns the path without its extension.
fn write_certificate(server: &Server, name: &str) -> String {
    let (mut parameters, key) = (CertificateParams::new(["127.0.0.1".into()]).unwrap(), KeyPair::generate().unwrap());
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    server.write_file(&format!("{name}.key"), &key.serialize_pem());
    let certificate = server.write_file(&format!("{name}.crt"), &parameters.self_signed(&key).unwrap().pem());
    certificate.with_extension("").display().to_string()
}

#[test]
fn sslmode_and_sslrootcert_decide_what_is_verified() {
    let Some(server) = server() else { return };
    let trusted = format!("sslrootcert={}", server.certificate().display());
    let untrusted = format!("sslrootcert={}.crt", write_certificate(&server, "unrelated"));
    let misnamed = format!("{trusted}&host=other.example&hostaddr=127.0.0.1");
    assert_encryption(
        &server,
        &[
            ("", Ok(true)),
            ("sslmode=prefer", Ok(true)),
            ("sslmode=allow", Ok(false)),
            ("sslmode=disable", Ok(false)),
            ("sslmode=require", Err("certificate")),
            ("sslmode=verify-ca", Err("certificate")),
            ("sslrootcert=system", Err("certificate")),
            (&format!("sslmode=require&{trusted}"), Ok(true)),
            (&format!("sslmode=verify-full&{trusted}"), Ok(true)),
            (&format!("sslmode=verify-ca&{untrusted}"), Err("UnknownIssuer")),
            (&format!("sslmode=prefer&{untrusted}"), Ok(false)),
            (&format!("sslmode=verify-ca&{misnamed}"), Ok(true)),
            (&format!("sslmode=verify-full&{misnamed}"), Err("not valid for name")),
            (&format!("sslmode=require&{misnamed}"), Err("not valid for name")),
            ("sslmode=require&sslrootcert=/nonexistent", Err("sslrootcert /nonexistent")),
            (&format!("sslmode=require&host={}", server.socket_directory().display()), Ok(false)),
        ],
    );
}

#[test]
fn allow_and_prefer_follow_what_the_server_demands() {
    let Some(mut server) = Server::start() else { return };
    let (own, client) = (write_certificate(&server, "server"), write_certificate(&server, "keyval"));
    server.execute("CREATE ROLE encrypted LOGIN; CREATE ROLE plain LOGIN PASSWORD 'a/b'");
    server.write_file(
        "pg_hba.conf",
        "local all all trust\nhostssl all encrypted 127.0.0.1/32 trust\nhostssl all keyval 127.0.0.1/32 cert\n\
         hostnossl all plain 127.0.0.1/32 scram-sha-256\n",
    );
    server.write_file("postgresql.auto.conf", "ssl = on\nssl_ca_file = 'keyval.crt'\n");
    server.restart();
    assert_encryption(
        &server,
        &[
            ("user=encrypted&sslmode=allow", Ok(true)),
            ("user=encrypted&sslmode=disable", Err("no pg_hba.conf entry")),
            ("user=plain&password=a%2Fb&sslmode=prefer", Ok(false)),
            ("user=plain&password=wrong", Err("password authentication failed")),
            (&format!("sslmode=verify-full&sslrootcert={own}.crt&sslcert={client}.crt&sslkey={client}.key"), Ok(true)),
            (&format!("sslmode=verify-full&sslrootcert={own}.crt"), Err("client certificate")),
            (&format!("user=encrypted&sslmode=verify-ca&sslrootcert={client}.crt"), Err("invalid peer certificate")),
        ],
    );
    server.write_file("postgresql.auto.conf", "");
    server.restart();
    let required = format!("sslmode=require&sslrootcert={own}.crt");
    assert_encryption(&server, &[("user=plain&password=a%2Fb", Ok(false)), (&required, Err("does not support TLS"))]);
}

#[test]
fn target_session_attrs_selects_among_the_hosts() {
    let (Some(primary), Some(mut standby)) = (server(), Server::start()) else { return };
    standby.write_file("standby.signal", "");
    standby.restart();
    let is_standby = |ports: &[u16], target: &str| {
        let hosts: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        evaluate(
            &format!("postgres://keyval@{}/postgres?target_session_attrs={target}", hosts.join(",")),
            "pg_is_in_recovery()",
        )
    };
    let (primary, standby) = (primary.port(), standby.port());
    for target in ["read-write", "primary"] {
        assert_eq!(is_standby(&[standby, primary], target), Ok(false));
        assert!(is_standby(&[standby], target).unwrap_err().contains("target_session_attrs"));
    }
    for target in ["read-only", "standby", "prefer-standby"] {
        assert_eq!(is_standby(&[primary, standby], target), Ok(true));
    }
    assert_eq!(is_standby(&[primary], "prefer-standby"), Ok(false));
    assert_eq!(is_standby(&[free_port(), standby, primary], "any"), Ok(true));
}

#[test]
fn a_server_that_accepts_but_never_answers_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let error = evaluate(&format!("postgres://keyval@{}?connect_timeout=1", listener.local_addr().unwrap()), "true");
    assert_eq!(error, Err("no connection within 1s".into()));
}

#[test]
fn the_archive_can_be_used_from_async_code() {
    let Some(server) = server() else { return };
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let archive = archive(&server, new_node());
        archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]).unwrap();
        assert_holds(&archive, A, &[put("a", "1")]);
    });
}
