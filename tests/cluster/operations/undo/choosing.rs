//! Which flushes a restore undoes, and how it shows that beforehand.

use serde_json::Value;

use super::{ask, restore, start_packed};
use crate::copying::rdb::connect;
use crate::copying::rdb::contents::{assert_same, contents};
use crate::copying::rdb::data::{repeat, run};
use crate::operations::{small, start, tool};
use crate::placement::shards::until_packed;

/// The number, database and count of each flush.
fn rows(json: &Value) -> Vec<[u64; 3]> {
    let row = |flush: &Value| ["number", "database", "deleted"].map(|field| flush[field].as_u64().expect(field));
    json["flushes"].as_array().expect("the flushes").iter().map(row).collect()
}

#[test]
fn each_flush_is_listed_and_the_newest_can_be_undone_alone() {
    let mesh = start_packed();
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    run(client, "SELECT 3\nSET page 1");
    until_packed(&mesh);
    run(client, &format!("FLUSHDB\nSELECT 0\nMSET {}\nFLUSHALL", repeat("test# 1", 40)));
    run(client, &format!("MSET {}\nSELECT 2\nSET cart 1\nFLUSHALL\nSELECT 0", repeat("order# 1", 9)));
    let expected = [[1, 0, 9], [1, 2, 1], [2, 0, 40], [3, 3, 1]];
    assert_eq!(rows(&tool(at, &["ctl", "flushed"]).unwrap()), expected);
    let all = restore(&mesh, "--flushed --dry-run").succeeded();
    assert!(all.stderr.contains("this undoes 3 flushes") && rows(&all.json) == expected, "{all:?}");

    let newest = restore(&mesh, "--flushed --newest").succeeded();
    assert_eq!([&newest.json["restored"], &newest.json["not_selected"]], [10, 41]);
    assert!(newest.stderr.contains("a larger flush is not undone"), "{newest:?}");
    assert_eq!([ask(client, "DBSIZE"), ask(client, "KEYS test*")], ["9", ""]);
    assert_eq!(restore(&mesh, "--flushed --newest --database 3").succeeded().json["restored"], 1);
}

#[test]
fn a_swap_of_databases_is_no_flush() {
    let mesh = start_packed();
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let long = repeat("element#", 300);
    run(client, &format!("SET order 1\nFLUSHALL\nSELECT 1\nSET blue 1\nRPUSH both {long}\nSELECT 2\nSADD both {long}"));
    let expected = contents(at, &[1, 2]);
    run(client, "SWAPDB 1 2\nSWAPDB 2 3\nSWAPDB 1 2\nSWAPDB 1 3");
    assert_eq!(restore(&mesh, "--flushed").succeeded().json["keys"], 1);
    assert_same(&contents(at, &[1, 2]), &expected, "the databases");
}

#[test]
fn a_dry_run_changes_nothing_and_reports_what_the_restore_then_does() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let old = "MSET gone 1 same 1 other 1\nHSET counters a 1\nSADD tags a\nRPUSH jobs a\nXADD log 5-1 f v\nZADD z 1 a";
    run(
        client,
        &format!("{old}\nFT.CREATE names SCHEMA name TAG\nACL SETUSER shop on nopass\nSELECT 2\nSET two 2\nSELECT 0"),
    );
    let backup = mesh.folder().join("backup").display().to_string();
    tool(at, &["ctl", "backup", &backup]).unwrap();
    let new = "MSET same 1 other 2\nHSET counters a 2\nSADD tags b\nRPUSH jobs b\nXADD log 1-1 f v\nZADD z 1 b";
    let from_backup =
        ["--over --all", "--merge", "--merge --rename-prefix old: --database 0", "--keep-existing --match *e"];
    let from_backup = from_backup.map(|flags| format!("{backup} {flags}"));
    for arguments in ["--flushed --merge".to_owned()].into_iter().chain(from_backup) {
        run(client, &format!("ACL DELUSER shop\nFLUSHALL\n{new}"));
        let before = contents(at, &[0, 2]);
        let mut dry = restore(&mesh, &format!("{arguments} --dry-run"));
        assert_same(&contents(at, &[0, 2]), &before, &arguments);
        assert_eq!([ask(client, "FT._LIST"), ask(client, "ACL USERS")], ["", "default"]);
        let real = restore(&mesh, &arguments);
        assert_eq!(dry.json.as_object_mut().expect("a summary").remove("dry_run"), Some(true.into()));
        assert_eq!((dry.has_succeeded, &dry.json), (real.has_succeeded, &real.json), "{arguments}");
        assert_eq!(real.json["source_keys"], 9, "{arguments}");
    }
}

#[test]
fn undoing_the_newest_flush_warns_of_a_smaller_one_in_another_database() {
    let mesh = start(small(1));
    run(&mut connect(&mesh.nodes[0].client), "SET a 1\nSELECT 1\nMSET b 1 c 1\nSELECT 0\nFLUSHDB\nSELECT 1\nFLUSHDB");
    let newest = restore(&mesh, "--flushed --newest").succeeded();
    assert!(newest.stderr.contains("another flush is not undone: 1 keys of database 0"), "{newest:?}");
}
