//! Client-side caching: which keys are tracked, and where an invalidation stands among the replies.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, plan, show, start};

const PATIENCE: Duration = Duration::from_secs(60);

/// A RESP3 connection with tracking on, which compares the lines of the protocol.
struct Tracker(BufReader<TcpStream>);

impl Tracker {
    fn new(mesh: &Mesh, node: usize, options: &str) -> Self {
        let stream = TcpStream::connect(&mesh.nodes[node].client).expect("a connection");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let mut tracker = Self(BufReader::new(stream));
        tracker.send("HELLO 3\r\nPING");
        while tracker.line() != "+PONG" {}
        tracker.exchange(&format!("CLIENT TRACKING ON {options}"), "+OK");
        tracker
    }

    fn send(&mut self, line: &str) {
        let command = format!("{}\r\n", line.trim_end());
        self.0.get_mut().write_all(command.as_bytes()).expect("a connection");
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).expect("a line"), 0, "the node closed the connection");
        line.trim_end().into()
    }

    /// Reads the lines that spaces separate in `expected`.
    #[track_caller]
    fn receive(&mut self, expected: &str) {
        for line in expected.split(' ') {
            assert_eq!(self.line(), line, "in {expected}");
        }
    }

    #[track_caller]
    fn exchange(&mut self, command: &str, expected: &str) {
        self.send(command);
        self.receive(expected);
    }
}

fn invalidation(key: &str) -> String {
    format!(">2 $10 invalidate *1 ${} {key}", key.len())
}

#[test]
fn a_script_tracks_the_keys_that_it_reads_in_any_range_and_no_others() {
    let mesh = start(plan(3, 2));
    mesh.until_settled(0, PATIENCE);
    let (mut tracker, mut writer) = (Tracker::new(&mesh, 0, ""), connect(&mesh.nodes[1].client, 0));
    tracker.exchange("EVAL \"return redis.call('exists', 'a', 'b', 'c')\" 1 declared", ":0");
    tracker.exchange("MULTI\r\nEVAL_RO \"return redis.call('exists', '{d}1')\" 1 {d}2\r\nEXEC", "+OK +QUEUED *1 :0");
    for key in ["declared", "{d}2"] {
        assert_eq!(ask(&mut writer, &format!("SET {key} 1")), "OK");
    }
    for key in ["a", "b", "c", "{d}1"] {
        assert_eq!(ask(&mut writer, &format!("SET {key} 1")), "OK");
        tracker.receive(&invalidation(key));
    }
    tracker.exchange("EVAL \"redis.call('get', KEYS[1]) return redis.call('incr', KEYS[1])\" 1 own", ":1");
    tracker.receive(&invalidation("own"));
    tracker.exchange("PING", "+PONG");
}

#[test]
fn a_blocking_command_replies_ahead_of_the_invalidation_that_it_causes() {
    let mesh = start(plan(1, 1));
    let (mut tracker, mut writer) = (Tracker::new(&mesh, 0, ""), connect(&mesh.nodes[0].client, 0));
    for round in 0..10 {
        tracker.exchange("LLEN {l}to", &format!(":{round}"));
        tracker.send("BLMOVE {l}from {l}to LEFT LEFT 0");
        until("the client is blocked", PATIENCE, || mesh.info(0, "clients", "blocked_clients") == 1);
        assert_eq!(ask(&mut writer, "RPUSH {l}from x"), "1");
        tracker.receive(&format!("$1 x {}", invalidation("{l}to")));
    }
}

#[test]
fn a_blocking_read_tracks_its_key_beyond_the_write_that_wakes_it() {
    let mesh = start(plan(1, 1));
    let (mut tracker, mut writer) = (Tracker::new(&mesh, 0, ""), connect(&mesh.nodes[0].client, 0));
    tracker.send("XREAD BLOCK 0 STREAMS s 0");
    until("the client is blocked", PATIENCE, || mesh.info(0, "clients", "blocked_clients") == 1);
    assert_eq!(ask(&mut writer, "XADD s 1-1 field value"), "1-1");
    while tracker.line() != "value" {}
    assert_eq!(mesh.info(0, "stats", "tracking_total_keys"), 1);
}

#[test]
fn an_invalidation_is_under_way_before_its_writer_has_the_reply() {
    let mesh = start(plan(1, 1));
    let (mut tracker, mut writer) = (Tracker::new(&mesh, 0, ""), connect(&mesh.nodes[0].client, 0));
    for number in 0..200 {
        let key = format!("k{number}");
        assert_eq!(ask(&mut writer, &format!("SET {key} 1")), "OK");
        tracker.exchange(&format!("GET {key}"), "$1 1");
        tracker.exchange("PING", "+PONG");
    }
    assert_eq!(mesh.info(0, "stats", "tracking_total_keys"), 200);
}

#[test]
fn an_invalidation_that_is_due_survives_the_end_of_tracking() {
    let mesh = start(plan(1, 1));
    let mut tracker = Tracker::new(&mesh, 0, "");
    tracker.exchange("EXISTS k", ":0");
    tracker.exchange("INCR k\r\nCLIENT TRACKING OFF", &format!(":1 {} +OK", invalidation("k")));
}

#[test]
fn a_transaction_turns_tracking_on_unless_it_reads_afterwards() {
    let mesh = start(plan(1, 1));
    let (mut tracker, mut other) = (Tracker::new(&mesh, 0, ""), connect(&mesh.nodes[0].client, 0));
    tracker.exchange("MULTI\r\nCLIENT TRACKING OFF\r\nEXEC\r\nCLIENT GETREDIR", "+OK +QUEUED *1 +OK :-1");
    tracker.exchange("MULTI\r\nCLIENT TRACKING ON\r\nINCR k\r\nEXEC", "+OK +QUEUED +QUEUED *2 +OK :1");
    tracker.exchange("EXISTS k", ":1");
    assert_eq!(ask(&mut other, "DEL k"), "1");
    tracker.receive(&invalidation("k"));

    assert_eq!(["MULTI", "CLIENT TRACKING ON"].map(|line| ask(&mut other, line)), ["OK", "QUEUED"]);
    assert!(ask(&mut other, "GET k").starts_with("-ERR a transaction cannot read after CLIENT TRACKING ON"));
    assert!(ask(&mut other, "EXEC").starts_with("-EXECABORT"));
}

#[test]
fn a_redirection_is_broken_once_its_target_has_quit() {
    let mesh = start(plan(1, 1));
    let [mut target, mut writer] = [(); 2].map(|()| connect(&mesh.nodes[0].client, 0));
    let id = ask(&mut target, "CLIENT ID");
    let mut tracker = Tracker::new(&mesh, 0, &format!("REDIRECT {id}"));
    tracker.exchange("EXISTS k", ":0");
    // The target keeps its side of the connection open.
    assert_eq!(ask(&mut target, "QUIT"), "OK");
    assert_eq!(ask(&mut writer, "SET k 1"), "OK");
    tracker.receive(&format!(">2 $21 tracking-redir-broken :{id}"));
    tracker.exchange("CLIENT TRACKINGINFO", "%3 $5 flags ~2 $2 on $15 broken_redirect");
}

#[test]
fn the_limit_on_tracked_keys_applies_to_every_node_at_once() {
    let mesh = start(plan(2, 1));
    mesh.until_settled(0, PATIENCE);
    let mut tracker = Tracker::new(&mesh, 1, "");
    tracker.exchange("EXISTS a b c", ":0");
    assert_eq!(ask(&mut mesh.client(0), "CONFIG SET tracking-table-max-keys 1"), "OK");
    tracker.receive(&format!("{} {}", invalidation("a"), invalidation("b")));
    tracker.send("EXISTS d");
    // The reply does not depend on `c`, so the invalidation may precede it.
    let lines = [(); 7].map(|()| tracker.line()).join(" ");
    assert!([format!(":0 {}", invalidation("c")), format!("{} :0", invalidation("c"))].contains(&lines), "{lines}");
    assert_eq!(mesh.info(1, "stats", "tracking_total_keys"), 1);
}

#[test]
fn a_client_tracks_more_than_ten_thousand_prefixes() {
    let mesh = start(plan(1, 1));
    let [mut client, mut listener] = [(); 2].map(|()| connect(&mesh.nodes[0].client, 0));
    let id = ask(&mut listener, "CLIENT ID");
    ask(&mut listener, "SUBSCRIBE __redis__:invalidate");
    let prefixes: Vec<String> = (0..10_240).map(|number| format!("PREFIX p{number}:")).collect();
    let command = format!("CLIENT TRACKING ON REDIRECT {id} BCAST {}", prefixes.join(" "));
    assert!(ask(&mut client, &format!("{command} PREFIX p77")).starts_with("-ERR Prefix 'p7700:' overlaps"));
    assert_eq!(ask(&mut client, &command), "OK");
    assert_eq!(ask(&mut client, "MSET {t}other 1 p10239:{t} 1"), "OK");
    assert_eq!(show(listener.reply().expect("a message")), "[message __redis__:invalidate [p10239:{t}]]");
}
