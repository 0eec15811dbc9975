//! A commander whose disk is slow.

use std::time::Duration;

use keyval_messages::node::HealthProblem;
use keyval_types::NodeId;

use super::test_mesh::TestMesh;

#[test]
fn a_commander_with_a_slow_disk_hands_over_only_if_the_others_are_a_majority() {
    for has_lost_a_voter in [false, true] {
        let mut mesh = TestMesh::grown(3, 2);
        if has_lost_a_voter {
            mesh.kill(3);
        }
        for _ in 0..10 {
            mesh.report(1, &[HealthProblem::SlowDisk { sync_ms: 600, blocks_writes: false }]);
            mesh.run(Duration::from_secs(1));
        }
        let asked = mesh.stepped_down.first().map(|(commander, _)| *commander);
        assert_eq!(asked, (!has_lost_a_voter).then_some(NodeId(1)));
    }
}
