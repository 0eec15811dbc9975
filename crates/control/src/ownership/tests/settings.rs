//! Changes of the replication factor, `replication.min_copies` and the failure timeout in a running mesh.

use std::time::Duration;

use super::test_mesh::TestMesh;
use keyval_messages::ownership::Order;

fn configure(mesh: &mut TestMesh, key: &str, value: &str) -> Result<Vec<String>, String> {
    let order = mesh.order(1, Order::Configure { key: key.into(), value: value.into() });
    mesh.run(Duration::from_millis(300));
    mesh.ordered[&order].clone()
}

fn timeout_ms(mesh: &TestMesh) -> u128 {
    mesh.dictionary.settings.timing.failure_timeout.as_millis()
}

#[test]
fn ranges_follow_the_replication_factor_up_and_down() {
    let mut mesh = TestMesh::grown(4, 2);
    for factor in [3, 1, 2] {
        configure(&mut mesh, "replication.factor", &factor.to_string()).expect("the mesh can meet it");
        mesh.settle();
        assert!(mesh.dictionary.chains.iter().all(|chain| chain.holders.len() == factor), "factor {factor}");
        assert_eq!(mesh.lost(), 0);
    }
}

#[test]
fn a_setting_that_the_mesh_cannot_meet_is_refused_with_the_reason() {
    let mut mesh = TestMesh::grown(2, 2);
    mesh.kill(2);
    mesh.settle();
    for (key, value, reason) in [
        ("replication.factor", "3", "needs 3 drones, but the mesh has 2"),
        ("replication.min_copies", "3", "more than replication.factor"),
        ("replication.min_copies", "2", "would stop the writes"),
        ("failure_timeout", "99ms", "from 100ms to 60s"),
        ("failure_timeout", "61s", "from 100ms to 60s"),
        ("clock_drift", "1%", "cannot be changed at runtime"),
        ("lease_terms.transition", "1", "cannot be changed at runtime"),
    ] {
        let result = configure(&mut mesh, key, value);
        assert!(result.as_ref().is_err_and(|why| why.contains(reason)), "{key} {value}: {result:?}");
    }
}

#[test]
fn a_shorter_timeout_waits_for_every_replica_and_then_for_the_old_leases() {
    let mut mesh = TestMesh::grown(3, 2);
    // Some ranges have no other replica, so their chains keep listing these nodes.
    mesh.pause(2);
    mesh.pause(3);
    configure(&mut mesh, "failure_timeout", "200ms").expect("a valid timeout");
    mesh.run(Duration::from_secs(5));
    assert_eq!(timeout_ms(&mesh), 500);
    mesh.resume(2);
    mesh.resume(3);
    mesh.run(Duration::from_secs(2));
    assert_eq!(timeout_ms(&mesh), 500);
    mesh.run(Duration::from_secs(1));
    assert_eq!(timeout_ms(&mesh), 200);
}

#[test]
fn a_new_commander_waits_for_the_old_leases_again() {
    let mut mesh = TestMesh::grown(3, 2);
    configure(&mut mesh, "failure_timeout", "200ms").expect("a valid timeout");
    mesh.run(Duration::from_secs(1));
    mesh.elect(2);
    mesh.run(Duration::from_secs(2));
    assert_eq!(timeout_ms(&mesh), 500);
    mesh.run(Duration::from_secs(1));
    assert_eq!(timeout_ms(&mesh), 200);
}
