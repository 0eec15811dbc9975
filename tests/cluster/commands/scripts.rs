//! Scripts and functions on real nodes: they outlive failures, and a long script disturbs nothing but its own range.

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::copying::backup::keyval;
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(60);
const INCREMENT: &str = "return redis.call('incr', KEYS[1])";
const ENDLESS: &str = "redis.call('set', KEYS[1], 'torn') while true do pcall(function() while true do end end) end";
const LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('bump', function(keys) return redis.call('incr', keys[1]) end)";

fn settled(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan.with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "1"));
    mesh.until_well(0, mesh.nodes.len(), PATIENCE);
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("the node runs")
}

fn show(reply: Reply) -> String {
    match reply {
        Reply::Error(text) => text,
        Reply::Array(elements) => elements.into_iter().map(show).collect::<Vec<_>>().join(" "),
        scalar => scalar.text().unwrap_or_else(|| "nil".into()),
    }
}

fn ask(mesh: &Mesh, node: usize, words: &[&str]) -> String {
    show(connect(mesh, node).ask(words).expect("a reply"))
}

fn pipelined(commands: &[&[&str]]) -> Vec<u8> {
    let bulks = |words: &[&str]| words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect::<String>();
    commands.iter().flat_map(|words| format!("*{}\r\n{}", words.len(), bulks(words)).into_bytes()).collect()
}

/// Starts a script that sets `k` and never ends.
fn start_endless(mesh: &Mesh, node: usize) -> Client {
    let mut client = connect(mesh, node);
    client.send(&["EVAL", ENDLESS, "1", "k"]).expect("the node runs");
    client
}

#[test]
fn scripts_and_functions_are_known_on_all_nodes_after_a_failover_and_a_restart() {
    let mut mesh = settled(Plan::of(3, 2).hasty());
    let (commander, _) = mesh.commander(&[0, 1, 2]);
    let cached = ask(&mesh, commander, &["EVAL", "return redis.sha1hex(ARGV[1])", "0", "return 7"]);
    assert_eq!(ask(&mesh, commander, &["EVAL", "return 7", "0"]), "7");
    let loaded = ask(&mesh, commander, &["SCRIPT", "LOAD", INCREMENT]);
    assert_eq!(ask(&mesh, commander, &["FUNCTION", "LOAD", LIBRARY]), "lib");
    let mut round = 0;
    let mut assert_known = |mesh: &Mesh, node: usize| {
        round += 1;
        let key = &format!("key{round}");
        until("the range is served", PATIENCE, || ask(mesh, node, &["SET", key, "0"]) == "OK");
        assert_eq!(ask(mesh, node, &["EVALSHA", &loaded, "1", key]), "1");
        assert_eq!(ask(mesh, node, &["FCALL", "bump", "1", key]), "2");
        until("the script of EVAL is known", PATIENCE, || ask(mesh, node, &["EVALSHA", &cached, "1", key]) == "7");
    };
    (0..3).for_each(|node| assert_known(&mesh, node));
    mesh.kill(commander);
    mesh.others(commander).into_iter().for_each(|node| assert_known(&mesh, node));
    mesh.restart(commander);
    mesh.until_well(commander, 3, PATIENCE);
    assert_known(&mesh, commander);
    mesh.kill_all();
    mesh.start_again();
    mesh.until_well(0, 3, PATIENCE);
    (0..3).for_each(|node| assert_known(&mesh, node));
}

#[test]
fn a_script_can_be_used_on_any_node_as_soon_as_it_is_loaded() {
    let mesh = settled(Plan::of(3, 2).spread());
    let mut clients = [0, 1, 2].map(|node| connect(&mesh, node));
    for number in 0..30 {
        let sha = show(clients[number % 3].ask(&["SCRIPT", "LOAD", &format!("return {number}")]).expect("a reply"));
        let reply = clients[number / 3 % 3].ask(&["EVALSHA", &sha, "1", &format!("key{number}")]);
        assert_eq!(show(reply.expect("a reply")), number.to_string());
    }
    for node in &mesh.nodes {
        let reply =
            Client::connect(&node.cluster, PATIENCE).and_then(|mut client| client.ask(&["EVAL", "return 1", "0"]));
        assert_eq!(show(reply.expect("a reply")), "1");
    }
}

#[test]
fn replies_keep_their_order_around_an_unknown_script_of_another_worker() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "2"));
    let mut client = connect(&mesh, 0);
    for key in 0..8 {
        client
            .raw(&pipelined(&[&["FCALL", "nosuch", "1", &key.to_string()], &["INCR", &key.to_string()]]))
            .expect("sent");
        let replies = [client.reply(), client.reply()].map(|reply| show(reply.expect("a reply")));
        assert_eq!(replies, ["ERR Function not found", "1"]);
    }
}

#[test]
fn an_endless_script_is_rolled_back_and_causes_no_failover() {
    let mesh = settled(Plan::of(3, 2));
    let (holders, commander) = (mesh.holders(0, "k"), mesh.commander(&[0, 1, 2]));
    let other = mesh.others(holders[0])[0];
    let mut client = start_endless(&mesh, other);
    client.send(&["APPEND", "k", "after"]).expect("the node runs");
    let stopped = "ERR the script was stopped and rolled back: it exceeded the time limit of 5s";
    assert_eq!([client.reply(), client.reply()].map(|reply| show(reply.expect("a reply"))), [stopped, "5"]);
    assert_eq!((mesh.holders(0, "k"), mesh.commander(&[0, 1, 2])), (holders, commander));
    until("status no longer reports the write that waited", PATIENCE, || mesh.is_well(0));
}

#[test]
fn script_kill_stops_a_script_from_any_node_with_one_worker() {
    let mesh = settled(Plan::of(3, 2));
    let head = mesh.holders(0, "k")[0];
    for killer in 0..3 {
        let mut client = start_endless(&mesh, head);
        until("the script is killed", PATIENCE, || ask(&mesh, killer, &["SCRIPT", "KILL"]) == "OK");
        assert!(show(client.reply().expect("a reply")).starts_with("ERR Script killed by user with SCRIPT KILL"));
        assert_eq!(ask(&mesh, killer, &["GET", "k"]), "nil");
        assert!(ask(&mesh, killer, &["SCRIPT", "KILL"]).starts_with("NOTBUSY"));
    }
}

#[test]
fn a_long_script_in_a_transaction_is_applied_once_on_all_replicas() {
    let mesh = settled(Plan::of(3, 2));
    let head = mesh.holders(0, "k")[0];
    let (mut client, survivor) = (connect(&mesh, head), mesh.others(head)[0]);
    let slow = "local start = os.clock() while os.clock() < start + 0.2 do end return redis.call('incr', KEYS[1])";
    for words in [&["MULTI"][..], &["INCR", "k"], &["EVAL", slow, "1", "k"], &["INCR", "k"]] {
        client.ask(words).expect("a reply");
    }
    assert_eq!(show(client.ask(&["EXEC"]).expect("a reply")), "1 2 3");
    mesh.kill(head);
    until("the new head has the write", PATIENCE, || ask(&mesh, survivor, &["GET", "k"]) == "3");
}

#[test]
fn a_stopped_script_rolls_back_its_whole_transaction() {
    let mesh = settled(Plan::of(1, 1));
    let mut client = connect(&mesh, 0);
    for words in [&["MULTI"][..], &["INCR", "k"], &["EVAL", "local function f() f() end f()", "1", "k"]] {
        client.ask(words).expect("a reply");
    }
    let reply = show(client.ask(&["EXEC"]).expect("a reply"));
    assert!(reply.contains("EXECABORT") && reply.contains("stack overflow"), "{reply}");
    assert_eq!(ask(&mesh, 0, &["EXISTS", "k"]), "0");
}

#[test]
fn libraries_come_back_from_a_backup_and_from_both_export_forms() {
    let (mesh, folder) = (settled(Plan::of(1, 1)), tempfile::tempdir().expect("a folder"));
    let path = |name: &str| folder.path().join(name).to_str().expect("text").to_owned();
    let run = |words: &[&str]| keyval(&[words, &["--json", "--at", &mesh.nodes[0].client]].concat());
    assert_eq!(ask(&mesh, 0, &["FUNCTION", "LOAD", LIBRARY]), "lib");
    for (name, save, load) in [
        ("backup", &["ctl", "backup"][..], &["restore"][..]),
        ("json", &["ctl", "export"], &["ctl", "import"]),
        ("cbor", &["ctl", "export", "--cbor"], &["ctl", "import", "--cbor"]),
    ] {
        run(&[save, &[&path(name)]].concat());
        assert_eq!(ask(&mesh, 0, &["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace("incr", "decr")]), "lib");
        run(&[load, &[&path(name)]].concat());
        assert_eq!([ask(&mesh, 0, &["FCALL", "bump", "1", "n"]), ask(&mesh, 0, &["DEL", "n"])], ["1", "1"], "{name}");
    }
    let manifest = std::fs::read_to_string(path("backup/manifest.json")).expect("a manifest");
    assert!(manifest.contains(r#""format":3"#), "{manifest}");
}
