//! Failed logins, the console and the tools.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{PATIENCE, call, connect, expect, log_in, mesh_of, show};
use crate::mesh::{Mesh, Plan, binary, until};

/// The HTTP status of a console page.
fn status(mesh: &Mesh, node: usize, path: &str, credentials: Option<&str>) -> String {
    let mut stream = TcpStream::connect(&mesh.nodes[node].console).expect("the console listens");
    let header = credentials.map(|it| format!("Authorization: Basic {}\r\n", STANDARD.encode(it))).unwrap_or_default();
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{header}\r\n").as_bytes()).expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response.split(' ').nth(1).expect("a status").into()
}

#[test]
fn failed_logins_are_slow_and_logged_without_the_password() {
    let mut mesh = Mesh::without_nodes(Plan::of(1, 1).with("KEYVAL__CLIENT__PASSWORD", "right-password"));
    mesh.add(0);
    let mut admin = log_in(&mesh, 0, "right-password");
    until("the node serves", PATIENCE, || call(&mut admin, "SET k v") == "OK");
    let (mut mistaken, start) = (connect(&mesh, 0), Instant::now());
    mistaken.raw("AUTH wrong-password\r\n".repeat(5).as_bytes()).expect("sent");
    assert!(show(mistaken.reply().expect("a reply")).starts_with("WRONGPASS"));
    expect(&mut connect(&mesh, 0), "AUTH right-password", "OK");
    let other_login = start.elapsed();
    (1..5).for_each(|_| assert!(show(mistaken.reply().expect("a reply")).starts_with("WRONGPASS")));
    assert!(start.elapsed() >= Duration::from_secs(3) && other_login < Duration::from_secs(3), "{other_login:?}");
    expect(&mut admin, "ACL LOG", "count 5 reason auth context toplevel object auth username default");
    expect(&mut connect(&mesh, 0), "AUTH right-password default", "WRONGPASS");
    let log = fs::read_to_string(&mesh.nodes[0].log).expect("a log");
    assert!(
        log.contains("a login failed") && !log.contains("wrong-password") && !log.contains("right-password"),
        "{log}"
    );
    for line in ["MULTI", "AUTH wrong-password"] {
        call(&mut admin, line);
    }
    expect(&mut admin, "EXEC", "EXECABORT");
}

#[test]
fn the_console_needs_a_user_once_a_password_is_set() {
    let mut mesh = mesh_of(Plan::of(1, 1), 1);
    let closed = mesh.add_with(0, &[("KEYVAL__ACL__PROTECT_MONITORING", "true")]);
    mesh.until_well(closed, 2, PATIENCE);
    assert_eq!([status(&mesh, 0, "/", None), status(&mesh, closed, "/metrics", None)], ["200", "200"]);
    expect(&mut connect(&mesh, 0), "ACL SETUSER monitor on >p:q", "OK");
    log_in(&mesh, closed, "monitor p:q");
    assert_eq!(["/", "/health", "/metrics"].map(|path| status(&mesh, 0, path, None)), ["401", "200", "200"]);
    let logins = [None, Some("monitor:p"), Some("default:any"), Some("monitor:p:q")];
    assert_eq!(logins.map(|login| status(&mesh, closed, "/metrics", login)), ["401", "401", "401", "200"]);
    assert_eq!(status(&mesh, closed, "/health", None), "401");
}

#[test]
fn ctl_logs_in_as_a_user_and_needs_admin_to_change_the_mesh() {
    let mesh = mesh_of(Plan::of(1, 1), 1);
    let mut admin = connect(&mesh, 0);
    expect(&mut admin, "ACL SETUSER viewer on >p +@all -@admin", "OK");
    expect(&mut admin, "ACL SETUSER default off", "OK");
    let ctl = |line: String| {
        let output = Command::new(binary()).arg("ctl").args(line.split(' ')).output().expect("ctl starts");
        if output.status.success() { "OK".into() } else { String::from_utf8_lossy(&output.stderr).into_owned() }
    };
    let at = &mesh.nodes[0].client;
    assert!(ctl(format!("--at {at} nodes")).contains("NOAUTH"));
    assert_eq!(ctl(format!("--at {at} --user viewer --password p nodes")), "OK");
    assert!(ctl(format!("--at redis://viewer:p@{at} pause")).contains("NOPERM"));
}

#[test]
fn a_node_that_does_not_know_the_users_cannot_be_stopped_and_protects_its_console() {
    let mut mesh = Mesh::without_nodes(Plan::of(2, 1).with("KEYVAL__CLIENT__PARK", "200ms"));
    let absent = mesh.peer_address(1);
    mesh.add_with(0, &[("KEYVAL__MESH__JOIN", &absent), ("KEYVAL__ACL__PROTECT_MONITORING", "true")]);
    let mut client = connect(&mesh, 0);
    for line in ["SHUTDOWN", "CLIENT PAUSE 60000", "CLIENT KILL TYPE normal"] {
        expect(&mut client, line, "CLUSTERDOWN");
    }
    assert_eq!(status(&mesh, 0, "/metrics", None), "401");
}
