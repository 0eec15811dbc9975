//! Faults that are aimed at a pipeline: they lose the replies to writes that have run (guards G28 to G30 in docs/internals/protocol.md), or hold
//! back a value that a reference waits for (guard G31).
//!
//! Each fault picks a range and a client's node, holds back one direction of a link, starts rounds that use it, and then strikes.

use std::time::Duration;

use keyval_messages::ownership::Chain;
use keyval_messages::peer::Lane;
use keyval_types::RangeId;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::nemesis::{Fault, Nemesis};
use super::targeted::{host_of, lists};
use crate::client::pipelines::{TAGS, key_name};
use crate::network::{Host, between};
use crate::world::World;

/// An aimed fault: the kind under which the options allow it, its name in the statistics, and the function that injects it.
pub(super) type AimedFault = (Fault, &'static str, fn(&mut Nemesis, &mut World) -> Option<()>);

pub(super) const AIMED_FAULTS: [AimedFault; 5] = [
    (Fault::Cut, "reply lost with its link", Nemesis::break_link),
    (Fault::Kill, "reply lost with its head", Nemesis::lose_head),
    (Fault::Isolate, "own head deposed", Nemesis::depose_own_head),
    (Fault::Joiner, "reply lost before a copy", Nemesis::move_head_to_a_copy),
    (Fault::OneWay, "value held back", Nemesis::hold_value),
];

/// How many rounds write one after the other, so that later writes carry low-water marks while earlier ones are in flight.
const ROUNDS: usize = 3;

/// While a replica is being replaced, a round starts at this interval, and at most this many times.
const COPY_POLL: (Duration, usize) = (Duration::from_millis(150), 8);

/// The range at which a fault is aimed.
struct Target {
    /// A hash tag in the range.
    tag: u32,
    range: RangeId,
    chain: Chain,
    head: Host,
    /// The hosts of the other serving replicas, in their order.
    followers: Vec<Host>,
    /// The client's node. It is not the head, and if possible has no replica, because a held link also holds back replication.
    client: Host,
}

impl Nemesis {
    /// Breaks the link between the client's node and the head after the writes have run, once or twice.
    fn break_link(&mut self, world: &mut World) -> Option<()> {
        let target = self.find_target(world, |_| true)?;
        self.write_unanswered(world, &target);
        world.reset(target.head, target.client);
        world.release(target.head, target.client);
        if self.random.gen_ratio(1, 2) {
            let pause = between(&mut self.random, (Duration::ZERO, round_trip(world) * 2));
            self.wait_during(world, pause);
            world.reset(target.head, target.client);
        }
        Some(())
    }

    /// Breaks that link once the shard that has run the writes is split or merged.
    pub(super) fn lose_reply_before_regroup(&mut self, world: &mut World) -> Option<()> {
        let target = self.find_target(world, |_| true)?;
        let base = |world: &World| world.newest_dictionary().map(|newest| newest.shard_with(target.range).base());
        let before = base(world);
        self.write_unanswered(world, &target);
        self.change_spread(world);
        let has_regrouped = self.wait_until(world, Duration::from_secs(1), |world| base(world) != before);
        self.wait_during(world, round_trip(world) * 2);
        world.reset(target.head, target.client);
        world.release(target.head, target.client);
        has_regrouped.then_some(())
    }

    /// Ends or cuts off the head between replicating and replying. Sometimes the replies of its successor are lost too.
    fn lose_head(&mut self, world: &mut World) -> Option<()> {
        let target = self.find_target(world, |target| !target.followers.is_empty())?;
        let Target { range, head, client, .. } = target;
        self.write_unanswered(world, &target);
        let successor = Some(target.followers[0]).filter(|next| *next != client && self.random.gen_ratio(1, 3));
        if let Some(successor) = successor {
            world.hold(successor, client, Lane::Data);
        }
        match self.random.gen_range(0..4) {
            _ if !world.places[head.0].runs() => {}
            0 => self.cut_off(world, head, head, 4),
            1 => self.kill(world, head, true),
            _ => self.end_process(world, &target),
        }
        self.await_new_head(world, range, head);
        if let Some(successor) = successor {
            self.wait_during(world, round_trip(world) * 2);
            world.reset(successor, client);
            world.release(successor, client);
        }
        world.release(head, client);
        Some(())
    }

    /// Deposes a head that has run its own clients' writes and waits for the acknowledgements. It lives on, and must ask its
    /// successor for the replies. Sometimes that has not received the writes.
    fn depose_own_head(&mut self, world: &mut World) -> Option<()> {
        let Target { tag, range, head, followers, .. } = self.find_target(world, |it| !it.followers.is_empty())?;
        followers.iter().for_each(|follower| world.hold(*follower, head, Lane::Data));
        if self.random.gen_ratio(1, 2) {
            world.hold(head, followers[0], Lane::Data);
        }
        (0..2 * ROUNDS).for_each(|_| world.start_shared_keys(head, Some(tag)));
        self.write(world, head, tag);
        // The cut is healed as soon as the range has moved, so that the resend is in time.
        let others: Vec<Host> = world.hosts().filter(|host| *host != head).collect();
        for other in &others {
            world.cut(head, *other);
        }
        self.await_new_head(world, range, head);
        self.wait_during(world, round_trip(world) * 8);
        for other in others {
            world.heal(head, other);
            world.release(other, head);
            world.release(head, other);
        }
        Some(())
    }

    /// Restarts all followers while the replies are held back, and ends the head once a new replica serves. That replica knows the
    /// replies only from its copy.
    fn move_head_to_a_copy(&mut self, world: &mut World) -> Option<()> {
        // An election would take up most of the time in which the writes are resent.
        let commander = world.commander()?.host;
        let suits =
            |it: &Target| !it.followers.is_empty() && it.head != commander && !it.followers.contains(&commander);
        let target = self.find_target(world, suits)?;
        self.write_unanswered(world, &target);
        for follower in target.followers.iter().copied() {
            if world.places[follower.0].runs() {
                self.restart_quickly(world, follower);
            }
        }
        let has_copy = |world: &World| {
            let is_replaced = |chain: &Chain| chain.serving().skip(1).any(|replica| !lists(&target.chain, replica));
            world.newest_chain(target.range).is_some_and(|chain| is_replaced(chain))
        };
        for _ in 0..COPY_POLL.1 {
            if self.wait_until(world, COPY_POLL.0, has_copy) {
                break;
            }
            world.start_owned_keys(target.client, Some(target.tag));
        }
        let strikes = has_copy(world) && world.places[target.head.0].runs();
        if strikes {
            self.end_process(world, &target);
        }
        world.release(target.head, target.client);
        strikes.then_some(())
    }

    /// Holds back the first value of some pipelines: briefly, or until it has failed.
    fn hold_value(&mut self, world: &mut World) -> Option<()> {
        let Target { tag, head, client, .. } = self.find_target(world, |_| true)?;
        world.hold(client, head, Lane::Data);
        (0..2 * ROUNDS).for_each(|_| world.start_jobs(client, Some(tag)));
        let park = world.places[client.0].spec.park;
        let span = if self.random.gen_ratio(1, 2) { round_trip(world) * 10 } else { park * 3 };
        self.wait_during(world, span);
        world.release(client, head);
        Some(())
    }

    /// Lets the head run and replicate some pipelines, and holds back its replies.
    fn write_unanswered(&mut self, world: &mut World, target: &Target) {
        world.hold(target.head, target.client, Lane::Data);
        self.write(world, target.client, target.tag);
    }

    fn write(&mut self, world: &mut World, at: Host, tag: u32) {
        for _ in 0..ROUNDS {
            world.start_owned_keys(at, Some(tag));
            self.wait_during(world, round_trip(world));
        }
    }

    /// Kills the head. Its connection to the client's node breaks first, so that the held replies never arrive.
    fn end_process(&mut self, world: &mut World, target: &Target) {
        world.reset(target.head, target.client);
        self.kill(world, target.head, false);
    }

    fn await_new_head(&mut self, world: &mut World, range: RangeId, old: Host) {
        let within = world.current_settings().timing.failure_timeout * 4;
        self.wait_until(world, within, |world| {
            let mut heads = world.active_heads(range).into_iter();
            heads.any(|node| world.find_host(node) != Some(old))
        });
    }

    /// Like [`World::until`], but also runs the undo actions that fall due.
    pub(super) fn wait_until(&mut self, world: &mut World, within: Duration, holds: impl Fn(&World) -> bool) -> bool {
        let until = world.now() + within;
        while !holds(world) && world.now() < until && world.checkers.violation().is_none() {
            self.wait_during(world, Duration::from_millis(5));
        }
        holds(world)
    }

    pub(super) fn wait_during(&mut self, world: &mut World, span: Duration) {
        let until = world.now() + span;
        self.wait(world, until);
    }

    /// A random range of the clients' database that satisfies `suits`, and whose serving replicas all run.
    fn find_target(&mut self, world: &World, suits: impl Fn(&Target) -> bool) -> Option<Target> {
        let first = self.random.gen_range(0..TAGS);
        (first..TAGS).chain(0..first).find_map(|tag| self.target_of(world, tag).filter(&suits))
    }

    fn target_of(&mut self, world: &World, tag: u32) -> Option<Target> {
        let range = world.range_of(key_name(tag, 0, 0).as_bytes());
        let chain = Chain::clone(world.newest_chain(range)?);
        let hosts: Vec<Host> = chain.serving().map(|replica| host_of(world, replica)).collect::<Option<_>>()?;
        let (&head, followers) = hosts.split_first()?;
        let outsiders = world.hosts().filter(|host| world.places[host.0].runs() && !hosts.contains(host));
        let client = outsiders.choose(&mut self.random).or(followers.last().copied())?;
        Some(Target { tag, range, chain, head, followers: followers.to_vec(), client })
    }
}

/// Enough time for a write to reach its head and to be replicated.
fn round_trip(world: &World) -> Duration {
    world.network.weather.delay.1 * 6 + Duration::from_millis(1)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn each_aimed_fault_is_survived() {
        for (_, name, inject) in AIMED_FAULTS {
            // A fault may miss its moment, depending on the draws.
            let strikes = |seed: &u64| {
                let mut world = World::of_three_nodes();
                let mut nemesis = Nemesis::new(ChaCha8Rng::seed_from_u64(*seed), None, None);
                world.advance(Duration::from_secs(20));
                let has_struck = inject(&mut nemesis, &mut world).is_some();
                assert!(nemesis.wait_until(&mut world, Duration::from_secs(60), |world| !world.has_running_rounds()));
                assert_eq!(world.checkers.violation(), None, "{name}, seed {seed}");
                has_struck
            };
            assert!((1..=5).filter(strikes).count() > 0, "{name}");
        }
    }
}
