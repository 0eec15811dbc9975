//! Drones that report a failed archive.

use super::test_mesh::{RANGES, TestMesh};
use keyval_messages::node::HealthProblem::{ArchiveFailed, Other};

#[test]
fn healthy_drones_take_over_until_the_archive_recovers() {
    // Node 1 is the commander, so these cases fail the archive on the commander and on another node.
    for (factor, failed) in [(1, 1), (1, 2), (2, 1), (2, 2), (3, 2)] {
        let mut mesh = TestMesh::grown(3, factor);
        // Simulate that a head with writes that it cannot archive never becomes ready for a hand-over.
        mesh.never_park = true;
        mesh.report(failed, &[ArchiveFailed]);
        mesh.settle();
        let replicas: usize = (1..=3).map(|id| mesh.held(id)).sum();
        assert_eq!((mesh.held(failed), replicas), (0, usize::from(RANGES) * usize::from(factor.min(2))));

        mesh.never_park = false;
        mesh.report(failed, &[]);
        mesh.run(mesh.dictionary.settings.timing.voter_timeout());
        mesh.settle();
        mesh.assert_balanced(&[1, 2, 3]);
        assert_eq!(mesh.lost(), 0);
    }
}

#[test]
fn nothing_moves_when_all_disks_fill_up_together() {
    let mut mesh = TestMesh::grown(3, 2);
    let before = mesh.dictionary.version;
    let full = || Other("the disk is full".into());
    for problems in [&[full()][..], &[full(), ArchiveFailed]] {
        for id in 1..=3 {
            mesh.report(id, problems);
            mesh.settle();
        }
    }
    assert_eq!(mesh.dictionary.version, before);
}
