//! `keyval mirror`, into a mesh and into Valkey.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use keyval_client::command;
use keyval_messages::client::Reply;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::commands::collections;
use crate::copying::migrate::tool::Tool;
use crate::copying::migrate::workload::{COMMON, STANDALONE};
use crate::copying::rdb::contents::{assert_same, contents};
use crate::copying::rdb::data::{repeat, run};
use crate::copying::rdb::server::{Program, Server};
use crate::copying::rdb::{TIMEOUT, connect};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::number_from_environment;
use crate::support::background_threads::BackgroundThreads;

/// Writes to the collections that [`fill`] has made large, in the form of [`COMMON`].
const LARGE: &str = "
    RPUSH a0:big-list # #;LPOP a0:big-list;LSET a0:big-list # x#
    LINSERT a0:big-list BEFORE e1# i#;LREM a0:big-list 1 i#;LMOVE a0:big-list %other RIGHT LEFT
    ZINCRBY a1:big-zset 0.5 m#;ZPOPMIN a1:big-zset;ZADD a1:big-zset # n#
    SADD a1:big-set n#;SPOP a1:big-set;SADD a1:big-set o#
    HINCRBY a2:big-hash count 1;HDEL a2:big-hash f#;HEXPIRE a2:big-hash 100000 FIELDS 1 f1#
    SETBIT a2:big-bits #0000 1;APPEND a2:big-bits #;PEXPIRE a2:big-bits 10000000#
    XADD a0:big-stream MAXLEN 300 * n #;XGROUP CREATE a0:big-stream g 0;XREADGROUP GROUP g c# COUNT 1 STREAMS a0:big-stream >
    XADD a0:big-stream * n #;XAUTOCLAIM a0:big-stream g c# 0 0 COUNT 2;XGROUP DELCONSUMER a0:big-stream g c1#";

const REPLACED_KEY: &str = "keyval-mirror:{state}:replaced";

fn start_mesh(nodes: usize) -> Mesh {
    let plan = collections::plan(nodes.min(2) as u8).without_learning().with("KEYVAL__FAILURE_TIMEOUT", "2s");
    collections::start(plan, nodes)
}

fn start_valkey() -> Option<Server> {
    Some(Server::start(&Program::Valkey.find()?, None, &[]).expect("Valkey starts"))
}

pub fn mirror(at: &str, to: &str, flags: &[&str]) -> Tool {
    Tool::spawn(&["mirror", "--json", "--at", at, "--to", to], flags)
}

/// Returns once the target has all keys.
pub fn follow(at: &str, to: &str, flags: &[&str]) -> Tool {
    let mut tool = mirror(at, to, flags);
    tool.until("it follows", |line| line["phase"] == "following");
    tool
}

fn until_reply(address: &str, arguments: &[&str], expected: &Reply) {
    let mut client = connect(address);
    until(&arguments.join(" "), TIMEOUT, || client.ask(arguments).expect("a reply") == *expected);
}

fn fill(at: &str, elements: usize) {
    let client = &mut connect(at);
    let kinds = [
        ("RPUSH a0:big-list", "e#"),
        ("SADD a1:big-set", "m#"),
        ("ZADD a1:big-zset", "# m#"),
        ("HSET a2:big-hash", "f# v"),
    ];
    for (name, pattern) in kinds {
        for first in (0..elements).step_by(1_000) {
            // The first thousand have the plain numbers, which the writes name.
            let prefix = if first == 0 { "#".to_owned() } else { format!("{first}000#") };
            run(client, &format!("{name} {}", repeat(&pattern.replace('#', &prefix), 1_000)));
        }
    }
    let library = "#!lua name=sample\nredis.register_function('one', function() return 1 end)";
    client.call(&["FUNCTION", "LOAD", library]).expect("the library loads");
}

fn change_groups(at: &str, arguments: &[&str]) {
    let output = Command::new(binary()).args(["ctl", "--at", at, "group"]).args(arguments).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
}

/// Constant writes of all types, to keys without a hash tag. Any outcome is fine, because the source is the reference.
struct Writer {
    steps: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(at: &str) -> Self {
        let (steps, is_stopped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (done, stop, mut client) = (Arc::clone(&steps), Arc::clone(&is_stopped), connect(at));
        let thread = thread::spawn(move || {
            let lines: Vec<_> = [COMMON, STANDALONE, LARGE].iter().flat_map(|script| script.trim().lines()).collect();
            let mut random = ChaCha8Rng::seed_from_u64(1);
            for line in lines.iter().cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
                let [first, second] = [0; 2].map(|_| format!("a{}:", random.gen_range(0..4)));
                let step = line.replace('@', &first).replace('%', &second);
                for command in step.replace('#', &random.gen_range(1..40).to_string()).split(';') {
                    client.ask(&command.split_whitespace().collect::<Vec<_>>()).expect("the node is running");
                }
                done.fetch_add(1, Ordering::Relaxed);
                thread::sleep(Duration::from_millis(1)); // deliberate delay: it bounds the rate
            }
        });
        Self { steps, is_stopped, thread }
    }

    fn wait_for(&self, steps: u64) {
        let goal = self.steps.load(Ordering::Relaxed) + steps;
        until("the writer goes on", TIMEOUT, || self.steps.load(Ordering::Relaxed) >= goal);
    }

    fn stop(self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.join().expect("the writer ends");
    }
}

/// Mirrors into a mesh and into Valkey at once. With several nodes, each side loses the one that the mirrors are connected to.
fn mirrors_end_with_no_difference(nodes: usize, elements: usize, steps: u64) {
    let (source, mesh, valkey) = (start_mesh(nodes), start_mesh(nodes), start_valkey());
    let targets = |node: usize| {
        let server = valkey.iter().map(|server| server.address.clone());
        server.chain([mesh.nodes[node].client.clone()]).collect::<Vec<_>>()
    };
    let start = |node: usize| -> Vec<Tool> {
        targets(node).iter().map(|to| mirror(&source.nodes[node].client, to, &[])).collect()
    };
    let until_following = |tools: &mut [Tool]| {
        tools.iter_mut().for_each(|tool| tool.until("it follows", |line| line["phase"] == "following"));
    };
    let survivor = nodes - 1;
    let at = &source.nodes[survivor].client;
    fill(at, elements);
    let writer = Writer::start(at);
    let mut tools = start(0);
    until_following(&mut tools);
    change_groups(at, &["add", "first", "a0:"]);
    writer.wait_for(steps);
    if nodes > 1 {
        for side in [&source, &mesh] {
            side.kill(0);
            writer.wait_for(steps);
            tools.iter_mut().for_each(|tool| tool.until_more_writes(steps));
        }
    }
    drop(tools);
    change_groups(at, &["add", "second", "a1:"]);
    let mut tools = start(survivor);
    change_groups(at, &["remove", "first"]);
    until_following(&mut tools);
    writer.wait_for(steps);
    writer.stop();

    let checks: Vec<Tool> = tools.into_iter().map(Tool::cut_over).collect();
    assert!(checks.iter().all(|tool| tool.stderr().contains("continuing from the target's checkpoint")));
    let expected = contents(at, &[0, 2]);
    for to in targets(survivor) {
        assert_same(&contents(&to, &[0, 2]), &expected, &to);
        mirror(at, &to, &["--verify"]).succeeds();
    }
}

#[test]
fn mirrors_of_a_busy_mesh_end_with_no_difference_after_their_restart() {
    mirrors_end_with_no_difference(1, 1_000, 100);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn mirrors_of_a_busy_mesh_end_with_no_difference_after_a_node_is_killed_on_each_side() {
    mirrors_end_with_no_difference(3, number_from_environment("KEYVAL_KEYS", 200_000) as usize, 3_000);
}

#[test]
fn a_target_has_whole_transfers_at_all_times_and_after_the_source_is_killed() {
    const ACCOUNTS: usize = 64;
    const STATES: usize = 4;
    for spread in ["auto", "always"] {
        let mut source = Mesh::of(Plan::of(3, 2).with_spread(spread).without_learning());
        source.until_settled(0, TIMEOUT);
        let target = start_mesh(1);
        let at = source.nodes[0].client.clone();
        let to = &target.nodes[0].client;
        let tool = follow(&at, to, &[]);
        let (transfers, stop) = BackgroundThreads::start();
        let tellers = [0, 1, 2].map(|node| {
            let mut client = connect(&source.nodes[node].client);
            let stop = stop.clone();
            let mut random = ChaCha8Rng::seed_from_u64(node as u64);
            thread::spawn(move || {
                let script = "redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1])";
                while !stop.is_set() {
                    let [from, to] = [(); 2].map(|()| format!("account:{}", random.gen_range(0..ACCOUNTS)));
                    if client.ask(&["EVAL", script, "2", &from, &to, &random.gen_range(1..1_000).to_string()]).is_err()
                    {
                        break;
                    }
                }
            })
        });
        let mut reader = connect(to);
        let mut whole_balances = || {
            let accounts: Vec<String> = (0..ACCOUNTS).map(|number| format!("account:{number}")).collect();
            let arguments: Vec<&str> = std::iter::once("MGET").chain(accounts.iter().map(String::as_str)).collect();
            let Reply::Array(values) = reader.ask(&arguments).unwrap() else { panic!("MGET replies with an array") };
            let number = |value| if let Reply::Bulk(text) = value { keyval_resp::integer(&text).unwrap() } else { 0 };
            let balances: Vec<i64> = values.into_iter().map(number).collect();
            assert_eq!(balances.iter().sum::<i64>(), 0, "{spread}: {balances:?}");
            balances
        };
        for _ in 0..STATES {
            let before = whole_balances();
            until("the target advances", TIMEOUT, || whole_balances() != before);
        }
        source.kill_all();
        let checked = Reply::bulk("1");
        until("the last batch is checked", TIMEOUT, || {
            connect(to).ask(&["HGET", "keyval-mirror:{state}", "consistent"]).unwrap() == checked
        });
        drop((transfers, tool));
        tellers.into_iter().for_each(|teller| teller.join().unwrap());
        assert_eq!(mirror(&at, to, &["--promote"]).succeeds().last()["consistent"], true);
        whole_balances();
    }
}

#[test]
fn documents_filters_and_the_stream_state_of_redis_8_reach_a_mesh_and_stop_a_mirror_into_valkey() {
    let (source, target) = (start_mesh(1), start_mesh(1));
    let (at, to) = (&source.nodes[0].client, &target.nodes[0].client);
    let client = &mut connect(at);
    let large = format!("JSON.SET large $ [{}]", vec![format!("\"{}\"", "x".repeat(500)); 1_000].join(","));
    for command in [&large[..], "JSON.SET small $ [1]", "BF.RESERVE filter 0.01 10000", "XGROUP CREATE s g 0 MKSTREAM"]
    {
        run(client, command);
    }
    run(client, &format!("BF.MADD filter {}", repeat("i#", 500)));
    let tool = follow(at, to, &[]);
    for command in [
        "JSON.ARRAPPEND large $ 1",
        "JSON.ARRPOP small",
        "BF.ADD filter new",
        "BF.ADD other new",
        "XADD s 1-1 f v",
        "XNACK s g FATAL IDS 1 1-1 FORCE",
    ] {
        run(client, command);
    }
    let add = ["XADD", "s", "IDMP", "producer", "first", "*", "f", "v"];
    let id = client.call(&add).expect("an ID");
    tool.cut_over();
    mirror(at, to, &["--verify"]).succeeds();
    assert_eq!(connect(to).call(&add).expect("an ID"), id);

    let Some(valkey) = start_valkey() else { return };
    mirror(at, &valkey.address, &[]).fails_with("cannot hold the key");
}

#[test]
fn a_restart_copies_only_the_range_that_fell_behind_and_drops_its_deleted_keys() {
    let Some(valkey) = start_valkey() else { return };
    // The backlogs take an eighth of the memory at most.
    let source = collections::start(collections::plan(1).without_learning().with("KEYVAL__MEMORY__MAX", "32MiB"), 1);
    let (at, to) = (&source.nodes[0].client, &valkey.address);
    let client = &mut connect(at);
    run(client, &format!("MSET {} {{t}}gone 1 {{t}}kept 1", repeat("key# #", 1_000)));
    drop(follow(at, to, &[]));
    run(client, "DEL {t}gone key1");
    // More than a backlog keeps.
    (0..10).for_each(|digit| run(client, &format!("SET {{t}}large {}", digit.to_string().repeat(1 << 20))));
    let tool = mirror(at, to, &["--cut-over", "--replace"]).succeeds();
    assert!(tool.last()["keys"].as_u64().is_some_and(|keys| (2..300).contains(&keys)), "{}", tool.last());
    run(&mut valkey.client(), &format!("DEL {REPLACED_KEY}"));
    assert_same(&contents(to, &[0]), &contents(at, &[0]), "Valkey");
}

#[test]
fn a_mirror_refuses_its_source_and_other_data_and_yields_to_another() {
    let Some(valkey) = start_valkey() else { return };
    let source = start_mesh(1);
    let (at, to) = (&source.nodes[0].client, &valkey.address);
    run(&mut connect(at), "SET ours 1");
    run(&mut valkey.client(), "SELECT 5\nSET theirs 1");
    mirror(at, at, &["--replace"]).fails_with("the source itself");
    mirror(to, at, &[]).fails_with("not a keyval node");
    mirror(at, to, &[]).fails_with("keys in database 5");
    mirror(at, to, &["--promote"]).fails_with("not a mirror");
    mirror(at, to, &["--verify"]).fails_with("");

    let first = follow(at, to, &["--replace"]);
    let second = mirror(at, to, &[]);
    first.fails_with("taken over");
    // As after a restart of a server without persistence.
    run(&mut valkey.client(), "FLUSHALL");
    until_reply(to, &["EXISTS", "ours"], &Reply::Integer(1));
    let mut client = connect(to);
    until("the copy is complete", TIMEOUT, || {
        let as_of_ms = client.ask(&["HGET", "keyval-mirror:{state}", "as_of_ms"]).expect("a reply");
        matches!(as_of_ms, Reply::Bulk(time) if &time[..] != b"0")
    });
    drop(second);
    let expected = contents(at, &[0]);
    source.kill(0);
    assert_eq!(mirror(at, to, &["--promote"]).succeeds().last()["complete"], true);
    assert_same(&contents(to, &[0, 5]), &expected, "Valkey");
}

#[test]
fn a_restart_with_replace_keeps_a_target_that_was_promoted_or_cut_over() {
    let (source, target) = (start_mesh(1), start_mesh(1));
    let (at, to) = (&source.nodes[0].client, &target.nodes[0].client);
    let client = &mut connect(to);
    run(&mut connect(at), "SET ours 1");
    drop(follow(at, to, &["--replace"]));
    mirror(at, to, &["--promote"]).succeeds();
    run(client, "SET theirs 1");
    mirror(at, to, &["--replace"]).fails_with("works only once");
    assert_eq!(client.call(&["EXISTS", "theirs"]).expect("a count"), Reply::Integer(1));

    run(client, &format!("DEL {REPLACED_KEY}"));
    mirror(at, to, &["--replace", "--cut-over"]).succeeds();
    assert_eq!(client.call(&["EXISTS", "theirs"]).expect("a count"), Reply::Integer(0));
    mirror(at, to, &["--replace"]).fails_with("works only once");
}

#[test]
fn the_way_back_to_the_first_site_works_each_time_and_a_restarted_mirror_empties_nothing() {
    let sites = [start_mesh(1), start_mesh(1)];
    let [first, second] = sites.each_ref().map(|mesh| mesh.nodes[0].client.as_str());
    run(&mut connect(first), "SET ours 1");
    drop(follow(first, second, &["--replace"]));
    mirror(first, second, &["--promote"]).succeeds();
    for round in 1..=2 {
        run(&mut connect(second), "INCR theirs");
        mirror(first, second, &["--replace"]).fails_with("works only once");
        mirror(second, first, &["--replace", "--read-only", "--cut-over"]).succeeds();
        mirror(second, first, &["--replace"]).fails_with("works only once");

        let original = follow(first, second, &["--replace"]);
        until_reply(second, &["GET", "theirs"], &Reply::text(round.to_string()));
        original.cut_over();
    }
}

/// Prints how long a write takes to appear in the target. `KEYVAL_RATE` sets the writes per second, and `KEYVAL_SECONDS` the length.
#[test]
#[ignore = "manual: a measurement; run it alone with --nocapture"]
fn lag_under_constant_writes() {
    let (rate, seconds) =
        (number_from_environment("KEYVAL_RATE", 20_000), number_from_environment("KEYVAL_SECONDS", 15));
    let start = || Mesh::of(Plan::of(1, 1).with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    let (source, mesh, valkey) = (start(), start(), start_valkey());
    let at = &source.nodes[0].client;
    let server = valkey.as_ref().map(|server| ("Valkey", &server.address));
    for (name, to) in server.into_iter().chain([("a mesh", &mesh.nodes[0].client)]) {
        let tool = follow(at, to, &[]);
        let (written, mut lags) = thread::scope(|scope| {
            let load = scope.spawn(|| write_at_rate(at, rate, Duration::from_secs(seconds)));
            let (mut probe, mut lags) = (connect(at), Vec::new());
            while !load.is_finished() {
                let Reply::Integer(number) = probe.call(&["INCR", "probe"]).expect("a count") else { panic!() };
                let written = Instant::now();
                until_reply(to, &["GET", "probe"], &Reply::Bulk(number.to_string().into()));
                lags.push(written.elapsed());
            }
            (load.join().expect("the load ends"), lags)
        });
        lags.sort();
        let (median, most) = (lags[lags.len() / 2], lags[lags.len() - 1]);
        eprintln!("into {name}, {} writes a second: median lag {median:?}, most {most:?}", written / seconds);
        tool.cut_over();
        mirror(at, to, &["--verify"]).succeeds();
    }
}

/// Sets random keys to 100 bytes, and returns how many.
fn write_at_rate(at: &str, rate: u64, length: Duration) -> u64 {
    const BATCH: u64 = 100;
    let (mut client, mut random, value) = (connect(at), ChaCha8Rng::seed_from_u64(1), "v".repeat(90));
    let (start, mut written) = (Instant::now(), 0);
    while start.elapsed() < length {
        let mut set = |number: u64| {
            command(&[
                "SET".to_owned(),
                format!("key:{}", random.gen_range(0..100_000)),
                format!("{value}{number:010}"),
            ])
        };
        client.send(&(written..written + BATCH).flat_map(&mut set).collect::<Vec<u8>>()).expect("sent");
        (0..BATCH).for_each(|_| drop(client.receive().expect("a reply")));
        written += BATCH;
        let due = Duration::from_secs_f64(written as f64 / rate as f64);
        thread::sleep(due.saturating_sub(start.elapsed())); // deliberate delay: it sets the rate
    }
    written
}
