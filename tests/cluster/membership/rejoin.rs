//! Nodes that return after they expired, were dropped or lost their disk.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(30);

/// Three nodes with archives and one key.
fn mesh_of(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan.with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__ARCHIVE__MODE", "behind"));
    mesh.until_settled(0, PATIENCE);
    mesh.until_well(0, 3, PATIENCE);
    assert_eq!(mesh.ask(0, &["SET", "color", "blue"]).expect("a reply"), Reply::Simple("OK".into()));
    mesh
}

/// The id under which the second node lists this one's name.
fn id_of(mesh: &Mesh, node: usize) -> Option<String> {
    let roster = mesh.ctl(1, &["nodes"])?;
    let listed = roster["nodes"].as_array()?.iter().find(|listed| listed["name"] == mesh.nodes[node].name.as_str())?;
    listed["id"].as_str().map(str::to_owned)
}

fn assert_returns_as_a_new_node(mesh: &Mesh, node: usize, old_id: &str) {
    until("its name has a new id", PATIENCE, || id_of(mesh, node).is_some_and(|id| id != old_id));
    mesh.until_well(1, 3, PATIENCE);
    until("it serves the mesh's keys", PATIENCE, || {
        mesh.ask(node, &["GET", "color"]).is_ok_and(|reply| reply == Reply::Bulk("blue".into()))
    });
}

fn assert_old_files_are_kept(mesh: &Mesh, node: usize, old_id: &str) {
    let aside = mesh.nodes[node].data_dir.join(format!("removed-{old_id}"));
    assert!(aside.join("node.redb").exists() && aside.join("archive/archive.redb").exists(), "{}", aside.display());
}

fn kill_and_drop(mesh: &Mesh, node: usize) -> String {
    let id = id_of(mesh, node).expect("on the roster");
    mesh.kill(node);
    until("it is dropped", PATIENCE, || mesh.ctl(1, &["drop", &id]).is_some_and(|done| done["error"].is_null()));
    mesh.until_well(1, 2, PATIENCE);
    id
}

#[test]
fn an_expired_founder_rejoins_its_mesh_as_a_new_node() {
    let mut mesh = mesh_of(Plan::of(3, 2).with("KEYVAL__NODE_EXPIRY", "5s"));
    let old_id = id_of(&mesh, 0).expect("on the roster");
    mesh.kill(0);
    until("it has expired", PATIENCE, || mesh.roster_size(1) == Some(2));
    // With no address to join, an empty directory would found a second mesh.
    let mut founder = mesh.command(&mesh.nodes[0], "").stderr(Stdio::null()).spawn().expect("a node starts");
    mesh.nodes[0].pid = founder.id() as i32;
    assert_returns_as_a_new_node(&mesh, 0, &old_id);
    assert_old_files_are_kept(&mesh, 0, &old_id);
    founder.kill().expect("killed");
    founder.wait().expect("ended");
}

#[test]
fn a_dropped_node_rejoins_only_if_its_settings_allow_it() {
    let mut mesh = mesh_of(Plan::of(3, 2));
    let old_id = kill_and_drop(&mesh, 2);
    mesh.restart(2);
    assert_eq!(mesh.ended(2), Some(1));
    assert!(fs::read_to_string(&mesh.nodes[2].log).expect("a log").contains("NotOnRoster"));
    mesh.nodes[2].settings.insert("KEYVAL__NODE__REJOIN_AFTER_DROP".into(), "true".into());
    mesh.restart(2);
    assert_returns_as_a_new_node(&mesh, 2, &old_id);
    assert_old_files_are_kept(&mesh, 2, &old_id);
}

#[test]
fn keyval_local_starts_again_after_a_drop() {
    let mut mesh = mesh_of(Plan::of(3, 2));
    let old_id = kill_and_drop(&mesh, 2);
    mesh.kill_all();
    mesh.start_again();
    let new_id = id_of(&mesh, 2).expect("on the roster");
    assert_ne!(new_id, old_id);
    assert!(fs::read_to_string(mesh.folder().join("mesh/nodes.json")).expect("nodes.json").contains(&new_id));
}

#[test]
fn a_node_with_an_empty_disk_replaces_its_predecessor() {
    let mut mesh = mesh_of(Plan::of(3, 2).spread());
    let old_id = id_of(&mesh, 2).expect("on the roster");
    mesh.kill(2);
    fs::remove_dir_all(&mesh.nodes[2].data_dir).expect("it had a directory");
    mesh.restart(2);
    assert_returns_as_a_new_node(&mesh, 2, &old_id);
}
