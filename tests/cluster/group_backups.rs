//! Backups and exports have each key once while key groups come and go, and restore into a mesh with other groups or none.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::backup::{fill, keyval, mesh, verify};
use crate::mesh::{Mesh, until};
use crate::pinned::{ask, connect};
use crate::shift::Shift;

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
    let (folder, mesh) = (tempfile::tempdir().expect("a folder"), mesh(2));
    fill(&mesh, KEYS, 20);
    let expected = verify(&mesh);
    let (shift, bell) = Shift::begin();
    thread::scope(|scope| {
        let (mesh, bell) = (&mesh, &bell);
        scope.spawn(move || {
            while !bell.has_rung() {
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
        drop(shift);
    });
}
