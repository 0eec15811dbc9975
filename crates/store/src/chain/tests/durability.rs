//! Tests of what a write waits for on its way to the disks, and of the writes that stalled disks rule out.

use super::archiving::{BEHIND, pair};
use super::*;

#[test]
fn a_write_that_a_ring_refuses_waits_for_that_archive_alone() {
    for refusing in [A, B] {
        let mut mesh = pair(BEHIND);
        mesh.nodes.get_mut(&refusing).unwrap().refuses_ring = true;
        let set = mesh.submit(A, "SET k v");
        mesh.deliver();
        assert_eq!(mesh.outcome(set), None);
        mesh.sync_archives(&[refusing]);
        assert!(mesh.ok(set));

        mesh.nodes.get_mut(&refusing).unwrap().refuses_ring = false;
        let set = mesh.submit(A, "SET k w");
        mesh.deliver();
        assert!(mesh.ok(set));
    }
}

#[test]
fn the_last_replica_syncs_what_it_has_at_once_and_each_further_write_before_its_reply() {
    let mut mesh = pair(BEHIND);
    mesh.execute(A, "SET k v");
    assert!(mesh.nodes[&A].unsynced.is_empty());
    mesh.serving(&[A]);
    mesh.adopt(A);
    assert_eq!(mesh.nodes[&A].unsynced.len(), 1);
    mesh.lease(A);
    mesh.sync_archives(&[A]);
    let set = mesh.submit(A, "SET k w");
    assert_eq!(mesh.outcome(set), None);
    mesh.sync_archives(&[A]);
    assert!(mesh.ok(set));
}

/// Writes for six seconds while only these archives sync, and returns the reply to one more write.
fn write_with_sound_archives(mesh: &mut TestMesh, sound: &[NodeId]) -> Option<Outcome> {
    for _ in 0..30 {
        mesh.lease_all();
        mesh.submit(A, "SET k v");
        mesh.deliver();
        mesh.advance(200);
        mesh.sync_archives(sound);
    }
    mesh.lease_all();
    let set = mesh.submit(A, "SET k w");
    mesh.deliver();
    mesh.outcomes.get(&set).cloned()
}

#[test]
fn writes_are_refused_only_while_no_archive_syncs() {
    let ok = Some(Outcome::Replied(Reply::ok()));
    assert_eq!(write_with_sound_archives(&mut pair(BEHIND), &[A]), ok);
    assert_eq!(write_with_sound_archives(&mut pair(BEHIND), &[B]), ok);

    let mut mesh = pair(BEHIND);
    let refused = format!("{:?}", write_with_sound_archives(&mut mesh, &[]));
    assert!(refused.contains("MISCONF") && refused.contains("disk"), "{refused}");
    let get = mesh.submit(A, "GET k");
    assert_eq!(mesh.outcomes.get(&get), Some(&Outcome::Replied(Reply::bulk("v"))));
    assert_eq!(write_with_sound_archives(&mut mesh, &[B]), ok);
}
