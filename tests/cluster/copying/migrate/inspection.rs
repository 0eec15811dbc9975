//! `--check` and `--verify`.

use std::collections::BTreeSet;

use serde_json::json;

use super::{Tool, sources};
use crate::copying::rdb::contents::call;
use crate::copying::rdb::data::{expire_fields, run, write_every_type};
use crate::copying::rdb::server::Program;
use crate::copying::rdb::{connect, start_mesh};

#[test]
fn verify_reports_each_planted_difference() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let at = &mesh.nodes[0].client;
    write_every_type(&mut server.client());
    expire_fields(&mut server.client());
    Tool::start(&server.address, at, &["--scan"]).succeeds();
    run(&mut server.client(), "PFCOUNT hyperloglog");
    assert_eq!(
        Tool::start(&server.address, at, &["--verify"]).succeeds().last(),
        json!({ "keys": 49, "differences": 0 })
    );

    let planted = [
        ("DEL int8", "int8", "missing in the mesh"),
        ("SET extra 1", "extra", "only in the mesh"),
        ("SET set 1", "set", "the types differ"),
        ("INCR int16", "int16", "the values differ"),
        ("LSET large-RPUSH 4000 x", "large-RPUSH", "the values differ"),
        ("SREM medium-SADD m1", "medium-SADD", "the values differ"),
        ("ZINCRBY zset 1 c", "zset", "the values differ"),
        ("HSET large-HSET f900 x", "large-HSET", "the values differ"),
        ("PFADD hyperloglog d", "hyperloglog", "the values differ"),
        ("XDEL large-stream 9-1", "large-stream", "the values differ"),
        ("PEXPIREAT expiring 4102444800124", "expiring", "the expiry times differ"),
        ("HPERSIST hash FIELDS 1 a", "hash", "the expiry times of fields differ"),
        ("XACK stream workers 2-1", "stream", "the consumer groups differ"),
        ("SELECT 5\nSET far 1", "far", "only in the mesh"),
    ];
    planted.iter().for_each(|(script, ..)| run(&mut connect(at), script));
    let lines = Tool::start(&server.address, at, &["--verify"]).fails_with("").lines();
    let found: BTreeSet<_> =
        lines.iter().filter_map(|line| line["key"].as_str().zip(line["difference"].as_str())).collect();
    assert_eq!(found, planted.iter().map(|(_, key, what)| (*key, *what)).collect());

    call(&mut connect(at), &[b"SET", b"\x1b[2J\n\xff", b"1"]);
    let arguments = ["migrate", "--verify", "--from", &server.address, "--at", at];
    let output = std::process::Command::new(crate::mesh::binary()).args(arguments).output().unwrap();
    assert!(String::from_utf8(output.stdout).unwrap().contains(r"database 0, key `\x1b[2J\n\xff`: only in the mesh"));
}

#[test]
fn check_reports_types_commands_and_memory_without_a_mesh() {
    let Some(path) = Program::Redis8.find() else { return };
    let server = sources::start(&path, &["--databases", "32"]);
    let check = || Tool::start(&server.address, &server.address, &["--check"]);
    run(&mut server.client(), &format!("SET a {}\nRPUSH b 1", "x".repeat(100_000)));
    let report = check().succeeds().last();
    assert_eq!((&report["types"], &report["replication_refused"]), (&json!({ "list": 1, "string": 1 }), &json!(null)));
    assert!((100_000..150_000).contains(&report["estimated_bytes"].as_u64().unwrap()), "{report}");

    run(&mut server.client(), "VADD vectors VALUES 2 1 2 a\nMOVE b 20\nACL SETUSER default -replconf");
    let report = check().fails_with("").last();
    assert_eq!(report["unsupported_types"], json!({ "vectorset": { "keys": 1, "example": "vectors" } }));
    assert_eq!(report["unsupported_commands"], json!({ "VADD": 1 }));
    assert!(report["unmapped_databases"][0].as_str().unwrap().contains("--db 20:TO"), "{report}");
    assert!(report["replication_refused"].as_str().unwrap().starts_with("NOPERM"), "{report}");
}

#[test]
fn check_finds_that_the_user_may_not_replicate_and_starts_no_synchronization() {
    for path in [Program::Redis7, Program::Valkey].into_iter().filter_map(|program| program.find()) {
        let server = sources::start(&path, &[]);
        for (rules, is_refused) in [("", false), ("-acl", false), ("-acl -multi", false), ("-psync -sync", true)] {
            run(&mut server.client(), format!("ACL SETUSER mover on >secret ~* +@all {rules}").trim_end());
            let from = format!("redis://mover:secret@{}", server.address);
            let report = Tool::start(&from, &server.address, &["--check"]).succeeds().last();
            assert_eq!(report["replication_refused"].is_string(), is_refused, "{rules}: {report}");
            assert_eq!(report["replication_unknown"], rules.contains("-acl"), "{rules}: {report}");
        }
        assert!(server.client().text(&["INFO", "stats"]).unwrap().contains("sync_full:0"));
    }
}
