//! Every cluster port is a primary and every replica port a replica, whatever the mesh does with its ranges.

use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::PATIENCE;
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Node, Plan, until, until_every};
use crate::placement::pinned::{ask, connect, expect, plan, show, start};
use crate::placement::shards::{self, set_spread, until_packed};
use crate::support::background_threads::BackgroundThreads;
use crate::values::Noise;

const KEYS: usize = 40;

fn replica_port(node: &Node) -> String {
    let (host, port) = node.cluster.rsplit_once(':').expect("a port");
    format!("{host}:{}", port.parse::<u16>().expect("a number") + 2000)
}

fn ports(node: &Node) -> [String; 3] {
    [node.client.clone(), node.cluster.clone(), replica_port(node)]
}

/// The replies to some commands on a new connection. None if the node is down, or closes the connection.
fn try_all<const N: usize>(address: &str, lines: [&str; N]) -> Option<[Reply; N]> {
    let mut client = Client::connect(address, PATIENCE).ok()?;
    let replies = lines.map(|line| client.ask(&line.split(' ').collect::<Vec<_>>()).ok());
    replies.iter().all(Option::is_some).then(|| replies.map(|reply| reply.expect("checked")))
}

/// Checks what cluster and Sentinel clients rely on, over and over.
#[derive(Default)]
struct Observer {
    nodes: Mutex<Vec<Node>>,
    /// The client port of the node that was told to stop, until it is started again.
    stopping: Mutex<Option<String>>,
    rounds: AtomicUsize,
    closed_rounds: AtomicUsize,
}

impl Observer {
    fn follow(&self, mesh: &Mesh) {
        self.nodes.lock().unwrap().clone_from(&mesh.nodes);
        self.await_round();
    }

    fn await_round(&self) {
        let start = self.rounds.load(Ordering::SeqCst);
        until("the observer has seen the mesh", PATIENCE, || self.rounds.load(Ordering::SeqCst) > start + 1);
    }

    fn check(&self) {
        let nodes = self.nodes.lock().unwrap().clone();
        let stopping = self.stopping.lock().unwrap();
        let closed =
            nodes.iter().find(|it| Some(&it.client) == stopping.as_ref() && TcpStream::connect(&it.client).is_err());
        for node in &nodes {
            check_roles(node, &nodes);
            closed.into_iter().for_each(|closed| check_not_named(node, closed));
        }
        self.closed_rounds.fetch_add(closed.iter().count(), Ordering::SeqCst);
        self.rounds.fetch_add(1, Ordering::SeqCst);
    }
}

/// Checks the roles of a node's ports, and those that it reports for all `nodes`.
pub fn check_roles(node: &Node, nodes: &[Node]) {
    check_endpoint(&node.cluster, "master", nodes);
    check_endpoint(&replica_port(node), "slave", nodes);
}

fn check_endpoint(address: &str, role: &str, nodes: &[Node]) {
    let Some([own_role, slots, lines]) = try_all(address, ["ROLE", "CLUSTER SLOTS", "CLUSTER NODES"]) else { return };
    assert!(show(own_role.clone()).starts_with(&format!("[{role} ")), "{address}: {own_role:?}");
    // A node that is joining has no map.
    let (Reply::Array(runs), Reply::Bulk(text)) = (slots, lines) else { return };
    for run in runs {
        assert!(
            matches!(&run, Reply::Array(items) if items.len() > 3),
            "{address} lists no replica in {run:?}\n{text}"
        );
    }
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(' ').collect()).collect();
    for line in &lines {
        let is_at = |port: &str| line[1].starts_with(&format!("{port}@"));
        assert!(nodes.iter().all(|node| !is_at(&node.cluster) || line[2].contains("master")), "{address}:\n{text}");
        assert!(
            nodes.iter().all(|node| !is_at(&replica_port(node)) || line[2].contains("slave")),
            "{address}:\n{text}"
        );
        let has_replica = lines.iter().any(|other| other[3] == line[0] && !other[2].contains("fail"));
        assert!(line.len() == 8 || has_replica, "{address} has a primary without a replica:\n{text}");
    }
}

fn check_not_named(asked: &Node, closed: &Node) {
    let lines = [
        "SENTINEL GET-MASTER-ADDR-BY-NAME a",
        "SENTINEL REPLICAS a",
        "SENTINEL SENTINELS a",
        "CLUSTER SLOTS",
        "CLUSTER NODES",
    ];
    let Some(replies) = try_all(&asked.client, lines) else { return };
    for text in replies.map(show) {
        let offered = text.lines().filter(|line| !line.contains(",fail "));
        let words: Vec<&str> = offered.flat_map(|line| line.split([' ', ':', '@', '[', ']'])).collect();
        for address in ports(closed) {
            let port = address.rsplit(':').next().expect("a port");
            assert!(!words.contains(&port), "{} names the closed port {port}: {text}", asked.name);
        }
    }
}

/// Runs `changes` beside an observer, and beside a reader that follows no redirection.
fn observe(plan: Plan, changes: impl FnOnce(&mut Mesh, &Observer)) {
    let mut mesh = start(plan.with_spread("auto"));
    until_packed(&mesh);
    let mut writer = connect(&mesh.nodes[0].client, 0);
    (0..KEYS).for_each(|key| expect(&mut writer, &[(&format!("SET key:{key} {key}"), "OK")]));
    let observer = Observer::default();
    let reading_port = replica_port(&mesh.nodes[1]);
    std::thread::scope(|scope| {
        let (_threads, stop_signal) = BackgroundThreads::start();
        let observer = &observer;
        scope.spawn(move || {
            for key in (0..KEYS).cycle().take_while(|_| !stop_signal.is_set()) {
                observer.check();
                let is_stopping = observer.stopping.lock().unwrap().is_some();
                if let Some([_, value]) = try_all(&reading_port, ["READONLY", &format!("GET key:{key}")]) {
                    let is_redirected = matches!(&value, Reply::Error(text) if text.starts_with("MOVED "));
                    assert!(is_stopping || is_redirected || value.text() == Some(key.to_string()), "{value:?}");
                }
                std::thread::sleep(Duration::from_millis(20)); // polling interval
            }
        });
        observer.follow(&mesh);
        changes(&mut mesh, observer);
        observer.await_round();
    });
}

fn restart(mesh: &mut Mesh, observer: &Observer, node: usize) {
    *observer.stopping.lock().unwrap() = Some(mesh.nodes[node].client.clone());
    mesh.terminate(node);
    until("the node has exited", PATIENCE, || mesh.is_gone(node));
    observer.await_round();
    *observer.stopping.lock().unwrap() = None;
    mesh.restart(node);
    (0..mesh.nodes.len()).for_each(|at| mesh.until_well(at, mesh.nodes.len(), PATIENCE));
}

#[test]
fn no_role_changes_while_a_mesh_spreads_packs_grows_drains_and_restarts() {
    observe(plan(3, 2), |mesh, observer| {
        restart(mesh, observer, mesh.holders(0, "a")[0]);
        set_spread(mesh, "always");
        shards::until_settled(mesh);
        set_spread(mesh, "never");
        until_packed(mesh);
        set_spread(mesh, "auto");
        mesh.add(0);
        observer.follow(mesh);
        shards::until_settled(mesh);
        (0..3).for_each(|node| restart(mesh, observer, node));
        *observer.stopping.lock().unwrap() = Some(mesh.nodes[3].client.clone());
        let reply = mesh.ctl(0, &["drain", &mesh.nodes[3].name]).expect("a reply");
        assert!(reply["error"].is_null(), "{reply}");
        until("the drained node has exited", PATIENCE, || mesh.is_gone(3));
        assert!(observer.closed_rounds.load(Ordering::SeqCst) >= 4);
    });
}

#[test]
fn no_role_changes_while_a_mesh_spreads_for_memory() {
    observe(plan(3, 2).with("KEYVAL__MEMORY__MAX", "4MiB"), |mesh, _| {
        let mut writer = connect(&mesh.nodes[0].client, 0);
        (0..410).for_each(|key| expect(&mut writer, &[(&format!("SET filled:{key} {}", Noise(10_000)), "OK")]));
        shards::until_settled(mesh);
    });
}

#[test]
#[ignore = "slow: make test-long"]
fn no_role_changes_while_a_mesh_spreads_for_its_cluster_clients() {
    observe(plan(3, 2), |mesh, _| {
        let mut client = connect(&mesh.nodes[mesh.primary("a")].cluster, 0);
        until("the mesh spreads", 3 * PATIENCE, || {
            (0..200).for_each(|_| _ = ask(&mut client, "GET a"));
            mesh.ctl(0, &["status"]).is_some_and(|status| status["shards"]["packed"] == false)
        });
        shards::until_settled(mesh);
    });
}

#[test]
#[ignore = "slow: make test-long"]
fn a_mesh_does_not_spread_for_its_own_loader() {
    let mesh = start(plan(3, 2).with_spread("auto").with_fixed_heads());
    until_packed(&mesh);
    let mut client = connect(&mesh.nodes[mesh.primary("a")].cluster, 0);
    assert_eq!(ask(&mut client, "CLIENT SETNAME keyval-loader"), "OK");
    let began = std::time::Instant::now();
    until("a cluster client would have spread the mesh", 3 * PATIENCE, || {
        (0..200).for_each(|_| _ = ask(&mut client, "GET a"));
        began.elapsed().as_secs() >= 45
    });
    assert_eq!(mesh.ctl(0, &["status"]).expect("a status")["shards"]["packed"], true);
}

#[test]
fn a_replica_port_answers_for_its_primary() {
    let mesh = start(plan(3, 2).with_spread("auto").with_fixed_heads());
    until_packed(&mesh);
    mesh.until_replica_ports_are_known();
    expect(&mut mesh.client(0), &[("SET a 1", "OK")]);
    let head = mesh.primary("a");
    let replies = |address: fn(&Node) -> String, line: &str| {
        let mut replies: Vec<String> = mesh.nodes.iter().map(|it| ask(&mut connect(&address(it), 0), line)).collect();
        replies.sort();
        replies.join(" ")
    };
    for address in [replica_port, |node: &Node| node.cluster.clone()] {
        assert_eq!(replies(address, "DBSIZE"), "0 0 1", "clients add up the primaries");
        assert_eq!(replies(address, "SCAN 0"), "[0 []] [0 []] [0 [a]]");
    }
    assert_eq!(replies(|node| node.cluster.clone(), "EVAL return(#redis.call('keys','*')) 0"), "0 0 1");

    let primary = &mut connect(&mesh.nodes[head].cluster, 0);
    let follower = mesh.nodes.iter().find(|node| ask(&mut connect(&replica_port(node), 0), "DBSIZE") == "1").unwrap();
    assert_ne!(follower.name, mesh.nodes[head].name, "a client that loses the primary knows another node");
    let replica = &mut connect(&replica_port(follower), 0);
    let [primary_id, replica_id] = [&mut *primary, &mut *replica].map(|client| ask(client, "CLUSTER MYID"));
    let [primary_address, replica_address] = [mesh.nodes[head].cluster.clone(), replica_port(follower)];
    let [primary_words, replica_words] = [&primary_address, &replica_address].map(|it| it.replace(':', " "));
    let pair = format!(" [{primary_words} {primary_id} []] [{replica_words} {replica_id} []]]");
    assert!(ask(primary, "CLUSTER SLOTS").contains(&pair));
    expect(primary, &[("ROLE", &format!("[master 1 [[{replica_words} 1]]]"))]);
    assert!(ask(primary, &format!("CLUSTER REPLICAS {primary_id}")).starts_with(&format!("[{replica_id} ")));
    assert!(ask(replica, "CLUSTER NODES").contains(&format!(" myself,slave {primary_id} ")));
    assert!(ask(replica, "INFO").contains("role:slave\r\n") && ask(replica, "INFO").contains("db0:keys=1,"));
    let moved = format!("-MOVED 15495 {primary_address}");
    expect(replica, &[("GET a", &moved), ("READONLY", "OK"), ("GET a", "1"), ("SET a 2", &moved)]);
    expect(
        replica,
        &[("CLUSTER MYSHARDID", &primary_id), ("FLUSHALL", "-READONLY You can't write against a read only replica.")],
    );
}

/// redis-py forgets every endpoint that the latest map omits.
#[test]
fn every_slot_map_names_a_survivor_while_the_head_is_being_replaced() {
    let mesh = start(plan(3, 2).with_spread("auto").with_fixed_heads());
    until_packed(&mesh);
    mesh.until_replica_ports_are_known();
    let head = mesh.holders(0, "a")[0];
    let survivors: Vec<&Node> = mesh.others(head).into_iter().map(|node| &mesh.nodes[node]).collect();
    let client = &mut connect(&survivors[0].cluster, 0);
    let port = |address: &str| format!(" {} ", address.rsplit(':').next().expect("a port"));
    mesh.kill(head);
    until_every(Duration::from_millis(5), "the head is replaced", PATIENCE, || {
        let maps = ["CLUSTER SLOTS", "CLUSTER SHARDS"].map(|line| ask(client, line));
        for map in &maps {
            assert!(survivors.iter().any(|node| map.contains(&port(&replica_port(node)))), "{map}");
        }
        !maps[0].contains(&port(&mesh.nodes[head].cluster))
    });
}

#[test]
fn a_node_whose_replica_port_is_taken_serves_and_offers_it_once_it_is_free() {
    let mut mesh = Mesh::without_nodes(plan(1, 1));
    let other_program = std::net::TcpListener::bind(("127.0.0.1", mesh.first_port() + 3000)).expect("a free port");
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    let is_offered = || ask(&mut connect(&mesh.nodes[0].cluster, 0), "CLUSTER NODES").contains(" slave ");
    assert!(!is_offered());
    drop(other_program);
    until("the port is offered", PATIENCE, is_offered);
}
