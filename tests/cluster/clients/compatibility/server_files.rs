//! Exports by file name, and imports of compressed dumps and append-only files.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use keyval_client::command;
use keyval_messages::client::Reply;

use crate::copying::migrate::sources::until_reply_has;
use crate::copying::rdb::contents::{assert_same, contents};
use crate::copying::rdb::data::{DATABASES, run, write_every_type};
use crate::copying::rdb::server::{Program, Server};
use crate::copying::rdb::{connect, start_mesh};
use crate::mesh::{Mesh, binary};

fn ctl(mesh: &Mesh, arguments: &[&str], file: &Path) -> Output {
    let at = &mesh.nodes[0].client;
    Command::new(binary()).args(["ctl", "--at", at]).args(arguments).arg(file).output().expect("keyval starts")
}

/// Returns what the command wrote to standard error.
#[track_caller]
fn assert_exit(output: Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stderr).expect("text")
}

fn get(mesh: &Mesh, key: &str) -> Option<String> {
    match connect(&mesh.nodes[0].client).call(&["GET", key]) {
        Ok(Reply::Null) => None,
        Ok(Reply::Bulk(value)) => Some(String::from_utf8_lossy(&value).into_owned()),
        other => panic!("GET {key}: {other:?}"),
    }
}

fn encode(script: &str) -> Vec<u8> {
    script.split("; ").flat_map(|line| command(&line.split(' ').collect::<Vec<_>>())).collect()
}

#[test]
fn an_export_has_the_format_of_its_name_and_is_imported_after_compression() {
    let mesh = start_mesh(1, 1);
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, "SET a 1");
    for (name, flags, start) in [("out.rdb", &["export"][..], "REDIS"), ("old.rdb", &["export", "--jsonl"][..], "{")] {
        let file = mesh.folder().join(name);
        assert_exit(ctl(&mesh, flags, &file), 0);
        assert!(fs::read(&file).unwrap().starts_with(start.as_bytes()), "{name}");
        assert!(Command::new("gzip").arg(&file).status().unwrap().success());
        run(client, "DEL a");
        assert_exit(ctl(&mesh, &["import"], &file.with_extension("rdb.gz")), 0);
        assert_eq!(get(&mesh, "a").as_deref(), Some("1"));
    }
    assert!(assert_exit(ctl(&mesh, &["export"], &mesh.folder().join("new.rdb.gz")), 1).contains("gzip"));
}

#[test]
fn an_append_only_file_is_replayed_without_expiry_and_without_its_incomplete_tail() {
    let mesh = start_mesh(1, 1);
    let (client, file) = (&mut connect(&mesh.nodes[0].client), mesh.folder().join("appendonly.aof"));
    run(client, "SET other kept");
    let script = "SELECT 0; SET flushed 1; FLUSHALL; SET renewed 1 PXAT 5000; INCR renewed; PERSIST renewed; \
                  SET expired 1 PXAT 5000; INCR expired; MULTI; INCR count; INCR count; EXEC; MULTI; INCR count; EXEC";
    let bytes = [b"#TS:1700000000\r\n".to_vec(), encode(script)].concat();
    fs::write(&file, &bytes[..bytes.len() - 3]).unwrap();
    for _ in 0..2 {
        assert!(assert_exit(ctl(&mesh, &["import"], &file), 0).contains("is truncated"));
        assert_eq!(client.call(&["DBSIZE"]).unwrap(), Reply::Integer(3));
        assert_eq!(["other", "renewed", "count"].map(|key| get(&mesh, key).unwrap()), ["kept", "2", "2"]);
    }

    fs::write(&file, encode("SET early 1; TS.ADD series 1 1")).unwrap();
    assert!(assert_exit(ctl(&mesh, &["import"], &file), 1).contains("--skip-unsupported"));
    assert_eq!(get(&mesh, "early"), None);
    assert_exit(ctl(&mesh, &["import", "--skip-unsupported"], &file), 0);
    assert_eq!(get(&mesh, "early").as_deref(), Some("1"));
}

#[test]
fn commands_whose_result_depends_on_the_server_are_named_and_need_consent() {
    let mesh = start_mesh(1, 1);
    let file = mesh.folder().join("appendonly.aof");
    let certain = r#"SET a 1; GEOADD g 1 1 x 1.1 1 y; JSON.SET j $ {"a":"x","b":1,"c":1}; JSON.DEL j $.c; JSON.NUMINCRBY j $.b 1; ZADD z 0 x 0 y 0 z; ZREMRANGEBYLEX z - [x; BF.RESERVE r 0.1 9 EXPANSION 2; BF.ADD r x"#;
    for (commands, named) in [
        ("GEOSEARCHSTORE near g FROMLONLAT 1 1 BYRADIUS 99 km COUNT 1 ANY", "GEOSEARCHSTORE chooses"),
        ("JSON.CLEAR j $.*; json.clear j $.a", "(2 times, first on the key `j` of database 0)"),
        ("JSON.DEL j $.a; JSON.DEL j $.b", "JSON.DEL may have emptied"),
        ("ZADD z 1 a; ZREMRANGEBYLEX z - [y", "ZREMRANGEBYLEX selects"),
    ] {
        fs::write(&file, encode(&format!("{certain}; {commands}"))).unwrap();
        let refusal = assert_exit(ctl(&mesh, &["import"], &file), 1);
        assert!(refusal.contains(named), "{refusal}");
        assert_eq!(get(&mesh, "a"), None);
    }
    assert!(assert_exit(ctl(&mesh, &["import", "--accept-differences"], &file), 0).contains("warning: ZREMRANGEBYLEX"));
    assert_eq!(get(&mesh, "a").as_deref(), Some("1"));

    fs::write(&file, encode(certain)).unwrap();
    assert!(!assert_exit(ctl(&mesh, &["import"], &file), 0).contains("warning"));
    fs::write(&file, encode("BF.ADD new x")).unwrap();
    assert!(assert_exit(ctl(&mesh, &["import"], &file), 0).contains("warning: BF.ADD creates"));
}

#[test]
fn commands_after_an_rdb_preamble_are_imported() {
    let mesh = start_mesh(1, 1);
    let (client, file) = (&mut connect(&mesh.nodes[0].client), mesh.folder().join("appendonly.aof"));
    run(client, "SET a 1");
    assert_exit(ctl(&mesh, &["export", "--rdb"], &file), 0);
    fs::write(&file, [fs::read(&file).unwrap(), encode("INCR a")].concat()).unwrap();
    run(client, "SET a 7");
    assert_exit(ctl(&mesh, &["import"], &file), 0);
    assert_eq!(get(&mesh, "a").as_deref(), Some("2"));
}

fn assert_directory_is_imported(program: Program, preamble: &str) {
    let Some(path) = program.find() else { return };
    let options = ["--appendonly", "yes", "--aof-timestamp-enabled", "yes", "--aof-use-rdb-preamble", preamble];
    let options = [&options[..], &["--enable-debug-command", "yes"]].concat();
    let (mesh, server) = (start_mesh(1, 1), Server::start(&path, None, &options).unwrap());
    let client = &mut server.client();
    write_every_type(client);
    // From a base of commands, Redis 7.0 loses a consumer whose pending entries were all deleted. keyval keeps it, as Valkey does.
    for database in DATABASES {
        run(client, &format!("SELECT {database}\nXACK stream workers 1-1\nXACK large-stream workers 1-1"));
    }
    run(client, "BGREWRITEAOF");
    until_reply_has(&server, &["INFO", "persistence"], "aof_rewrite_in_progress:0");
    run(
        client,
        "SELECT 0\nINCR int16\nRENAME list renamed\nSPOP set\nMOVE renamed 2\nLPOP large-RPUSH\nDEL large-HSET",
    );
    // A base of commands loses the pending entries that were deleted, so the reference is what the server itself loads.
    run(client, "DEBUG LOADAOF");
    assert_exit(ctl(&mesh, &["import"], &server.folder().join("appendonlydir")), 0);
    assert_same(&contents(&mesh.nodes[0].client, &DATABASES), &contents(&server.address, &DATABASES), "the mesh");
}

#[test]
fn a_directory_with_a_manifest_is_imported() {
    assert_directory_is_imported(Program::Valkey, "yes");
}

#[test]
#[ignore = "slow: make test-long"]
fn the_directory_of_each_server_is_imported_with_either_kind_of_base() {
    assert_directory_is_imported(Program::Valkey, "no");
    for program in [Program::Redis7, Program::Redis8] {
        assert_directory_is_imported(program, "yes");
        assert_directory_is_imported(program, "no");
    }
}
