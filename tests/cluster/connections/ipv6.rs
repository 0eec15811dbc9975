//! A mesh on IPv6, and IPv4 clients of an IPv6 socket. Skipped on a host without `::1`.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, binary, until};

const PATIENCE: Duration = Duration::from_secs(20);

fn empty_mesh(nodes: usize) -> Option<Mesh> {
    if TcpListener::bind("[::1]:0").is_err() {
        eprintln!("skipped: this host has no IPv6 loopback address");
        return None;
    }
    Some(Mesh::without_nodes(Plan::of(nodes, 1).spread().with("KEYVAL__MESH__RANGES", "16")))
}

#[test]
fn clients_and_tools_follow_redirections_to_ipv6_addresses() {
    let Some(mut mesh) = empty_mesh(2) else { return };
    mesh.host = "[::1]";
    (0..2).for_each(|_| _ = mesh.add(0));
    mesh.until_well(0, 2, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    mesh.until_redirecting();

    let head = mesh.holders(0, "foo")[0];
    let port = mesh.nodes[head].cluster.rsplit_once(':').expect("a port").1;
    let mut other = Client::connect(&mesh.nodes[1 - head].cluster, PATIENCE).expect("it listens");
    assert_eq!(other.ask(&["GET", "foo"]).expect("a reply"), Reply::Error(format!("MOVED 12182 ::1:{port}")));
    let nodes = other.ask(&["CLUSTER", "NODES"]).expect("a reply").text().expect("text");
    assert!(nodes.contains(&format!(" ::1:{port}@")), "{nodes}");

    // An import sends each key to the cluster port of its head.
    (0..50).for_each(|key| _ = mesh.ask(0, &["SET", &format!("k{key}"), "v"]).expect("a reply"));
    let file = mesh.folder().join("keys.jsonl");
    let run = |verb| Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client, verb]).arg(&file).output();
    assert!(run("export").expect("ctl starts").status.success());
    assert_eq!(fs::read_to_string(&file).expect("the export").lines().count(), 50);
    mesh.ask(0, &["FLUSHALL"]).expect("a reply");
    assert!(run("import").expect("ctl starts").status.success());
    assert_eq!(mesh.ask(1, &["DBSIZE"]).expect("a reply"), Reply::Integer(50));
}

#[test]
fn an_ipv4_client_of_an_ipv6_socket_is_local_and_listed_with_its_ipv4_address() {
    let Some(mut mesh) = empty_mesh(1) else { return };
    // Accepts IPv4 connections as `[::]` does, but only on loopback.
    mesh.host = "[::ffff:127.0.0.1]";
    mesh.add(0);
    let address = mesh.nodes[0].client.replace(mesh.host, "127.0.0.1");
    let mut info = None;
    until("the node replies", PATIENCE, || {
        info = Client::connect(&address, PATIENCE).and_then(|mut client| client.ask(&["CLIENT", "INFO"])).ok();
        info.is_some()
    });
    let info = info.and_then(|reply| reply.text()).expect("not refused");
    assert!(info.contains(" addr=127.0.0.1:") && info.contains(&format!(" laddr={address} ")), "{info}");
}
