//! A node stays within its limits on file descriptors and disk space.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

use keyval_storage::archive::Embedded;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, binary, until};

const PATIENCE: Duration = Duration::from_secs(30);

fn until_serving(mesh: &Mesh) {
    until("the node serves", PATIENCE, || mesh.ask(0, &["GET", "key"]).is_ok_and(|reply| reply == Reply::Null));
}

#[test]
fn clients_beyond_the_file_limit_are_refused_while_peers_and_health_checks_connect() {
    keyval::io::sockets::allow_many();
    let mut mesh =
        Mesh::without_nodes(Plan::of(1, 2).with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "1"));
    mesh.binary = mesh.folder().join("limited");
    let script = format!("#!/bin/sh\nulimit -Sn 100\nulimit -Hn 600\nexec '{}' \"$@\"\n", binary());
    fs::write(&mesh.binary, script).expect("a script");
    fs::set_permissions(&mesh.binary, fs::Permissions::from_mode(0o755)).expect("a script");
    mesh.add(0);
    until_serving(&mesh);

    let mut clients: Vec<_> = (0..700).map(|_| mesh.client(0)).collect();
    let replies: Vec<Reply> =
        clients.iter_mut().map(|client| client.ask(&["PING"]).expect("no client hangs")).collect();
    let refusal = Reply::Error("ERR max number of clients reached".into());
    let served = replies.iter().filter(|reply| **reply != refusal).count();
    // The connection of the first command may still have counted.
    assert!((339..=340).contains(&served), "{served}");
    let info = clients[0].ask(&["INFO", "clients"]).expect("a reply").text().expect("text");
    assert!(info.contains("maxclients:340\r\n"), "{info}");

    let (mut console, mut health) = (TcpStream::connect(&mesh.nodes[0].console).expect("it listens"), String::new());
    console.set_read_timeout(Some(PATIENCE)).expect("a socket");
    console.write_all(b"GET /health HTTP/1.1\r\n\r\n").expect("a request");
    console.read_to_string(&mut health).expect("a response");
    assert!(health.starts_with("HTTP/1.1 200"), "{health}");
    let second = mesh.add(0);
    mesh.until_well(second, 2, PATIENCE);
}

#[test]
fn the_archive_shrinks_after_many_overwrites_although_writes_trickle_on() {
    let plan = Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16");
    let mut mesh = Mesh::without_nodes(plan.with("KEYVAL__ARCHIVE__MODE", "through"));
    mesh.add(0);
    until_serving(&mesh);
    let files = Embedded::FILES.map(|file| mesh.nodes[0].data_dir.join("archive").join(file));
    let on_disk = || files.iter().map(|file| file.metadata().expect("a file").blocks() * 512).sum::<u64>();
    let (mut client, value) = (mesh.client(0), "v".repeat(300_000));
    for round in 0..120 {
        assert_eq!(
            client.ask(&["SET", &format!("key {}", round % 4), &value]).expect("a reply"),
            Reply::Simple("OK".into())
        );
    }
    let bound = 3 * mesh.info(0, "memory", "used_memory_dataset") + (8 << 20);
    assert!(on_disk() > bound);
    until("the archive is within its bound", PATIENCE, || {
        client.ask(&["INCR", "trickle"]).expect("a reply");
        on_disk() <= bound
    });
}
