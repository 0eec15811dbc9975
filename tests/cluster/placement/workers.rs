//! Workers become active with load, and sessions move between them without losing anything.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use keyval_client::{Client, command};
use keyval_messages::client::Reply;
use keyval_tls::Connector;

use crate::mesh::{Mesh, Plan, until_every};
use crate::security::certificates::Authority;

const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

const WORKERS: usize = 3;

/// The clients of each kind. They have consecutive ids, so some are on another worker than the first.
const GROUP: usize = 6;

/// A mesh whose workers count as saturated under the load of a test, but not when they are idle.
fn plan(nodes: usize) -> Plan {
    Plan::of(nodes, 2)
        .with_fixed_heads()
        .with("KEYVAL__MESH__RANGES", "16")
        .with("KEYVAL__FAILURE_TIMEOUT", "5s")
        .with("KEYVAL__NODE__WORKERS", &WORKERS.to_string())
        .with("KEYVAL__NODE__ACTIVATE_WORKERS_AT", "4%")
}

/// The node to which all clients of a test connect.
struct Target<'a> {
    mesh: &'a Mesh,
    node: usize,
    tls: Option<Connector>,
}

impl Target<'_> {
    fn connect(&self) -> Client {
        let address = &self.mesh.nodes[self.node].client;
        Client::connect_with(self.tls.as_ref(), address, None, PATIENCE).expect("the node accepts clients")
    }

    /// The connections that the other workers than the first serve.
    fn moved_connections(&self) -> usize {
        let page = self.mesh.metrics(self.node);
        let of_worker = |worker: usize| {
            let name = format!("keyval_worker_connections{{worker=\"{worker}\"}} ");
            page.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok()).expect("the metric") as usize
        };
        (1..WORKERS).map(of_worker).sum()
    }

    /// Connects a group of clients, each of which sends the request for its number.
    fn group(&self, request: impl Fn(usize) -> String) -> Vec<Client> {
        let start = |number| {
            let mut client = self.connect();
            client.call(&["PING"]).unwrap();
            client.send(request(number).as_bytes()).unwrap();
            client
        };
        (0..GROUP).map(start).collect()
    }
}

/// Sends pipelines whose replies show any loss or change of order, until `is_loaded` ends.
fn count_up(client: &mut Client, key: &str, count: &mut i64, is_loaded: &AtomicBool) {
    let pipeline = [command(&["INCR", key]), command(&["GET", key])].concat().repeat(4);
    loop {
        client.send(&pipeline).unwrap();
        for _ in 0..4 {
            *count += 1;
            assert_eq!(client.receive().unwrap(), Reply::Integer(*count));
            assert_eq!(client.receive().unwrap(), Reply::text(count.to_string()));
        }
        if !is_loaded.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// Ends the load also if the test fails.
struct Load<'a>(&'a AtomicBool);

impl Drop for Load<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

fn assert_sessions_move_and_return(target: &Target<'_>) {
    let mut admin = target.connect();
    let mut counters: Vec<_> = (0..GROUP).map(|number| (target.connect(), format!("count:{number}"), 0)).collect();
    let is_loaded = AtomicBool::new(true);
    let mut published = 0;
    let [mut blocked, mut subscribed, mut watching, mut halfway] = thread::scope(|scope| {
        let _load = Load(&is_loaded);
        for (client, key, count) in &mut counters {
            scope.spawn(|| count_up(client, key, count, &is_loaded));
        }
        until_every(POLL, "busy sessions have moved", PATIENCE, || target.moved_connections() >= GROUP / 2);
        // Some of each kind start on another worker, so none can stay behind unnoticed in the return.
        let blocked = target.group(|number| format!("CLIENT ID\r\nBLPOP jobs:{number} 0\r\n"));
        let subscribed = target.group(|_| "SUBSCRIBE news\r\n".into());
        let watching = target.group(|number| format!("WATCH key:{number}\r\nMULTI\r\nSET key:{number} own\r\n"));
        let halfway = target.group(|_| "SELECT 3\r\n*2\r\n$4\r\nECHO\r\n$5\r\nhal".into());
        until_every(POLL, "a third of all sessions are on other workers", PATIENCE, || {
            target.moved_connections() >= 5 * GROUP / 3
        });
        [blocked, subscribed, watching, halfway]
    });
    let ids: Vec<Reply> = blocked.iter_mut().map(|client| client.receive().unwrap()).collect();
    for client in &mut subscribed {
        assert!(matches!(client.receive().unwrap(), Reply::Array(_)));
    }
    for client in &mut watching {
        assert_eq!([(); 3].map(|()| client.receive().unwrap())[0], Reply::ok());
    }
    until_every(POLL * 5, "all sessions are back on the first worker", PATIENCE, || {
        assert_eq!(admin.call(&["PUBLISH", "news", &published.to_string()]).unwrap(), Reply::Integer(GROUP as i64));
        published += 1;
        target.moved_connections() == 0
    });

    for (client, key, count) in &mut counters {
        count_up(client, key, count, &is_loaded);
    }
    admin.call(&["PUBLISH", "news", &published.to_string()]).unwrap();
    for client in &mut subscribed {
        for number in 0..=published {
            let message = ["message", "news", &number.to_string()].map(Reply::text).to_vec();
            assert_eq!(client.receive().unwrap(), Reply::Array(message));
        }
    }
    // Neighbours are treated alike, so that each outcome is seen for a session that has moved.
    for (number, (client, id)) in blocked.iter_mut().zip(ids).enumerate() {
        let key = format!("jobs:{number}");
        if number < GROUP / 2 {
            admin.call(&["RPUSH", &key, "job"]).unwrap();
            assert_eq!(client.receive().unwrap(), Reply::Array(vec![Reply::text(&key), Reply::text("job")]));
        } else {
            let Reply::Integer(id) = id else { panic!("{id:?} is no id") };
            assert_eq!(admin.call(&["CLIENT", "UNBLOCK", &id.to_string()]).unwrap(), Reply::Integer(1));
            assert_eq!(client.receive().unwrap(), Reply::Null);
        }
        assert_eq!(client.ask(&["BLPOP", &key, "0.01"]).unwrap(), Reply::Null);
    }
    for (number, client) in watching.iter_mut().enumerate() {
        let is_changed = number < GROUP / 2;
        if is_changed {
            admin.call(&["SET", &format!("key:{number}"), "other"]).unwrap();
        }
        let expected = if is_changed { Reply::Null } else { Reply::Array(vec![Reply::ok()]) };
        assert_eq!(client.ask(&["EXEC"]).unwrap(), expected);
    }
    for client in &mut halfway {
        client.send(b"ve\r\n").unwrap();
        assert_eq!([(); 2].map(|()| client.receive().unwrap()), [Reply::ok(), Reply::text("halve")]);
        assert!(client.text(&["CLIENT", "INFO"]).unwrap().contains(" db=3 "));
    }
}

#[test]
fn sessions_that_forward_move_with_the_load_and_keep_their_state() {
    let mesh = Mesh::of(plan(2));
    mesh.until_settled(0, PATIENCE);
    assert_sessions_move_and_return(&Target { mesh: &mesh, node: mesh.holders(0, "count:0")[1], tls: None });
}

#[test]
fn tls_sessions_on_the_head_move_with_the_load_and_keep_their_state() {
    let authority = Authority::new("ca");
    let identity = authority.node("node");
    // Plain connections stay possible, for the metrics.
    let plan = authority.settings(&identity).iter().fold(plan(1), |plan, (key, value)| plan.with(key, value));
    let mut mesh = Mesh::without_nodes(Plan { copies: 1, ..plan.with("KEYVAL__TLS__MODE", "optional") });
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    assert_sessions_move_and_return(&Target { mesh: &mesh, node: 0, tls: Some(authority.connector(None)) });
}

#[test]
#[ignore = "slow: make test-long"]
fn a_saturated_spread_mesh_divides_its_shards_among_more_workers() {
    let mesh = Mesh::of(plan(2).spread());
    mesh.until_settled(0, PATIENCE);
    let shards = || mesh.ctl(0, &["status"]).expect("a status")["shards"]["total"].as_u64().expect("a count");
    assert_eq!(shards(), 2);
    let target = Target { mesh: &mesh, node: 0, tls: None };
    let is_loaded = AtomicBool::new(true);
    thread::scope(|scope| {
        let _load = Load(&is_loaded);
        for number in 0..4 * GROUP {
            let mut client = target.connect();
            let is_loaded = &is_loaded;
            scope.spawn(move || count_up(&mut client, &format!("count:{number}"), &mut 0, is_loaded));
        }
        until_every(POLL * 5, "each node heads a shard on every worker", PATIENCE * 2, || {
            shards() == 2 * WORKERS as u64
        });
    });
}
