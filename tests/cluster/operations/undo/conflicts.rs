//! A restore beside a running application, which has written some of the keys again.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use keyval_client::{Client, command};
use keyval_messages::client::Reply;
use serde_json::{Value, json};

use super::{ask, fill, restore, start_packed};
use crate::copying::rdb::connect;
use crate::copying::rdb::data::{repeat, run};
use crate::mesh::until;
use crate::operations::{PATIENCE, small, start, tool};

#[test]
fn keys_that_exist_again_are_named_and_can_be_merged_or_renamed() {
    let mesh = start_packed();
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, "MESH GROUP ADD mail PREFIX mail:");
    let before = "SET invoice 7000\nSADD tags a b\nHSET user name old city Bonn\nHSETEX user EX 9000 FIELDS 1 code 7\n\
                  ZADD ranks 1 a 2 b\nSADD retyped a\nRPUSH mail:queue a b\nRPUSH done x y\nRPUSH busy x y";
    run(client, &format!("RPUSH jobs {}\n{before}\nSET \u{1b}[2J old\nFLUSHALL", repeat("job#", 5_000)));
    let after = "RPUSH jobs new\nEXPIRE jobs 9000\nINCR invoice\nSADD tags c\nHSET user name new\nZADD ranks 9 a\n\
                 SET retyped 1\nRPUSH mail:queue c\nSET \u{1b}[2J new";
    run(client, after);

    let file = mesh.folder().join("conflicts");
    let first =
        restore(&mesh, &format!("--flushed --conflicts {}", file.display())).failed_with("`jobs` in database 0");
    assert!(first.stderr.contains("`\\x1b[2J`") && !first.stderr.contains('\u{1b}'), "{first:?}");
    let jobs = json!({ "database": 0, "key": "jobs", "outcome": "left" });
    assert!(first.json["left"] == 8 && first.json["left_keys"].as_array().unwrap().contains(&jobs), "{first:?}");
    let lines: Vec<Value> = fs::read_to_string(&file).unwrap().lines().map(|it| it.parse().unwrap()).collect();
    assert!(lines.len() == 8 && lines.contains(&jobs), "{lines:?}");

    // The application works on the lists that the first run has restored.
    run(client, "LPOP done 2\nLPOP busy\nRPUSH busy z");
    let merged = restore(&mesh, "--flushed --merge").failed_with("`invoice` in database 0: a value of type string");
    assert_eq!([&merged.json["merged"], &merged.json["left"], &merged.json["restored_earlier"]], [3, 5, 2]);
    for renamed in [5, 0] {
        assert_eq!(restore(&mesh, "--flushed --merge --rename-prefix old:").succeeded().json["renamed"], renamed);
        assert_eq!(ask(client, "LRANGE jobs 0 -1"), repeat("job#", 5_000) + "new");
        assert_ne!(ask(client, "TTL jobs"), "-1");
        assert_eq!(ask(client, "LRANGE mail:queue 0 -1"), "a b c");
        assert_eq!(ask(client, "TTL mail:queue"), "-1");
        assert_eq!([ask(client, "LLEN done"), ask(client, "LRANGE busy 0 -1")], ["0", "y z"]);
        assert_eq!(ask(client, "MGET invoice old:invoice"), "1 7000");
        assert_eq!(ask(client, "SORT tags ALPHA"), "a b c");
        assert_eq!(
            [ask(client, "HGETALL user"), ask(client, "HMGET old:user name city code")],
            ["name new", "old Bonn 7"]
        );
        assert_ne!(ask(client, "HTTL old:user FIELDS 1 code"), "-1");
        assert_eq!([ask(client, "ZRANGE ranks 0 -1 WITHSCORES"), ask(client, "ZRANGE old:ranks 0 -1")], ["a 9", "a b"]);
        assert_eq!(ask(client, "SMEMBERS old:retyped"), "a");
        assert_eq!(ask(client, "DBSIZE"), "14");
    }
}

#[test]
fn a_merge_is_whole_or_leaves_the_key_as_it_is() {
    let mesh = start(small(1));
    let client = &mut connect(&mesh.nodes[0].client);
    run(
        client,
        "HSET balances acct1 7000 acct2 5\nZADD scores 7000 ann 0.1 bob\nHSET same a 1 b 2\nZADD ranks 0.1 a inf b",
    );
    run(client, "FLUSHALL\nHINCRBY balances acct1 1\nZINCRBY scores 1 ann\nHSET same a 1\nZADD ranks 0.1 a");
    let first = restore(&mesh, "--flushed --merge").failed_with("`balances` in database 0: some of the old fields");
    assert_eq!([&first.json["merged"], &first.json["left"]], [2, 2]);
    assert_eq!(ask(client, "HGETALL balances"), "acct1 1");
    assert_eq!([ask(client, "HMGET same a b"), ask(client, "ZRANGE ranks 0 -1")], ["1 2", "a b"]);

    let second = restore(&mesh, "--flushed --merge --rename-prefix old:").succeeded();
    assert!(second.json["renamed_keys"].to_string().contains("old:balances"), "{second:?}");
    assert_eq!([ask(client, "HGET old:balances acct1"), ask(client, "ZSCORE old:scores ann")], ["7000", "7000"]);
    assert_eq!([ask(client, "HGETALL balances"), ask(client, "ZRANGE scores 0 -1")], ["acct1 1", "ann"]);
}

#[test]
fn a_second_run_finds_no_conflict_in_a_value_of_any_type() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    fill(at, 1_000);
    let client = &mut connect(at);
    let lines = "XADD s 1-1 f v\nXGROUP CREATE s g 0\nXREADGROUP GROUP g c STREAMS s >\nSETBIT bits 99999 1\nPFADD h a";
    run(client, &format!("{lines}\nBF.RESERVE seen 0.001 100000\nBF.MADD seen {}", repeat("item#", 200)));
    let backup = mesh.folder().join("backup");
    tool(at, &["ctl", "backup", backup.to_str().expect("text")]).unwrap();
    run(client, "FLUSHALL");
    assert_eq!(restore(&mesh, "--flushed").succeeded().json["existing"], 0);
    assert_eq!(restore(&mesh, "--flushed").succeeded().json["existing"], 1_004);
    let from_backup = restore(&mesh, &format!("{} --merge", backup.display())).succeeded();
    assert_eq!(from_backup.json["identical"], 1_004);
}

#[test]
fn a_backup_is_merged_without_repeating_elements_and_a_pattern_must_match() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    run(client, "RPUSH lost a b\nRPUSH live a b\nXADD numbered 1-1 f old\nXADD events 1-1 f old");
    let backup = mesh.folder().join("backup");
    let backup = backup.to_str().expect("text");
    tool(at, &["ctl", "backup", backup]).unwrap();
    run(client, "DEL lost numbered events\nRPUSH lost c\nLPOP live\nXADD numbered 1-1 f new\nXADD events 2-1 f new");
    for _ in 0..2 {
        let merged =
            restore(&mesh, &format!("{backup} --merge")).failed_with("`live` in database 0: the list has some");
        assert!(merged.json["left"] == 2 && merged.stderr.contains("not newer than the old ones"), "{merged:?}");
        assert_eq!([ask(client, "LRANGE lost 0 -1"), ask(client, "LRANGE live 0 -1")], ["a b c", "b"]);
        assert_eq!(ask(client, "XRANGE events - +"), "1-1 f old 2-1 f new");
        assert_eq!(ask(client, "DBSIZE"), "4");
    }
    restore(&mesh, &format!("{backup} --over --match live --match order:*")).failed_with("matches `order:*`");
    run(client, "FLUSHALL");
    restore(&mesh, "--flushed --match order:*").failed_with("matches `order:*`");
}

#[test]
fn a_merged_stream_has_the_groups_and_pending_entries_of_both() {
    let mesh = start_packed();
    let client = &mut connect(&mesh.nodes[0].client);
    let old = "XADD s 1-1 n 1\nXADD s 2-1 n 2\nXGROUP CREATE s behind 0\nXGROUP CREATE s current 0\nXGROUP CREATE s idle 0\n\
               XREADGROUP GROUP behind ann COUNT 1 STREAMS s >\nXREADGROUP GROUP current ann STREAMS s >";
    let new = "XGROUP CREATE s behind $ MKSTREAM\nXGROUP CREATE s current $\nXADD s 10-1 n 3\nXGROUP CREATE s late $\n\
               XREADGROUP GROUP behind bob STREAMS s >\nXREADGROUP GROUP current bob STREAMS s >\n\
               XADD s 11-1 n 4\nXADD s 12-1 n 5\nXDEL s 12-1";
    run(client, &format!("{old}\nFLUSHALL\n{new}"));
    let merged = restore(&mesh, "--flushed --merge").succeeded();
    assert!(merged.stderr.contains("will get the newer ones again"), "{merged:?}");
    assert_eq!(ask(client, "XRANGE s - +"), "1-1 n 1 2-1 n 2 10-1 n 3 11-1 n 4");
    assert_eq!(ask(client, "XPENDING s current"), "3 1-1 10-1 ann 2 bob 1");
    assert!(ask(client, "XINFO STREAM s").contains("last-generated-id 12-1"));
    assert_eq!(ask(client, "TTL s"), "-1");
    let mut next = |group: &str| ask(client, &format!("XREADGROUP GROUP {group} eve COUNT 1 STREAMS s >"));
    assert_eq!(
        ["behind", "current", "idle", "late"].map(&mut next),
        ["s 2-1 n 2", "s 11-1 n 4", "s 1-1 n 1", "s 11-1 n 4"]
    );
}

#[test]
fn a_large_hash_is_merged_in_groups_of_fields() {
    let mesh = start(small(1));
    let client = &mut connect(&mesh.nodes[0].client);
    let old = format!("HSET h {}\nHEXPIRE h 9000 FIELDS 1 f9", repeat("f# old", 3_000));
    run(client, &format!("{old}\nFLUSHALL\nHSET h f7 old g new"));
    assert_eq!(restore(&mesh, "--flushed --merge --match h").succeeded().json["merged"], 1);
    assert_eq!(ask(client, "HLEN h"), "3001");
    assert_eq!(ask(client, "HMGET h f6 f7 g f9 f2000"), "old old new old old");
    assert_ne!(ask(client, "HTTL h FIELDS 1 f9"), "-1");
    let statistics = ask(client, "INFO commandstats");
    let calls = statistics.lines().find_map(|line| line.strip_prefix("cmdstat_hsetnx:calls=")?.split(',').next());
    assert_eq!(calls, Some("100"), "only the group with the present field is sent field by field");
}

/// Sends a command for each number, in which that replaces `#`.
fn send_each(client: &mut Client, line: &str, numbers: std::ops::Range<usize>) {
    for numbers in numbers.collect::<Vec<_>>().chunks(1_000) {
        let encode = |number: &usize| command(&line.replace('#', &number.to_string()).split(' ').collect::<Vec<_>>());
        client.send(&numbers.iter().flat_map(encode).collect::<Vec<u8>>()).expect("it is sent");
        numbers.iter().for_each(|_| assert!(!matches!(client.receive().expect("a reply"), Reply::Error(_))));
    }
}

fn merge_beside_a_writer(elements: usize) {
    const WRITES: [&str; 5] = ["RPUSH list #", "XADD stream #-1 f v", "SADD set #", "HSET hash # v", "ZADD zset # #"];
    let mesh = start_packed();
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    WRITES.iter().for_each(|line| send_each(client, line, 0..elements));
    run(client, "FLUSHALL");
    // These are more than one step of a merge takes.
    let mut count = elements + 4_500;
    WRITES.iter().for_each(|line| send_each(client, line, elements..count));
    let is_merged = AtomicBool::new(false);
    let merged = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_merged.load(Ordering::Relaxed) {
                WRITES.iter().for_each(|line| send_each(client, line, count..count + 1));
                count += 1;
            }
        });
        let merged = scope.spawn(|| restore(&mesh, "--flushed --merge")).join();
        is_merged.store(true, Ordering::Relaxed);
        merged.expect("it has a result")
    });
    assert_eq!(merged.succeeded().json["merged"], 5);
    for line in ["XLEN stream", "SCARD set", "HLEN hash", "ZCARD zset"] {
        assert_eq!(ask(client, line), count.to_string(), "{line}");
    }
    let list = ask(client, "LRANGE list 0 -1");
    assert!(list.split(' ').map(|element| element.parse::<usize>().unwrap()).eq(0..count), "the list is in order");
    assert_eq!(ask(client, "DBSIZE"), "5");
}

#[test]
fn collections_are_merged_beside_a_writer() {
    merge_beside_a_writer(5_000);
}

#[test]
#[ignore = "alone: make test-long"]
fn collections_of_a_million_elements_are_merged_beside_a_writer() {
    merge_beside_a_writer(1_000_000);
}

#[test]
fn the_indexes_and_aliases_of_a_flush_come_back_after_the_death_of_its_node() {
    let mesh = start_packed();
    let client = &mut connect(&mesh.nodes[1].client);
    let create = |name: &str| format!("FT.CREATE {name} PREFIX 1 doc: SCHEMA title TEXT");
    run(client, &["docs", "dropped", "changed"].map(create).join("\n"));
    run(client, "FT.ALIASADD current docs\nFT.ALIASADD taken docs\nFT.DROPINDEX dropped\nHSET doc:1 title hello");
    run(client, &format!("SELECT 2\n{}\nFLUSHALL\nSELECT 0", create("empty")));
    run(client, "FT.CREATE changed PREFIX 1 other: SCHEMA title TEXT\nFT.ALIASADD taken changed");
    mesh.kill(1);
    let client = &mut connect(&mesh.nodes[0].client);
    until("the mesh has a commander again", PATIENCE, || client.call(&["FT.ALIASUPDATE", "taken", "changed"]).is_ok());
    until("the ranges are served", PATIENCE, || client.call(&["DBSIZE"]).is_ok());

    let restored = restore(&mesh, "--flushed").succeeded();
    assert!(restored.stderr.contains("`changed` was not restored"), "{restored:?}");
    until("the document is found", PATIENCE, || ask(client, "FT.SEARCH current hello NOCONTENT") == "1 doc:1");
    assert_eq!(ask(client, "FT.SEARCH taken hello NOCONTENT"), "0");
    assert!(!ask(client, "FT._LIST").contains("dropped"));
    run(client, "SELECT 2");
    assert_eq!(ask(client, "FT._LIST"), "empty");
}
