//! `MULTI`, `EXEC` and `WATCH` on real nodes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, thread};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned;

const PATIENCE: Duration = Duration::from_secs(60);

fn settled() -> Mesh {
    let plan = Plan::of(3, 2).hasty().with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "2");
    let mesh = Mesh::of(plan.with("KEYVAL__CLIENT__PARK", "10s"));
    mesh.until_well(0, 3, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn connect(address: &str) -> Client {
    Client::connect(address, PATIENCE).expect("the node runs")
}

/// Sends the commands, which `;` separates, in one write.
fn try_pipeline(client: &mut Client, lines: &str) -> io::Result<Vec<Reply>> {
    client.raw((lines.replace(';', "\r\n") + "\r\n").as_bytes())?;
    lines.split(';').map(|_| client.reply()).collect()
}

/// The replies in short: an error is its code.
fn pipeline(client: &mut Client, lines: &str) -> String {
    show(&try_pipeline(client, lines).expect("replies"))
}

fn show(replies: &[Reply]) -> String {
    let one = |reply: &Reply| match reply {
        Reply::Array(elements) => format!("[{}]", show(elements)),
        Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
        scalar => scalar.text().unwrap_or_else(|| "nil".into()),
    };
    replies.iter().map(one).collect::<Vec<_>>().join(" ")
}

#[test]
fn transactions_keep_their_place_in_a_pipeline_on_every_node() {
    let mesh = settled();
    for node in &mesh.nodes {
        let client = &mut connect(&node.client);
        let lines = "SET n 0;INCR n;MULTI;INCR n;INCR n;EXEC;INCR n;MULTI;GET n;EXEC;GET n";
        assert_eq!(pipeline(client, lines), "OK 1 OK QUEUED QUEUED [2 3] 4 OK QUEUED [4] 4");
        let lines = "MULTI;CLIENT SETNAME a;LPOP n;PING;INCR n;EXEC;CLIENT GETNAME";
        assert_eq!(pipeline(client, lines), "OK QUEUED QUEUED QUEUED QUEUED [OK WRONGTYPE PONG 5] a");
        assert_eq!(pipeline(client, "MULTI;SET a 1;SET b 1;EXEC;DEL a b"), "OK QUEUED QUEUED [OK OK] 2");
        assert_eq!(pipeline(client, "EXEC a 0 3 SET a 1;UNWATCH a 1-1;GET a"), "EXECABORT ERR nil");
        // It spans many reads and turns.
        let replies = pipeline(client, &format!("MULTI;{}EXEC;GET n", "INCR n;".repeat(5_000)));
        assert!(replies.ends_with(" 5004 5005] 5005"));
    }
}

/// Like [`pipeline`], with each command as an array. Only in that form can a transaction run straight from the input buffer.
fn pipeline_of_arrays(client: &mut Client, lines: &str) -> String {
    let commands = lines.split(';').map(|line| keyval_client::command(&line.split(' ').collect::<Vec<_>>()));
    client.raw(&commands.flatten().collect::<Vec<_>>()).expect("the node runs");
    show(&lines.split(';').map(|_| client.reply().expect("a reply")).collect::<Vec<_>>())
}

#[test]
fn a_transaction_that_arrives_whole_gets_the_replies_and_statistics_of_a_queued_one() {
    let cases = [
        "SET n 0;MULTI;INCR n;EXPIRE n 100;EXEC;multi;INCR n;LPOP n;GET n;exec;INCR n;MULTI;GET n;EXEC;MULTI;EXEC",
        "MULTI;HSET {n}h a 1 b 2 c 3 d 4 e 5;HLEN {n}h;DEL n {n}h;EXEC;MULTI;BLPOP n 0;EXEC",
        "MULTI;SET a 1;SET b 1;EXEC;MULTI;SET a 1;GET;EXEC;MULTI;SET a 1;DISCARD;EXISTS a b",
        "WATCH n;SET n 1;MULTI;INCR n;EXEC;MULTI;INCR n;EXEC",
        "SELECT 1;SET a 0;MULTI;INCR a;SET b 2;EXEC;MULTI;DEL a b;EXEC;SELECT 0",
        "ACL SETUSER u on nopass ~* +@all -exec;AUTH u p;MULTI;SET a 1;EXEC;RESET;GET a",
    ];
    for (nodes, copies) in [(1, 1), (2, 2)] {
        let mesh = Mesh::of(Plan::of(nodes, copies).with("KEYVAL__NODE__WORKERS", "1"));
        mesh.until_well(0, nodes, PATIENCE);
        for node in &mesh.nodes {
            let [queued, whole] = [pipeline, pipeline_of_arrays].map(|send| {
                let client = &mut connect(&node.client);
                let before = transaction_calls(client);
                let replies = cases.map(|lines| send(client, lines));
                let calls = transaction_calls(client).into_iter().zip(before).map(|(after, before)| after - before);
                (replies, calls.collect::<Vec<_>>())
            });
            assert_eq!(whole, queued);
            assert!(whole.0[0].starts_with("OK OK QUEUED QUEUED [1 1] OK QUEUED QUEUED QUEUED [2 WRONGTYPE 2] 3"));
        }
    }
}

/// The node's counts of calls of `MULTI`, `EXEC` and `INCR`.
fn transaction_calls(client: &mut Client) -> [u64; 3] {
    let statistics = pipeline(client, "INFO commandstats");
    ["multi", "exec", "incr"].map(|name| {
        let rest = statistics.split_once(&format!("cmdstat_{name}:calls=")).map_or("0", |(_, rest)| rest);
        rest.split(',').next().and_then(|calls| calls.parse().ok()).expect("a count")
    })
}

#[test]
fn a_pinned_database_takes_any_keys_and_whole_database_commands_on_both_ports() {
    let mesh = settled();
    for address in mesh.nodes.iter().flat_map(|node| [&node.client, &node.cluster]) {
        let client = &mut connect(address);
        let lines =
            "SELECT 1;WATCH a b;MULTI;SELECT 1;MSET a 1 b 2;DBSIZE;KEYS a;SCAN 0 MATCH b;FLUSHDB;RANDOMKEY;EXEC";
        assert_eq!(pipeline(client, lines), format!("OK OK OK {}[OK OK 2 [a] [0 [b]] OK nil]", "QUEUED ".repeat(7)));
    }
}

#[test]
fn a_command_that_the_parser_skips_aborts_the_transaction() {
    let mesh = Mesh::of(Plan::of(1, 1));
    let client = &mut connect(&mesh.nodes[0].client);
    assert_eq!(pipeline(client, "MULTI;SET a 1"), "OK QUEUED");
    let keys = 1 << 22;
    let command = format!("*{}\r\n$3\r\nDEL\r\n{}", keys + 1, "$0\r\n\r\n".repeat(keys));
    client.raw(command.as_bytes()).expect("a connection");
    assert!(matches!(client.reply(), Ok(Reply::Error(error)) if error.contains("too many arguments")));
    assert_eq!(pipeline(client, "EXEC;GET a"), "EXECABORT nil");
}

#[test]
fn the_cluster_port_redirects_a_transaction_to_its_primary() {
    let mesh = settled();
    let primary = mesh.primary("k");
    let elsewhere = &mut connect(&mesh.nodes[mesh.others(primary)[0]].cluster);
    let moved = Reply::Error(format!("MOVED 7629 {}", mesh.nodes[primary].cluster));
    assert_eq!(elsewhere.ask(&["WATCH", "k"]).expect("a reply"), moved);
    assert_eq!(try_pipeline(elsewhere, "MULTI;SET k 1").expect("replies")[1], moved);
    assert_eq!(pipeline(elsewhere, "EXEC;MULTI;PING;EXEC"), "EXECABORT OK QUEUED [PONG]");
    let client = &mut connect(&mesh.nodes[primary].cluster);
    assert_eq!(pipeline(client, "WATCH k;MULTI;INCR k;EXEC"), "OK OK QUEUED [1]");
}

#[test]
fn a_write_through_another_node_or_a_failover_aborts_a_watch() {
    let mesh = settled();
    let head = mesh.holders(0, "k")[0];
    let [mut watcher, mut writer] = [0, 1].map(|index| connect(&mesh.nodes[mesh.others(head)[index]].client));
    assert_eq!(pipeline(&mut watcher, "WATCH k;GET k"), "OK nil");
    assert_eq!(pipeline(&mut writer, "SET k 1"), "OK");
    let lines = "MULTI;SET k 2;CLIENT SETNAME a;EXEC;CLIENT GETNAME";
    assert_eq!(pipeline(&mut watcher, lines), "OK QUEUED QUEUED nil nil");

    assert_eq!(pipeline(&mut watcher, "WATCH k"), "OK");
    mesh.kill(head);
    until("a new head", PATIENCE, || pipeline(&mut watcher, "GET k") == "1");
    assert_eq!(pipeline(&mut watcher, "MULTI;SET k 2;EXEC;GET k"), "OK QUEUED nil 1");
}

/// Moves one unit by reading both accounts and writing them back. Returns whether that was acknowledged.
fn transfer(client: &mut Client) -> bool {
    let read = try_pipeline(client, "WATCH {bank}a {bank}b;GET {bank}a;GET {bank}b").expect("replies");
    let balance = |reply: &Reply| reply.text()?.parse::<i64>().ok();
    let (Some(a), Some(b)) = (balance(&read[1]), balance(&read[2])) else { return false };
    let lines = format!("MULTI;SET {{bank}}a {};SET {{bank}}b {};EXEC", a - 1, b + 1);
    pipeline(client, &lines) == "OK QUEUED QUEUED [OK OK]"
}

#[test]
fn no_acknowledged_transfer_is_lost_or_torn_when_the_head_is_killed() {
    let mesh = settled();
    let (head, done, stop) = (mesh.holders(0, "{bank}")[0], AtomicUsize::new(0), AtomicBool::new(false));
    let addresses: Vec<&str> = mesh.others(head).into_iter().map(|node| &mesh.nodes[node].client[..]).collect();
    assert_eq!(pipeline(&mut connect(addresses[0]), "MSET {bank}a 0 {bank}b 0"), "OK");
    thread::scope(|scope| {
        for address in addresses.repeat(2) {
            let (mut client, done, stop) = (connect(address), &done, &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    done.fetch_add(transfer(&mut client).into(), Ordering::Relaxed);
                }
            });
        }
        let _stop = StopOnDrop(&stop);
        until("transfers", PATIENCE, || done.load(Ordering::Relaxed) >= 100);
        mesh.kill(head);
        let before = done.load(Ordering::Relaxed);
        until("transfers at the new head", PATIENCE, || done.load(Ordering::Relaxed) >= before + 100);
    });
    let balances = pipeline(&mut connect(addresses[0]), "GET {bank}a;GET {bank}b");
    let (a, b) = balances.split_once(' ').expect("two balances");
    assert_eq!(a, format!("-{b}"));
    assert_eq!(b, done.into_inner().to_string(), "exactly the acknowledged transfers are applied");
}

#[test]
fn a_transaction_of_a_pinned_database_is_applied_exactly_once_when_the_head_is_killed() {
    let mesh = pinned::start(pinned::plan(3, 2).with_fixed_heads());
    assert_eq!(pipeline(&mut connect(&mesh.nodes[0].client), "SELECT 1;DEL absent"), "OK 0");
    let (head, done, stop) = (pinned::replicas(&mesh, 0, 1)[0], AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for (key, node) in mesh.others(head).repeat(4).into_iter().enumerate() {
            let (mut client, done, stop) = (pinned::connect(&mesh.nodes[node].client, 1), &done, &stop);
            scope.spawn(move || {
                for count in (1_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    assert_eq!(
                        pipeline(&mut client, &format!("MULTI;INCR {key};EXEC")),
                        format!("OK QUEUED [{count}]")
                    );
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let _stop = StopOnDrop(&stop);
        until("transactions", PATIENCE, || done.load(Ordering::Relaxed) >= 100);
        mesh.kill(head);
        let before = done.load(Ordering::Relaxed);
        until("transactions at the new head", PATIENCE, || done.load(Ordering::Relaxed) >= before + 100);
    });
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
