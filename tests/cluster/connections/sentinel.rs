//! Sentinel discovery on real nodes. `programs/sentinel.rs` runs client libraries against it.

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{self, ask, expect, plan};
use crate::proxy::LinkState;

const PATIENCE: Duration = Duration::from_secs(120);
const NOAUTH: &str = "-NOAUTH Authentication required.";

pub fn start(plan: Plan) -> Mesh {
    let mesh = pinned::start(plan);
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// Three nodes with open discovery, whose default user has these rules and so needs a login.
pub fn open_discovery_mesh(rules: &str) -> Mesh {
    let plan = plan(3, 2).with("KEYVAL__SENTINEL__OPEN_DISCOVERY", "true");
    let mesh = start(plan.with("KEYVAL__SENTINEL__NAMES", "orders,sessions"));
    expect(&mut connect(&mesh, 0), &[("ACL SETUSER admin on >admin ~* &* +@all", "OK")]);
    expect(&mut log_in(&mesh, 0), &[(&format!("ACL SETUSER default {rules}"), "OK")]);
    until("all nodes need a login", PATIENCE, || (0..3).all(|node| ask(&mut connect(&mesh, node), "GET k") == NOAUTH));
    mesh
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection")
}

fn log_in(mesh: &Mesh, node: usize) -> Client {
    let mut client = connect(mesh, node);
    expect(&mut client, &[("AUTH admin admin", "OK")]);
    client
}

/// A node's client address as Sentinel writes it: `host port`.
fn endpoint(mesh: &Mesh, node: usize) -> String {
    mesh.nodes[node].client.replace(':', " ")
}

fn named_primary(mesh: &Mesh, at: usize) -> Option<usize> {
    let reply = ask(&mut connect(mesh, at), "SENTINEL GET-MASTER-ADDR-BY-NAME shop");
    (0..mesh.nodes.len()).find(|node| reply == format!("[{}]", endpoint(mesh, *node)))
}

/// Waits until these nodes all name the same one of them.
pub fn agreed_primary(mesh: &Mesh, nodes: &[usize]) -> usize {
    let mut primary = None;
    until("the nodes agree on a primary", PATIENCE, || {
        primary = named_primary(mesh, nodes[0]).filter(|primary| nodes.contains(primary));
        primary.is_some() && nodes.iter().all(|node| named_primary(mesh, *node) == primary)
    });
    primary.expect("a primary")
}

/// Subscribes to a channel or pattern.
fn subscribe(mesh: &Mesh, node: usize, command: &str) -> Client {
    let mut client = connect(mesh, node);
    assert!(ask(&mut client, command).ends_with(" 1]"));
    client
}

fn next_payload(subscriber: &mut Client) -> String {
    let Ok(Reply::Array(message)) = subscriber.reply() else { panic!("no message") };
    message.last().and_then(Reply::text).expect("a payload")
}

#[test]
fn the_primary_changes_once_when_it_is_killed_and_stays_when_it_returns() {
    let mut mesh = start(plan(3, 2));
    let old = agreed_primary(&mesh, &[0, 1, 2]);
    let survivors = mesh.others(old);
    let mut subscribers: Vec<Client> =
        survivors.iter().map(|node| subscribe(&mesh, *node, "SUBSCRIBE +switch-master")).collect();

    mesh.kill(old);
    let new = agreed_primary(&mesh, &survivors);
    let record = format!("sentinel-primary \\\"{}\\\"", mesh.nodes[new].name);
    until("the choice is recorded", PATIENCE, || ask(&mut connect(&mesh, new), "MESH WATCH 0").contains(&record));
    mesh.restart(old);
    mesh.until_well(new, 3, PATIENCE);
    assert_eq!(agreed_primary(&mesh, &[0, 1, 2]), new);

    let switch = format!("{} {}", endpoint(&mesh, old), endpoint(&mesh, new));
    for subscriber in &mut subscribers {
        assert_eq!(next_payload(subscriber), format!("mymaster {switch}"));
        assert_eq!(next_payload(subscriber), format!("shop {switch}"));
        assert_eq!(ask(subscriber, "PING"), "[pong ]", "there are no further messages");
    }
}

#[test]
fn a_stopping_primary_is_replaced_while_it_serves_and_waits_for_its_clients() {
    let mesh = start(plan(3, 2));
    let old = agreed_primary(&mesh, &[0, 1, 2]);
    until("the primary is recorded", PATIENCE, || {
        ask(&mut connect(&mesh, old), "MESH WATCH 0").contains("sentinel-primary")
    });
    let mut subscribers = [0, 1, 2].map(|node| subscribe(&mesh, node, "SUBSCRIBE +switch-master"));
    let mut client = connect(&mesh, old);
    mesh.terminate(old);
    for subscriber in &mut subscribers {
        assert!(next_payload(subscriber).starts_with(&format!("mymaster {} ", endpoint(&mesh, old))));
    }
    expect(&mut client, &[("SET after-the-switch 1", "OK")]);
    assert!(!ask(&mut client, "SENTINEL REPLICAS shop").contains(&mesh.nodes[old].client));
    agreed_primary(&mesh, &mesh.others(old));
}

#[test]
fn sentinel_failover_switches_to_another_drone_and_the_old_one_disconnects_its_clients() {
    let mesh = start(plan(3, 2));
    let old = agreed_primary(&mesh, &[0, 1, 2]);
    let mut subscriber = subscribe(&mesh, old, "SUBSCRIBE +switch-master");
    let [mut operator, mut client] = [(); 2].map(|()| connect(&mesh, old));
    expect(&mut client, &[("SET k v", "OK")]);
    expect(&mut operator, &[("SENTINEL FAILOVER shop", "OK"), ("SET k v", "OK")]);
    assert_eq!(client.reply().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    let new = named_primary(&mesh, old).expect("a primary");
    assert_ne!(new, old);
    assert_eq!(agreed_primary(&mesh, &[0, 1, 2]), new);
    assert_eq!(next_payload(&mut subscriber), format!("mymaster {} {}", endpoint(&mesh, old), endpoint(&mesh, new)));
}

#[test]
fn a_frozen_primary_causes_the_events_of_a_real_sentinel() {
    let mesh = start(plan(3, 2));
    let old = agreed_primary(&mesh, &[0, 1, 2]);
    let survivors = mesh.others(old);
    until("the primary is recorded", PATIENCE, || {
        ask(&mut connect(&mesh, survivors[0]), "MESH WATCH 0").contains("sentinel-primary")
    });
    let mut subscriber = subscribe(&mesh, survivors[0], "PSUBSCRIBE +*");
    mesh.pause(old);
    let new = agreed_primary(&mesh, &survivors);
    let replica = 3 - old - new;
    let [from, to, other] = [old, new, replica].map(|node| endpoint(&mesh, node));
    for event in [
        format!("+sdown master mymaster {from}"),
        format!("+odown master mymaster {from} #quorum 2/2"),
        format!("+switch-master mymaster {from} {to}"),
        format!("+slave slave {} {other} @ mymaster {to}", mesh.nodes[replica].client),
    ] {
        assert_eq!(pinned::show(subscriber.reply().unwrap()), format!("[pmessage +* {event}]"));
    }
}

#[test]
fn a_cut_off_primary_names_nobody_and_the_others_replace_it() {
    let mesh = start(plan(3, 2).with_faults(1));
    let old = agreed_primary(&mesh, &[0, 1, 2]);
    let proxy = mesh.proxy.as_ref().expect("a proxy");
    for (from, to) in mesh.others(old).into_iter().flat_map(|other| [(old, other), (other, old)]) {
        proxy.set(from, to, LinkState { cut: true, ..LinkState::default() });
    }
    agreed_primary(&mesh, &mesh.others(old));
    until("the cut-off node names nobody", PATIENCE, || ask(&mut connect(&mesh, old), "SENTINEL MASTERS") == "[]");
    assert_eq!(named_primary(&mesh, old), None);
    assert!(ask(&mut connect(&mesh, old), "SENTINEL CKQUORUM shop").starts_with("-NOQUORUM "));
}

#[test]
fn a_drained_primary_is_replaced_and_a_witness_answers_but_is_not_named() {
    let mut mesh = start(plan(3, 2));
    let old = agreed_primary(&mesh, &[0, 1, 2]);
    let witness = mesh.add_with(0, &[("KEYVAL__NODE__ROLE", "witness")]);
    mesh.until_well(0, 4, PATIENCE);
    until("the witness answers", PATIENCE, || named_primary(&mesh, witness) == Some(old));
    let port = format!(" port {} ", endpoint(&mesh, witness).split_once(' ').expect("a port").1);
    for query in ["SENTINEL REPLICAS shop", "SENTINEL SENTINELS shop"] {
        let reply = ask(&mut connect(&mesh, old), query);
        assert!(reply.matches(" port ").count() == 2 && !reply.contains(&port), "{reply}");
    }

    let mut subscriber = subscribe(&mesh, witness, "SUBSCRIBE +switch-master");
    mesh.ctl(witness, &["drain", &mesh.nodes[old].name]).expect("a reply");
    assert!(next_payload(&mut subscriber).starts_with(&format!("mymaster {} ", endpoint(&mesh, old))));
    assert_ne!(agreed_primary(&mesh, &mesh.others(old)), witness);
}

#[test]
fn discovery_needs_a_login_by_default() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__CLIENT__PASSWORD", "secret"));
    let mut client = connect(&mesh, 0);
    for command in ["SENTINEL MASTERS", "SENTINEL MYID", "SUBSCRIBE +switch-master", "PING", "HELLO 2"] {
        assert!(ask(&mut client, command).starts_with("-NOAUTH "), "{command}");
    }
    let address = format!("[{}]", endpoint(&mesh, 0));
    expect(&mut client, &[("AUTH secret", "OK"), ("SENTINEL GET-PRIMARY-ADDR-BY-NAME any", &address)]);
}

#[test]
fn open_discovery_opens_nothing_else() {
    let mesh = open_discovery_mesh("reset");
    let old = agreed_primary(&mesh, &[0, 1, 2]);
    let node = mesh.others(old)[0];
    let mut client = connect(&mesh, node);
    let hello = ask(&mut client, "HELLO 2 SETNAME app");
    assert!(hello.starts_with("[server keyval ") && hello.ends_with(" modules []]"), "{hello}");
    assert!(ask(&mut connect(&mesh, node), "HELLO 2 AUTH admin admin").contains(" commander "));
    expect(&mut client, &[("PING", "PONG"), ("CLIENT SETINFO LIB-NAME lib", "OK")]);
    assert!(ask(&mut client, "SENTINEL MASTERS").contains("] [name sessions "));
    let closed = "GET k,SET k v,INFO,MULTI,SELECT 1,CLIENT LIST,MESH STATUS,SENTINEL FAILOVER orders,PUBLISH +switch-master x,\
                  SUBSCRIBE news,SUBSCRIBE +switch-master news,PSUBSCRIBE *,SSUBSCRIBE +switch-master,PUBSUB CHANNELS";
    for command in closed.split(',') {
        assert_eq!(ask(&mut client, command), NOAUTH, "{command}");
    }

    let mut subscriber = subscribe(&mesh, node, "PSUBSCRIBE +switch-master");
    expect(&mut log_in(&mesh, node), &[("ACL SETUSER another", "OK")]);
    mesh.kill(old);
    assert!(next_payload(&mut subscriber).starts_with("orders "), "the subscription outlasts a change of the users");
}
