//! A server beyond loopback is verified by default. Its address exists only in the test's network namespace.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

use super::*;
use crate::mesh::binary;
use crate::support::namespace::Namespace;

const REMOTE: &str = "192.0.2.1";
const PASSWORD: &str = "open-sesame";

/// Runs a test with a server that asks for the password in plain text, and that is also reached at `REMOTE`. The
/// test's second argument tells whether the password has been readable on the way there.
fn with_remote_server(settings: &str, test: impl FnOnce(&Server, &dyn Fn() -> bool) + Send) {
    let Some(host) = Namespace::new() else { return };
    host.ip(&format!("address add {REMOTE}/32 dev lo"));
    host.inside(|| {
        let Some(mut server) = Server::start() else { return };
        server.execute(&format!("ALTER ROLE keyval PASSWORD '{PASSWORD}'"));
        server.write_file("pg_hba.conf", "local all all trust\nhost all all all password\n");
        server.write_file("postgresql.auto.conf", settings);
        server.restart();
        let sent = relay(server.port());
        test(&server, &|| String::from_utf8_lossy(&sent.lock().unwrap()).contains(PASSWORD));
    });
}

/// Forwards connections from `REMOTE` to the server, and records what the clients send.
fn relay(port: u16) -> Arc<Mutex<Vec<u8>>> {
    let listener = TcpListener::bind((REMOTE, 5432)).expect("a free port");
    let sent = Arc::<Mutex<Vec<u8>>>::default();
    let recorded = sent.clone();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let Ok(mut server) = TcpStream::connect(("127.0.0.1", port)) else { continue };
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));
            let recorded = recorded.clone();
            thread::spawn(move || {
                let mut bytes = [0; 4096];
                while let Ok(length @ 1..) = client.read(&mut bytes) {
                    recorded.lock().unwrap().extend_from_slice(&bytes[..length]);
                    server.write_all(&bytes[..length])?;
                }
                server.shutdown(Shutdown::Both)
            });
        }
    });
    sent
}

fn url(hosts: &str, parameters: &str) -> String {
    format!("postgres://keyval:{PASSWORD}@{hosts}/postgres?{parameters}")
}

/// Asserts that a restore from the URL fails for this reason, and that the error names the ways out.
#[track_caller]
fn assert_restore_is_refused(mesh: &Mesh, url: &str, reason: &str) {
    let output = Command::new(binary()).args(["restore", url, "--at", &mesh.nodes[0].client]).output();
    let error = String::from_utf8_lossy(&output.expect("it starts").stderr).into_owned();
    let has_all = [reason, "sslrootcert", "sslmode=prefer"].iter().all(|text| error.contains(text));
    assert!(has_all && !error.contains(PASSWORD), "{url}: {error}");
}

#[test]
fn a_remote_server_without_tls_gets_the_password_only_with_an_explicit_sslmode() {
    with_remote_server("ssl = off\n", |server, has_leaked| {
        let mut refused = Mesh::without_nodes(plan(1, 1, &url(REMOTE, ""), "through"));
        refused.add(0);
        let names_the_way_out = || fs::read_to_string(&refused.nodes[0].log).unwrap().contains("sslmode=prefer");
        until("the node has tried to connect", TIMEOUT, || has_leaked() || names_the_way_out());
        assert!(!has_leaked(), "the password was sent in plain text");
        drop(refused);

        let local = single_node(&url(&format!("127.0.0.1:{}", server.port()), ""), "through");
        let by_address = url("localhost", &format!("hostaddr={REMOTE}"));
        for url in [url(REMOTE, ""), url(&format!("127.0.0.1:1,{REMOTE}"), ""), by_address] {
            assert_restore_is_refused(&local, &url, "does not support TLS");
        }
        assert!(!has_leaked(), "the password was sent in plain text");
        drop(local);

        assert_archives(&mut single_node(&url(REMOTE, "sslmode=prefer"), "through"), numbered("key", 3));
        assert!(has_leaked());
    });
}

#[test]
fn a_remote_server_needs_a_trusted_certificate_for_its_name() {
    with_remote_server("ssl = on\n", |server, has_leaked| {
        let trusted = format!("sslrootcert={}", server.certificate().display());
        // The certificate names 127.0.0.1.
        let mut mesh = single_node(&url("127.0.0.1", &format!("hostaddr={REMOTE}&{trusted}")), "through");
        assert_restore_is_refused(&mesh, &url("127.0.0.1", &format!("hostaddr={REMOTE}")), "certificate");
        assert_restore_is_refused(&mesh, &url(REMOTE, &trusted), "not valid for name");
        assert_archives(&mut mesh, numbered("key", 3));
        assert!(!has_leaked());
    });
}
