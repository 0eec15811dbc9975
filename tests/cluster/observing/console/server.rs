//! The HTTP server: methods, embedded files and limits.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use serde_json::json;

use super::{Http, PATIENCE, plan, start};
use crate::mesh::{Mesh, until};

#[test]
fn head_and_query_strings_work_and_other_requests_get_an_error() {
    let mesh = start(plan(1));
    let http = Http::of(&mesh, 0);
    assert_eq!(http.get("/health?x=1").json(), json!({ "healthy": true, "node": "node-1", "reasons": [] }));
    for path in ["/", "/health", "/metrics?x=1", "/api/status"] {
        let response = http.send("HEAD", path, "");
        assert_eq!((response.status, response.body.as_str()), (200, ""), "{path}");
    }
    assert!(http.get("/metrics").head.contains("content-type: text/plain; version=0.0.4"));
    http.get("/absent").assert_error(404, "not found");
    http.get("/api/absent").assert_error(404, "NOTFOUND");
    assert_eq!([http.send("POST", "/health", "").status, http.get("/api/key/delete?key=a").status], [405, 405]);
    http.get(&format!("/health?{}", "a".repeat(40_000))).assert_error(431, "32 KiB");
    http.post("/api/key/delete", &json!({ "key": "a".repeat(40_000) })).assert_error(413, "TOOLARGE");
}

#[test]
fn options_on_health_has_the_status_of_get_and_allows_no_other_origin() {
    let mut mesh = Mesh::without_nodes(plan(2).with("KEYVAL__CLIENT__PASSWORD", "p"));
    let absent_peer = mesh.peer_address(2);
    mesh.add(0);
    mesh.add_with(0, &[("KEYVAL__MESH__JOIN", &absent_peer)]);
    for (node, status) in [(0, 200), (1, 503)] {
        let http = Http::of(&mesh, node);
        until("GET has its final status", PATIENCE, || {
            TcpStream::connect(&http.address).is_ok() && http.get("/health").status == status
        });
        let (mut haproxy, mut response) = (TcpStream::connect(&http.address).expect("a console"), String::new());
        haproxy.write_all(b"OPTIONS /health HTTP/1.0\r\n\r\n").expect("an open connection");
        haproxy.read_to_string(&mut response).expect("a response");
        assert_eq!(response[9..12].parse::<u16>(), Ok(status), "{response}");

        let browser = http.with("Origin: http://example.org").with("Access-Control-Request-Method: GET");
        let preflight = browser.send("OPTIONS", "/health", "");
        assert!(preflight.status == status && !preflight.head.contains("access-control-"), "{preflight:?}");
        assert_eq!(browser.send("OPTIONS", "/api/status", "").status, 401);
    }
}

fn assert_served(http: &Http, root: &Path, path: &Path) {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("a readable folder");
        return entries.for_each(|entry| assert_served(http, root, &entry.expect("an entry").path()));
    }
    let url = format!("/{}", path.strip_prefix(root).expect("a path below the root").display());
    let response = http.get(if url == "/ui/index.html" { "/" } else { &url });
    assert!(response.body == fs::read_to_string(path).expect("a text file"), "{url} is not embedded");
    for rule in ["default-src 'none'", "frame-ancestors 'none'", "x-content-type-options: nosniff"] {
        assert!(response.head.contains(rule), "{url} lacks {rule}");
    }
}

#[test]
fn every_file_of_the_web_console_is_served_with_a_strict_policy() {
    let mesh = start(plan(1));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/actors/console");
    assert_served(&Http::of(&mesh, 0), &root, &root.join("ui"));
}

#[test]
fn health_is_answered_while_idle_and_slow_connections_wait_for_their_deadline() {
    keyval::io::sockets::allow_many();
    let mesh = start(plan(1));
    let http = Http::of(&mesh, 0);
    let slow_body = "POST /api/key/ttl HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{";
    let stall = |start: &str| {
        let mut stream = TcpStream::connect(&http.address).expect("the console listens");
        stream.write_all(start.as_bytes()).expect("an open connection");
        stream
    };
    let mut stalled: Vec<_> = ["", slow_body, "GET /hea"].into_iter().cycle().take(1200).map(stall).collect();
    assert_eq!(http.get("/health").status, 200);
    let newest = stalled.last_mut().expect("a connection");
    newest.set_nonblocking(true).expect("a socket");
    assert!(newest.read(&mut [0]).is_err(), "the health check waited until the others had timed out");
    newest.set_nonblocking(false).and_then(|()| newest.set_read_timeout(Some(PATIENCE))).expect("a socket");
    assert_eq!(newest.read(&mut [0]).expect("the console closes the connection"), 0);
}
