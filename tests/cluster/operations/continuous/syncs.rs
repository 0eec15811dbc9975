//! What a node and its continuous backup rely on is synced first.

use std::fs;
use std::path::{Path, PathBuf};

use super::{PATIENCE, await_log, continuous, small, start};
use crate::mesh::{Mesh, until};
use crate::support::syncs::Syncs;

/// Every file and directory below a folder.
fn below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| below(&path).into_iter().chain([path])).collect()
}

#[test]
fn the_parent_of_each_new_directory_is_synced() {
    let syncs = Syncs::build();
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().canonicalize().unwrap();
    let target = root.join("new/backups/shop");
    let target = target.to_str().unwrap();
    let data_dir = root.join("also-new/keyval/data");
    let plan = continuous(small(1), "1h", target).with("KEYVAL__ARCHIVE__MODE", "behind");
    let mut mesh = Mesh::without_nodes(syncs.preload(plan));
    let node = mesh.add_with(0, &[("KEYVAL__NODE__DATA_DIR", data_dir.to_str().unwrap())]);
    await_log(&mesh.nodes[node].client, target);
    let synced = syncs.log();
    for directory in below(&root).iter().filter(|path| path.is_dir()) {
        assert!(synced.iter().any(|path| Some(&**path) == directory.parent()), "{}", directory.display());
    }
}

#[test]
fn the_log_does_not_continue_a_segment_that_cannot_be_synced() {
    let syncs = Syncs::build();
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().canonicalize().unwrap();
    let target = root.to_str().unwrap();
    let mut mesh = start(syncs.preload(continuous(small(1), "1h", target)));
    await_log(&mesh.nodes[0].client, target);
    mesh.kill_all();
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    let segments = || below(&root).into_iter().filter(is_segment).collect::<Vec<_>>();
    let before = segments();
    syncs.fail(before.iter().max().expect("a segment"));

    mesh.start_again();
    until("status names the error, or the log goes on", PATIENCE, || {
        let status = mesh.ask(0, &["MESH", "STATUS"]);
        format!("{status:?}").contains("Input/output error") || segments().len() > before.len()
    });
    assert_eq!(segments().len(), before.len());

    syncs.fail(Path::new("/none"));
    await_log(&mesh.nodes[0].client, target);
}
