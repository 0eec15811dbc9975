//! Undoing a mistake: `keyval restore --flushed`, and the restore of a part of a backup.

mod choosing;
mod conflicts;
mod losses;
mod model;
mod repeating;

use std::fs;
use std::process::Command;

use keyval_client::command;
use keyval_messages::client::Reply;
use serde_json::Value;

use super::{PATIENCE, small, start, tool};
use crate::copying::rdb::connect;
use crate::copying::rdb::contents::{assert_same, contents};
use crate::copying::rdb::data::{repeat, run};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::observing::events::history;
use crate::placement::shards::{until_packed, until_settled};
use crate::values::Noise;

const ONE_OF_EACH_TYPE: [&str; 8] = [
    "SET # v#",
    "HSET # a 1 b #",
    "RPUSH # x #",
    "SADD # x #",
    "ZADD # 1.5 #",
    "XADD # 1-1 f #",
    "JSON.SET # $ [1,{}]",
    "BF.INSERT # CAPACITY 4 ITEMS #",
];

/// What a run of `keyval restore` has printed.
#[derive(Debug)]
struct Run {
    has_succeeded: bool,
    json: Value,
    stderr: String,
}

/// Runs `keyval restore` with these arguments, which are separated by spaces.
fn restore(mesh: &Mesh, arguments: &str) -> Run {
    let mut command = Command::new(binary());
    command.arg("restore").args(arguments.split_whitespace()).args(["--json", "--at", &mesh.nodes[0].client]);
    let output = command.env("TMPDIR", mesh.folder()).output().expect("it starts");
    let json = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{arguments}: {output:?}"));
    Run { has_succeeded: output.status.success(), json, stderr: String::from_utf8_lossy(&output.stderr).into_owned() }
}

impl Run {
    #[track_caller]
    fn succeeded(self) -> Self {
        assert!(self.has_succeeded, "{self:?}");
        self
    }

    #[track_caller]
    fn failed_with(self, text: &str) -> Self {
        assert!(!self.has_succeeded && self.stderr.contains(text), "{self:?}");
        self
    }
}

fn start_packed() -> Mesh {
    let mesh = Mesh::of(small(3).with_spread("auto"));
    until_packed(&mesh);
    mesh
}

/// The strings and numbers in the reply to a command, separated by spaces.
fn ask(client: &mut keyval_client::Client, line: &str) -> String {
    fn flatten(reply: Reply) -> String {
        match reply {
            Reply::Array(items) => items.into_iter().map(flatten).collect::<Vec<_>>().join(" "),
            Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Reply::Simple(text) => text.into_owned(),
            Reply::Integer(number) => number.to_string(),
            other => format!("{other:?}"),
        }
    }
    flatten(client.call(&line.split(' ').collect::<Vec<_>>()).unwrap_or_else(|error| panic!("{line}: {error}")))
}

fn fill(at: &str, keys: usize) {
    let mut client = connect(at);
    for first in (0..keys).step_by(1_000) {
        let line = |number: usize| ONE_OF_EACH_TYPE[number % 8].replace('#', &format!("key:{number}"));
        let commands = (first..first + 1_000).flat_map(|number| command(&line(number).split(' ').collect::<Vec<_>>()));
        client.send(&commands.collect::<Vec<u8>>()).expect("it is sent");
        (0..1_000).for_each(|_| assert!(!matches!(client.receive().expect("a reply"), Reply::Error(_))));
    }
}

fn flushed_bytes(mesh: &Mesh) -> u64 {
    let metrics = mesh.metrics(0);
    metrics.lines().find_map(|line| line.strip_prefix("keyval_flushed_bytes ")?.parse().ok()).expect("the metric")
}

fn undo_flush_after_a_death(keys: usize, spread: &str) {
    let mesh = Mesh::of(small(3).with_spread(spread));
    if spread == "always" {
        mesh.until_settled(0, PATIENCE);
    }
    until("the first key has two replicas", PATIENCE, || {
        mesh.holder_states(0, "key:0").iter().filter(|it| it.1 == "serving").count() == 2
    });
    let victim = mesh.holders(0, "key:0")[0];
    let survivor = mesh.others(victim)[0];
    let at = &mesh.nodes[survivor].client;
    fill(at, keys);
    let client = &mut connect(at);
    run(client, &format!("CLIENT SETNAME cleanup\nSELECT 3\nRPUSH long {}\nSET brief 1 EX 9000", repeat("e#", 20_000)));
    // The new database may still be moving, and only a replica from before the flush can tell that a range was empty.
    if spread == "always" {
        until_settled(&mesh)
    } else {
        until_packed(&mesh)
    }
    let backup = |name: &str| tool(at, &["ctl", "backup", mesh.folder().join(name).to_str().expect("text")]).unwrap();
    let before = backup("before");
    run(client, "FLUSHALL\nSET brief newer");
    let names_it = |event: &Value| {
        event["text"].as_str().is_some_and(|text| text.contains("named cleanup, as user default, sent FLUSHALL"))
    };
    until("another node has the event", PATIENCE, || history(&mesh, victim).iter().any(names_it));
    mesh.kill(victim);

    let restored = tool(at, &["restore", "--flushed", "--keep-existing"]).unwrap();
    assert_eq!((&restored["digest"], &restored["existing"]), (&before["digest"], &1.into()), "{restored}");
    assert_eq!(client.call(&["GET", "brief"]).unwrap(), Reply::bulk("newer"));
    tool(at, &["restore", "--flushed", "--over", "--database", "3", "--match", "bri*"]).unwrap();
    let after = backup("after");
    assert_eq!((&after["keys"], &after["digest"]), (&(keys + 2).into(), &before["digest"]));
}

#[test]
fn a_flush_is_undone_after_the_death_of_a_node() {
    undo_flush_after_a_death(4_000, "always");
    undo_flush_after_a_death(1_000, "never");
}

#[test]
#[ignore = "alone: make test-long"]
fn the_flush_of_a_million_keys_is_undone_after_the_death_of_a_node() {
    undo_flush_after_a_death(1_000_000, "always");
}

#[test]
fn a_range_that_was_empty_is_no_loss_but_one_whose_flush_is_forgotten_is() {
    let plan = Plan::of(2, 1).with("KEYVAL__MESH__RANGES", "64").with_spread("always");
    let mut mesh = start(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    let key_on = |node| (0..).map(|it| format!("key:{it}")).find(|key| mesh.holders(0, key) == [node]).expect("a key");
    let lines = format!("SET {} 1\nSET {} 1\nFLUSHALL", key_on(0), key_on(1));
    let at = mesh.nodes[0].client.clone();
    run(&mut connect(&at), &lines);
    assert_eq!(tool(&at, &["restore", "--flushed"]).unwrap()["keys"], 2);

    mesh.kill(1);
    mesh.restart(1);
    until("all ranges are served again", PATIENCE, || {
        matches!(mesh.ask(1, &["DBSIZE"]), Ok(crate::client::Reply::Integer(_)))
    });
    let refusal = tool(&at, &["restore", "--flushed"]).unwrap_err();
    assert!(refusal.contains("no node that was asked can tell what was flushed"), "{refusal}");
}

#[test]
fn an_erased_flush_is_reported_for_each_wanted_database() {
    let mesh = start(Plan::of(2, 1).with("KEYVAL__MESH__RANGES", "64").with_spread("always"));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    run(client, "SELECT 1\nSET pinned 1\nSELECT 0");
    until_settled(&mesh);
    let keys = (0..).map(|it| format!("key:{it}"));
    let key_on = |node| keys.clone().find(|key| mesh.holders(0, key) == [node]).expect("a key");
    run(client, &format!("SET {} 1\nSET {} 1\nFLUSHALL", key_on(0), key_on(1)));
    let listed = tool(at, &["ctl", "flushed"]).unwrap();
    let keeper = listed["flushed"].as_array().unwrap().iter().find(|it| it["database"] == 1).expect("its flush");
    let keeper = usize::from(keeper["node"] == "node-2");
    assert_eq!(tool(at, &["restore", "--flushed", "--database", "1"]).unwrap()["keys"], 1);

    mesh.ask(keeper, &["MESH", "FLUSHED", "ERASE"]).unwrap();
    let refusal = tool(at, &["restore", "--flushed"]).unwrap_err();
    assert!(refusal.contains("2 flushed keys have expired or were erased"), "{refusal}");
    let refusal = tool(at, &["restore", "--flushed", "--database", "0"]).unwrap_err();
    assert!(refusal.contains("1 flushed keys have expired or were erased"), "{refusal}");
}

#[test]
fn a_database_that_was_created_after_the_flush_is_no_loss() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    run(&mut connect(at), "SET earlier 1\nFLUSHALL\nSELECT 5\nSET later 1");
    assert_eq!(tool(at, &["restore", "--flushed"]).unwrap()["keys"], 1);
}

#[test]
fn flushed_keys_count_toward_no_limit_yield_their_memory_and_can_be_erased() {
    let mesh = start(small(1).with("KEYVAL__MEMORY__MAX", "32MiB"));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let mut write = |prefix: &str, count: usize| {
        (0..count).for_each(|number| run(client, &format!("SET {prefix}{number} {}", Noise(100_000))));
    };
    write("old", 200);
    run(&mut connect(at), "FLUSHALL");
    until("the keys are kept", PATIENCE, || flushed_bytes(&mesh) > 19_000_000);
    until("they do not count", PATIENCE, || mesh.info(0, "memory", "used_memory_dataset") < 1_000_000);
    write("new", 200);
    until("some are given up", PATIENCE, || flushed_bytes(&mesh) < 17_000_000);
    let refusal = tool(at, &["restore", "--flushed", "--match", "old1", "--displace"]).unwrap_err();
    assert!(refusal.contains("flushed keys were given up"), "{refusal}");

    tool(at, &["ctl", "flushed", "--erase"]).unwrap();
    assert_eq!(flushed_bytes(&mesh), 0);
    tool(at, &["ctl", "config", "set", "recovery.keep_flushed", "0s"]).unwrap();
    run(&mut connect(at), "FLUSHALL");
    until("nothing is kept", PATIENCE, || tool(at, &["ctl", "flushed"]).unwrap()["flushed"] == serde_json::json!([]));
    assert!(tool(at, &["restore", "--flushed"]).unwrap_err().contains("no node remembers"));
}

#[test]
fn a_part_of_a_backup_is_restored_into_a_running_mesh() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let folder = mesh.folder().join("backup");
    let folder = folder.to_str().expect("text");
    run(
        &mut connect(at),
        "MSET cart:1 old cart:2 old user:1 old\nSADD cart:3 old\nSADD cart:4 old\nSELECT 2\nSET cart:5 old",
    );
    tool(at, &["ctl", "backup", folder]).unwrap();
    let original = contents(at, &[0, 2]);
    run(&mut connect(at), "FLUSHALL\nSET cart:1 new\nSADD cart:3 new");
    let part = ["restore", folder, "--match", "cart:*", "--database", "0"];
    assert!(tool(at, &part).unwrap_err().contains("--keep-existing"));

    let restored = tool(at, &[&part[..], &["--keep-existing"]].concat()).unwrap();
    assert_eq!((&restored["keys"], &restored["existing"]), (&4.into(), &2.into()));
    let client = &mut connect(at);
    assert_eq!(client.call(&["DBSIZE"]).unwrap(), Reply::Integer(4));
    assert_eq!(client.call(&["GET", "cart:1"]).unwrap(), Reply::bulk("new"));
    assert_eq!(client.call(&["SISMEMBER", "cart:3", "old"]).unwrap(), Reply::Integer(0));
    tool(at, &["restore", folder, "--over", "--match", "user:*", "--match", "cart:[135]"]).unwrap();
    assert_same(&contents(at, &[0, 2]), &original, "the mesh");
}

#[test]
fn an_import_names_a_format_that_it_does_not_read() {
    let mesh = start(small(1));
    let mut tar = vec![0; 1024];
    tar[257..265].copy_from_slice(b"ustar\x0000");
    let path = mesh.folder().join("dump");
    for (bytes, name) in [(&b"\xfd7zXZ\0\0"[..], "xz file"), (&tar[..], "tar archive")] {
        fs::write(&path, bytes).unwrap();
        let refusal = tool(&mesh.nodes[0].client, &["ctl", "import", path.to_str().expect("text")]).unwrap_err();
        assert!(refusal.contains(name), "{refusal}");
    }
}
