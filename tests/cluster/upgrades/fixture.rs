//! Data that earlier builds wrote opens whole: data directories, a backup and both export forms.
//!
//! `tests/fixtures/generate.sh` made the fixtures and writes the keys that `expected_keys` lists.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use keyval_types::FeatureLevel;
use serde_json::Value;

use crate::copying::backup::{keyval, verify};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::observing::events::history;
use crate::placement::pinned::{self, connect, expect};

const EXPIRY_MS: i64 = 4_102_444_800_000;
const NO_EXPIRY: i64 = -1;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Key, value, and what PEXPIRETIME answers.
fn expected_keys() -> Vec<(Vec<u8>, Vec<u8>, i64)> {
    let numbered = |prefix, i, expiry| (format!("{prefix}:{i}").into(), format!("value-{i}").into(), expiry);
    let special: [(&[u8], &[u8], i64); 9] = [
        (b"binary\x00\xff\r\n", b"\x00\x01\xfe\xff", NO_EXPIRY),
        (b"", b"empty-key", NO_EXPIRY),
        (b"empty-value", b"", NO_EXPIRY),
        (b"overwritten", b"second", NO_EXPIRY),
        (b"persisted", b"kept", NO_EXPIRY),
        (b"expires-later", b"kept", EXPIRY_MS),
        (b"counter", b"42", NO_EXPIRY),
        (b"medium", &b"0123456789".repeat(200), NO_EXPIRY),
        (b"large", &b"0123456789".repeat(300_000), NO_EXPIRY),
    ];
    let mut keys = Vec::from(special.map(|(key, value, expiry)| (key.to_vec(), value.to_vec(), expiry)));
    keys.extend((0..200).map(|i| numbered("plain", i, NO_EXPIRY)));
    keys.extend((0..20).map(|i| numbered("expiring", i, EXPIRY_MS + i)));
    keys
}

pub fn unpack(name: &str, folder: &Path) {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/{name}.tar.gz"));
    let status = Command::new("tar").arg("-xzf").arg(fixture).arg("-C").arg(folder).status();
    assert!(status.expect("tar is installed").success());
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// Sends a command with one binary argument and compares the raw reply.
fn assert_reply(stream: &mut TcpStream, command: &str, key: &[u8], expected: &[u8]) {
    stream.write_all(&[b"*2\r\n".to_vec(), bulk(command.as_bytes()), bulk(key)].concat()).expect("it is sent");
    let mut reply = vec![0; expected.len()];
    let read = stream.read_exact(&mut reply);
    let start = reply[..reply.len().min(80)].escape_ascii();
    assert!(read.is_ok() && reply == expected, "{command} {}: {start} ({read:?})", key.escape_ascii());
}

/// Every node serves every key, and the mesh holds nothing else.
pub fn assert_serves_fixture(mesh: &Mesh, fixture: &Path) {
    let keys = expected_keys();
    for node in &mesh.nodes {
        let mut stream = TcpStream::connect(&node.client).expect("a connection");
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
        for (key, value, expiry) in &keys {
            assert_reply(&mut stream, "GET", key, &bulk(value));
            assert_reply(&mut stream, "PEXPIRETIME", key, format!(":{expiry}\r\n").as_bytes());
        }
        assert_reply(&mut stream, "EXISTS", b"deleted:0", b":0\r\n");
    }
    let released = fs::read(fixture.join("verify.json")).expect("the fixture has its digest");
    let (released, now): (Value, _) = (serde_json::from_slice(&released).expect("JSON"), verify(mesh));
    assert_eq!((&now["digest"], &now["keys"]), (&released["digest"], &keys.len().into()));
}

/// Starts a build on the first data directories of a fixture that has three.
pub fn start_fixture(build: &Path, fixture: &str, nodes: usize) -> Mesh {
    let mut mesh = Mesh::without_nodes(Plan::of(3, 2).with("KEYVAL__ARCHIVE__MODE", "behind"));
    mesh.binary = build.into();
    unpack(fixture, mesh.folder());
    // The recorded addresses are stale, so the nodes find each other through `mesh.join`.
    let join = [0, 1, 2].map(|place| mesh.peer_address(place)).join(",");
    for _ in 0..nodes {
        mesh.add_with(0, &[("KEYVAL__MESH__JOIN", &join)]);
    }
    mesh
}

fn assert_data_directories_open(fixture: &str) {
    let mesh = start_fixture(binary().as_ref(), fixture, 3);
    (0..3).for_each(|node| mesh.until_well(node, 3, TIMEOUT));
    assert_serves_fixture(&mesh, mesh.folder());
    until("the mesh is at the highest feature level", TIMEOUT, || {
        mesh.ctl(0, &["status"]).is_some_and(|status| status["feature_level"]["committed"] == FeatureLevel::HIGHEST.0)
    });
}

#[test]
fn data_directories_of_0_1_0_serve_every_key() {
    assert_data_directories_open("0.1.0");
}

#[test]
fn data_directories_of_0_2_0_serve_every_key() {
    assert_data_directories_open("0.2.0");
}

#[test]
fn data_directories_of_0_3_0_serve_every_key() {
    assert_data_directories_open("0.3.0");
}

#[test]
fn data_directories_of_0_4_0_serve_every_key() {
    assert_data_directories_open("0.4.0");
}

#[test]
fn data_directories_of_0_5_0_serve_every_key() {
    assert_data_directories_open("0.5.0");
}

#[test]
fn data_directories_of_0_6_0_serve_every_key() {
    assert_data_directories_open("0.6.0");
}

#[test]
fn data_directories_of_0_7_0_serve_every_key() {
    assert_data_directories_open("0.7.0");
}

#[test]
fn data_directories_of_feature_level_2_serve_every_key() {
    assert_data_directories_open("feature-level-2");
}

#[test]
fn released_backups_and_both_export_forms_load_whole() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "64"));
    assert_files_load(&mesh, "0.1.0");
    assert_files_load(&mesh, "0.2.0");
    assert_files_load(&mesh, "0.3.0");
    assert_files_load(&mesh, "0.4.0");
    assert_files_load(&mesh, "0.5.0");
    assert_files_load(&mesh, "0.6.0");
    assert_files_load(&mesh, "0.7.0");
}

fn assert_files_load(mesh: &Mesh, fixture: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    unpack(fixture, folder.path());
    let loads: [(&[&str], &str); 3] =
        [(&["restore"], "backup"), (&["ctl", "import"], "export.jsonl"), (&["ctl", "import", "--cbor"], "export.cbor")];
    for (command, file) in loads {
        let path = folder.path().join(file);
        keyval(&[command, &[path.to_str().expect("text"), "--at", &mesh.nodes[0].client]].concat());
        assert_serves_fixture(mesh, folder.path());
        mesh.ask(0, &["FLUSHALL"]).expect("a reply");
        assert_eq!(verify(mesh)["keys"], 0);
    }
}

/// `tests/fixtures/generate-deferred.sh` made the fixture.
#[test]
fn a_tombstone_and_the_log_of_a_bloom_filter_open_from_a_data_directory_and_a_backup_of_format_4() {
    let mut mesh = Mesh::without_nodes(pinned::plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "through"));
    unpack("deferred-10", mesh.folder());
    mesh.add(0);
    mesh.until_well(0, 1, TIMEOUT);
    let mut client = connect(&mesh.nodes[0].client, 0);
    let filter = [("BF.MEXISTS filter 1 100 200 absent", "[1 1 1 0]"), ("BF.CARD filter", "200")];
    expect(&mut client, &filter);
    expect(&mut client, &[("LRANGE list 0 -1", "[19997 19998 19999]"), ("FLUSHALL", "OK")]);
    let backup = mesh.folder().join("backup");
    keyval(&["restore", backup.to_str().expect("text"), "--at", &mesh.nodes[0].client]);
    expect(&mut client, &filter);
    expect(&mut client, &[("LLEN list", "20000")]);
}

/// `tests/fixtures/generate-field-expiry.sh` made the fixture.
fn assert_has_field_expiries(fixture: &str, further_checks: &[(&str, &str)]) {
    let mut mesh = Mesh::without_nodes(pinned::plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    unpack(fixture, mesh.folder());
    mesh.add(0);
    mesh.until_well(0, 1, TIMEOUT);
    let mut client = connect(&mesh.nodes[0].client, 0);
    let hash = [("HGETALL user", "[name Ada code 42]"), ("HPEXPIRETIME user FIELDS 2 name code", "[-1 4102444800000]")];
    let check_and_flush = [&hash, further_checks, &[("FLUSHALL", "OK")]].concat();
    expect(&mut client, &check_and_flush);
    for (source, options) in [("backup", &[][..]), ("target", &["--to", "latest"])] {
        let source = mesh.folder().join(source);
        keyval(&[&["restore", source.to_str().expect("text"), "--at", &mesh.nodes[0].client], options].concat());
        expect(&mut client, &check_and_flush);
    }
}

#[test]
fn a_packed_hash_with_expiries_opens_from_a_data_directory_a_backup_of_format_5_and_a_log_of_format_3() {
    assert_has_field_expiries("field-expiry-12", &[]);
}

#[test]
fn a_dropped_collection_stays_gone_in_an_archive_of_format_7_and_in_a_log() {
    assert_has_field_expiries("archive-7", &[("DBSIZE", "2"), ("SCARD copy", "2000"), ("SISMEMBER copy 2000", "1")]);
}

#[test]
fn an_archive_of_format_8_opens_whole() {
    assert_has_field_expiries("archive-8", &[("DBSIZE", "2"), ("SCARD copy", "2000")]);
}

/// Starts a node on a fixture of `tests/fixtures/generate-state.sh`, and checks the state that all of them have.
fn open_state(fixture: &str) -> Mesh {
    let mut mesh = Mesh::without_nodes(pinned::plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    unpack(fixture, mesh.folder());
    mesh.add(0);
    mesh.until_well(0, 1, TIMEOUT);
    let exchanges = [
        ("GET name", "db3"),
        ("LRANGE jobs 0 -1", "[second]"),
        ("DBSIZE", "2"),
        ("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", "1"),
        ("FCALL answer 0", "42"),
        ("CONFIG GET maxmemory-policy", "[maxmemory-policy allkeys-lru]"),
        ("CONFIG GET hz", "[hz 20]"),
        ("SELECT 0", "OK"),
        ("GET name", "db0"),
    ];
    expect(&mut connect(&mesh.nodes[0].client, 3), &exchanges);
    mesh
}

#[test]
fn a_data_directory_of_feature_level_5_keeps_databases_scripts_and_parameters() {
    open_state("state-5");
}

fn assert_has_users(mesh: &Mesh) {
    let denied = "-NOPERM User reader has no permissions to run the 'dbsize' command";
    expect(
        &mut connect(&mesh.nodes[0].client, 0),
        &[("AUTH reader fixture", "OK"), ("GET name", "db0"), ("DBSIZE", denied)],
    );
}

fn assert_has_event_history(mesh: &Mesh) {
    let recorded = fs::read_to_string(mesh.folder().join("events.jsonl")).expect("the fixture has its events");
    let recorded: Vec<Value> = recorded.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert!(recorded.len() > 2 && history(mesh, 0).starts_with(&recorded), "{recorded:?}");
}

fn assert_transaction_is_complete(mesh: &Mesh) {
    let balance = |database| pinned::ask(&mut connect(&mesh.nodes[0].client, database), "INCRBY balance 0");
    assert_eq!(balance(1), format!("-{}", balance(2)));
}

#[test]
fn a_data_directory_of_feature_level_6_keeps_its_users_too() {
    assert_has_users(&open_state("state-6"));
}

#[test]
fn a_data_directory_of_feature_level_7_keeps_its_event_history_too() {
    assert_has_event_history(&open_state("state-7"));
}

#[test]
fn a_data_directory_of_feature_level_8_completes_its_committed_transaction() {
    assert_transaction_is_complete(&open_state("state-8"));
}

fn assert_keeps_all_its_state(fixture: &str) -> Mesh {
    let mesh = open_state(fixture);
    assert_has_users(&mesh);
    assert_has_event_history(&mesh);
    assert_transaction_is_complete(&mesh);
    mesh
}

#[test]
fn a_data_directory_of_0_2_0_keeps_all_its_state() {
    assert_keeps_all_its_state("0.2.0-state");
}

fn assert_has_memory_rules(mesh: &Mesh) {
    let info = pinned::ask(&mut connect(&mesh.nodes[0].client, 0), "INFO memory");
    for rule in ["db3:policy=noeviction,limit=67108864", "group_mail:policy=volatile-ttl,limit=0"] {
        assert!(info.contains(&format!("memory_rule_{rule}")), "{info}");
    }
}

#[test]
fn a_data_directory_of_feature_level_9_keeps_all_its_state() {
    assert_has_memory_rules(&assert_keeps_all_its_state("state-9"));
}

#[test]
fn a_data_directory_of_0_3_0_keeps_all_its_state() {
    assert_has_memory_rules(&assert_keeps_all_its_state("0.3.0-state"));
}

fn assert_keeps_the_state_of_level_10(fixture: &str) {
    let mesh = assert_keeps_all_its_state(fixture);
    assert_has_memory_rules(&mesh);
    expect(&mut connect(&mesh.nodes[0].client, 0), &[("CONFIG GET compatibility", "[compatibility 0.7]")]);
}

#[test]
fn a_data_directory_of_feature_level_10_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("state-10");
}

#[test]
fn a_data_directory_with_typed_log_entries_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("state-10-typed");
}

#[test]
fn a_data_directory_with_shards_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("state-10-shards");
}

#[test]
fn a_data_directory_of_feature_level_11_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("state-11");
}

#[test]
fn a_data_directory_of_feature_level_12_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("state-12");
}

#[test]
fn a_data_directory_of_feature_level_14_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("state-14");
}

#[test]
fn a_data_directory_of_0_4_0_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("0.4.0-state");
}

#[test]
fn a_data_directory_of_0_5_0_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("0.5.0-state");
}

#[test]
fn a_data_directory_of_0_6_0_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("0.6.0-state");
}

#[test]
fn a_data_directory_of_0_7_0_keeps_all_its_state() {
    assert_keeps_the_state_of_level_10("0.7.0-state");
}
