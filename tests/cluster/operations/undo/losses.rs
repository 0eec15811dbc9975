//! A restore of flushed keys destroys none unasked, and fails if it lacks any.

use std::fs;

use super::{ask, restore, start_packed};
use crate::copying::rdb::connect;
use crate::copying::rdb::data::{repeat, run};
use crate::mesh::{Mesh, Plan, until};
use crate::observing::events::history;
use crate::operations::{PATIENCE, small, start, tool, wall_ms};
use crate::placement::shards::until_settled;
use crate::values::Noise;

fn until_event(mesh: &Mesh, text: &str) {
    let has_text = |event: &serde_json::Value| event["text"].as_str().is_some_and(|it| it.contains(text));
    until(text, PATIENCE, || history(mesh, 0).iter().any(has_text));
}

/// A time after all that has happened, in the form of `--since`.
pub fn next_millisecond() -> u64 {
    let now_ms = wall_ms();
    until("the clock moves on", PATIENCE, || wall_ms() > now_ms);
    now_ms + 1
}

#[test]
fn a_restore_on_a_full_node_displaces_no_flushed_key_that_it_has_not_saved() {
    let mesh = start(small(1).with("KEYVAL__MEMORY__MAX", "16MiB"));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    for number in 0..120 {
        run(client, &format!("MSET user:{number} {0} order:{number} {0}", Noise(50_000)));
    }
    run(client, "FLUSHALL");
    restore(&mesh, "--flushed --match user:*").failed_with("some of the 120 other flushed keys");
    assert_eq!(tool(at, &["ctl", "flushed"]).unwrap()["flushed"][0]["kept"], 240);
    restore(&mesh, "--flushed --match user:1").succeeded();

    let saved = mesh.folder().join("saved");
    restore(&mesh, &format!("--flushed --match user:* --save {}", saved.display())).succeeded();
    restore(&mesh, &format!("{}/1 --keep-existing", saved.display())).succeeded();
    assert_eq!(ask(client, "DBSIZE"), "240");

    // A restore of everything needs the copy only for the keys that it must leave.
    let copies = || -> Vec<_> {
        let paths = fs::read_dir(mesh.folder()).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.to_string_lossy().contains("keyval-flushed-")).collect()
    };
    tool(at, &["ctl", "flushed", "--erase"]).unwrap();
    let since_ms = next_millisecond();
    run(client, "FLUSHALL");
    restore(&mesh, &format!("--flushed --since {since_ms}")).succeeded();
    assert_eq!(copies().len(), 0);
    tool(at, &["ctl", "flushed", "--erase"]).unwrap();
    let since_ms = next_millisecond();
    run(client, "FLUSHALL\nSET user:1 new");
    restore(&mesh, &format!("--flushed --since {since_ms}")).failed_with("stay saved");
    restore(&mesh, &format!("{}/1 --rename-prefix old:", copies()[0].display())).succeeded();
    assert_eq!([ask(client, "DBSIZE"), ask(client, "STRLEN old:user:1")], ["241", "50000"]);
}

#[test]
fn a_change_of_the_dictionary_right_after_a_flush_displaces_no_flushed_key() {
    let mesh = start(small(1).with("KEYVAL__MEMORY__MAX", "16MiB"));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    for round in 0..3 {
        for number in 0..240 {
            run(client, &format!("SET user:{number} {}", Noise(50_000)));
        }
        // `INFO` brings the count of memory up to date, and a new script changes the dictionary.
        run(client, &format!("INFO memory\nFLUSHALL\nSCRIPT LOAD return({round})"));
        assert_eq!(tool(at, &["ctl", "flushed"]).unwrap()["flushed"][0]["kept"], 240);
        tool(at, &["ctl", "flushed", "--erase"]).unwrap();
    }
}

#[test]
fn an_earlier_flush_that_has_expired_is_reported() {
    let mesh = start(small(1).with("KEYVAL__RECOVERY__KEEP_FLUSHED", "200ms"));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    run(client, "SET {a}early 1\nFLUSHALL");
    until("it has expired", PATIENCE, || tool(at, &["ctl", "flushed"]).unwrap()["flushed"] == serde_json::json!([]));
    tool(at, &["ctl", "config", "set", "recovery.keep_flushed", "10m"]).unwrap();
    let since_ms = next_millisecond();
    run(client, "SET {a}late 1\nFLUSHALL");
    restore(&mesh, "--flushed").failed_with("1 flushed keys have expired");
    assert_eq!(restore(&mesh, &format!("--flushed --since {since_ms}")).succeeded().json["keys"], 1);
}

#[test]
fn an_earlier_flush_from_before_a_restart_is_reported() {
    let mut mesh = start(small(1));
    let at = mesh.nodes[0].client.clone();
    run(&mut connect(&at), "SET {a}early 1\nFLUSHDB");
    until_event(&mesh, "sent FLUSHDB for database 0");
    mesh.kill(0);
    mesh.restart(0);
    until("the node serves again", PATIENCE, || mesh.ask(0, &["DBSIZE"]).is_ok_and(|it| it.text().is_some()));
    let since_ms = next_millisecond();
    run(&mut connect(&at), "SET {a}late 1\nFLUSHALL");
    restore(&mesh, "--flushed").failed_with("no node that was asked can tell what was flushed");
    restore(&mesh, &format!("--flushed --since {since_ms}")).succeeded();
}

#[test]
fn flushes_before_and_after_a_move_of_their_ranges_are_both_undone() {
    let plan = Plan::of(1, 1).hasty().with("KEYVAL__MESH__RANGES", "64").with_spread("always");
    let mut mesh = start(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    let client = &mut connect(&mesh.nodes[0].client);
    // Most ranges are empty.
    run(client, &format!("MSET {}\nFLUSHALL", repeat("early# 1", 30)));
    mesh.add(0);
    mesh.until_settled(0, PATIENCE);
    until_settled(&mesh);
    restore(&mesh, "--flushed --match early1").succeeded();
    run(client, &format!("MSET {}\nFLUSHALL", repeat("late# 1", 500)));
    restore(&mesh, "--flushed").succeeded();
    assert_eq!(ask(client, "DBSIZE"), "530");
}

#[test]
fn a_flush_in_a_script_or_a_transaction_makes_an_event() {
    let mesh = start_packed();
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, "SET a 1\nEVAL return(redis.call('flushall')) 0");
    until_event(&mesh, "a script called FLUSHALL");
    run(client, "SELECT 3\nSET a 1\nMULTI\nFLUSHDB\nEXEC");
    until_event(&mesh, "queued FLUSHDB for database 3");
    run(client, "ACL SETUSER job on >secret ~* +@all -keys\nAUTH job secret\nEVAL return(redis.call('flushdb')) 1 a");
    until_event(&mesh, "a script, as user job, called FLUSHDB for database 3");
}
