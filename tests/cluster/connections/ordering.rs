//! `client.ordering`: which commands of a pipeline wait for earlier ones, and are refused when those find no head.

use std::thread;
use std::time::Duration;

use crate::client::Client;
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{ask, connect, expect, plan, show};
use crate::proxy::LinkState;
use crate::support::background_threads::BackgroundThreads;

const PATIENCE: Duration = Duration::from_secs(60);

/// The nodes, by their `client.ordering`. The last one is killed.
const CAUSAL: usize = 0;
const SLOT: usize = 1;
const STRICT: usize = 2;
const DOOMED: usize = 3;

/// More commands than a session takes into one batch, in few enough bytes to arrive together.
const LONG: usize = 300;

/// Each range has one replica, and stays without a head when that is lost.
fn start() -> Mesh {
    let plan = plan(4, 1).with("KEYVAL__NODE__WORKERS", "2").with("KEYVAL__CLIENT__PARK", "3s");
    let plan = plan.with("KEYVAL__REPLICATION__GIVE_UP", "never").with("KEYVAL__REPLICATION__ON_TOTAL_LOSS", "wait");
    let mut mesh = Mesh::without_nodes(plan);
    mesh.add_with(0, &[("KEYVAL__CLIENT__ORDERING", "causal")]);
    until("the mesh is founded", PATIENCE, || mesh.roster_size(0) == Some(1));
    for ordering in ["slot", "strict", "causal"] {
        mesh.add_with(0, &[("KEYVAL__CLIENT__ORDERING", ordering)]);
    }
    (0..4).for_each(|node| mesh.until_well(node, 4, PATIENCE));
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// A hash tag whose range the node heads and serves.
fn tag_at(mesh: &Mesh, node: usize) -> String {
    let tag = (0..).map(|number| format!("{{{number}}}")).find(|tag| mesh.holders(0, tag) == [node]).expect("endless");
    let client = &mut connect(&mesh.nodes[node].client, 0);
    until("the range is served", PATIENCE, || ask(client, &format!("SET {tag} 1")) == "OK");
    tag
}

/// A pipeline whose first command writes to a range without a head.
struct Pipeline {
    client: Client,
    lines: Vec<String>,
}

impl Pipeline {
    /// Sends the write and `rest`, whose commands `;` separates, at once.
    fn send(mesh: &Mesh, node: usize, lost: &str, rest: &str) -> Self {
        let mut client = connect(&mesh.nodes[node].client, 0);
        let lines: Vec<String> = format!("SET {lost}job 1;{rest}").split(';').map(str::to_owned).collect();
        client.send_lines(&lines).expect("the node reads");
        Self { client, lines }
    }

    /// Asserts that the write fails, and that the rest has these replies, with each error as its code. Returns the connection.
    #[track_caller]
    fn expect(mut self, expected: &str) -> Client {
        let code = |reply: String| reply.split(' ').next().unwrap_or_default().to_owned();
        let replies: Vec<String> =
            self.lines.iter().map(|_| code(show(self.client.reply().expect("a reply")))).collect();
        assert!(["-TRYAGAIN", "-CLUSTERDOWN", "-UNCERTAIN"].contains(&replies[0].as_str()), "{replies:?}");
        assert_eq!(replies[1..].join(" "), expected, "{:.200}", self.lines.join(";"));
        self.client
    }
}

/// The commands behind the failing write, their replies, and a later command of the same connection with its reply. `#` stands for a
/// prefix in a range that is served.
fn cases() -> Vec<(usize, String, String, (&'static str, &'static str))> {
    let case = |node: usize, rest: &str, replies: &str, later: (&'static str, &'static str)| {
        (node, rest.to_owned(), replies.to_owned(), later)
    };
    let first_push = ("LPUSH #q x", "1");
    vec![
        case(CAUSAL, "LPUSH #q x", "-TRYAGAIN", first_push),
        case(CAUSAL, &["LPUSH #q x"; LONG].join(";"), &["-TRYAGAIN"; LONG].join(" "), first_push),
        case(CAUSAL, &("SET #v 1;".repeat(LONG) + "LPUSH #q x"), &("OK ".repeat(LONG) + "-TRYAGAIN"), first_push),
        case(CAUSAL, "DEL #kept", "-TRYAGAIN", ("DEL #kept", "1")),
        case(CAUSAL, "MULTI;INCR #n;EXEC", "OK QUEUED -TRYAGAIN", ("INCR #n", "1")),
        case(CAUSAL, "EVAL return(redis.call('INCR',KEYS[1])) 1 #n", "-TRYAGAIN", ("INCR #n", "1")),
        case(CAUSAL, "SET #v 1;GET #v", "OK 1", ("GET #v", "1")),
        case(SLOT, "LPUSH #q x;DEL #kept", "1 1", ("LPUSH #q x", "2")),
        case(STRICT, "SET #v 1;GET #kept", "-TRYAGAIN -TRYAGAIN", ("GET #v", "nil")),
    ]
}

#[test]
fn a_write_without_a_head_refuses_the_commands_that_wait_for_it_and_no_others() {
    let mesh = start();
    let (lost, served) = (tag_at(&mesh, DOOMED), [CAUSAL, SLOT, STRICT].map(|node| tag_at(&mesh, node)));
    // Each case runs with keys of each surviving node, so that its commands are both local and forwarded.
    let cases = cases();
    let with_prefix = |(number, case)| served.iter().map(move |tag| (format!("{tag}{number}"), case));
    let runs: Vec<_> = cases.iter().enumerate().flat_map(with_prefix).collect();
    let mut subscriber = connect(&mesh.nodes[CAUSAL].client, 0);
    for (prefix, _) in &runs {
        expect(&mut subscriber, &[(&format!("SET {prefix}kept 1"), "OK")]);
    }
    expect(&mut subscriber, &[("SUBSCRIBE news", "[subscribe news 1]")]);
    mesh.kill(DOOMED);

    // All pipelines wait for the head at the same time.
    let publisher = Pipeline::send(&mesh, CAUSAL, &lost, "PUBLISH news early");
    let mut pipelines = Vec::new();
    for (prefix, (node, rest, ..)) in &runs {
        pipelines.push(Pipeline::send(&mesh, *node, &lost, &rest.replace('#', prefix)));
    }
    for (pipeline, (prefix, (_, _, replies, (later, reply)))) in pipelines.into_iter().zip(&runs) {
        expect(&mut pipeline.expect(replies), &[(&later.replace('#', prefix), reply)]);
    }
    expect(&mut publisher.expect("-TRYAGAIN"), &[("PUBLISH news late", "1")]);
    assert_eq!(show(subscriber.reply().expect("a message")), "[message news late]");
}

/// Sends the commands at once, and returns their replies.
fn exchange(client: &mut Client, lines: &[String]) -> Vec<String> {
    client.send_lines(lines).expect("the node reads");
    lines.iter().map(|_| show(client.reply().expect("a reply"))).collect()
}

/// One client pipelines the same number into some keys. Another pipelines reads in the opposite order.
fn assert_never_overtaken(mesh: &Mesh, keys: &[String]) {
    const ROUNDS: usize = 60;
    let [mut writer, mut reader] = [0, 1].map(|node| connect(&mesh.nodes[node].client, 0));
    let mut write = move |number: usize| {
        let lines: Vec<String> = keys.iter().map(|key| format!("SET {key} {number}")).collect();
        assert_eq!(exchange(&mut writer, &lines), vec!["OK"; keys.len()]);
    };
    write(0);
    let reads: Vec<String> = keys.iter().rev().map(|key| format!("GET {key}")).collect();
    thread::scope(|scope| {
        let writing = scope.spawn(move || (1..=ROUNDS).for_each(write));
        while !writing.is_finished() {
            let numbers: Vec<usize> = exchange(&mut reader, &reads).iter().map(|it| it.parse().unwrap()).collect();
            assert!(numbers.is_sorted(), "{reads:?} found {numbers:?}");
        }
    });
}

/// Runs `check` again and again, while another node's client runs these commands in turn.
fn check_beside(mesh: &Mesh, lines: &[String], mut check: impl FnMut(&mut Client)) {
    const CHECKS: usize = 15;
    let [mut writer, mut reader] = [0, 1].map(|node| connect(&mesh.nodes[node].client, 0));
    let (writing, stop) = BackgroundThreads::start();
    thread::scope(|scope| {
        scope.spawn(move || {
            while !stop.is_set() {
                lines.iter().for_each(|line| assert_eq!(ask(&mut writer, line), "OK"));
            }
        });
        let _writing = writing;
        (0..CHECKS).for_each(|_| check(&mut reader));
    });
}

/// The commands on all keys see a key under exactly one of these names while it is renamed.
fn assert_renames_are_atomic(mesh: &Mesh, keys: &[String]) {
    let client = &mut connect(&mesh.nodes[0].client, 0);
    expect(client, &[(&format!("SET {} 1", keys[0]), "OK")]);
    let size = ask(client, "DBSIZE");
    let renames = keys.iter().zip(keys.iter().cycle().skip(1)).map(|(from, to)| format!("RENAME {from} {to}"));
    check_beside(mesh, &renames.collect::<Vec<_>>(), |client| {
        let found = ask(client, "KEYS key:*");
        assert!(keys.iter().any(|key| found == format!("[{key}]")), "{found}");
        assert_eq!(ask(client, "DBSIZE"), size);
    });
}

#[test]
fn keys_sees_one_instant_of_a_packed_mesh_that_takes_several_scans() {
    let mesh = Mesh::of(Plan::of(2, 2).with_spread("auto").without_learning());
    mesh.until_settled(0, PATIENCE);
    let fill = ["EVAL", "for number = 1, 1000 do redis.call('SET', ARGV[1] .. number, 1) end", "0"];
    for database in [0, 1] {
        let client = &mut connect(&mesh.nodes[0].client, database);
        for part in 0..20 {
            let prefix = format!("other:{part}:");
            assert_eq!(show(client.ask(&[&fill[..], &[&prefix]].concat()).expect("a reply")), "nil");
        }
        assert_eq!(ask(client, "KEYS *").split(' ').count(), 20_000);
    }
    assert_renames_are_atomic(&mesh, &(0..6).map(|number| format!("key:{number}")).collect::<Vec<_>>());
}

#[test]
fn pipelines_keep_their_order_by_default_in_a_mesh_that_has_grown_to_six() {
    let mut mesh = Mesh::of(Plan::of(6, 2).with_spread("auto").without_learning());
    mesh.wait_until_ready();
    mesh.until_settled(0, PATIENCE);
    let key_at = |head: usize| (0..999).map(|it| format!("key:{it}")).find(|key| mesh.holders(0, key)[0] == head);
    until("the mesh has spread", PATIENCE, || (0..6).all(|head| key_at(head).is_some()));
    let keys: Vec<String> = (0..6).filter_map(key_at).collect();
    // The command for a local key is the one that could overtake. Six keys make a series.
    for heads in [&[2, 0][..], &[1, 2], &[1, 2, 3, 4, 5, 0]] {
        assert_never_overtaken(&mesh, &heads.iter().map(|head| keys[*head].clone()).collect::<Vec<_>>());
    }

    let client = &mut connect(&mesh.nodes[0].client, 0);
    let lines = ["SET #0 a", "LPUSH #1 b", "DEL #2", "HSET #2 f v", "INCR #0", "GET #3", "HGETALL #2", "STRLEN #0"];
    let with_keys =
        |line: &str| (0..4).fold(line.to_owned(), |line, it| line.replace(&format!("#{it}"), &keys[it + 1]));
    let code = |reply: &String| {
        reply.split_inclusive(' ').next().filter(|it| it.starts_with('-')).unwrap_or(reply).trim().to_owned()
    };
    let mut codes = |lines: &[&str]| {
        exchange(client, &lines.iter().map(|line| with_keys(line)).collect::<Vec<_>>())
            .iter()
            .map(code)
            .collect::<Vec<_>>()
    };
    assert_eq!(codes(&lines), ["OK", "-WRONGTYPE", "1", "1", "-ERR", "60", "[f v]", "1"]);
    assert_eq!(
        codes(&["GET #0", "LLEN #1", "HGETALL #2", "EXISTS #3", "GET #2"]),
        ["a", "-WRONGTYPE", "[f v]", "1", "-WRONGTYPE"]
    );

    let names = keys.join(" ");
    check_beside(&mesh, &[format!("MSET {} 1", keys.join(" 1 "))], |client| {
        let replies = exchange(client, &["FLUSHDB".into(), format!("EXISTS {names}")]);
        assert!(replies == ["OK", "0"] || replies == ["OK", "6"], "{replies:?}");
    });
    expect(client, &[("FLUSHALL", "OK")]);
    assert_renames_are_atomic(&mesh, &keys);
}

#[test]
fn a_read_runs_again_behind_a_write_that_a_cut_off_head_has_lost() {
    let mesh = Mesh::of(Plan::of(3, 2).with_faults(1).with_fixed_heads().without_learning());
    mesh.until_settled(0, PATIENCE);
    let [head, tail] = mesh.holders(0, "{k}")[..] else { panic!("the key has two replicas") };
    let [mut at_head, mut at_tail] = [head, tail].map(|node| connect(&mesh.nodes[node].client, 0));
    expect(&mut at_head, &[("SET {k}b old", "OK")]);
    let proxy = mesh.proxy.as_ref().expect("a proxy");
    let cut = |from, to| proxy.set(from, to, LinkState { cut: true, ..LinkState::default() });
    mesh.others(head).into_iter().for_each(|other| cut(head, other));
    at_head.send_lines(&["SET {k}a 1", "GET {k}b", "SET {k}b last"].map(String::from)).expect("the node reads");
    mesh.others(head).into_iter().for_each(|other| cut(other, head));
    until("the tail has taken over", PATIENCE, || mesh.holders(tail, "{k}")[0] == tail);
    expect(&mut at_tail, &[("SET {k}b new", "OK"), ("GET {k}a", "nil")]);
    proxy.heal();
    assert_eq!([(); 3].map(|()| show(at_head.reply().expect("a reply"))), ["OK", "new", "OK"]);
}
