//! Without a mesh secret, the stored key, a password and the users protect the peer port.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use keyval_messages::peer::{Lane, PROTOCOL, PeerRefusal};
use keyval_types::{Incarnation, MeshId, NodeId, Version};
use keyval_wire::handshake::{Caller, LocalState, key_of_password};

use super::*;

const PLAIN: Access = Access(None);

fn start(mesh: &mut Mesh, password: &str) {
    for _ in 0..3 {
        mesh.add_with(0, &[(PASSWORD, password)]);
    }
    PLAIN.until_settled(mesh, &[0, 1, 2]);
}

/// Connects to the first node as a member that was admitted by a newer dictionary.
fn pose_as_member(mesh: &Mesh, password: Option<&str>) -> Result<TcpStream, PeerRefusal> {
    let id = PLAIN.status(mesh, 0).and_then(|status| status.mesh).expect("a mesh id");
    let known = LocalState {
        versions: PROTOCOL,
        mesh: Some(MeshId(u128::from_str_radix(&id, 16).expect("hexadecimal"))),
        node: NodeId(7),
        incarnation: Incarnation(1),
        secret: Vec::new(),
        keys: password.map(|password| key_of_password(password.as_bytes())).into_iter().collect(),
        keyless_refusal: None,
        version: Version(u64::MAX),
        roster: None,
        gone: BTreeSet::new(),
        expired: BTreeSet::new(),
        living: BTreeMap::new(),
    };
    let mut socket = TcpStream::connect(&mesh.nodes[0].peer).expect("the node listens");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let (mut input, mut output, mut piece) = (BytesMut::new(), BytesMut::new(), [0; 512]);
    let mut caller = Caller::new(&known, None, Lane::Control, [1; 16], &mut output);
    while caller.receive(&known, &mut input, &mut output).map_err(|refused| refused.why)?.is_none() {
        socket.write_all(&output.split()).expect("an open connection");
        let count = socket.read(&mut piece).expect("an answer");
        assert!(count > 0, "closed without an answer");
        input.extend_from_slice(&piece[..count]);
    }
    Ok(socket)
}

fn assert_locked_out(mesh: &mut Mesh, password: Option<&str>) {
    assert_eq!(pose_as_member(mesh, password).err(), Some(PeerRefusal::BadSecret));
    let roster = PLAIN.status(mesh, 0).expect("a status").nodes.roster;
    let stranger = mesh.add_with(0, &[(PASSWORD, password.unwrap_or_default())]);
    until_logged(mesh, stranger, "BadSecret");
    assert_eq!(mesh.ended(stranger), Some(1));
    assert_eq!(PLAIN.status(mesh, 0).expect("a status").nodes.roster, roster);
}

#[test]
fn a_node_without_the_password_can_neither_join_nor_pass_as_a_member() {
    let mut mesh = Mesh::without_nodes(plan(3));
    start(&mut mesh, "right");
    assert!(!PLAIN.has_problem(&mesh, 0, "peer-port-open"));
    assert!(pose_as_member(&mesh, Some("right")).is_ok());
    assert_locked_out(&mut mesh, None);
    assert_locked_out(&mut mesh, Some("wrong"));
}

#[test]
fn a_member_without_a_password_lets_no_stranger_pass_as_a_member() {
    let mut mesh = Mesh::without_nodes(plan(3));
    start(&mut mesh, "");
    assert_eq!(pose_as_member(&mesh, None).err(), Some(PeerRefusal::BadSecret));
}

#[test]
fn users_that_keep_clients_out_keep_new_nodes_out() {
    for rule in [">password", "off", "-@read"] {
        let mut mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16"));
        PLAIN.connect(&mesh, 0).unwrap().call(&["ACL", "SETUSER", "default", rule]).unwrap();
        assert_needs_a_secret(&mut mesh);
    }
}

#[test]
fn an_acl_file_keeps_new_nodes_out_from_the_first_start() {
    let mut mesh = Mesh::without_nodes(plan(2));
    let path = mesh.folder().join("users.acl");
    fs::write(&path, "user default on >password ~* &* +@all\n").expect("written");
    mesh.add_with(0, &[("KEYVAL__ACL__FILE", path.to_str().expect("UTF-8"))]);
    assert_needs_a_secret(&mut mesh);
}

#[track_caller]
fn assert_needs_a_secret(mesh: &mut Mesh) {
    let stranger = mesh.add(0);
    until("the node is answered", TIMEOUT, || mesh.is_gone(stranger) || log(mesh, stranger).contains(JOINED));
    let log = log(mesh, stranger);
    assert!(log.contains("SecretRequired") && log.contains("set the same mesh.secret"), "{log}");
}

#[test]
fn a_node_with_a_password_does_not_join_a_mesh_without_one() {
    let mut mesh = Mesh::without_nodes(plan(2));
    mesh.add(0);
    PLAIN.until_settled(&mesh, &[0]);
    let joiner = mesh.add_with(0, &[(PASSWORD, "right")]);
    until_logged(&mesh, joiner, "client.password does in a mesh without a secret");
    assert_eq!(PLAIN.status(&mesh, 0).expect("a status").nodes.roster, 1);
}

#[test]
fn a_password_is_added_and_changed_node_by_node() {
    let mut mesh = Mesh::without_nodes(plan(3));
    start(&mut mesh, "");
    PLAIN.connect(&mesh, 0).unwrap().call(&["SET", "key", "value"]).unwrap();
    for password in ["first", "second"] {
        for node in 0..3 {
            restart_with(&mut mesh, node, &[(PASSWORD, password)]);
            PLAIN.until_settled(&mesh, &[0, 1, 2]);
        }
    }
    let joiner = mesh.add_with(0, &[(PASSWORD, "second")]);
    PLAIN.until_settled(&mesh, &[0, 1, 2, joiner]);
    assert_eq!(PLAIN.connect(&mesh, joiner).unwrap().call(&["GET", "key"]).unwrap(), bulk("value"));
    assert_locked_out(&mut mesh, Some("first"));
}

#[test]
fn an_unprotected_peer_port_beyond_loopback_is_reported() {
    let mut plan = plan(1);
    plan.copies = 1;
    let mut mesh = Mesh::without_nodes(plan);
    mesh.add(0);
    PLAIN.until_settled(&mesh, &[0]);
    assert!(!PLAIN.has_problem(&mesh, 0, "peer-port-open") && !log(&mesh, 0).contains("has no secret"));

    let everywhere = mesh.peer_address(0).replace("127.0.0.1", "0.0.0.0");
    restart_with(&mut mesh, 0, &[("KEYVAL__PEER__LISTEN", &everywhere)]);
    PLAIN.until_settled(&mesh, &[0]);
    assert!(!PLAIN.has_problem(&mesh, 0, "peer-port-open") && !log(&mesh, 0).contains("has no secret"));

    restart_with(&mut mesh, 0, &[("KEYVAL__CLIENT__PROTECTED", "false")]);
    PLAIN.until_settled(&mesh, &[0]);
    assert!(log(&mesh, 0).contains("has no secret"));
    let ctl = |verb: &[&str]| succeeded(keyval(&[&["ctl", "--at", &mesh.nodes[0].client], verb].concat(), &[]));
    assert!(ctl(&["status"]).contains("[peer-port-open]"));
    ctl(&["rolling", "--check"]);
}
