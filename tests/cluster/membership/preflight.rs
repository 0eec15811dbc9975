//! `keyval node --check` fails where a start would, and changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use crate::mesh::{Mesh, Plan, binary};

const PATIENCE: Duration = Duration::from_secs(90);

/// Every path below `folder`, with the bytes of each file.
fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), fs::read(&path).unwrap_or_default());
    }
    found
}

#[track_caller]
fn assert_passes(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

#[track_caller]
fn assert_refused(output: &Output, reason: &str) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && errors.contains(reason), "{reason}: {output:?}");
}

#[test]
fn the_check_refuses_what_a_first_start_would_and_creates_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let too_many: String = (0..=2000).map(|number| format!("user u{number}\n")).collect();
    fs::create_dir(folder.path().join("removed")).expect("created");
    for (name, text) in
        [("good.acl", "user a on"), ("bad.acl", "nonsense"), ("large.acl", too_many.as_str()), ("removed/rejoin", "")]
    {
        fs::write(folder.path().join(name), text).expect("written");
    }
    let before = contents(folder.path());
    let check = |setting: &str| {
        let mut command = Command::new(binary());
        command.args(["node", "--check", "--set", setting]).current_dir(&folder).output().expect("keyval starts")
    };
    for setting in ["acl.file=good.acl", "node.data_dir=new/data", "node.drained_file=new/drained"] {
        assert_passes(&check(setting));
    }
    for (setting, reason) in [
        ("acl.file=missing.acl", "cannot read missing.acl"),
        ("acl.file=bad.acl", "bad.acl:1: A line should start"),
        ("acl.file=large.acl", "at most 2000 users"),
        ("archive.url=nonsense", "archive.url cannot be used"),
        ("node.data_dir=good.acl/data", "DataDirNotADirectory"),
        ("node.data_dir=removed", "knows no member"),
        ("node.drained_file=removed", "node.drained_file"),
        ("node.role=witness", "cannot create a mesh"),
        // No host has an address that is reserved for documentation.
        ("client.listen=203.0.113.77:6234", "client.listen = 203.0.113.77:6234: "),
    ] {
        assert_refused(&check(setting), reason);
    }
    assert!(contents(folder.path()) == before);
}

#[test]
fn the_check_reads_the_files_of_a_running_and_of_a_killed_node_and_changes_none() {
    let plan = Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__ARCHIVE__MODE", "behind");
    let mut mesh = Mesh::without_nodes(plan);
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    let check = |mesh: &Mesh, flags: &[&str]| {
        mesh.command(&mesh.nodes[0], "").arg("--check").args(flags).output().expect("keyval starts")
    };
    let beside = check(&mesh, &[]);
    assert_passes(&beside);
    assert!(!String::from_utf8_lossy(&beside.stderr).contains("in use"), "{beside:?}");
    assert_refused(&check(&mesh, &["--set=archive.mode=off"]), "ArchiveElsewhere");

    mesh.kill(0);
    mesh.ended(0);
    let data_dir = &mesh.nodes[0].data_dir;
    let before = contents(data_dir);
    assert_passes(&check(&mesh, &[]));
    assert!(contents(data_dir) == before);
    for (file, code) in [("archive/archive.redb", "ArchiveDamaged"), ("node.redb", "JournalDamaged")] {
        fs::write(data_dir.join(file), "garbage ".repeat(1000)).expect("written");
        assert_refused(&check(&mesh, &[]), code);
    }
}
