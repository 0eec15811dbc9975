//! The mesh secret changes node by node, from files or by restarts, while clients write.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::BytesMut;
use keyval_messages::peer::{Lane, PROTOCOL, PeerRefusal};
use keyval_messages::status::Status;
use keyval_types::{Incarnation, MeshId, NodeId, Version};
use keyval_wire::handshake::{Caller, LocalState};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until, until_every};

const PATIENCE: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);

const PASSWORD: &str = "KEYVAL__CLIENT__PASSWORD";
const SECRET: &str = "KEYVAL__MESH__SECRET";
const NEXT: &str = "KEYVAL__MESH__NEXT_SECRET";
const PREVIOUS: &str = "KEYVAL__MESH__PREVIOUS_SECRET";
const OPTIONAL: &str = "KEYVAL__MESH__SECRET_OPTIONAL";

const WAITING: &str = "secret-rotation-waiting";
const NEXT_ACCEPTED: &str = "secret-next-accepted";
const PREVIOUS_UNUSED: &str = "secret-previous-unused";

fn empty_mesh() -> Mesh {
    Mesh::without_nodes(crate::placement::pinned::plan(3, 2))
}

fn connect(mesh: &Mesh, node: usize) -> Option<Client> {
    let mut client = Client::connect(&mesh.nodes[node].client, PATIENCE).ok()?;
    if let Some(password) = mesh.nodes[node].settings.get(PASSWORD) {
        client.ask(&["AUTH", password.as_str()]).ok()?;
    }
    Some(client)
}

fn status(mesh: &Mesh, node: usize) -> Option<Status> {
    serde_json::from_str(&connect(mesh, node)?.ask(&["MESH", "STATUS"]).ok()?.text()?).ok()
}

fn until_settled(mesh: &Mesh) {
    let is_settled = |status: Status| {
        let is_still = status.ranges.loading + status.ranges.leaving == 0 && status.progress.is_none();
        status.well && is_still && status.nodes.up == 3
    };
    until_every(POLL, "the mesh has settled", PATIENCE, || {
        (0..3).all(|node| status(mesh, node).is_some_and(is_settled))
    });
}

/// Waits until the node's only finding about secrets has this code, and its text this ending.
fn until_found(mesh: &Mesh, node: usize, expected: Option<(&str, &str)>) {
    until_every(POLL, &format!("node {node} reports {expected:?}"), PATIENCE, || {
        let Some(status) = status(mesh, node) else { return false };
        let found: Vec<_> = status.problems.iter().filter(|problem| problem.code.starts_with("secret-")).collect();
        match (found.as_slice(), expected) {
            ([], None) => true,
            ([problem], Some((code, ending))) => problem.code == code && problem.what.ends_with(ending),
            _ => false,
        }
    });
}

fn until_all_find(mesh: &Mesh, code: Option<&str>) {
    (0..3).for_each(|node| until_found(mesh, node, code.map(|code| (code, ""))));
}

fn closed_connections(mesh: &Mesh, node: usize) -> u64 {
    let mut socket = TcpStream::connect(&mesh.nodes[node].console).expect("the console listens");
    socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("sent");
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("a response");
    let value = text.lines().find_map(|line| line.strip_prefix("keyval_secret_connections_closed_total "));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no counter in {text}"))
}

/// Clients that increment counters in many ranges, and accept no reply but the next number.
struct Load {
    is_stopped: Arc<AtomicBool>,
    writes: Arc<AtomicI64>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(mesh: &Mesh, nodes: impl Iterator<Item = usize>) -> Self {
        let mut load = Self { is_stopped: Arc::default(), writes: Arc::default(), writers: Vec::new() };
        for (writer, node) in nodes.enumerate() {
            let client = connect(mesh, node).expect("the node runs");
            let (is_stopped, writes) = (load.is_stopped.clone(), load.writes.clone());
            load.writers.push(thread::spawn(move || count_up(client, writer, &is_stopped, &writes)));
        }
        load.until_more_writes();
        load
    }

    fn until_more_writes(&self) {
        let target = self.writes.load(Ordering::Relaxed) + 100;
        until("the clients write", PATIENCE, || self.writes.load(Ordering::Relaxed) >= target);
    }

    fn finish(self) {
        self.until_more_writes();
        self.is_stopped.store(true, Ordering::Relaxed);
        self.writers.into_iter().for_each(|writer| writer.join().expect("no client has met an error"));
    }
}

fn count_up(mut client: Client, writer: usize, is_stopped: &AtomicBool, writes: &AtomicI64) {
    let mut counters: BTreeMap<usize, i64> = BTreeMap::new();
    for key in (0..32).cycle().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
        let reply = client.ask(&["INCR", &format!("counter:{writer}:{key}")]).expect("a reply");
        let Reply::Integer(value) = reply else { panic!("{reply:?}") };
        assert!(counters.insert(key, value).is_none_or(|last| value == last + 1), "a write was lost or repeated");
        writes.fetch_add(1, Ordering::Relaxed);
    }
}

/// Connects to the first node as a member that was admitted by a newer dictionary.
fn pose_as_member(mesh: &Mesh, secret: &str) -> Result<TcpStream, PeerRefusal> {
    let id = status(mesh, 0).and_then(|status| status.mesh).expect("a mesh id");
    let known = LocalState {
        versions: PROTOCOL,
        mesh: Some(MeshId(u128::from_str_radix(&id, 16).expect("hexadecimal"))),
        node: NodeId(7),
        incarnation: Incarnation(1),
        secret: secret.as_bytes().to_vec(),
        keys: Vec::new(),
        keyless_refusal: None,
        version: Version(u64::MAX),
        roster: None,
        gone: BTreeSet::new(),
        expired: BTreeSet::new(),
        living: BTreeMap::new(),
    };
    let mut socket = TcpStream::connect(&mesh.nodes[0].peer).expect("the node listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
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

fn assert_refused(mesh: &mut Mesh, settings: &[(&str, &str)]) {
    let stranger = mesh.add_with(0, settings);
    let log = || fs::read_to_string(&mesh.nodes[stranger].log).expect("a log");
    until_every(POLL, "the node is refused", PATIENCE, || log().contains("BadSecret"));
    assert_eq!(status(mesh, 0).expect("a status").nodes.roster, 3);
}

fn file(mesh: &Mesh, node: usize, setting: &str) -> PathBuf {
    mesh.folder().join(format!("{node}-{setting}"))
}

fn write(mesh: &Mesh, node: usize, setting: &str, secret: &str) {
    fs::write(file(mesh, node, setting), secret).expect("a writable folder");
}

fn rotate_through_files(clients: usize) {
    let mut mesh = empty_mesh();
    for node in 0..3 {
        write(&mesh, node, SECRET, "old\n");
        let files = [SECRET, NEXT, PREVIOUS]
            .map(|setting| (format!("{setting}_FILE"), file(&mesh, node, setting).display().to_string()));
        mesh.add_with(0, &files.each_ref().map(|(key, path)| (key.as_str(), path.as_str())));
    }
    until_settled(&mesh);
    let commander = mesh.commander(&[0, 1, 2]);
    let mut impostor = pose_as_member(&mesh, "old").expect("the secret is in use");
    let load = Load::start(&mesh, (0..3).cycle().take(clients));

    (0..2).for_each(|node| write(&mesh, node, NEXT, "new"));
    until_found(&mesh, 0, Some((WAITING, ": node-3")));
    write(&mesh, 2, NEXT, "new");
    until_all_find(&mesh, Some(NEXT_ACCEPTED));

    let switch = |node: usize| {
        [(PREVIOUS, "old"), (SECRET, "new"), (NEXT, "")].into_iter().for_each(|(key, to)| write(&mesh, node, key, to));
    };
    (0..2).for_each(switch);
    until_found(&mesh, 0, Some((WAITING, ": node-3")));
    assert!(mesh.may_go_on(0), "a rotation must not hold up restarts");
    switch(2);
    until_all_find(&mesh, Some(PREVIOUS_UNUSED));

    (0..3).for_each(|node| fs::remove_file(file(&mesh, node, PREVIOUS)).expect("the file exists"));
    until_all_find(&mesh, None);
    let closed = impostor.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(closed, Ok(0) | Err(ErrorKind::ConnectionReset)), "{closed:?}");
    load.finish();
    assert_eq!([0, 1, 2].map(|node| closed_connections(&mesh, node)), [1, 0, 0]);
    assert_eq!(mesh.commander(&[0, 1, 2]), commander);
    assert_eq!(pose_as_member(&mesh, "old").err(), Some(PeerRefusal::BadSecret));
    assert!(pose_as_member(&mesh, "new").is_ok());
    assert_refused(&mut mesh, &[(SECRET, "old")]);
}

#[test]
fn the_secret_is_rotated_under_load_without_a_restart_and_the_old_one_is_refused() {
    rotate_through_files(3);
}

#[test]
#[ignore = "alone: make test-long"]
fn the_secret_is_rotated_under_a_thousand_clients() {
    keyval::io::sockets::allow_many();
    rotate_through_files(1_000);
}

/// Restarts a node with these settings changed, while a client of another node writes.
fn restart_with(mesh: &mut Mesh, node: usize, settings: &[(&str, &str)]) {
    let load = Load::start(mesh, std::iter::once((node + 1) % 3));
    mesh.terminate(node);
    until("the node has stopped", PATIENCE, || mesh.is_gone(node));
    mesh.nodes[node].settings.extend(settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
    mesh.restart(node);
    until_settled(mesh);
    load.finish();
}

/// Takes a mesh from the `initial` settings to the secret "new". The second step keeps the old ones accepted by `keep`.
fn rotate_by_restarts(initial: &[(&str, &str)], keep: (&str, &str)) {
    let mut mesh = empty_mesh();
    for _ in 0..3 {
        mesh.add_with(0, initial);
    }
    until_settled(&mesh);
    let steps = [
        (vec![(NEXT, "new")], Some(NEXT_ACCEPTED)),
        (vec![(SECRET, "new"), (NEXT, ""), keep], Some(PREVIOUS_UNUSED)),
        (vec![(PREVIOUS, ""), (OPTIONAL, "false")], None),
    ];
    for (settings, finding) in steps {
        (0..3).for_each(|node| restart_with(&mut mesh, node, &settings));
        until_all_find(&mesh, finding);
    }
    assert_refused(&mut mesh, initial);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_secret_is_rotated_by_restarts() {
    rotate_by_restarts(&[(SECRET, "old")], (PREVIOUS, "old"));
}

#[test]
#[ignore = "slow: make test-long"]
fn an_open_mesh_gets_a_secret_node_by_node() {
    rotate_by_restarts(&[], (OPTIONAL, "true"));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_secret_replaces_the_password_on_the_peer_port_node_by_node() {
    rotate_by_restarts(&[(PASSWORD, "password")], (OPTIONAL, "true"));
}
