//! Whom a node with TLS accepts on each port, and what stalled handshakes and bad reloads do to it.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use keyval_client::command;
use rcgen::date_time_ymd;
use rustls::StreamOwned;

use super::certificates::{Authority, Identity, YEAR_2100, YEAR_2101};
use super::*;

fn start(nodes: usize, ca: &Authority, identity: &Identity, more: &[(&str, &str)]) -> Mesh {
    let mut mesh = Mesh::without_nodes(plan(nodes));
    for _ in 0..nodes {
        mesh.add_with(0, &[&ca.settings(identity), more].concat());
    }
    ca.access(Some(identity)).until_settled(&mesh, &Vec::from_iter(0..nodes));
    mesh
}

fn socket(address: &str) -> TcpStream {
    let socket = TcpStream::connect(address).expect("the node listens");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    socket
}

fn exchange(mut stream: impl Read + Write, request: &str) -> String {
    let mut response = String::new();
    stream.write_all(request.as_bytes()).expect("an open connection");
    stream.read_to_string(&mut response).expect("a response and a clean end");
    response
}

fn https(ca: &Authority, address: &str, path: &str) -> String {
    https_as(None, ca, address, path)
}

fn https_as(identity: Option<&Identity>, ca: &Authority, address: &str, path: &str) -> String {
    let session = ca.access(identity).0.expect("a connector").start(address).expect("a valid address");
    exchange(StreamOwned::new(session, socket(address)), &format!("GET {path} HTTP/1.1\r\n\r\n"))
}

#[test]
fn required_tls_refuses_plain_connections_and_foreign_certificates() {
    let (ca, foreign_ca) = (Authority::new("ca"), Authority::new("foreign"));
    let mut mesh = start(1, &ca, &ca.node("node"), &[("KEYVAL__TLS__REQUIRE_CLIENT_CERT", "true")]);
    let node = mesh.nodes[0].clone();
    for address in [&node.client, &node.cluster, &node.console] {
        assert!(exchange(socket(address), "PING\r\n").contains("requires TLS"), "{address}");
    }
    let (client, foreign) = (ca.client("client"), foreign_ca.node("foreign"));
    assert!(ca.access(Some(&client)).status(&mesh, 0).is_some());
    for refused in [None, Some(&foreign)] {
        assert!(ca.access(refused).status(&mesh, 0).is_none());
    }
    assert!(https(&ca, &node.console, "/health").starts_with("HTTP/1.1 200"));

    // This node trusts the mesh, but the mesh does not trust it.
    let both = foreign_ca.write("both.pem", &format!("{}{}", ca.pem, foreign_ca.pem));
    let stranger = mesh.add_with(0, &[&foreign_ca.settings(&foreign)[..2], &[("KEYVAL__TLS__CA", &both)]].concat());
    until_logged(&mesh, stranger, "UnknownCA");
    let distrustful = mesh.add_with(0, &foreign_ca.settings(&foreign));
    until_logged(&mesh, distrustful, "UnknownIssuer");
    let plain = mesh.add(0);
    until_logged(&mesh, plain, "requires TLS");
    assert_eq!(ca.access(Some(&client)).status(&mesh, 0).expect("a status").nodes.roster, 1);
}

#[test]
fn a_node_warns_while_a_client_certificate_could_pass_on_its_peer_port() {
    const WARNING: &str = "the peer port also accepts a client's certificate";
    const REQUIRED: (&str, &str) = ("KEYVAL__TLS__REQUIRE_CLIENT_CERT", "true");
    let ca = Authority::new("ca");
    let identity = ca.node("node");
    let warns = |settings: &[(&str, &str)]| log(&start(1, &ca, &identity, settings), 0).contains(WARNING);
    assert!(warns(&[REQUIRED]));
    assert!(warns(&[REQUIRED, (PASSWORD, "known to clients")]));
    assert!(!warns(&[REQUIRED, ("KEYVAL__MESH__SECRET", "known to nodes")]));
    assert!(!warns(&[]));
}

#[test]
fn the_consoles_api_needs_a_client_certificate_where_the_client_port_does() {
    let (ca, foreign_ca) = (Authority::new("ca"), Authority::new("foreign"));
    let mesh = start(1, &ca, &ca.node("node"), &[("KEYVAL__TLS__REQUIRE_CLIENT_CERT", "true")]);
    let address = &mesh.nodes[0].console;
    let refusal = https(&ca, address, "/api/keys");
    assert!(refusal.starts_with("HTTP/1.1 403") && refusal.contains("client certificate"), "{refusal}");
    assert!(https_as(Some(&ca.client("client")), &ca, address, "/api/keys").starts_with("HTTP/1.1 200"));
    let foreign =
        ca.access(Some(&foreign_ca.node("foreign"))).0.expect("a connector").start(address).expect("an address");
    let mut stream = StreamOwned::new(foreign, socket(address));
    assert!(stream.write_all(b"GET /api/keys HTTP/1.1\r\n\r\n").and_then(|()| stream.read(&mut [0])).is_err());
}

#[test]
fn a_client_certificate_does_not_open_the_peer_port() {
    let ca = Authority::new("ca");
    let mesh = start(1, &ca, &ca.node("node"), &[]);
    let reply_to = |identity: &Identity| {
        let access = ca.access(Some(identity));
        let client = Client::connect_with(access.0.as_ref(), &mesh.nodes[0].peer, None, REPLY_TIMEOUT);
        client.and_then(|mut client| client.call(&["PING"])).expect_err("this is no client port").to_string()
    };
    assert!(reply_to(&ca.node("peer")).contains("BadMagic"));
    assert!(!reply_to(&ca.client("client")).contains("BadMagic"));
}

#[test]
fn large_values_and_unread_pipelines_pass_intact() {
    let ca = Authority::new("ca");
    let mesh = start(2, &ca, &ca.node("node"), &[]);
    let value: String = (0..300_000).map(|number| format!("{number},")).collect();
    ca.access(None).connect(&mesh, 0).unwrap().call(&["SET", "large", &value]).unwrap();
    for node in 0..2 {
        let mut client = ca.access(None).connect(&mesh, node).unwrap();
        let echoes = (0..5000).flat_map(|number| command(&["ECHO", &number.to_string()]));
        client.send(&[command(&["GET", "large"]).repeat(8), echoes.collect()].concat()).unwrap();
        (0..8).for_each(|_| assert!(client.receive().unwrap() == bulk(&value)));
        (0..5000).for_each(|number| assert_eq!(client.receive().unwrap(), bulk(&number.to_string())));
    }
}

#[test]
fn stalled_handshakes_time_out_and_starve_nobody() {
    let ca = Authority::new("ca");
    let mesh = start(1, &ca, &ca.node("node"), &[("KEYVAL__CLIENT__MAX_CLIENTS", "20")]);
    let node = &mesh.nodes[0];
    let stall = |address: &str| {
        let mut socket = socket(address);
        socket.write_all(&[keyval_tls::HANDSHAKE_BYTE, 3, 1]).expect("an open connection");
        socket
    };
    let addresses = [&node.client, &node.cluster, &node.console, &node.peer];
    let stalled: Vec<TcpStream> = addresses.iter().flat_map(|address| (0..100).map(|_| stall(address))).collect();
    assert!(ca.access(None).status(&mesh, 0).is_some());
    assert!(https(&ca, &node.console, "/health").starts_with("HTTP/1.1 200"));
    let is_open = |mut socket: &TcpStream| {
        socket.set_nonblocking(true).expect("a socket");
        socket.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    assert!(stalled[..200].iter().any(is_open), "the client was served before the timeout");
    until_every(POLL, "all are closed", TIMEOUT, || !stalled.iter().any(is_open));
}

#[test]
fn a_bad_reload_keeps_the_old_certificate() {
    let ca = Authority::new("ca");
    let identity = ca.node("node");
    let (mesh, access) = (start(1, &ca, &identity, &[]), ca.access(None));
    let assert_metrics = |expiry: u64, failed: u8| {
        let metrics = https(&ca, &mesh.nodes[0].console, "/metrics");
        assert!(
            metrics.contains(&format!("\nkeyval_tls_certificate_expiry_timestamp_seconds {expiry}\n")),
            "{metrics}"
        );
        assert!(metrics.contains(&format!("\nkeyval_tls_reload_failed {failed}\n")), "{metrics}");
    };
    let mut connected = access.connect(&mesh, 0).unwrap();
    let renewed = ca.issue("renewed", |params| params.not_after = date_time_ymd(2101, 1, 1));
    fs::copy(&renewed.cert, &identity.cert).unwrap();
    until_every(POLL, "the failure shows", TIMEOUT, || access.has_problem(&mesh, 0, "tls-reload-failed"));
    until_logged(&mesh, 0, &format!("keeping the old certificate: tls.key {}", identity.key));
    assert_metrics(YEAR_2100, 1);

    fs::copy(&renewed.key, &identity.key).unwrap();
    until_every(POLL, "the reload succeeds", TIMEOUT, || !access.has_problem(&mesh, 0, "tls-reload-failed"));
    assert_metrics(YEAR_2101, 0);
    connected.call(&["PING"]).unwrap();
}
