//! `CONFIG SET`, `SAVE`, `SHUTDOWN` and `CLIENT NO-TOUCH` on real nodes.

use std::io::ErrorKind;
use std::time::Duration;

use crate::client::Client;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, expect, plan, start};
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(60);

fn client(mesh: &Mesh, node: usize) -> Client {
    connect(&mesh.nodes[node].client, 0)
}

/// Nothing reaches the archives unless it is flushed.
fn start_with_long_window(nodes: usize) -> Mesh {
    start(plan(nodes, 1).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__ARCHIVE__WINDOW", "60s"))
}

fn is_closed(client: &mut Client) -> bool {
    client.reply().is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof)
}

#[test]
fn parameters_hold_on_every_node_on_a_joiner_and_after_a_restart() {
    const SET: &str = "CONFIG SET maxmemory 64mb maxmemory-policy allkeys-lru notify-keyspace-events Ex timeout 600 \
                       maxclients 50 zset-max-ziplist-entries 7";
    const GET: &str = "CONFIG GET maxmemory *-policy notify-* timeout maxclients zset-max-listpack-entries memory.max";
    const VALUES: &str = "[maxclients 50 maxmemory 67108864 maxmemory-policy allkeys-lru memory.max 64MiB \
                          notify-keyspace-events xE timeout 600 zset-max-listpack-entries 7]";
    let assert_set = |mesh: &Mesh| {
        for node in 0..mesh.nodes.len() {
            assert_eq!(ask(&mut client(mesh, node), GET), VALUES, "node {node}");
            assert_eq!(
                [mesh.info(node, "memory", "maxmemory"), mesh.info(node, "clients", "maxclients")],
                [64 << 20, 50]
            );
        }
    };
    let mut mesh = start(plan(3, 2).with("KEYVAL__MEMORY__MAX", "1GiB"));
    let follower = mesh.others(mesh.commander(&[0, 1, 2]).0)[0];
    assert_eq!(ask(&mut client(&mesh, follower), SET), "OK");
    assert!(ask(&mut client(&mesh, 0), "CONFIG SET timeout 5 maxmemory-policy nosuch").starts_with("-ERR"));
    assert_set(&mesh);
    mesh.kill_all();
    mesh.start_again();
    (0..3).for_each(|node| mesh.until_well(node, 3, PATIENCE));
    assert_set(&mesh);
    let joiner = mesh.add(0);
    mesh.until_well(joiner, 4, PATIENCE);
    assert_set(&mesh);
    assert_eq!(ask(&mut client(&mesh, 0), "CONFIG SET maxmemory default"), "OK");
    assert_eq!(mesh.info(1, "memory", "maxmemory"), 1 << 30);
}

#[test]
fn the_memory_limit_and_the_policy_take_effect() {
    let mesh = start(plan(2, 2));
    let mut client = connect(&mesh.nodes[0].client, 1);
    let value = Noise(1 << 10);
    (0..200).for_each(|key| assert_eq!(ask(&mut client, &format!("SET {key} {value}")), "OK"));
    expect(&mut client, &[("CONFIG SET maxmemory 1", "OK")]);
    assert!(ask(&mut client, "SET more 1").starts_with("-OOM "));
    expect(&mut client, &[("CONFIG SET maxmemory 0", "OK")]);
    until("no replica is full", PATIENCE, || ask(&mut client, "SET more 1") == "OK");
    expect(&mut client, &[("DBSIZE", "201"), ("CONFIG SET maxmemory 100kb maxmemory-policy allkeys-random", "OK")]);
    until("keys are evicted", PATIENCE, || ask(&mut client, "DBSIZE").parse::<usize>().is_ok_and(|keys| keys < 120));
}

#[test]
fn the_client_limits_take_effect_on_another_node() {
    let mesh = start(plan(2, 2));
    let (mut admin, mut idle) = (client(&mesh, 0), client(&mesh, 1));
    expect(&mut admin, &[("CONFIG SET maxclients 1", "OK")]);
    let mut refused = Client::connect(&mesh.nodes[1].client, PATIENCE).expect("a connection");
    assert!(format!("{:?}", refused.reply()).contains("max number of clients reached"));
    expect(&mut admin, &[("CONFIG SET maxclients default timeout 1", "OK")]);
    assert!(is_closed(&mut idle));
}

#[test]
fn resetstat_restarts_the_counters_of_info() {
    let mesh = start(plan(1, 1));
    let mut client = client(&mesh, 0);
    (0..50).for_each(|_| assert!(ask(&mut client, "NOSUCH").starts_with("-ERR")));
    expect(&mut client, &[("CONFIG RESETSTAT", "OK"), ("INFO errorstats", "# Errorstats\r\n")]);
    assert!(mesh.info(0, "stats", "total_commands_processed") < 10);
    expect(
        &mut client,
        &[("MULTI", "OK"), ("CONFIG SET hz 20", "QUEUED"), ("EXEC", "[OK]"), ("CONFIG GET hz", "[hz 20]")],
    );
}

#[test]
fn a_save_makes_writes_durable_on_all_nodes_before_their_window_ends() {
    let mut mesh = start_with_long_window(2);
    mesh.until_settled(0, PATIENCE);
    for (round, command) in ["SAVE", "BGSAVE"].into_iter().enumerate() {
        let (mut client, started) = (client(&mesh, 0), mesh.info(0, "persistence", "rdb_last_save_time"));
        until("a second has passed", PATIENCE, || mesh.info(0, "server", "server_time_usec") / 1_000_000 > started);
        (0..64).for_each(|key| assert_eq!(ask(&mut client, &format!("SET {round}:{key} v")), "OK"));
        assert_eq!(ask(&mut client, command), ["OK", "Background saving started"][round]);
        until("the save is done", PATIENCE, || ask(&mut client, "LASTSAVE") != started.to_string());
        mesh.kill_all();
        mesh.start_again();
        (0..2).for_each(|node| mesh.until_well(node, 2, PATIENCE));
        assert_eq!(ask(&mut self::client(&mesh, 1), "DBSIZE"), (64 * (round + 1)).to_string());
    }
    expect(&mut client(&mesh, 0), &[("BGREWRITEAOF", "Background append only file rewriting started")]);
    until("the archives are compacted", PATIENCE, || {
        (0..2).all(|node| mesh.info(node, "persistence", "aof_rewrite_in_progress") == 0)
    });
}

#[test]
fn a_save_without_an_archive_is_refused() {
    let mesh = start(plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "off"));
    for command in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
        assert!(ask(&mut client(&mesh, 0), command).ends_with("its archive.mode is off"), "{command}");
    }
}

#[test]
fn shutdown_stops_a_node_and_keeps_its_keys() {
    let mut mesh = start_with_long_window(1);
    let mut client = client(&mesh, 0);
    assert!(ask(&mut client, "SHUTDOWN SAFE").contains("only replica"));
    client.raw(b"SET k v\r\nSHUTDOWN NOSAVE NOW\r\nDEL k\r\n").expect("the node runs");
    assert_eq!(client.reply().expect("a reply").text().as_deref(), Some("OK"));
    assert!(is_closed(&mut client));
    until("the process has ended", PATIENCE, || mesh.is_gone(0));
    mesh.restart(0);
    mesh.until_well(0, 1, PATIENCE);
    expect(&mut self::client(&mesh, 0), &[("GET k", "v")]);

    let other = mesh.add(0);
    mesh.until_well(other, 2, PATIENCE);
    self::client(&mesh, other).send(&["SHUTDOWN"]).expect("the node runs");
    assert_eq!(mesh.ended(other), Some(0));
    expect(&mut self::client(&mesh, 0), &[("PING", "PONG")]);
}

#[test]
fn reads_in_no_touch_mode_leave_the_idle_time_alone_on_any_node() {
    let mesh = start(plan(2, 1));
    let mut observer = connect(&mesh.nodes[0].client, 1);
    expect(&mut observer, &[("SET s v", "OK"), ("HSET h f v", "1")]);
    let mut idle = |key: &str| ask(&mut observer, &format!("OBJECT IDLETIME {key}")).parse::<u64>().expect("seconds");
    until("the keys are idle", PATIENCE, || idle("h") >= 3);
    for node in &mesh.nodes {
        let mut client = connect(&node.client, 1);
        client.raw(b"CLIENT NO-TOUCH ON\r\nGET s\r\nHGET h f\r\nCLIENT NO-TOUCH OFF\r\n").expect("the node runs");
        assert_eq!([(); 4].map(|()| client.reply().expect("a reply").text().expect("text")), ["OK", "v", "v", "OK"]);
    }
    assert!(idle("s") >= 3 && idle("h") >= 3);
    let lines = [("CLIENT NO-TOUCH ON", "OK"), ("TOUCH s", "1"), ("CLIENT NO-TOUCH OFF", "OK"), ("HGET h f", "v")];
    expect(&mut connect(&mesh.nodes[1].client, 1), &lines);
    assert!(idle("s") < 3 && idle("h") < 3);
}

#[test]
fn a_flush_in_a_transaction_or_script_empties_only_the_selected_database() {
    let mesh = start(plan(2, 2).spread());
    let [mut zero, mut one, mut two] = [0, 1, 2].map(|database| connect(&mesh.nodes[0].client, database));
    [&mut zero, &mut two].into_iter().for_each(|client| expect(client, &[("SET kept 1", "OK")]));
    let queued = ["SET a 1", "FLUSHDB", "SET b 1"].map(|line| (line, "QUEUED"));
    expect(&mut one, &[&[("MULTI", "OK")][..], &queued, &[("EXEC", "[OK OK OK]"), ("KEYS *", "[b]")]].concat());
    for flush in ["flushdb", "flushall"] {
        let script = format!("EVAL redis.call('{flush}');redis.call('set','{flush}',1) 0");
        expect(&mut one, &[(&script, "nil"), ("KEYS *", &format!("[{flush}]"))]);
    }
    [&mut zero, &mut two].into_iter().for_each(|client| expect(client, &[("KEYS *", "[kept]")]));
    expect(&mut zero, &[("EVAL redis.call('flushdb');redis.call('set','new',1) 0", "nil"), ("KEYS *", "[new]")]);
    expect(&mut two, &[("KEYS *", "[kept]")]);
    assert!(mesh.ctl(0, &["verify"]).is_some());
}
