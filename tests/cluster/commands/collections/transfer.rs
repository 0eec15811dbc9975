//! Collections in data directories, backups and exports, as a build of feature level 4 wrote them and as this build does.
//!
//! `tests/fixtures/generate-collections.sh` made the fixture.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;

use serde_json::Value;

use super::sample::{Sample, assert_both_forms, call, flatten, write_both_forms};
use super::{TIMEOUT, connect, plan, start};
use crate::copying::backup::{keyval, verify};
use crate::mesh::{Mesh, binary};
use crate::upgrades::fixture::unpack;
use crate::values::Noise;

/// Made by `tests/fixtures/generate-collections.sh`.
const FIXTURES: [&str; 7] = [
    "feature-level-4",
    "0.2.0-collections",
    "0.3.0-collections",
    "0.4.0-collections",
    "0.5.0-collections",
    "0.6.0-collections",
    "0.7.0-collections",
];

/// The command that writes each kind of file, the one that loads it, and its name.
const FILES: [(&[&str], &[&str], &str); 3] = [
    (&["ctl", "backup"], &["restore"], "backup"),
    (&["ctl", "export"], &["ctl", "import"], "export.jsonl"),
    (&["ctl", "export", "--cbor"], &["ctl", "import", "--cbor"], "export.cbor"),
];

fn run(mesh: &Mesh, command: &[&str], path: &Path) -> Value {
    keyval(&[command, &[path.to_str().expect("text"), "--json", "--at", &mesh.nodes[0].client]].concat())
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).expect("the file exists")).expect("JSON")
}

fn logical_digest(mesh: &Mesh) -> Value {
    run(mesh, &["ctl", "export"], Path::new("/dev/null"))["digest"].take()
}

fn assert_each_file_loads(mesh: &Mesh, folder: &Path) {
    let digest = read_json(&folder.join("backup/manifest.json"))["digest"].take();
    for (_, load, name) in FILES {
        call(&mut connect(mesh, 0), "FLUSHALL");
        assert_eq!(run(mesh, load, &folder.join(name))["keys"], 12, "{name}");
        assert_both_forms(mesh);
        assert_eq!(logical_digest(mesh), digest, "{name}");
    }
}

#[test]
fn every_type_returns_from_a_backup_and_both_export_forms() {
    let mesh = start(plan(1).with("KEYVAL__FAILURE_TIMEOUT", "2s"), 2);
    write_both_forms(&mesh);
    for (write, _, name) in FILES {
        run(&mesh, write, &mesh.folder().join(name));
    }
    assert_each_file_loads(&mesh, mesh.folder());

    // A restore replaces a key, whatever its type, and does not merge into it.
    for command in
        ["RPUSH {large}list more", "HSET {small}hash more 1", "SET {large}stream other", "EXPIRE {small}set 900"]
    {
        call(&mut connect(&mesh, 0), command);
    }
    run(&mesh, &["restore", "--over"], &mesh.folder().join("backup"));
    assert_both_forms(&mesh);
}

#[test]
fn a_backup_has_one_state_of_collections_that_are_written_meanwhile() {
    const LENGTH: usize = 20_000;
    let mesh = start(plan(1), 1);
    Sample::write(&mesh, "t", LENGTH);
    let (client, backup) = (&mut connect(&mesh, 0), mesh.folder().join("backup"));
    let mut write = |number: usize| {
        call(client, "LMOVE {t}list {t}list LEFT RIGHT");
        call(client, &format!("SMOVE {{t}}set {{t}}moved member:{number}"));
    };
    write(0);
    thread::scope(|scope| {
        let copying = scope.spawn(|| run(&mesh, &["ctl", "backup"], &backup));
        (1..LENGTH - 1).take_while(|_| !copying.is_finished()).for_each(write);
    });
    call(client, "FLUSHALL");
    run(&mesh, &["restore"], &backup);

    let mut numbers = |command: &str| -> Vec<usize> {
        let number = |element: &String| element.split_once(':').and_then(|(_, number)| number.parse().ok());
        flatten(call(client, command)).iter().map(|element| number(element).expect("a number")).collect()
    };
    let (list, mut moved, mut left) =
        (numbers("LRANGE {t}list 0 -1"), numbers("SMEMBERS {t}moved"), numbers("SMEMBERS {t}set"));
    let rotations = list[0];
    assert!(rotations > 0 && [rotations - 1, rotations].contains(&moved.len()), "{rotations} and {}", moved.len());
    assert!(list.into_iter().eq((rotations..LENGTH).chain(0..rotations)), "the list is not a rotation");
    moved.sort_unstable();
    left.sort_unstable();
    assert!(moved.into_iter().chain(left).eq(0..LENGTH), "a member is missing, or in both sets");
}

#[test]
fn a_backup_and_both_export_forms_of_earlier_builds_load_whole() {
    let mesh = start(plan(1), 1);
    for fixture in FIXTURES {
        let folder = tempfile::tempdir().expect("a folder");
        unpack(fixture, folder.path());
        assert_each_file_loads(&mesh, folder.path());
    }
}

#[test]
fn data_directories_of_earlier_builds_serve_and_dump_every_type() {
    FIXTURES.into_iter().for_each(assert_serves_and_dumps_every_type);
}

fn assert_serves_and_dumps_every_type(fixture: &str) {
    let mut mesh = Mesh::without_nodes(plan(1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    unpack(fixture, mesh.folder());
    let (directory, dumped) = (mesh.folder().join("node-1"), mesh.folder().join("dumped.jsonl"));
    keyval(&["dump", directory.to_str().expect("text"), "--keys", dumped.to_str().expect("text")]);

    mesh.add(0);
    mesh.until_well(0, 1, TIMEOUT);
    assert_both_forms(&mesh);
    assert_eq!(verify(&mesh)["digest"], read_json(&mesh.folder().join("verify.json"))["digest"]);

    let digest = logical_digest(&mesh);
    call(&mut connect(&mesh, 0), "FLUSHALL");
    run(&mesh, &["ctl", "import"], &dumped);
    assert_eq!(logical_digest(&mesh), digest);
}

#[test]
fn a_collection_that_cannot_be_imported_leaves_the_old_value_and_no_temporary_key() {
    let mesh = start(plan(1).with("KEYVAL__NODE__WORKERS", "1").with("KEYVAL__MEMORY__MAX", "4MiB"), 1);
    let client = &mut connect(&mesh, 0);
    call(client, "SET list old");
    let too_large = serde_json::json!({ "key": "list", "type": "list", "value": (0..16_000).map(|_| Noise(500).to_string()).collect::<Vec<_>>() });
    for (line, why) in [
        (r#"{"key":"list","type":"list","part":1,"parts":2,"value":["a"]}"#.to_owned(), "ends after part 1 of 2"),
        (too_large.to_string(), "OOM"),
    ] {
        let path = mesh.folder().join("keys.jsonl");
        fs::write(&path, line).expect("it is written");
        let output = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client, "import"]).arg(path).output();
        let output = output.expect("it starts");
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(why), "{output:?}");
        assert_eq!([flatten(call(client, "GET list")), flatten(call(client, "DBSIZE"))], [["old"], ["1"]]);
    }
}
