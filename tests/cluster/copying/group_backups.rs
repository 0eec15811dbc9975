//! Backups and exports have each key once while key groups come and go, and restore into a mesh with other groups or none.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::copying::backup::{fill, keyval, mesh, verify};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::placement::pinned::{ask, connect};
use crate::support::background_threads::BackgroundThreads;

const PATIENCE: Duration = Duration::from_secs(120);
const KEYS: u64 = 2_000;

fn json(mesh: &Mesh, arguments: &[&str]) -> Option<Value> {
    serde_json::from_str(&mesh.ask(0, arguments).ok()?.text()?).ok()
}

/// Gives an order, and waits until the groups have these states.
fn change(mesh: &Mesh, order: &[&str], states: &[&str]) {
    until("the order is accepted", PATIENCE, || json(mesh, &[&["MESH", "GROUP"], order].concat()).is_some());
    until("the keys have moved", PATIENCE, || {
        let report = json(mesh, &["MESH", "GROUP", "LIST"]).unwrap_or_default();
        report["groups"]
            .as_array()
            .is_some_and(|groups| groups.iter().map(|it| it["state"].as_str()).eq(states.iter().copied().map(Some)))
    });
}

fn add_group(mesh: &Mesh, prefix: &str) {
    change(mesh, &["ADD", "some", "PREFIX", prefix], &["settled"]);
}

fn run(mesh: &Mesh, command: &[&str], path: &Path) -> Value {
    keyval(&[command, &[path.to_str().expect("text"), "--json", "--at", &mesh.nodes[0].client]].concat())
}

#[test]
fn a_backup_of_grouped_keys_restores_into_a_mesh_with_another_group_or_none() {
    let (folder, mesh) = (tempfile::tempdir().expect("a folder"), mesh(2));
    let (backup, mut client) = (folder.path().join("backup"), connect(&mesh.nodes[0].client, 0));
    fill(&mesh, KEYS, 20);
    ask(&mut client, "RPUSH filled:list a b c");
    ask(&mut client, "RPUSH filled:1:list d e");
    add_group(&mesh, "filled:");
    assert_eq!(json(&mesh, &["MESH", "LOCATE", "filled:1"]).expect("JSON")["group"]["name"], "some");
    let made = run(&mesh, &["ctl", "backup"], &backup);
    assert_eq!(made["keys"], KEYS + 2);

    change(&mesh, &["REMOVE", "some"], &[]);
    for (round, prefix) in [None, Some("filled:1")].into_iter().enumerate() {
        assert_eq!(ask(&mut client, "FLUSHALL"), "OK");
        prefix.into_iter().for_each(|prefix| add_group(&mesh, prefix));
        run(&mesh, &["restore"], &backup);
        let again = run(&mesh, &["ctl", "backup"], &folder.path().join(round.to_string()));
        assert_eq!((&again["keys"], &again["digest"]), (&made["keys"], &made["digest"]), "{prefix:?}");
        assert_eq!(ask(&mut client, "LLEN filled:1:list"), "2");
    }
}

#[test]
fn backups_and_exports_have_each_key_once_while_a_group_comes_and_goes() {
    let folder = tempfile::tempdir().expect("a folder");
    // With few ranges a move is short, so each backup meets several.
    let mesh = Mesh::of(Plan::of(2, 2).with("KEYVAL__MESH__RANGES", "64"));
    mesh.until_well(0, 2, PATIENCE);
    fill(&mesh, KEYS, 20);
    let expected = verify(&mesh);
    let (background, stop_signal) = BackgroundThreads::start();
    thread::scope(|scope| {
        let (mesh, stop_signal) = (&mesh, &stop_signal);
        scope.spawn(move || {
            while !stop_signal.is_set() {
                add_group(mesh, "filled:");
                change(mesh, &["REMOVE", "some"], &[]);
            }
        });
        for round in 0..3 {
            let path = |name: &str| folder.path().join(format!("{round}-{name}"));
            for (command, name) in
                [(&["ctl", "backup"][..], "backup"), (&["ctl", "export"], "keys"), (&["ctl", "export", "--rdb"], "rdb")]
            {
                let made = run(mesh, command, &path(name));
                assert_eq!((&made["keys"], &made["digest"]), (&expected["keys"], &expected["digest"]), "{name}");
            }
            let lines = std::fs::read_to_string(path("keys")).expect("the export");
            assert_eq!(lines.lines().collect::<BTreeSet<_>>().len() as u64, KEYS);
        }
        drop(background);
    });
}

/// `keyval ctl` as a user with only the permissions that an export needs below feature level 9.
fn ctl_without_pause(mesh: &Mesh, arguments: &[&str]) -> Command {
    let user = "ACL SETUSER exporter on >secret ~* +mesh|status +mesh|map +mesh|follow +function|dump";
    assert_eq!(ask(&mut mesh.client(0), user), "OK");
    let mut command = Command::new(binary());
    command.arg("ctl").args(arguments);
    command.args(["--at", &mesh.nodes[0].client, "--user", "exporter", "--password", "secret"]);
    command
}

#[test]
fn a_user_who_may_not_pause_gets_a_whole_export_with_a_warning_and_a_clear_refusal_of_a_backup() {
    let (folder, mesh) = (tempfile::tempdir().expect("a folder"), mesh(2));
    fill(&mesh, KEYS, 20);
    add_group(&mesh, "filled:1");
    let expected = verify(&mesh);
    for format in ["--jsonl", "--rdb"] {
        let mut export = ctl_without_pause(&mesh, &["export", "/dev/null", "--json", format]);
        let output = export.env("TMPDIR", folder.path().join("missing")).output().expect("it starts");
        assert!(String::from_utf8_lossy(&output.stderr).contains("warning: NOPERM"), "{output:?}");
        let made: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!((&made["keys"], &made["digest"]), (&expected["keys"], &expected["digest"]), "{output:?}");
    }
    let mut backup = ctl_without_pause(&mesh, &["backup", folder.path().to_str().expect("text")]);
    assert_eq!(ask(&mut mesh.client(0), "ACL SETUSER exporter +mesh|stamps"), "OK");
    let output = backup.output().expect("it starts");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("mesh|pause") && !error.contains("paused in time"), "{error}");
}

#[test]
fn an_export_without_a_pause_fails_if_keys_move_meanwhile() {
    let mesh = mesh(2);
    fill(&mesh, KEYS, 1000);
    add_group(&mesh, "filled:1");
    let mut export = ctl_without_pause(&mesh, &["export", "-"]);
    let mut export = export.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    // The keys do not fit in the pipe, so the export waits part of the way through.
    export.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the export has begun");
    change(&mesh, &["REMOVE", "some"], &[]);
    let output = export.wait_with_output().expect("it ends");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("keys may have moved"), "{error}");
}
