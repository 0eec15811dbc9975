//! Makes the heads of pinned and group ranges follow their clients in a run.
//!
//! The clients of a random run change their node too often to form a majority. So the run orders affinities at random, which moves heads
//! and replicas under its faults far more often than a commander would.

use std::time::Duration;

use keyval_dictionary::groups::{Affinity, GroupChange};
use keyval_types::RangeId;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::requests::Payload;
use super::{Requester, World};
use crate::network::between;

/// The bounds of the pause between two orders.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(12));

const ORDER_TIMEOUT: Duration = Duration::from_secs(4);

impl World {
    /// Starts or stops ordering an affinity every few seconds.
    pub(crate) fn set_random_affinities(&mut self, is_on: bool) {
        self.next_affinity = is_on.then(|| self.now() + PAUSE.1);
    }

    pub(super) fn sample_affinities(&mut self) {
        if self.next_affinity.is_none_or(|at| self.now() < at) {
            return;
        }
        self.next_affinity = Some(self.now() + between(&mut self.random, PAUSE));
        let (Some(change), Some(at)) = (self.draw_affinity(), self.any_running_host()) else { return };
        self.log(at, || format!("is told where the clients are: {change:?}"));
        self.submit(at, Payload::Order(change.to_order()), Requester::Nobody, ORDER_TIMEOUT);
    }

    /// A change for the range of the clients' database or of a group. The node may be down, or may drain.
    fn draw_affinity(&mut self) -> Option<GroupChange> {
        let dictionary = self.newest.as_ref()?.dictionary.clone();
        let groups = dictionary.groups().groups().iter().map(|group| group.range);
        let range = groups.chain([self.database.pinned_range(dictionary.sharded_ranges())]).choose(&mut self.random)?;
        let range = if dictionary.is_packed() { RangeId(0) } else { range };
        if self.random.gen_ratio(1, 5) {
            return Some(GroupChange::Unfollow(range, "its clients have dispersed".into()));
        }
        let node = dictionary.drones().choose(&mut self.random)?.node.id;
        Some(GroupChange::Follow(range, Affinity { node, percent: 100, commands: 1_000, changes: 0 }))
    }
}

#[cfg(test)]
mod tests {
    use keyval_control::following::{Decision, Follower};
    use keyval_dictionary::groups::Loads;
    use keyval_types::{Database, Instant};

    use super::*;
    use crate::client::Workload;
    use crate::network::Host;

    #[test]
    fn a_head_follows_its_clients_to_a_node_without_a_replica_and_no_command_fails() {
        let mut world = World::of_three_nodes();
        world.database = Database::new(1).expect("one of the databases");
        let range = world.database.pinned_range(world.settings.ranges.into());
        world.advance(Duration::from_secs(20));
        let think = (Duration::from_millis(11), Duration::from_millis(15));
        (0..5).for_each(|_| world.add_client(Workload { think, ..Workload::PLAIN }, Host(0)));
        world.advance(Duration::from_secs(2));
        let chain = world.newest_chain(range).expect("the database exists").clone();
        let holders: Vec<Option<Host>> = chain.holders.iter().map(|replica| world.find_host(replica.node)).collect();
        let outsider = world.hosts().find(|host| !holders.contains(&Some(*host))).expect("a node without a replica");

        let (mut follower, mut loads) = (Follower::default(), Loads::default());
        for second in 1..=36 {
            for _ in 0..100 {
                // Left alone, a client changes its node now and then.
                world.clients.iter_mut().for_each(|client| client.at = outsider);
                world.advance(Duration::from_millis(10));
            }
            let now = Instant::default() + Duration::from_secs(second);
            for (node, load) in world.hosts().filter_map(|host| world.load_of(host)) {
                loads.record(now, node, load);
            }
            for decision in follower.review(now, world.newest_dictionary().expect("a mesh"), &loads, true, None) {
                let Decision::Head(change) = decision else { panic!("{decision:?}") };
                world.submit(outsider, Payload::Order(change.to_order()), Requester::Nobody, ORDER_TIMEOUT);
            }
        }
        let head = world.newest_chain(range).expect("a chain").holders[0].node;
        assert_eq!(world.find_host(head), Some(outsider));
        assert!(world.clients.iter().all(|client| client.unanswered == 0));
        world.checkers.finish(world.now());
        assert_eq!(world.checkers.violation(), None);
    }
}
