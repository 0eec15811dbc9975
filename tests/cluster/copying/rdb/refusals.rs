//! What an import refuses or skips: damaged files, unsupported types, databases without a place, and append-only files.

use std::fs;
use std::path::PathBuf;

use keyval_client::command;
use keyval_messages::client::Reply;

use super::data::{repeat, run};
use super::server::{Program, Server};
use super::{connect, import_file, import_stdin, start_mesh};
use crate::mesh::Mesh;
use crate::values::Noise;

pub fn count_keys(mesh: &Mesh, database: u8) -> i64 {
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, &format!("SELECT {database}"));
    let Ok(Reply::Integer(count)) = client.call(&["DBSIZE"]) else { panic!("DBSIZE failed") };
    count
}

pub fn write_file(mesh: &Mesh, bytes: &[u8]) -> PathBuf {
    let path = mesh.folder().join("dump.rdb");
    fs::write(&path, bytes).unwrap();
    path
}

#[test]
fn a_damaged_file_is_refused_with_the_offset_and_the_keys_written() {
    let Some(path) = Program::Redis7.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), Server::start(&path, None, &[]).unwrap());
    run(&mut server.client(), &format!("MSET {}", repeat("key-# value", 100)));
    let dump = fs::read(server.save()).unwrap();
    let mut changed = dump.clone();
    changed[dump.len() - 10] ^= 1;
    let as_aof = [&dump[..], b"*1\r\n$4\r\nPINGS\r\n"].concat();
    for (bytes, why, offset) in [
        (&changed[..], "checksum does not match", dump.len()),
        (&dump.repeat(2), "a second RDB file", dump.len()),
        (&dump[..1_000], "truncated", 1_000),
        (b"", "truncated", 0),
        (b"REDIS0099", "version 99", 9),
    ] {
        let report = import_file(&mesh, &write_file(&mesh, bytes), &[]).failed_with(why);
        assert_eq!(report.failed_with(&format!("offset {offset}: ")).failed_with("0 keys").json["offset"], offset);
    }
    let report = import_file(&mesh, &write_file(&mesh, &as_aof), &[]);
    report.failed_with(&format!("offset {}: the file is corrupt", dump.len()));
    assert_eq!(count_keys(&mesh, 0), 0);

    let report = import_stdin(&mesh, &write_file(&mesh, &dump[..1_000]), &[]).failed_with("offset 1000: ");
    let written = count_keys(&mesh, 0);
    assert!(written > 50 && report.failed_with(&format!("after writing {written} keys")).json["keys"] == written);
}

#[test]
fn unsupported_types_are_named_and_skipped_only_on_request() {
    let Some(path) = Program::Redis8.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), Server::start(&path, None, &[]).unwrap());
    let array = "ARSET array 5 a 12 1.5 a-longer-string\nARINSERT array b";
    run(&mut server.client(), &format!("SET a 1\nVADD vectors\u{1b}[2J VALUES 2 1 0 x\n{array}\nSELECT 1\nSET b 2"));
    let file = server.save();
    let assert_named = |stderr: &str| {
        let names =
            ["`vectors\\x1b[2J` of database 0 has the module type vectorset", "`array` of database 0 is a Redis array"];
        assert!(names.iter().all(|name| stderr.contains(name)) && !stderr.contains('\u{1b}'), "{stderr}");
    };
    assert_named(&import_file(&mesh, &file, &[]).failed_with("--skip-unsupported").stderr);
    assert_eq!(count_keys(&mesh, 0), 0);
    import_stdin(&mesh, &file, &[]).failed_with("--skip-unsupported");

    let report = import_file(&mesh, &file, &["--skip-unsupported"]).succeeded();
    assert_named(&report.stderr);
    assert!(report.json["keys"] == 2 && report.json["unsupported"] == 2, "{report:?}");
    assert_eq!([0, 1].map(|database| count_keys(&mesh, database)), [1, 1]);
}

#[test]
fn a_value_that_keyval_cannot_hold_is_named_and_skipped_only_on_request() {
    let Some(path) = Program::Valkey.find() else { return };
    let mesh = start_mesh(1, 1);
    let server = Server::start(&path, None, &[]).unwrap();
    // The stream is read in several parts, and only the last has its groups.
    let fill = "for i = 1, 20000 do redis.call('XADD', KEYS[1], '*', 'f', i) end";
    server.client().call(&["EVAL", fill, "1", "bad"]).unwrap();
    run(&mut server.client(), &format!("XGROUP CREATE bad {} 0\nSET good 1", "g".repeat(2_000)));
    let with_stream = fs::read(server.save()).unwrap();
    let document = b"\x07\x03bad\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x03\"\xe9\"\x00";
    let with_document = [&b"REDIS0009"[..], document, b"\x00\x04good\x011\xff", &[0; 8]].concat();
    let log = |commands: &[&[&[u8]]]| commands.iter().flat_map(|words| command(words)).collect::<Vec<u8>>();
    let logged_document = log(&[
        &[b"JSON.SET", b"bad", b"$", b"[]"],
        &[b"JSON.ARRAPPEND", b"bad", b"$", b"\"\xe9\""],
        &[b"JSON.ARRAPPEND", b"bad", b"$", b"1"],
        &[b"SET", b"good", b"1"],
    ]);
    let preamble = [&b"REDIS0009\xfa\x0caof-preamble\x011"[..], &with_stream[9..with_stream.len() - 8], &[0; 8]];
    let logged_stream = [preamble.concat(), log(&[&[b"XADD", b"bad", b"9999999999999-0", b"f", b"v"]])].concat();

    for (bytes, why) in [
        (with_stream, "is a stream with a group or consumer name"),
        (with_document, "is a JSON document that is not valid UTF-8"),
        (logged_document, "is a JSON document that is not valid UTF-8"),
        (logged_stream, "is a stream with a group or consumer name"),
    ] {
        let file = write_file(&mesh, &bytes);
        let named = format!("the key `bad` of database 0 {why}");
        import_file(&mesh, &file, &[]).failed_with(&named).failed_with("--skip-unsupported");
        assert_eq!(count_keys(&mesh, 0), 0);
        let report = import_file(&mesh, &file, &["--skip-unsupported"]).succeeded();
        assert!(report.stderr.contains(&named) && report.json["unsupported"] == 1, "{report:?}");
        assert_eq!(count_keys(&mesh, 0), 1);
        run(&mut connect(&mesh.nodes[0].client), "DEL good");
    }
}

#[test]
fn databases_are_mapped_but_never_merged_and_expired_keys_are_counted() {
    let mesh = start_mesh(1, 1);
    let expired = b"\xfc\x01\0\0\0\0\0\0\0\x00\x03old\x01v";
    let keys = b"\x00\x01a\x01v\xfe\x01\x00\x01a\x01v\x00\x01b\x01v\xfe\x14\x00\x01c\x01v\xff";
    let file = write_file(&mesh, &[&b"REDIS0004"[..], expired, keys].concat());
    for (flags, why) in [
        (&[][..], "--db 20:TO"),
        (&["--db", "0:1", "--db", "20:2"], "the databases 0 and 1 would both go to database 1"),
        (&["--db", "0:3", "--db", "20:3"], "the databases 0 and 20 would both"),
        (&["--db", "0:3", "--db", "0:4"], "maps database 0 twice"),
    ] {
        import_file(&mesh, &file, flags).failed_with(why);
    }
    let report = import_file(&mesh, &file, &["--db", "0:1", "--db", "1:0", "--db", "20:2"]).succeeded();
    assert!(report.json["keys"] == 4 && report.json["expired"] == 1, "{report:?}");
    assert_eq!([0, 1, 2, 3].map(|database| count_keys(&mesh, database)), [2, 1, 1, 0]);
    import_stdin(&mesh, &write_file(&mesh, b"{}"), &["--db", "0:1"]).failed_with("only to RDB and append-only files");
}

#[test]
fn an_import_reports_the_keys_that_the_mesh_evicted_meanwhile() {
    let Some(path) = Program::Redis7.find() else { return };
    let plan =
        crate::commands::collections::plan(2).with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__MEMORY__MAX", "8MiB");
    let mesh = crate::commands::collections::start(plan.with("KEYVAL__MEMORY__POLICY", "allkeys-lru"), 3);
    let server = Server::start(&path, None, &[]).unwrap();
    (0..400).for_each(|key| run(&mut server.client(), &format!("SET key-{key} {}", Noise(60_000))));
    let report = import_file(&mesh, &server.save(), &[]).failed_with("the copy is incomplete");
    let evicted = report.json["evicted"].as_i64().expect("a count");
    assert!(evicted > 0 && evicted <= 400 - count_keys(&mesh, 0), "{report:?}");
    assert!(report.stderr.contains(&format!("the target evicted {evicted} keys")), "{report:?}");
}
