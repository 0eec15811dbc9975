//! `keyval restore postgres://...` after all nodes have lost their directories.

use std::process::Command;

use serde_json::Value;

use super::*;
use crate::commands::collections::sample::{assert_both_forms, write_both_forms};
use crate::commands::cross_range::bank;
use crate::copying::backup::{keyval, verify};
use crate::mesh::binary;
use crate::placement::pinned;

/// Runs a mesh that writes these keys and is then lost. Returns its id and its digest.
fn lose_mesh(server: &Server, keys: &Keys) -> (String, Value) {
    let mesh = single_node(&server.url(), "through");
    set(&mesh, &mut Keys::new(), keys.clone());
    let expiring = keys.keys().next().expect("a key");
    assert_eq!(mesh.ask(0, &["EXPIREAT", expiring, "4102444800"]).expect("a reply"), Reply::Integer(1));
    let id = mesh.ctl(0, &["status"]).expect("a status")["mesh"].as_str().expect("an id").to_owned();
    (id, verify(&mesh)["digest"].take())
}

/// The error output of a restore that must fail.
fn refused(mesh: &Mesh, arguments: &[&str]) -> String {
    let output = Command::new(binary()).args(["restore", "--at", &mesh.nodes[0].client]).args(arguments).output();
    let output = output.expect("it starts");
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8_lossy(&output.stderr).into()
}

#[test]
fn status_points_to_a_lost_mesh_and_restore_brings_its_keys_back() {
    let Some(server) = Server::start() else { return };
    let keys = numbered("key", 5);
    let (id, digest) = lose_mesh(&server, &keys);
    let mesh = single_node(&server.url(), "behind");
    until("status names the command and the mesh", TIMEOUT, || {
        let problems = mesh.ctl(0, &["status"]).expect("a status")["problems"].to_string();
        problems.contains("keyval restore postgres://") && problems.contains(&id)
    });
    assert!(mesh.is_well(0) && mesh.may_go_on(0));

    let restored = keyval(&["restore", &server.url(), "--json", "--at", &mesh.nodes[0].client]);
    assert_eq!((&restored["digest"], &verify(&mesh)["digest"]), (&digest, &digest));
    assert_holds_exactly(&mesh, &keys);
    assert!(refused(&mesh, &[&server.url()]).contains("--over"));
}

#[test]
fn the_pinned_databases_of_a_lost_mesh_are_restored() {
    let Some(server) = Server::start() else { return };
    pinned::fill(&single_node(&server.url(), "through"));
    let mesh = single_node("", "off");
    keyval(&["restore", &server.url(), "--at", &mesh.nodes[0].client]);
    pinned::assert_filled(&mesh);
}

#[test]
fn a_mesh_lost_during_transfers_is_restored_with_whole_transfers() {
    for _ in 0..3 {
        let Some(server) = Server::start() else { return };
        let lost = single_node(&server.url(), "through");
        let acknowledged = bank::during_transfers(&lost, &[0; 6], |_| lost.kill(0)).acknowledged();
        drop(lost);
        let mesh = single_node("", "off");
        keyval(&["restore", &server.url(), "--at", &mesh.nodes[0].client]);
        assert!(bank::audit(&mesh, 0) >= acknowledged);
    }
}

#[test]
fn one_of_several_meshes_is_chosen_by_its_id() {
    let Some(server) = Server::start() else { return };
    let (url, keys) = (server.url(), oversized());
    let mesh = single_node("", "off");
    assert!(refused(&mesh, &[&url]).contains("no keyval tables"));
    let ((wanted, _), (other, _)) = (lose_mesh(&server, &keys), lose_mesh(&server, &numbered("other", 3)));
    let error = refused(&mesh, &[&url]);
    assert!(["RestoreWhichMesh", &wanted, &other].iter().all(|part| error.contains(part)), "{error}");
    assert!(refused(&mesh, &[&url, "--mesh", "unknown"]).contains("RestoreNoMesh"));
    let error = refused(&mesh, &["postgres://user:secret@127.0.0.1:port/db"]);
    assert!(error.contains("port") && !error.contains("secret"), "{error}");

    keyval(&["restore", &url, "--mesh", &wanted[..12], "--at", &mesh.nodes[0].client]);
    assert_holds_exactly(&mesh, &keys);
}

#[test]
fn a_damaged_range_is_reported_and_the_others_are_restored() {
    let Some(server) = Server::start() else { return };
    // `a` is in range 15 and `b` in range 3.
    let mut keys = Keys::from([("a".into(), "1".into()), ("b".into(), "2".into())]);
    lose_mesh(&server, &keys);
    server.execute("UPDATE keyval_keys SET value = '3' WHERE key = 'b'; DELETE FROM keyval_copies WHERE range = 7");
    let mesh = single_node("", "off");
    let error = refused(&mesh, &[&server.url()]);
    let parts = ["RestoreIncomplete", "2 of 16 ranges", "range 3 was not restored", "range 7 was not restored"];
    assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    keys.remove("b");
    assert_holds_exactly(&mesh, &keys);
}

#[test]
fn every_type_survives_a_restart_and_then_the_loss_of_its_mesh() {
    let Some(server) = Server::start() else { return };
    let mut mesh = single_node(&server.url(), "behind");
    write_both_forms(&mesh);
    let digest = verify(&mesh)["digest"].take();
    until_archived(&mesh, 0);
    crash_and_restart(&mut mesh);
    assert_both_forms(&mesh);
    assert_eq!(verify(&mesh)["digest"], digest);
    drop(mesh);

    let mesh = single_node("", "off");
    let restored = keyval(&["restore", &server.url(), "--json", "--at", &mesh.nodes[0].client]);
    assert_both_forms(&mesh);
    let exported = keyval(&["ctl", "export", "/dev/null", "--json", "--at", &mesh.nodes[0].client]);
    assert_eq!(exported["digest"].as_str().expect("a digest"), restored["digest"]);
}
