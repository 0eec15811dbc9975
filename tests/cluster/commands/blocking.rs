//! Blocking commands on real nodes.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(60);

fn settled(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan.hasty().with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "2"));
    mesh.until_well(0, mesh.nodes.len(), PATIENCE);
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn connect(address: &str) -> Client {
    Client::connect(address, PATIENCE).expect("the node runs")
}

/// Sends the commands, which `;` separates, in one write.
fn send(client: &mut Client, lines: &str) {
    client.raw((lines.replace(';', "\r\n") + "\r\n").as_bytes()).expect("the node reads");
}

/// The next reply in short: an error is its code, and arrays are flattened.
fn receive(client: &mut Client) -> String {
    show(&client.reply().expect("a reply"))
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::Array(elements) => elements.iter().map(show).collect::<Vec<_>>().join(" "),
        Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
        scalar => scalar.text().unwrap_or_else(|| "nil".into()),
    }
}

fn call(client: &mut Client, line: &str) -> String {
    send(client, line);
    receive(client)
}

fn until_blocked(mesh: &Mesh, node: usize, count: u64) {
    until("the blocked clients", PATIENCE, || mesh.info(node, "clients", "blocked_clients") == count);
}

/// Sends commands to a node, and waits until they block.
fn block(mesh: &Mesh, node: usize, mut client: Client, lines: &str) -> Client {
    let before = mesh.info(node, "clients", "blocked_clients");
    send(&mut client, lines);
    until_blocked(mesh, node, before + 1);
    client
}

fn block_new(mesh: &Mesh, node: usize, lines: &str) -> Client {
    block(mesh, node, connect(&mesh.nodes[node].client), lines)
}

#[test]
fn any_write_through_any_node_wakes_a_client_and_its_pipeline_goes_on() {
    let mesh = settled(Plan::of(3, 2));
    let cases = [
        ("BLPOP {t}none {t}k 0", "RPUSH {t}k a", "{t}k a"),
        ("BLMOVE {t}k {t}to LEFT LEFT 0", "RPUSH {t}from a;RENAME {t}from {t}k", "a"),
        ("BLMPOP 0 1 {t}k LEFT COUNT 5", "COPY {t}to {t}k;DEL {t}to", "{t}k a"),
        ("BZPOPMAX {t}k 0", "MULTI;ZADD {t}k 1 a;EXEC", "{t}k a 1"),
        ("BRPOP {t}k 0", "EVAL \"return redis.call('RPUSH',KEYS[1],'a')\" 1 {t}k", "{t}k a"),
        ("XREAD BLOCK 0 STREAMS {t}s $", "XADD {t}s 1 f v;XGROUP CREATE {t}s g $", "{t}s 1-0 f v"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS {t}s >", "XADD {t}s 2 f v", "{t}s 2-0 f v"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS {t}s >", "DEL {t}s", "NOGROUP"),
    ];
    for (node, database) in (0..3).flat_map(|node| [(node, 0), (node, 1)]) {
        let [mut waiter, mut writer] = [node, 0].map(|node| connect(&mesh.nodes[node].client));
        for client in [&mut waiter, &mut writer] {
            assert_eq!(call(client, &format!("SELECT {database}")), "OK");
        }
        for (command, writes, expected) in cases {
            waiter = block(&mesh, node, waiter, &format!("SET before 1;{command};INCR before"));
            assert_eq!([receive(&mut waiter), call(&mut writer, "GET before")], ["OK", "1"]);
            writes.split(';').for_each(|write| drop(call(&mut writer, write)));
            assert_eq!([receive(&mut waiter), receive(&mut waiter)], [expected, "2"], "node {node}: {command}");
        }
    }
}

#[test]
fn clients_of_all_nodes_are_served_in_the_order_of_their_arrival() {
    let mesh = settled(Plan::of(3, 2));
    let waiters: Vec<Client> = (0..9).map(|number| block_new(&mesh, number % 3, "BLPOP k 0")).collect();
    // They keep their places for longer than the head holds one request.
    assert_eq!(call(&mut connect(&mesh.nodes[0].client), "BLPOP k 3"), "nil");
    assert_eq!(call(&mut connect(&mesh.nodes[0].client), "RPUSH k 0 1 2 3 4 5 6 7 8"), "9");
    for (number, mut waiter) in waiters.into_iter().enumerate() {
        assert_eq!(receive(&mut waiter), format!("k {number}"));
    }
    (0..3).for_each(|node| until_blocked(&mesh, node, 0));
}

#[test]
fn a_pop_from_a_backlog_keeps_its_place_in_a_pipeline_and_behind_waiting_clients() {
    let mesh = settled(Plan::of(3, 2).with_spread("never"));
    for node in 0..3 {
        let mut client = connect(&mesh.nodes[node].client);
        send(&mut client, "RPUSH low 1 2 3;BLPOP high low 0;LLEN low;BLMOVE low high LEFT LEFT 0;BLPOP high low 0");
        send(&mut client, "BLPOP high low 0;BLPOP high low 0.01");
        assert_eq!([(); 7].map(|()| receive(&mut client)), ["3", "low 1", "2", "2", "high 2", "low 3", "nil"]);

        let mut first = block_new(&mesh, (node + 1) % 3, "BLPOP high low 0");
        send(&mut client, "RPUSH low job;BLPOP high low 0.05");
        assert_eq!([receive(&mut client), receive(&mut client), receive(&mut first)], ["1", "nil", "low job"]);
        until_blocked(&mesh, (node + 1) % 3, 0);
    }
}

#[test]
fn a_client_that_has_gone_takes_nothing() {
    let mesh = settled(Plan::of(3, 2));
    for node in 0..3 {
        let mut gone = block_new(&mesh, node, "BLPOP k 0");
        send(&mut gone, "RPUSH k never");
        drop(gone);
        until_blocked(&mesh, node, 0);
        let (mut staying, mut pusher) = (block_new(&mesh, node, "BLPOP k 0"), connect(&mesh.nodes[0].client));
        assert_eq!(call(&mut pusher, "RPUSH k a b"), "2");
        assert_eq!([receive(&mut staying), call(&mut pusher, "LPOP k 9")], ["k a", "b"]);
    }
}

#[test]
fn a_blocked_client_is_listed_outlasts_the_idle_timeout_and_can_be_unblocked() {
    let mesh = settled(Plan::of(1, 1).with("KEYVAL__CLIENT__IDLE_TIMEOUT", "2s"));
    let mut waiter = connect(&mesh.nodes[0].client);
    let id = call(&mut waiter, "CLIENT ID");
    let mut waiter = block(&mesh, 0, waiter, "BLPOP k 0;BLPOP k 0");
    let mut operator = connect(&mesh.nodes[0].client);
    assert_eq!(call(&mut operator, "BLPOP other 4"), "nil");
    let listed = call(&mut operator, &format!("CLIENT LIST ID {id}"));
    assert!(listed.contains(" flags=b ") && listed.contains(" cmd=blpop "), "{listed}");
    for (reason, expected) in [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED")] {
        until_blocked(&mesh, 0, 1);
        assert_eq!(call(&mut operator, &format!("CLIENT UNBLOCK {id} {reason}")), "1");
        assert_eq!(receive(&mut waiter), expected);
    }
    assert_eq!(call(&mut operator, &format!("CLIENT UNBLOCK {id}")), "0");
    assert_eq!(call(&mut waiter, "CLIENT REPLY SKIP;BLPOP k 0.01;ECHO next"), "next");
}

#[test]
fn clients_of_both_ports_keep_waiting_through_a_move() {
    let mut mesh = settled(Plan::of(2, 1).spread());
    mesh.until_redirecting();
    let keys: Vec<(String, usize)> =
        (0..24).map(|number| format!("k{number}")).map(|key| (key.clone(), mesh.holders(0, &key)[0])).collect();
    let mut waiters = Vec::new();
    for (key, head) in &keys {
        let line = format!("BLPOP {key} 0");
        assert_eq!(call(&mut connect(&mesh.nodes[1 - head].cluster), &line), "MOVED");
        waiters.push([block(&mesh, *head, connect(&mesh.nodes[*head].cluster), &line), block_new(&mesh, 0, &line)]);
    }
    let added = mesh.add(0);
    mesh.until_well(0, 3, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    assert!(keys.iter().any(|(key, _)| mesh.holders(0, key)[0] == added));
    for ((key, _), pair) in keys.iter().zip(waiters) {
        assert_eq!(call(&mut connect(&mesh.nodes[0].client), &format!("RPUSH {key} a a")), "2");
        pair.into_iter().for_each(|mut waiter| assert_eq!(receive(&mut waiter), format!("{key} a")));
    }
}

#[test]
fn every_element_is_delivered_once_when_the_head_is_killed() {
    const ELEMENTS: usize = 3_000;
    let mesh = settled(Plan::of(3, 2));
    let head = mesh.holders(0, "{q}")[0];
    let others = mesh.others(head);
    let mut producer = connect(&mesh.nodes[others[0]].client);
    assert_eq!(call(&mut producer, "XADD {q}s 1 f v"), "1-0");
    let mut reader = block_new(&mesh, others[1], "XREAD BLOCK 0 STREAMS {q}s $");
    let elements: Vec<String> = (0..ELEMENTS).map(|number| number.to_string()).collect();
    assert_eq!(call(&mut producer, &format!("RPUSH {{q}} {}", elements.join(" "))), ELEMENTS.to_string());
    let consume = |node: usize| {
        let mut client = connect(&mesh.nodes[node].client);
        let replies = std::iter::repeat_with(move || call(&mut client, "BLPOP {q} 0"));
        let element = |reply: String| reply.strip_prefix("{q} ").unwrap_or_else(|| panic!("{reply}")).to_owned();
        thread::spawn(move || replies.map(element).take_while(|element| element != "stop").collect::<Vec<_>>())
    };
    let consumers: Vec<_> = others.repeat(4).into_iter().map(consume).collect();
    let mut length = || call(&mut producer, "LLEN {q}").parse::<usize>();
    until("some pops", PATIENCE, || length().is_ok_and(|length| length < ELEMENTS - 100));
    mesh.kill(head);
    until("an empty queue", PATIENCE, || length() == Ok(0));
    assert_eq!(call(&mut producer, &format!("RPUSH {{q}}{}", " stop".repeat(consumers.len()))), "8");
    let delivered: Vec<String> = consumers.into_iter().flat_map(|it| it.join().expect("no pop fails")).collect();
    assert_eq!(delivered.len(), ELEMENTS);
    assert_eq!(BTreeSet::from_iter(delivered), BTreeSet::from_iter(elements));
    assert_eq!(call(&mut producer, "XADD {q}s 2 f v"), "2-0");
    assert_eq!(receive(&mut reader), "{q}s 2-0 f v");
}

#[test]
fn a_push_wakes_a_client_without_waiting_for_a_timer() {
    // A client that only noticed pushes when it renews its request would need 30 s for each.
    let mesh = settled(Plan::of(3, 2));
    let mut pusher = connect(&mesh.nodes[0].client);
    for node in 0..3 {
        let (mut waiter, mut delays) = (connect(&mesh.nodes[node].client), Vec::new());
        for _ in 0..21 {
            waiter = block(&mesh, node, waiter, "BLPOP k 20");
            let start = Instant::now();
            send(&mut pusher, "RPUSH k a");
            assert_eq!(receive(&mut waiter), "k a");
            delays.push(start.elapsed());
            assert_eq!(receive(&mut pusher), "1");
        }
        delays.sort();
        eprintln!("node {node}: median from push to reply {:?}", delays[delays.len() / 2]);
    }
}
