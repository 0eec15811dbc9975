//! Databases that earlier builds wrote, or are still writing.

use super::*;
use crate::copying::backup::{keyval, verify};
use crate::upgrades::fixture::unpack;
use crate::upgrades::releases::V0_7;

/// `tests/fixtures/generate-postgres.sh` made the fixtures.
fn assert_fixture_opens(name: &str, format: i64) {
    let Some(server) = Server::start() else { return };
    let mut mesh = Mesh::without_nodes(plan(1, 1, &server.url(), "through"));
    unpack(name, mesh.folder());
    server.load(&mesh.folder().join("dump.sql"));
    assert_eq!(recorded_format(&server), format);
    let written = fs::read(mesh.folder().join("verify.json")).expect("the fixture has its digest");
    let written: serde_json::Value = serde_json::from_slice(&written).expect("JSON");
    let assert_whole = |mesh: &Mesh| {
        let found = verify(mesh);
        assert_eq!((&found["digest"], &found["keys"]), (&written["digest"], &written["keys"]));
    };

    mesh.add(0);
    mesh.until_well(0, 1, TIMEOUT);
    assert_whole(&mesh);
    until("the database is migrated", TIMEOUT, || recorded_format(&server) == format.max(3));
    crash_and_restart(&mut mesh);
    assert_whole(&mesh);
    drop(mesh);

    let mesh = single_node("", "off");
    keyval(&["restore", &server.url(), "--at", &mesh.nodes[0].client]);
    assert_whole(&mesh);
}

#[test]
fn a_released_database_opens_whole_before_and_after_the_migration() {
    assert_fixture_opens("postgres-2", 2);
}

#[test]
fn a_database_of_format_3_opens_whole() {
    assert_fixture_opens("postgres-3", 3);
}

#[test]
fn a_database_of_format_4_opens_whole() {
    assert_fixture_opens("postgres-4", 4);
}

#[test]
fn a_database_of_0_2_0_opens_whole() {
    assert_fixture_opens("0.2.0-postgres", 3);
}

#[test]
fn a_database_of_0_3_0_opens_whole() {
    assert_fixture_opens("0.3.0-postgres", 3);
}

#[test]
fn a_database_of_0_4_0_opens_whole() {
    assert_fixture_opens("0.4.0-postgres", 3);
}

#[test]
fn a_database_of_0_5_0_opens_whole() {
    assert_fixture_opens("0.5.0-postgres", 3);
}

#[test]
fn a_database_of_0_6_0_opens_whole() {
    assert_fixture_opens("0.6.0-postgres", 4);
}

#[test]
fn a_database_of_0_7_0_opens_whole() {
    assert_fixture_opens("0.7.0-postgres", 4);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_released_mesh_keeps_working_beside_an_upgraded_one() {
    let Some(server) = Server::start() else { return };
    let (mut released, mut keys) = (Mesh::without_nodes(plan(1, 1, &server.url(), "through")), Keys::new());
    released.binary = V0_7.binary();
    released.add(0);
    released.until_well(0, 1, TIMEOUT);
    set(&released, &mut keys, numbered("before", 30));
    released.kill(0);

    // A second `Mesh` could deadlock waiting for its share of the machine, so the other mesh is a single node started by hand.
    released.binary = crate::mesh::binary().into();
    let other = released.add_with(0, &[("KEYVAL__MESH__JOIN", "")]);
    released.until_well(other, 1, TIMEOUT);
    let key = incompressible(1, 3_000);
    assert_eq!(released.ask(other, &["SET", &key, "1"]).expect("a reply"), Reply::Simple("OK".into()));
    released.kill(other);

    released.binary = V0_7.binary();
    released.nodes.truncate(1);
    released.restart(0);
    released.until_well(0, 1, TIMEOUT);
    set(&released, &mut keys, numbered("after", 30));
    assert_holds_exactly(&released, &keys);
}
