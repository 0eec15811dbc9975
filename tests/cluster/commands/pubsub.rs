//! Pub/sub, keyspace notifications and client tracking on real nodes.

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, plan, show, start};
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(60);

fn subscribe(address: &str, line: &str) -> Client {
    let mut client = connect(address, 0);
    assert!(ask(&mut client, line).ends_with(" 1]"));
    client
}

/// The last two elements of the next message: its channel and payload.
fn next_message(subscriber: &mut Client) -> (String, Reply) {
    match subscriber.reply().expect("a message") {
        Reply::Array(items) => (items[items.len() - 2].text().expect("a channel"), items[items.len() - 1].clone()),
        other => panic!("{other:?} is no message"),
    }
}

fn next_payload(subscriber: &mut Client) -> String {
    next_message(subscriber).1.text().expect("a payload")
}

#[test]
fn messages_reach_every_node_and_worker_in_order() {
    let mesh = start(plan(3, 2));
    let addresses = mesh.nodes.iter().flat_map(|node| [&node.client, &node.cluster]);
    let mut subscribers: Vec<Client> = addresses.map(|address| subscribe(address, "SUBSCRIBE c")).collect();
    for node in &mesh.nodes {
        let mut publisher = connect(&node.client, 0);
        let pipeline: String = (0..2_000).map(|number| format!("PUBLISH c {number}\r\n")).collect();
        publisher.raw(pipeline.as_bytes()).expect("a connection");
        for number in 0..2_000 {
            assert_eq!(publisher.reply().expect("a reply"), Reply::Integer(6));
            subscribers.iter_mut().for_each(|subscriber| assert_eq!(next_payload(subscriber), number.to_string()));
        }
    }
    assert_eq!(ask(&mut connect(&mesh.nodes[0].cluster, 0), "PUBSUB NUMSUB c"), "[c 2]");
    assert_eq!((mesh.info(0, "clients", "pubsub_clients"), mesh.info(0, "stats", "pubsub_channels")), (2, 1));
    assert!(ask(&mut mesh.client(0), "CLIENT LIST TYPE pubsub").contains(" flags=P capa= db=0 sub=1 psub=0 "));
    assert_eq!(ask(&mut connect(&mesh.nodes[0].cluster, 0), "CLIENT KILL TYPE pubsub"), "2");
    until("the killed subscribers are gone", PATIENCE, || ask(&mut mesh.client(1), "PUBSUB NUMSUB c") == "[c 4]");
}

#[test]
fn a_confirmed_subscription_is_known_everywhere_and_a_message_follows_its_write() {
    let mesh = start(plan(3, 2));
    let [mut publisher, mut reader] = [0, 2].map(|node| connect(&mesh.nodes[node].client, 1));
    for round in 0..100 {
        let mut subscriber = subscribe(&mesh.nodes[1].client, &format!("SUBSCRIBE c{round}"));
        let (open, close) = if round % 2 == 0 { ("PING", "PING") } else { ("MULTI", "EXEC") };
        let pipeline = format!("{open}\r\nSET k {round}\r\nPUBLISH c{round} done\r\n{close}\r\n");
        publisher.raw(pipeline.as_bytes()).expect("a connection");
        assert_eq!(next_payload(&mut subscriber), "done");
        assert_eq!(ask(&mut reader, "GET k"), round.to_string());
        (0..4).for_each(|_| assert!(!matches!(publisher.reply(), Err(_) | Ok(Reply::Error(_)))));
    }
}

#[test]
fn pipelined_subscriptions_are_confirmed_in_order_and_known_everywhere() {
    let mesh = start(plan(2, 2));
    let mut subscriber = connect(&mesh.nodes[0].client, 0);
    let exchanges = [
        ("SUBSCRIBE a b", &["[subscribe a 1]", "[subscribe b 2]"][..]),
        ("UNSUBSCRIBE a", &["[unsubscribe a 1]"]),
        ("PSUBSCRIBE c*", &["[psubscribe c* 2]"]),
        ("PING", &["[pong ]"]),
        ("UNSUBSCRIBE b", &["[unsubscribe b 1]"]),
        ("PUNSUBSCRIBE", &["[punsubscribe c* 0]"]),
        ("PING", &["PONG"]),
    ];
    let lines = (0..100).flat_map(|_| exchanges.map(|(line, _)| line)).chain(["SUBSCRIBE a"]);
    subscriber.send_lines(&lines.map(String::from).collect::<Vec<_>>()).expect("the node reads");
    for expected in (0..100).flat_map(|_| exchanges).flat_map(|(_, replies)| replies).chain(&["[subscribe a 1]"]) {
        assert_eq!(show(subscriber.reply().expect("a reply")), *expected);
    }
    let mut publisher = connect(&mesh.nodes[1].client, 0);
    ["PUBLISH b lost", "PUBLISH c lost", "PUBLISH a kept"].iter().for_each(|line| drop(ask(&mut publisher, line)));
    assert_eq!(next_payload(&mut subscriber), "kept");
}

#[test]
fn a_restarted_node_publishes_to_the_subscribers_that_were_there() {
    let mut mesh = start(plan(3, 2));
    let mut subscriber = subscribe(&mesh.nodes[0].client, "PSUBSCRIBE c*");
    let _lost = subscribe(&mesh.nodes[2].client, "SUBSCRIBE c");
    mesh.kill(2);
    until("the node's subscriber is gone", PATIENCE, || ask(&mut mesh.client(1), "PUBSUB NUMSUB c") == "[c 0]");
    mesh.restart(2);
    until("a message", PATIENCE, || matches!(mesh.ask(2, &["PUBLISH", "c", "first"]), Ok(Reply::Integer(_))));
    assert_eq!(next_payload(&mut subscriber), "first");
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_an_idle_one_is_not() {
    let mesh =
        start(plan(2, 1).with("KEYVAL__CLIENT__OUTPUT_LIMIT", "2MiB").with("KEYVAL__CLIENT__IDLE_TIMEOUT", "2s"));
    let [_slow, mut idle] = ["slow", "idle"].map(|name| subscribe(&mesh.nodes[0].client, &format!("SUBSCRIBE {name}")));
    let (mut publisher, payload) = (mesh.client(1), "x".repeat(200_000));
    until("the slow subscriber is gone", PATIENCE, || ask(&mut publisher, &format!("PUBLISH slow {payload}")) == "0");
    assert_eq!(mesh.info(0, "stats", "client_output_buffer_limit_disconnections"), 1);
    let mut ordinary = connect(&mesh.nodes[0].client, 0);
    assert_eq!(ordinary.reply().expect_err("it is idle").kind(), std::io::ErrorKind::UnexpectedEof);
    assert_eq!(ask(&mut mesh.client(1), "PUBLISH idle still"), "1");
    assert_eq!(next_payload(&mut idle), "still");
}

/// A tracking client of a node, and the connection that receives its invalidations.
fn tracker(mesh: &Mesh, node: usize) -> (Client, Client) {
    let [mut client, mut listener] = [(); 2].map(|()| connect(&mesh.nodes[node].client, 0));
    let id = ask(&mut listener, "CLIENT ID");
    ask(&mut listener, "SUBSCRIBE __redis__:invalidate");
    assert_eq!(ask(&mut client, &format!("CLIENT TRACKING ON REDIRECT {id}")), "OK");
    (client, listener)
}

#[test]
fn tracking_covers_writes_expiry_flushes_and_a_failover_at_other_nodes() {
    let mesh = start(plan(3, 2));
    mesh.until_settled(0, PATIENCE);
    let head = mesh.holders(0, "k")[0];
    let (mut client, mut listener) = tracker(&mesh, mesh.others(head)[0]);
    let (mut writer, key) =
        (connect(&mesh.nodes[mesh.others(head)[1]].client, 0), Reply::Array(vec![Reply::Bulk("k".into())]));
    for (write, invalidated) in [("SET k 1", &key), ("FLUSHALL", &Reply::Null)] {
        ask(&mut client, "GET k");
        assert_eq!(ask(&mut writer, write), "OK");
        assert_eq!(next_message(&mut listener).1, *invalidated);
    }
    assert_eq!((ask(&mut writer, "SET k 2 PX 2000"), ask(&mut client, "GET k")), ("OK".into(), "2".into()));
    assert_eq!(next_message(&mut listener).1, key);

    assert_eq!((ask(&mut writer, "SET k 3"), ask(&mut client, "GET k")), ("OK".into(), "3".into()));
    mesh.kill(head);
    while next_message(&mut listener).1 != Reply::Null {}
    // Each further step of the failover flushes the cache again, which also ends the tracking of the key.
    until("an invalidation from the new head", PATIENCE, || {
        ask(&mut client, "GET k");
        ask(&mut writer, "SET k 4") == "OK" && next_message(&mut listener).1 == key
    });
}

/// Turns notifications on, and waits until every node has applied the setting.
fn notify(mesh: &Mesh, flags: &str) {
    assert_eq!(ask(&mut mesh.client(0), &format!("CONFIG SET notify-keyspace-events {flags}")), "OK");
    for node in 0..mesh.nodes.len() {
        until("the flags", PATIENCE, || ask(&mut mesh.client(node), "CONFIG GET notify-keyspace-events").contains('E'));
    }
}

#[test]
fn notifications_name_their_database_and_reach_another_node() {
    let mesh = start(plan(3, 2));
    notify(&mesh, "EAm");
    let mut subscriber = subscribe(&mesh.nodes[0].client, "PSUBSCRIBE __keyevent@*");
    let cases = [
        ("SET k v PX 50", "set expire expired"),
        ("GET k", "keymiss"),
        ("HSETEX k PX 50 FIELDS 1 f v", "hset hexpire hexpired del"),
        ("EVAL redis.call('sadd',KEYS[1],1)redis.call('spop',KEYS[1]) 1 k", "sadd spop del"),
    ];
    for (node, database) in [(0, 0), (1, 0), (2, 0), (1, 3)] {
        let mut client = connect(&mesh.nodes[node].client, database);
        for (line, events) in cases {
            ask(&mut client, line);
            for event in events.split(' ') {
                let expected = (format!("__keyevent@{database}__:{event}"), Reply::Bulk("k".into()));
                assert_eq!(next_message(&mut subscriber), expected, "{line}");
            }
        }
    }
}

#[test]
fn evictions_are_notified() {
    let mesh = start(plan(1, 1).with("KEYVAL__MEMORY__MAX", "16MiB").with("KEYVAL__MEMORY__POLICY", "allkeys-lru"));
    notify(&mesh, "Ee");
    let mut subscriber = subscribe(&mesh.nodes[0].client, "SUBSCRIBE __keyevent@0__:evicted");
    let mut writer = mesh.client(0);
    let value = Noise(100_000);
    (0..400).for_each(|number| drop(ask(&mut writer, &format!("SET k{number} {value}"))));
    assert_eq!(ask(&mut writer, &format!("EXISTS {}", next_payload(&mut subscriber))), "0");
}
