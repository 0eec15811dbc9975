//! Drones that report a failed archive.

use super::world::{RANGES, World};
use keyval_messages::heartbeat::ARCHIVE_FAILED;

#[test]
fn healthy_drones_take_over_until_the_archive_recovers() {
    // Node 1 is the commander.
    for (factor, failed) in [(1, 1), (1, 2), (2, 1), (2, 2), (3, 2)] {
        let mut world = World::grown(3, factor);
        // A head with writes that it cannot archive never parks.
        world.never_park = true;
        world.report(failed, &[ARCHIVE_FAILED]);
        world.settle();
        let replicas: usize = (1..=3).map(|id| world.held(id)).sum();
        assert_eq!((world.held(failed), replicas), (0, usize::from(RANGES) * usize::from(factor.min(2))));

        world.never_park = false;
        world.report(failed, &[]);
        world.run(world.dictionary.settings.timing.seat_timeout());
        world.settle();
        world.assert_balanced(&[1, 2, 3]);
        assert_eq!(world.lost(), 0);
    }
}

#[test]
fn nothing_moves_when_all_disks_fill_up_together() {
    let mut world = World::grown(3, 2);
    let before = world.dictionary.version;
    for problems in [&["the disk is full"][..], &["the disk is full", ARCHIVE_FAILED]] {
        for id in 1..=3 {
            world.report(id, problems);
            world.settle();
        }
    }
    assert_eq!(world.dictionary.version, before);
}
