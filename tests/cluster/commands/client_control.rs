//! `CLIENT KILL`, `CLIENT PAUSE` and `CLIENT REPLY`.

use std::time::{Duration, Instant};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::proxy::LinkState;

const PATIENCE: Duration = Duration::from_secs(60);

fn clients<const N: usize>(mesh: &Mesh) -> [Client; N] {
    [(); N].map(|()| Client::connect(&mesh.nodes[0].client, PATIENCE).expect("the node runs"))
}

/// Sends the commands, which `;` separates, and returns the first `count` replies as text.
fn exchange(client: &mut Client, lines: &str, count: usize) -> String {
    client.raw((lines.replace(';', "\r\n") + "\r\n").as_bytes()).expect("the node listens");
    let text = |reply: Reply| reply.text().unwrap_or_else(|| format!("{reply:?}"));
    (0..count).map(|_| text(client.reply().expect("a reply"))).collect::<Vec<_>>().join(" ")
}

#[test]
fn kill_closes_the_selected_connections() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__NODE__WORKERS", "2"));
    let [mut admin, mut first, mut second, mut other] = clients(&mesh);
    for client in [&mut admin, &mut first, &mut second] {
        assert_eq!(exchange(client, "CLIENT SETNAME doomed", 1), "OK");
    }
    assert_eq!(exchange(&mut admin, "CLIENT KILL NAME doomed;CLIENT KILL NAME doomed", 2), "2 0");
    for client in [&mut first, &mut second] {
        assert_eq!(client.reply().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }
    assert_eq!(exchange(&mut admin, "CLIENT KILL NAME doomed SKIPME no", 1), "1");
    assert_eq!(admin.reply().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    assert_eq!(exchange(&mut other, "PING", 1), "PONG");
}

#[test]
fn a_pause_holds_commands_in_order_until_it_ends() {
    let mesh = Mesh::of(Plan::of(1, 1));
    let [mut admin, mut writer, mut queuer] = clients(&mesh);
    assert_eq!(exchange(&mut queuer, "MULTI;INCR m", 2), "OK QUEUED");
    assert_eq!(exchange(&mut admin, "CLIENT PAUSE 600000 WRITE", 1), "OK");
    assert_eq!(exchange(&mut writer, "GET n;INCR n;INCR n;GET n", 1), "Null");
    exchange(&mut queuer, "EXEC", 0);
    until("the queuer has waited", PATIENCE, || {
        exchange(&mut admin, "CLIENT LIST FLAGS x IDLE 1", 1).contains("multi=1")
    });
    assert_eq!(exchange(&mut admin, "EXISTS n m;CLIENT UNPAUSE", 2), "0 OK");
    assert_eq!(exchange(&mut writer, "PING", 4), "1 2 2 PONG");
    assert_eq!(queuer.reply().expect("a reply"), Reply::Array(vec![Reply::Integer(1)]));

    let start = Instant::now();
    assert_eq!(exchange(&mut admin, "CLIENT PAUSE 200;GET n", 2), "OK 2");
    assert!(start.elapsed() >= Duration::from_millis(200));
}

#[test]
fn a_pause_holds_the_writes_of_all_nodes_and_replies_after_those_that_had_started() {
    let mesh = Mesh::of(Plan::of(3, 2).with_fixed_heads().with("KEYVAL__FAILURE_TIMEOUT", "5s").with_faults(1));
    mesh.until_settled(0, PATIENCE);
    let [head, tail] = mesh.holders(0, "n")[..] else { panic!("the key has two replicas") };
    let spare = 3 - head - tail;
    let [mut admin, mut writer] =
        [tail, spare].map(|node| Client::connect(&mesh.nodes[node].client, PATIENCE).unwrap());
    assert_eq!(exchange(&mut writer, "SET n 0", 1), "OK");
    let delay = Duration::from_millis(300);
    mesh.proxy.as_ref().unwrap().set(spare, head, LinkState { delay, ..LinkState::default() });
    assert_eq!(exchange(&mut writer, "PING;INCR n", 1), "PONG");
    assert_eq!(exchange(&mut admin, "CLIENT PAUSE 600000 WRITE;GET n", 2), "OK 1");
    assert_eq!(exchange(&mut writer, "INCR n", 1), "1");
    until("the second write is held", PATIENCE, || mesh.info(spare, "clients", "blocked_clients") == 1);
    assert_eq!(exchange(&mut admin, "GET n;CLIENT UNPAUSE", 2), "1 OK");
    assert_eq!(exchange(&mut writer, "PING", 2), "2 PONG");
}

#[test]
fn replies_can_be_turned_off_and_skipped() {
    let mesh = Mesh::of(Plan::of(2, 2).hasty().with("KEYVAL__MESH__RANGES", "16"));
    mesh.until_well(0, 2, PATIENCE);
    let [mut client] = clients(&mesh);
    let lines = "INCR n;CLIENT REPLY SKIP;INCR n;INCR n;CLIENT REPLY OFF;NOSUCH;MSET a 1 b 2;MULTI;INCR n;PING;EXEC;\
                 CLIENT REPLY SKIP;PING;PING;CLIENT REPLY ON;GET n";
    assert_eq!(exchange(&mut client, lines, 4), "1 3 OK 4");
    assert_eq!(exchange(&mut client, "CLIENT REPLY OFF;RESET;GET b", 2), "RESET 2");
}
