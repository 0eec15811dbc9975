//! Without a password, `client.protected` decides who is admitted, on every port. The hosts are network namespaces.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};

use tempfile::TempDir;

use super::*;
use crate::mesh::wait_for_room;
use crate::support::namespace::Namespace;
use crate::upgrades::releases::V0_7;

const PROTECTED: &str = "KEYVAL__CLIENT__PROTECTED";
const JOIN: &str = "KEYVAL__MESH__JOIN";

/// The first host's addresses. The second host has the next address in each of these networks.
const PRIVATE: [&str; 3] = ["10.9.0.1", "169.254.9.1", "[fd00::1]"];
const PUBLIC: [&str; 3] = ["192.0.2.1", "100.64.0.1", "[2001:db8::1]"];

/// Two hosts on one link. Their nodes announce public addresses.
fn hosts() -> Option<[Namespace; 2]> {
    wait_for_room();
    let hosts = [Namespace::new()?, Namespace::new()?];
    hosts[0].ip(&format!("link add eth0 type veth peer name eth0 netns {}", hosts[1].name));
    for (host, last) in hosts.iter().zip([1, 2]) {
        for network in ["10.9.0.", "169.254.9.", "192.0.2.", "100.64.0."] {
            host.ip(&format!("address add {network}{last}/24 dev eth0"));
        }
        for network in ["fd00::", "2001:db8::"] {
            host.ip(&format!("address add {network}{last}/64 dev eth0 nodad"));
        }
        host.ip("link set eth0 up");
    }
    Some(hosts)
}

/// A node with the shipped defaults, which is killed on drop.
struct Node<'a> {
    host: &'a Namespace,
    process: Child,
    folder: TempDir,
    /// Added to each default port, for several nodes on one host.
    offset: u16,
}

impl<'a> Node<'a> {
    fn start(host: &'a Namespace, offset: u16, settings: &[(&str, &str)]) -> Self {
        Self::start_with(Path::new(binary()), host, offset, settings)
    }

    fn start_with(binary: &Path, host: &'a Namespace, offset: u16, settings: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        Self { process: spawn(binary, host, folder.path(), offset, settings), host, folder, offset }
    }

    fn restart(&mut self, settings: &[(&str, &str)]) {
        self.kill();
        self.process = spawn(Path::new(binary()), self.host, self.folder.path(), self.offset, settings);
    }

    fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).expect("a log")
    }

    fn connect(&self) -> Result<Client, ClientError> {
        self.host.inside(|| Client::connect(&format!("127.0.0.1:{}", 6234 + self.offset), None, REPLY_TIMEOUT))
    }

    fn until_up(&self, nodes: usize) {
        until_every(POLL, &format!("{nodes} nodes are up"), TIMEOUT, || {
            let status = self.connect().and_then(|mut client| client.json::<Status>(&["MESH", "STATUS"]));
            let is_still = |status: &Status| status.ranges.loading + status.ranges.leaving == 0;
            status.is_ok_and(|status| status.nodes.up == nodes && is_still(&status) && (status.well || nodes == 1))
        });
    }

    fn until_answered(&self, command: &[&str], expected: &Reply) {
        let is_answered = || self.connect().and_then(|mut client| client.call(command)).is_ok_and(|it| it == *expected);
        until_every(POLL, &format!("{command:?} is answered"), TIMEOUT, is_answered);
    }

    fn write_key(&self) {
        self.until_answered(&["SET", "key", "value"], &Reply::ok());
    }

    fn until_it_reads_the_key(&self) {
        self.until_answered(&["GET", "key"], &bulk("value"));
    }

    #[track_caller]
    fn assert_refused(mut self) {
        until("the node is answered", TIMEOUT, || {
            self.process.try_wait().expect("a child").is_some() || self.log().contains(JOINED)
        });
        assert!(!self.log().contains(JOINED), "the node has joined");
        assert_eq!(self.process.wait().expect("a child").code(), Some(1));
        assert!(["mesh.secret", "client.password", "client.protected"].iter().all(|key| self.log().contains(key)));
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

fn spawn(binary: &Path, host: &Namespace, folder: &Path, offset: u16, settings: &[(&str, &str)]) -> Child {
    let ports = [("CLIENT", 6234), ("CLUSTER", 7234), ("CONSOLE", 8234), ("PEER", 16234)];
    host.command(binary.to_str().expect("UTF-8"))
        .args(["node", "--name", &format!("{}-{offset}", host.name)])
        .envs(ports.map(|(name, port)| (format!("KEYVAL__{name}__LISTEN"), format!("[::]:{}", port + offset))))
        .env("KEYVAL__NODE__DATA_DIR", folder.join("data"))
        .env("KEYVAL__MESH__RANGES", "16")
        .envs(settings.iter().copied())
        .stdin(Stdio::null())
        .stderr(File::create(folder.join("log")).expect("a log"))
        .spawn()
        .expect("ip starts")
}

/// The first bytes of the reply to a request.
fn reply_to(host: &Namespace, address: &str, request: &str) -> String {
    let mut stream = host.inside(|| TcpStream::connect(address)).expect(address);
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    stream.write_all(request.as_bytes()).expect("an open connection");
    let mut reply = [0; 12];
    let length = stream.read(&mut reply).expect("a reply");
    String::from_utf8_lossy(&reply[..length]).into()
}

#[test]
fn a_host_whose_clients_are_denied_cannot_join() {
    let Some([home, other]) = hosts() else { return };
    let founder = Node::start(&home, 0, &[]);
    founder.write_key();
    for host in [&other, &home] {
        assert!(reply_to(host, "10.9.0.1:6234", "").starts_with("-DENIED"));
        Node::start(host, 1, &[(JOIN, "10.9.0.1"), (PROTECTED, "false")]).assert_refused();
    }
    founder.until_up(1);
}

#[test]
fn a_protected_node_does_not_join_an_open_mesh_on_another_host() {
    let Some([home, other]) = hosts() else { return };
    let founder = Node::start(&home, 0, &[(PROTECTED, "false")]);
    founder.write_key();
    Node::start(&other, 0, &[(JOIN, "10.9.0.1")]).assert_refused();
    founder.until_up(1);
    Node::start(&other, 0, &[(JOIN, "192.0.2.1"), (PROTECTED, "false")]).until_it_reads_the_key();
}

#[test]
fn nodes_of_one_host_join_through_loopback_although_they_announce_another_address() {
    let Some([home, _other]) = hosts() else { return };
    let founder = Node::start(&home, 0, &[]);
    founder.write_key();
    let second = Node::start(&home, 1, &[(JOIN, "127.0.0.1")]);
    second.until_up(2);
    // The second node redirects it to the commander's announced address.
    let third = Node::start(&home, 2, &[(JOIN, "127.0.0.1:16235")]);
    third.until_up(3);
    third.until_it_reads_the_key();
}

#[test]
fn the_image_serves_only_private_addresses_on_every_port() {
    let Some([home, other]) = hosts() else { return };
    let dockerfile = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docker/Dockerfile")).expect("a file");
    let value = dockerfile.split_whitespace().find_map(|word| word.strip_prefix("KEYVAL__CLIENT__PROTECTED="));
    let image = (PROTECTED, value.expect("the image sets it"));
    let founder = Node::start(&home, 0, &[image]);
    founder.write_key();
    let get =
        |host: &str, path: &str| reply_to(&other, &format!("{host}:8234"), &format!("GET {path} HTTP/1.0\r\n\r\n"));
    let (ports, paths) = ([6234, 7234, 9234], ["/", "/health", "/metrics", "/api/status"]);
    for host in PRIVATE {
        for port in ports {
            assert_eq!(reply_to(&other, &format!("{host}:{port}"), "PING\r\n"), "+PONG\r\n", "{host}:{port}");
        }
        for path in paths {
            assert_eq!(get(host, path), "HTTP/1.0 200", "{host}{path}");
        }
    }
    for host in PUBLIC {
        for port in ports {
            assert!(reply_to(&other, &format!("{host}:{port}"), "PING\r\n").starts_with("-DENIED"), "{host}:{port}");
        }
        for path in paths {
            assert_eq!(get(host, path), "HTTP/1.0 403", "{host}{path}");
        }
        Node::start(&other, 0, &[(JOIN, host), (PROTECTED, "false")]).assert_refused();
    }
    let private = [(JOIN, PRIVATE[0]), image, ("KEYVAL__PEER__ANNOUNCE", "10.9.0.2")];
    Node::start(&other, 0, &private[..2]).assert_refused();
    Node::start(&other, 0, &private).until_it_reads_the_key();
}

#[test]
#[ignore = "upgrade: make test-long"]
fn a_mesh_of_0_7_0_across_hosts_without_a_secret_is_upgraded_node_by_node_and_then_admits_no_stranger() {
    let Some([home, other]) = hosts() else { return };
    let old = V0_7.binary();
    let join = [(JOIN, "10.9.0.1")];
    let mut nodes = [
        Node::start_with(&old, &home, 0, &[]),
        Node::start_with(&old, &other, 0, &join),
        Node::start_with(&old, &other, 1, &join),
    ];
    nodes.iter().for_each(|node| node.until_up(3));
    nodes[0].write_key();
    for index in 0..3 {
        nodes[index].restart(&[]);
        for node in &nodes {
            node.until_up(3);
            node.until_it_reads_the_key();
        }
    }
    Node::start(&other, 2, &[join[0], (PROTECTED, "false")]).assert_refused();
}
