//! A tool whose target evicts or loses keys says how many, and fails unless the target is a cache.

use std::fs;
use std::io::Write;
use std::process::{Child, Command, Stdio};

use keyval_client::command;
use keyval_messages::client::Reply;
use rustix::process::Signal;
use serde_json::Value;

use super::mirror::{follow, mirror};
use crate::commands::collections;
use crate::copying::backup::{fill_with, keyval};
use crate::copying::migrate::sources;
use crate::copying::migrate::tool::Tool;
use crate::copying::rdb::data::run;
use crate::copying::rdb::server::{Program, Server};
use crate::copying::rdb::{TIMEOUT, connect, start_mesh};
use crate::mesh::{Mesh, binary, until};
use crate::values::Noise;

/// So many keys of this size are three times what [`start_cache`] holds.
const KEYS: u64 = 400;
const VALUE_BYTES: usize = 30_000;

fn start_cache() -> Mesh {
    let plan = collections::plan(1).with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__MEMORY__MAX", "4MiB");
    collections::start(plan.with("KEYVAL__MEMORY__POLICY", "allkeys-lru"), 1)
}

fn count_keys(address: &str) -> u64 {
    let Ok(Reply::Integer(keys)) = connect(address).call(&["DBSIZE"]) else { panic!("no count") };
    keys as u64
}

fn spawn(mesh: &Mesh, arguments: &[&str]) -> Child {
    let mut command = Command::new(binary());
    command.args(arguments).args(["--json", "--at", &mesh.nodes[0].client]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("keyval starts")
}

/// Waits for a restore or an import, and returns its result and its standard error.
#[track_caller]
fn finish(child: Child, code: i32) -> (Value, String) {
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    (serde_json::from_slice(&output.stdout).expect("JSON"), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn path(mesh: &Mesh, name: &str) -> String {
    mesh.folder().join(name).to_str().expect("UTF-8").to_owned()
}

#[test]
fn a_restore_and_an_import_of_any_format_fail_if_the_mesh_evicts() {
    let source = start_mesh(1, 1);
    let cache = start_cache();
    fill_with(&source, KEYS, Noise(VALUE_BYTES));
    let [backup, lines, cbor, rdb, aof] = ["backup", "a.jsonl", "a.cbor", "a.rdb", "a.aof"].map(|it| path(&source, it));
    for (verb, file) in [("backup", &backup), ("export", &lines), ("export", &cbor), ("export", &rdb)] {
        keyval(&["ctl", verb, file, "--at", &source.nodes[0].client]);
    }
    let set = |key: u64| command(&["SET", &key.to_string(), &Noise(VALUE_BYTES).to_string()]);
    fs::write(&aof, (0..KEYS).flat_map(set).collect::<Vec<u8>>()).expect("written");

    let imports = [&lines, &cbor, &rdb, &aof].map(|file| vec!["ctl", "import", file]);
    for tool in imports.into_iter().chain([vec!["restore", &backup]]) {
        for (flags, code) in [(&[][..], 1), (&["--cache"], 0)] {
            run(&mut connect(&cache.nodes[0].client), "FLUSHALL");
            let (result, stderr) = finish(spawn(&cache, &[&tool[..], flags].concat()), code);
            let evicted = result["evicted"].as_u64().expect("a count");
            assert!(evicted > KEYS / 2 && evicted <= KEYS - count_keys(&cache.nodes[0].client), "{tool:?}: {result}");
            assert!(stderr.contains(&format!("evicted {evicted} keys")), "{tool:?}: {stderr}");
        }
    }
}

#[test]
fn a_restore_of_everything_sets_the_limits_and_rules_before_it_writes_keys() {
    let source = start_mesh(1, 1);
    let client = &mut connect(&source.nodes[0].client);
    fill_with(&source, KEYS, Noise(VALUE_BYTES));
    let restore = |name: &str, code: i32| {
        let backup = path(&source, name);
        keyval(&["ctl", "backup", &backup, "--at", &source.nodes[0].client]);
        let target = start_cache();
        let (_, stderr) = finish(spawn(&target, &["restore", &backup, "--all"]), code);
        (count_keys(&target.nodes[0].client), stderr)
    };
    // The mesh's own limit stays, and must refuse the keys that a rule protects instead of evicting them.
    run(client, "MESH MEMORY SET DATABASE 0 POLICY noeviction");
    let (_, stderr) = restore("rule", 1);
    assert!(stderr.contains("OOM") && !stderr.contains("evicted"), "{stderr}");

    run(client, "MESH MEMORY SET DATABASE 0 POLICY default\nCONFIG SET maxmemory 200mb");
    assert_eq!(restore("limit", 0).0, KEYS);
}

#[test]
fn an_import_by_a_user_who_cannot_see_the_evictions_looks_for_its_keys() {
    let cache = start_cache();
    let at = &cache.nodes[0].client;
    let file = path(&cache, "keys.jsonl");
    let import = |keys: u64, rules: &str, code: i32| {
        run(&mut connect(at), &format!("FLUSHALL\nACL SETUSER loader reset on >secret ~* +@all {rules}"));
        fs::write(&file, (0..keys).map(|key| line(key, VALUE_BYTES)).collect::<String>()).expect("written");
        finish(spawn(&cache, &["ctl", "import", &file, "--user", "loader", "--password", "secret"]), code)
    };
    assert_eq!(import(3, "-info", 0).0["missing"], Value::Null);
    for rules in ["-info", "-info -mesh"] {
        let (result, _) = import(KEYS, rules, 1);
        let missing = result["missing"].as_u64().expect("a count");
        assert!(missing > KEYS / 2 && missing <= KEYS - count_keys(at), "{rules}: {result}");
    }
    assert!(import(3, "-info -exists", 1).1.contains("the keys cannot be checked"));
}

fn line(key: u64, bytes: usize) -> String {
    format!("{}\n", serde_json::json!({ "key": key.to_string(), "value": Noise(bytes).to_string() }))
}

/// Imports `KEYS` keys from a pipe, and calls `interrupt` before the input ends.
fn import_with_interruption(mesh: &mut Mesh, interrupt: impl FnOnce(&mut Mesh)) -> Value {
    let mut import = spawn(mesh, &["ctl", "import", "-"]);
    let input = import.stdin.as_mut().expect("a pipe");
    (0..KEYS).for_each(|key| input.write_all(line(key, VALUE_BYTES).as_bytes()).expect("written"));
    // A library is loaded once all keys before it are written.
    let library =
        serde_json::json!({ "library": "#!lua name=end\nredis.register_function('f', function() return 1 end)" });
    writeln!(input, "{library}").expect("written");
    until("the keys are written", TIMEOUT, || connect(&mesh.nodes[0].client).call(&["FCALL", "f", "0"]).is_ok());
    // The import has had its reply once it reads on, and these blank lines are more than the pipe and its buffer hold.
    input.write_all(format!("{:1023}\n", "").repeat(4_096).as_bytes()).expect("written");
    interrupt(mesh);
    finish(import, 1).0
}

#[test]
fn an_import_is_not_fooled_by_a_reset_of_the_statistics() {
    let mut cache = start_cache();
    // Without the limit, no eviction follows the reset.
    let reset = |mesh: &mut Mesh| run(&mut connect(&mesh.nodes[0].client), "CONFIG SET maxmemory 0\nCONFIG RESETSTAT");
    let result = import_with_interruption(&mut cache, reset);
    assert_eq!(result["missing"], KEYS - count_keys(&cache.nodes[0].client), "{result}");
}

#[test]
fn an_import_counts_the_keys_that_a_restarted_node_has_lost() {
    let plan = collections::plan(1).with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__ARCHIVE__MODE", "off");
    let mut mesh = collections::start(plan, 1);
    let result = import_with_interruption(&mut mesh, |mesh| {
        mesh.kill(0);
        mesh.restart(0);
        until("the node serves again", TIMEOUT, || mesh.ask(0, &["DBSIZE"]).is_ok_and(|it| it.text().is_some()));
    });
    assert_eq!(result["missing"], KEYS, "{result}");
}

#[test]
fn a_migration_finds_a_key_that_was_evicted_unseen_and_written_again() {
    let Some(path) = Program::Valkey.find() else { return };
    let cache = start_cache();
    let server = sources::start(&path, &[]);
    let at = &cache.nodes[0].client;
    run(&mut server.client(), "SET counter 5\nSET other 1");
    let tool = Tool::follow(&server.address, at, &[]);
    run(&mut connect(at), "DEL counter\nCONFIG RESETSTAT");
    run(&mut server.client(), "INCR counter");
    tool.signal(Signal::USR1);
    tool.fails_with("1 keys are missing or different");
    // The doubt alone is no failure.
    let tool = Tool::start(&server.address, at, &["--replace", "--cut-over"]).succeeds();
    assert!(tool.stderr().contains("checking the keys, because CONFIG RESETSTAT"), "{}", tool.stderr());
}

/// A mesh, and a Valkey that is too small for it. Only keys with an expiry are evicted, which spares the checkpoint.
fn start_mesh_and_small_server() -> Option<(Mesh, Server)> {
    let server = sources::start(&Program::Valkey.find()?, &["--maxmemory-policy", "volatile-random"]);
    let mesh = start_mesh(1, 1);
    let client = &mut connect(&mesh.nodes[0].client);
    (0..KEYS).for_each(|key| run(client, &format!("SET {key} {} EX 100000", Noise(VALUE_BYTES))));
    Some((mesh, server))
}

/// Makes the server evict about half of the keys, and returns how many.
fn evict_half(server: &Server) -> u64 {
    let client = &mut server.client();
    run(client, "CONFIG SET maxmemory 7mb");
    until("keys are evicted", TIMEOUT, || count_keys(&server.address) < KEYS * 3 / 4);
    run(client, "CONFIG SET maxmemory 0");
    // The checkpoint is a key too.
    KEYS + 1 - count_keys(&server.address)
}

#[test]
fn a_mirror_does_not_cut_over_to_a_server_that_has_evicted_keys() {
    let Some((mesh, server)) = start_mesh_and_small_server() else { return };
    let at = &mesh.nodes[0].client;
    let to = &server.address;
    let tool = follow(at, to, &[]);
    let evicted = evict_half(&server);
    tool.signal(Signal::USR1);
    tool.fails_with(&format!("evicted {evicted} keys"));

    // A later process has seen no eviction.
    mirror(at, to, &["--cut-over"]).fails_with(&format!("{evicted} keys are missing"));
    let tool = mirror(at, to, &["--cut-over", "--cache"]).succeeds();
    assert_eq!(tool.last()["missing"], evicted);
}

#[test]
fn a_mirror_stops_instead_of_starting_over_without_end_if_its_checkpoint_is_evicted() {
    let Some((mesh, server)) = start_mesh_and_small_server() else { return };
    let tool = follow(&mesh.nodes[0].client, &server.address, &["--cache"]);
    run(&mut server.client(), "CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru");
    until("all keys are evicted", TIMEOUT, || count_keys(&server.address) == 0);
    tool.fails_with(&format!("evicted {} keys, and the mirror's checkpoint is gone", KEYS + 1));
}

#[test]
fn a_promoted_target_that_has_evicted_keys_is_not_called_complete() {
    let Some((mesh, server)) = start_mesh_and_small_server() else { return };
    let at = &mesh.nodes[0].client;
    drop(follow(at, &server.address, &[]));
    let evicted = evict_half(&server);
    let tool = mirror(at, &server.address, &["--promote"]).fails_with(&format!("evicted {evicted} keys"));
    assert_eq!(tool.last()["complete"], false);
}
