//! What an earlier build stored while it was operated opens whole: its state in the dictionary, its scheduled backups, and a
//! mirror's checkpoint.
//!
//! `tests/fixtures/generate-operations.sh` made the fixtures. `console/history.rs` opens the console's history in them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::copying::backup::keyval;
use crate::copying::migrate::tool::Tool;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{self, ask, connect, expect};
use crate::upgrades::fixture::unpack;

pub const FIXTURES: [&str; 6] = [
    "operations-9",
    "0.3.0-operations",
    "0.4.0-operations",
    "0.5.0-operations",
    "0.6.0-operations",
    "0.7.0-operations",
];
const TIMEOUT: Duration = Duration::from_secs(60);

/// A mesh with the fixture in its folder, and no node yet. Its own failure timeout differs from the stored one.
pub fn unpacked(fixture: &str) -> Mesh {
    let plan = pinned::plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__FAILURE_TIMEOUT", "1s");
    let mesh = Mesh::without_nodes(plan);
    unpack(fixture, mesh.folder());
    mesh
}

pub fn started(mut mesh: Mesh, settings: &[(&str, &str)]) -> Mesh {
    mesh.add_with(0, settings);
    mesh.until_well(0, 1, TIMEOUT);
    mesh
}

/// What the build that wrote the fixture showed.
pub fn recorded(folder: &Path, name: &str) -> Value {
    serde_json::from_slice(&fs::read(folder.join(name)).expect("the fixture has the file")).expect("JSON")
}

fn start_mirror_target(fixture: &str) -> Mesh {
    let mesh = unpacked(fixture);
    let data_dir = mesh.folder().join("node-1");
    fs::remove_dir_all(&data_dir).expect("the source's data is removed");
    fs::rename(mesh.folder().join("mirror"), data_dir).expect("the target's data takes its place");
    started(mesh, &[])
}

#[test]
fn a_stored_dictionary_keeps_its_failure_timeout_its_backups_and_its_incident() {
    for fixture in FIXTURES {
        let mut mesh = unpacked(fixture);
        // No backup can succeed under a file, so the stored one stays the last in any year.
        let target = mesh.folder().join("status.json/backups");
        let schedule =
            [("KEYVAL__BACKUP__SCHEDULE", "@yearly"), ("KEYVAL__BACKUP__TARGET", target.to_str().expect("text"))];
        mesh.add_with(0, &schedule);
        until("nothing is wrong but an overdue backup", TIMEOUT, || {
            let status = mesh.ctl(0, &["status"]).unwrap_or_default();
            let is_harmless = |problem: &Value| problem["grave"] == false || problem["code"] == "backup-overdue";
            status["problems"].as_array().is_some_and(|problems| problems.iter().all(is_harmless))
        });
        assert_eq!(mesh.ctl(0, &["config", "get", "failure_timeout"]), Some(json!({ "failure_timeout": "2s" })));

        let (before, now) = (recorded(mesh.folder(), "status.json"), mesh.ctl(0, &["status"]).expect("a status"));
        assert_eq!(now["backup"]["last"]["keys"], 3);
        for field in ["last", "completed_total"] {
            assert_eq!(now["backup"][field], before["backup"][field], "{field}");
        }

        // Once a year has begun since the fixture was made, the failing backup is a further incident.
        let before = recorded(mesh.folder(), "incidents.json")["incidents"][0].clone();
        let mut now = Value::Null;
        until("the stored incident is listed", TIMEOUT, || {
            let list = mesh.ctl(0, &["incidents"]).unwrap_or_default();
            let mut incidents = list["incidents"].as_array().into_iter().flatten();
            now = incidents.find(|incident| incident["id"] == before["id"]).cloned().unwrap_or_default();
            now["state"] == "closed"
        });
        for field in ["/kind", "/began_ms", "/data", "/whole_mesh", "/nodes/0/id", "/nodes/0/cause"] {
            let [before, now] = [&before, &now].map(|incident| incident.pointer(field).expect("the field exists"));
            assert_eq!(now, before, "{field}");
        }
        // This start joins the incident if the clock is within minutes of it.
        for field in ["/event_count", "/losses/from_archive", "/unserved/ms", "/nodes/0/absences"] {
            let [before, now] = [&before, &now].map(|incident| incident.pointer(field).and_then(Value::as_u64));
            assert!(before.is_some() && now >= before, "{field}: {now:?} after {before:?}");
        }
    }
}

#[test]
fn stored_scheduled_backups_are_listed_and_restore_users_settings_and_groups() {
    for fixture in FIXTURES {
        let folder = tempfile::tempdir().expect("a folder");
        unpack(fixture, folder.path());
        let target = folder.path().join("backups");
        let target = target.to_str().expect("text");
        let summary = |list: &Value| -> Vec<_> {
            let backups = list["backups"].as_array().expect("a list").iter();
            backups
                .map(|it| ["name", "mesh", "cut_ms", "keys", "digest", "includes"].map(|key| it[key].clone()))
                .collect()
        };
        let before = recorded(folder.path(), "backups.json");
        assert_eq!(summary(&keyval(&["ctl", "backup", "verify", target, "--json"])), summary(&before));

        let mesh = pinned::start(pinned::plan(1, 1));
        let (at, second_cut) = (&mesh.nodes[0].client, before["backups"][1]["cut_ms"].to_string());
        keyval(&["restore", target, "--before", &second_cut, "--all", "--at", at]);
        let info = ask(&mut connect(at, 0), "INFO memory");
        for rule in ["db3:policy=noeviction,limit=67108864", "group_mail:policy=volatile-ttl,limit=0"] {
            assert!(info.contains(&format!("memory_rule_{rule}")), "{info}");
        }
        let exchanges = [
            ("GET name", "db3"),
            ("SELECT 0", "OK"),
            ("GET mail:1", "hello"),
            ("CONFIG GET maxmemory-policy", "[maxmemory-policy allkeys-lru]"),
            ("CONFIG GET hz", "[hz 20]"),
            ("CONFIG GET compatibility", "[compatibility 0.7]"),
            ("AUTH reader fixture", "OK"),
            ("GET name", "db0"),
            ("DBSIZE", "-NOPERM User reader has no permissions to run the 'dbsize' command"),
        ];
        expect(&mut connect(at, 3), &exchanges);
    }
}

#[test]
fn a_mirror_continues_from_a_stored_checkpoint() {
    for fixture in FIXTURES {
        let (source, target) = (started(unpacked(fixture), &[]), start_mirror_target(fixture));
        let (at, to) = (&source.nodes[0].client, &target.nodes[0].client);
        expect(&mut connect(at, 0), &[("SET name later", "OK")]);
        let tool = Tool::spawn(&["mirror", "--json", "--at", at, "--to", to], &[]);
        let mut client = connect(to, 0);
        until("the new value arrives", TIMEOUT, || ask(&mut client, "GET name") == "later");
        assert!(tool.stderr().contains("continuing from the target's checkpoint"), "{}", tool.stderr());
        expect(&mut client, &[("GET mail:1", "hello"), ("SELECT 3", "OK"), ("GET name", "db3")]);
        expect(&mut client, &[("SET name stray", "-READONLY You can't write against a read only mesh.")]);
    }
}

#[test]
fn promoting_a_target_reports_the_time_of_its_stored_checkpoint_which_is_of_no_one_instant() {
    for fixture in FIXTURES {
        let target = start_mirror_target(fixture);
        let to = &target.nodes[0].client;
        let as_of_ms = recorded(target.folder(), "as-of.json");
        let tool = Tool::spawn(&["mirror", "--promote", "--json", "--to", to], &[]).fails_with("different instants");
        assert_eq!(tool.last(), json!({ "complete": true, "consistent": false, "as_of_ms": as_of_ms }));
        expect(&mut connect(to, 0), &[("DBSIZE", "2"), ("GET name", "db0")]);
    }
}

#[test]
fn a_target_with_a_stored_checkpoint_of_one_instant_is_promoted() {
    let target = start_mirror_target("operations-14");
    let as_of_ms = recorded(target.folder(), "as-of.json");
    let tool = Tool::spawn(&["mirror", "--promote", "--json", "--to", &target.nodes[0].client], &[]).succeeds();
    assert_eq!(tool.last(), json!({ "complete": true, "consistent": true, "as_of_ms": as_of_ms }));
}
