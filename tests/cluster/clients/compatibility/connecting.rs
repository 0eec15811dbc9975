//! The Unix socket for clients, and the certificates that plain `openssl` commands make.

use std::fs;
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use keyval_client::Client;
use keyval_messages::client::Reply;

use crate::copying::rdb::server::{Program, Server};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::security::certificates::Authority;

const TIMEOUT: Duration = Duration::from_secs(60);
const SOCKET: &str = "KEYVAL__CLIENT__SOCKET";

fn empty_mesh() -> Mesh {
    Mesh::without_nodes(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16"))
}

fn path_in(folder: &Path, name: &str) -> String {
    folder.join(name).display().to_string()
}

/// A connection on which a write has succeeded.
fn connect(socket: &str, password: Option<&str>) -> Client {
    let connect = || Client::connect_with(None, socket, password, TIMEOUT);
    until("the socket serves", TIMEOUT, || connect().and_then(|mut it| it.call(&["SET", "key", "value"])).is_ok());
    connect().expect("a connection")
}

fn mode_of(path: &str) -> u32 {
    fs::metadata(path).expect("the file exists").permissions().mode() & 0o777
}

fn keyval(arguments: &[&str]) -> Output {
    Command::new(binary()).args(arguments).output().expect("keyval starts")
}

#[track_caller]
fn assert_succeeds(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

#[track_caller]
fn assert_fails_with(output: &Output, text: &str) {
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
}

#[test]
fn the_socket_serves_clients_and_tools_without_tls_but_with_the_password() {
    let (mut mesh, ca) = (empty_mesh(), Authority::new("ca"));
    let (socket, identity) = (ca.path("k.sock"), ca.node("node"));
    let settings = [
        (SOCKET, socket.as_str()),
        ("KEYVAL__CLIENT__SOCKET_PERMISSIONS", "660"),
        ("KEYVAL__CLIENT__PASSWORD", "secret"),
    ];
    mesh.add_with(0, &[settings, ca.settings(&identity)].concat());
    let mut client = connect(&socket, Some("secret"));
    assert_eq!(mode_of(&socket), 0o660);
    let info = client.text(&["CLIENT", "INFO"]).unwrap();
    assert!(info.contains(&format!(" addr={socket}:0 laddr={socket}:0 ")), "{info}");
    assert!(info.contains(" flags=U "), "{info}");
    let large = "x".repeat(2 << 20);
    client.call(&["SET", "large", &large]).unwrap();
    assert!(client.text(&["GET", "large"]).unwrap() == large);

    let anonymous = Client::connect_with(None, &socket, None, TIMEOUT).unwrap().call(&["GET", "key"]);
    assert!(anonymous.unwrap_err().to_string().starts_with("NOAUTH"));
    assert_succeeds(&keyval(&["ctl", "--at", &format!("unix://:secret@{socket}"), "nodes"]));
    assert_succeeds(&keyval(&["ctl", "--at", &socket, "--password", "secret", "nodes"]));
}

#[test]
fn clients_of_the_socket_count_toward_the_limit() {
    let (mut mesh, folder) = (empty_mesh(), tempfile::tempdir().unwrap());
    let socket = path_in(folder.path(), "k.sock");
    mesh.add_with(0, &[(SOCKET, &socket), ("KEYVAL__CLIENT__MAX_CLIENTS", "1")]);
    let mut first = None;
    until("the socket accepts", TIMEOUT, || {
        first = UnixStream::connect(&socket).ok();
        first.is_some()
    });
    let (mut second, mut reply) = (UnixStream::connect(&socket).unwrap(), String::new());
    second.set_read_timeout(Some(TIMEOUT)).unwrap();
    second.read_to_string(&mut reply).unwrap();
    assert!(reply.starts_with("-ERR max number of clients"), "{reply}");
}

#[test]
fn a_socket_that_a_crash_left_is_replaced_and_a_clean_exit_removes_it() {
    let (mut mesh, folder) = (empty_mesh(), tempfile::tempdir().unwrap());
    let socket = path_in(folder.path(), "k.sock");
    mesh.add_with(0, &[(SOCKET, &socket)]);
    connect(&socket, None);
    mesh.kill(0);
    mesh.ended(0);
    assert_eq!(mode_of(&socket), 0o600);
    mesh.restart(0);
    connect(&socket, None);
    mesh.terminate(0);
    until("the node has stopped", TIMEOUT, || mesh.is_gone(0));
    assert!(!Path::new(&socket).exists());
}

#[test]
fn a_path_that_cannot_be_used_stops_the_start_and_is_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    let [file, in_use, homeless, long] =
        ["file", "used.sock", "missing/k.sock", &"x".repeat(120)].map(|name| path_in(folder.path(), name));
    fs::write(&file, "data").unwrap();
    let _listener = UnixListener::bind(&in_use).unwrap();
    for (path, reason) in
        [(&file, "not a socket"), (&in_use, "in use"), (&homeless, "No such file"), (&long, "too long")]
    {
        let mut mesh = empty_mesh();
        mesh.add_with(0, &[(SOCKET, path)]);
        assert_eq!(mesh.ended(0), Some(1));
        let log = fs::read_to_string(&mesh.nodes[0].log).unwrap();
        assert!(log.contains(&format!("client.socket = {path}: ")) && log.contains(reason), "{log}");
        let check = mesh.command(&mesh.nodes[0], "").arg("--check").output().unwrap();
        if *path == in_use {
            assert_succeeds(&check);
        } else {
            assert_fails_with(&check, reason);
        }
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "data");
    UnixStream::connect(&in_use).expect("the other server keeps its socket");
}

/// Makes `ca.crt`, and `app.crt` and `db.crt` with only a common name. Before OpenSSL 3.2, those two are of version 1.
fn make_certificates(folder: &Path) {
    let openssl = |arguments: &str| {
        assert_succeeds(&Command::new("openssl").args(arguments.split(' ')).current_dir(folder).output().unwrap());
    };
    openssl("req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=ca");
    for name in ["app", "db"] {
        openssl(&format!("req -newkey rsa:2048 -nodes -keyout {name}.key -out {name}.csr -subj /CN={name}"));
        openssl(&format!("x509 -req -in {name}.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out {name}.crt"));
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn a_client_certificate_from_plain_openssl_is_accepted() {
    let (mut mesh, ca, folder) = (empty_mesh(), Authority::new("nodes"), tempfile::tempdir().unwrap());
    make_certificates(folder.path());
    let [clients, cert, key] = ["ca.crt", "app.crt", "app.key"].map(|name| path_in(folder.path(), name));
    ca.write("ca.pem", &format!("{}{}", ca.pem, fs::read_to_string(clients).unwrap()));
    let identity = ca.node("node");
    mesh.add_with(0, &[&ca.settings(&identity)[..], &[("KEYVAL__TLS__REQUIRE_CLIENT_CERT", "true")]].concat());
    let anonymous = ["ctl", "nodes", "--at", &mesh.nodes[0].client, "--cacert", &ca.file];
    let certified = [&anonymous[..], &["--cert", &cert, "--key", &key]].concat();
    until("the client is admitted", TIMEOUT, || keyval(&certified).status.success());
    assert!(!keyval(&anonymous).status.success());
}

#[test]
#[ignore = "slow: make test-long"]
fn migrate_reaches_a_source_whose_certificate_has_only_a_common_name() {
    let Some(program) = Program::Valkey.find() else { return };
    let folder = tempfile::tempdir().unwrap();
    make_certificates(folder.path());
    let [ca, cert, key, client_cert, client_key] =
        ["ca.crt", "db.crt", "db.key", "app.crt", "app.key"].map(|name| path_in(folder.path(), name));
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
    let options = ["--tls-port", &port, "--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &ca];
    let source = Server::start(&program, None, &options).expect("the server starts");
    assert!(matches!(source.client().call(&["INCR", "counter"]), Ok(Reply::Integer(1))));
    let mut mesh = empty_mesh();
    mesh.add(0);
    mesh.until_well(0, 1, TIMEOUT);
    let from = format!("rediss://127.0.0.1:{port}");
    let check = ["migrate", "--check", "--at", &mesh.nodes[0].client, "--from", &from, "--from-cacert", &ca];
    let check = [&check[..], &["--from-cert", &client_cert, "--from-key", &client_key]].concat();
    assert_fails_with(&keyval(&check), "the common name \"db\"; see --from-tls-name");
    assert_succeeds(&keyval(&[&check[..], &["--from-tls-name", "db"]].concat()));
}
