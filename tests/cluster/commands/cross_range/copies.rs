//! Backups, exports and archives that are taken during transfers.

use super::bank::{audit, during_transfers};
use super::*;
use crate::copying::backup::keyval;

#[test]
fn backups_taken_during_transfers_restore_with_the_right_total() {
    let folder = tempfile::tempdir().expect("a folder");
    let (mesh, mut backups) = (three_nodes(), Vec::new());
    let progress = during_transfers(&mesh, &[0, 1, 2, 0, 1, 2], |progress| {
        for number in 0..3 {
            let (path, before) = (format!("{}/{number}", folder.path().display()), progress.acknowledged());
            keyval(&["ctl", "backup", &path, "--at", &mesh.nodes[number].client]);
            backups.push((path, before));
            progress.wait_for_more(10);
        }
    });
    assert_eq!(progress.failed(), 0);
    for (path, acknowledged_before) in backups {
        expect(&mut connect(&mesh, 0), &[("FLUSHALL", "OK")]);
        keyval(&["restore", &path, "--at", &mesh.nodes[0].client]);
        assert!(audit(&mesh, 1) >= acknowledged_before);
        expect(&mut connect(&mesh, 0), &[("DBSIZE", "5")]);
    }
}

#[test]
fn an_export_during_transfers_has_only_keys_and_every_earlier_transfer() {
    let folder = tempfile::tempdir().expect("a folder");
    let (mesh, mut exports) = (three_nodes(), Vec::new());
    during_transfers(&mesh, &[0, 1, 2, 0, 1, 2], |progress| {
        for name in ["keys.jsonl", "keys.rdb"] {
            let (path, before) = (format!("{}/{name}", folder.path().display()), progress.acknowledged());
            let format: &[&str] = if name.ends_with("rdb") { &["--rdb"] } else { &[] };
            keyval(&[&["ctl", "export", &path, "--at", &mesh.nodes[0].client], format].concat());
            exports.push((path, before));
        }
    });
    let mut client = connect(&mesh, 0);
    for (path, acknowledged_before) in exports {
        expect(&mut client, &[("FLUSHALL", "OK")]);
        keyval(&["ctl", "import", &path, "--at", &mesh.nodes[0].client]);
        expect(&mut client, &[("DBSIZE", "5")]);
        assert!(pipeline(&mut client, "GET count").parse::<usize>().expect("a number") >= acknowledged_before);
    }
}

#[test]
fn a_node_killed_during_transfers_has_whole_transfers_in_its_archive() {
    let mut mesh = Mesh::without_nodes(plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "through"));
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    let (mut dumps, mut acknowledged) = (Vec::new(), 0);
    for round in 0..4 {
        acknowledged += during_transfers(&mesh, &[0; 6], |_| mesh.kill(0)).acknowledged();
        until_exited(&mesh);
        let path = format!("{}/{round}.jsonl", mesh.folder().display());
        keyval(&["dump", mesh.nodes[0].data_dir.to_str().expect("text"), "--keys", &path]);
        mesh.restart(0);
        mesh.until_well(0, 1, PATIENCE);
        bank::until_unlocked(&mesh, 0);
        let applied = audit(&mesh, 0);
        assert!(applied >= acknowledged);
        dumps.push((path, applied));
    }
    for (path, applied) in dumps {
        expect(&mut connect(&mesh, 0), &[("FLUSHALL", "OK")]);
        keyval(&["ctl", "import", &path, "--at", &mesh.nodes[0].client]);
        assert_eq!(audit(&mesh, 0), applied, "{path}");
    }
}

fn until_exited(mesh: &Mesh) {
    crate::mesh::until("the node has released its files", PATIENCE, || mesh.is_gone(0));
}
