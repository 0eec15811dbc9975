//! The events of a key keep their order. On the cluster port, a node reports those of its own slots.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::Client;
use crate::clients::programs::process::Program;
use crate::mesh::{Mesh, Plan};
use crate::placement::pinned::{ask, connect, expect, plan, show, start};

const PATIENCE: Duration = Duration::from_secs(120);
const KEYS: usize = 30;

fn notifying_mesh(plan: Plan) -> Mesh {
    let mesh = start(plan.without_learning());
    mesh.until_settled(0, PATIENCE);
    expect(&mut connect(&mesh.nodes[0].client, 0), &[("CONFIG SET notify-keyspace-events EA", "OK")]);
    mesh
}

fn subscribe(address: &str, channel: &str) -> Client {
    let mut client = connect(address, 0);
    expect(&mut client, &[(&format!("SUBSCRIBE {channel}"), &format!("[subscribe {channel} 1]"))]);
    client
}

/// Asserts that a subscriber receives exactly one message for each key, and then no other.
fn assert_receives(subscriber: &mut Client, channel: &str, keys: &[&String]) {
    let expected: BTreeSet<String> = keys.iter().map(|key| format!("[message {channel} {key}]")).collect();
    let received: BTreeSet<String> = keys.iter().map(|_| show(subscriber.reply().expect("a message"))).collect();
    assert_eq!(received, expected);
    assert_eq!(ask(subscriber, "PING"), "[pong ]");
}

#[test]
fn each_event_is_reported_by_the_head_of_its_slot_alone() {
    let mesh = notifying_mesh(plan(3, 2).spread());
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    let heads: Vec<usize> = keys.iter().map(|key| mesh.holders(0, key)[0]).collect();
    for (database, event, command, argument) in
        [(0, "set", "SET", "v"), (0, "rename_from", "RENAME", "target"), (1, "set", "SET", "v")]
    {
        let channel = format!("__keyevent@{database}__:{event}");
        let mut subscribers: Vec<[Client; 2]> =
            mesh.nodes.iter().map(|node| [&node.client, &node.cluster].map(|it| subscribe(it, &channel))).collect();
        let mut writer = connect(&mesh.nodes[0].client, database);
        keys.iter().for_each(|key| assert_eq!(ask(&mut writer, &format!("{command} {key} {argument}")), "OK"));
        for (node, [standalone, cluster]) in subscribers.iter_mut().enumerate() {
            // Once the client port has delivered all events, the node has decided on each for the cluster port too.
            assert_receives(standalone, &channel, &keys.iter().collect::<Vec<_>>());
            let own = keys.iter().zip(&heads).filter(|(_, head)| **head == node).map(|(key, _)| key);
            assert_receives(cluster, &channel, &own.collect::<Vec<_>>());
        }
    }
}

#[test]
fn the_events_of_a_key_keep_their_order_when_a_transaction_moves_it() {
    for (spread, length) in [("always", 1), ("never", 30_000)] {
        let mesh = notifying_mesh(plan(3, 2).with_spread(spread).with("KEYVAL__NODE__WORKERS", "2"));
        let mut writer = connect(&mesh.nodes[0].client, 0);
        expect(&mut writer, &[("CONFIG SET notify-keyspace-events KA", "OK")]);
        for (number, moving) in ["RENAME # work", "RENAMENX # work", "MOVE # 1"].repeat(3).into_iter().enumerate() {
            let key = format!("inbox:{number}");
            assert_eq!(ask(&mut writer, &format!("RPUSH {key}{}", " x".repeat(length))), length.to_string());
            let mut subscriber = subscribe(&mesh.nodes[1].client, &format!("__keyspace@0__:{key}"));
            let lines = ["DEL work", "MULTI", "RPUSH # y", moving, "SET # again", "EXEC"];
            lines.into_iter().for_each(|line| _ = ask(&mut writer, &line.replace('#', &key)));
            let mut events = Vec::new();
            while events.last().is_none_or(|event| event != "set") {
                let message = show(subscriber.reply().expect("a message"));
                events.push(message.trim_end_matches(']').rsplit(' ').next().expect("an event").to_owned());
            }
            // The event of the first push may have arrived too.
            events.dedup();
            let departure = if moving.starts_with("MOVE") { "move_from" } else { "rename_from" };
            assert_eq!(events, ["rpush", departure, "set"], "{spread}: {moving}");
        }
    }
}

#[test]
fn a_setting_gives_the_cluster_port_the_events_of_all_keys() {
    let mesh = notifying_mesh(plan(2, 1).spread().with("KEYVAL__CLUSTER__ALL_KEYSPACE_EVENTS", "true"));
    expect(&mut connect(&mesh.nodes[0].client, 0), &[("CONFIG SET notify-keyspace-events EA", "OK")]);
    let channel = "__keyevent@0__:set";
    let mut subscriber = connect(&mesh.nodes[1].cluster, 0);
    expect(&mut subscriber, &[(&format!("SUBSCRIBE {channel}"), &format!("[subscribe {channel} 1]"))]);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    let mut writer = connect(&mesh.nodes[0].client, 0);
    keys.iter().for_each(|key| assert_eq!(ask(&mut writer, &format!("SET {key} v")), "OK"));
    assert_receives(&mut subscriber, channel, &keys.iter().collect::<Vec<_>>());
}

#[test]
#[ignore = "slow: make test-long"]
fn redis_py_receives_each_event_once_when_it_subscribes_on_every_node() {
    let Some(program) = Program::find("python/cluster_events.py") else { return };
    let mesh = notifying_mesh(plan(3, 2).spread());
    let url = format!("redis://{}", mesh.nodes[0].cluster);
    program.start(&[], &[("REDIS_URL", url.as_str())], mesh.folder()).finish();
}
