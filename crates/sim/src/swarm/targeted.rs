//! Targeted faults, which hit the narrow races that random faults seldom find: a new replica (the joiner) and its source during a
//! transfer, a head and its successor, or a node while it is being replaced.
//!
//! Each fault picks its victims from the newest dictionary, waits a bounded time for the right moment, and then strikes. It aims
//! for moments at which two replicas are in different epochs, or a message has been sent but not acted on.

use std::time::Duration;

use keyval_messages::peer::Lane;
use rand::Rng;
use rand::seq::SliceRandom;

use super::nemesis::{Nemesis, Undo};
use super::plan::Race;
use crate::network::{Host, between};
use crate::node::MachineId;
use crate::world::World;
use keyval_messages::ownership::{Chain, Replica};
use keyval_types::{RangeId, Stamp};

/// How long to wait for a replica transfer to start: by itself, and after provoking one.
const JOIN_WITHIN: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(3));

const MS: Duration = Duration::from_millis(1);

impl Nemesis {
    /// Kills a process and restarts it before failure detection is likely to notice.
    pub(super) fn restart_quickly(&mut self, world: &mut World, host: Host) {
        let silently = self.random.gen_ratio(1, 2);
        world.kill(host, silently);
        let after = between(&mut self.random, (MS, MS * 60));
        self.undo.push((world.now() + after, Undo::Start(host)));
    }

    /// Pauses a process for about one to six failure timeouts, to hit the end of a lease or the decision that the node has failed.
    pub(super) fn pause_for_a_lease(&mut self, world: &mut World, host: Host) {
        let times = [1.0, 1.0, 2.0, 4.0, 6.0][self.random.gen_range(0..5)] * self.random.gen_range(0.85..1.25);
        let span = world.current_settings().timing.failure_timeout.mul_f64(times);
        world.pause(host);
        self.undo.push((world.now() + span, Undo::Resume(host)));
    }

    /// Partitions a replica from either its successor in the chain or the commander. All other links stay up.
    pub(super) fn cut_neighbours(&mut self, world: &mut World) -> Option<()> {
        let (_, chain) = self.random_chain(world, |chain| chain.holders.len() > 1)?;
        let place = self.random.gen_range(1..chain.holders.len());
        let one = host_of(world, &chain.holders[place - 1])?;
        let commander = world.commander().map(|it| it.host).filter(|host| *host != one);
        let other = match commander.filter(|_| self.random.gen_ratio(1, 2)) {
            Some(commander) => commander,
            None => host_of(world, &chain.holders[place])?,
        };
        world.reset_unlogged(one, other);
        let bound = Duration::from_secs(10);
        self.cut_for(world, (one, other), bound);
        if self.random.gen_ratio(3, 4) {
            self.cut_for(world, (other, one), bound);
        }
        Some(())
    }

    /// Disrupts a replica transfer at its source, the new replica, the link between them, or the commander that must promote the
    /// replica.
    pub(super) fn disrupt_join(&mut self, world: &mut World) -> Option<()> {
        let (range, source, joiner) = self.find_join(world)?;
        world.wake_clients();
        let (source, joiner) = (host_of(world, &source)?, host_of(world, &joiner)?);
        if self.race == Some(Race::LostSource) && self.random.gen_ratio(3, 4) {
            // The joiner's acknowledgement is still on its way, so the commander cannot promote it.
            world.until(MS * 200, |world| has_complete_copy(world, joiner, range));
            if self.random.gen_ratio(2, 3) {
                self.miss_a_restart(world, joiner);
            }
            self.restart_quickly(world, source);
            return Some(());
        }
        let commander = world.commander().map(|it| it.host);
        if self.random.gen_ratio(1, 2) {
            // Stall the commander, so that it learns late that the new replica has caught up.
            let busy = between(&mut self.random, (MS * 20, MS * 400));
            commander.into_iter().for_each(|host| world.stall(host, MachineId::Ownership, busy));
            world.until(MS * 200, |world| is_gated(world, source, range));
            world.wake_clients();
        }
        let moment = between(&mut self.random, (Duration::ZERO, MS * 4));
        world.advance(moment);
        match self.random.gen_range(0..6) {
            0 | 1 => {
                world.reset_unlogged(source, joiner);
                let bound = MS * 700;
                self.cut_for(world, (source, joiner), bound);
                self.cut_for(world, (joiner, source), bound);
            }
            2 => self.restart_quickly(world, source),
            3 => self.restart_quickly(world, joiner),
            4 => self.kill(world, source, true),
            _ => self.pause_for_a_lease(world, source),
        }
        // Provoke writes now, to check that the fault does not lose them.
        world.wake_clients();
        Some(())
    }

    /// Pauses a joiner for so long that its shard restarts without its copy. It learns of that only
    /// after the commander has let it join again, so that it still has the copy then.
    fn miss_a_restart(&mut self, world: &mut World, joiner: Host) {
        let timeout = world.current_settings().timing.failure_timeout;
        let pause = between(&mut self.random, (timeout * 2, timeout * 3));
        let lag = between(&mut self.random, (timeout, timeout * 3));
        world.stall(joiner, MachineId::Election, pause + lag);
        world.pause(joiner);
        self.undo.push((world.now() + pause, Undo::Resume(joiner)));
    }

    /// Waits for a replica transfer, preferably of a range that clients use. Half the time it provokes one with a restart.
    fn find_join(&mut self, world: &mut World) -> Option<(RangeId, Replica, Replica)> {
        let wanted = match self.random.gen_ratio(1, 2) {
            true => Some(self.provoke_join(world)?),
            false => None,
        };
        let within = wanted.map_or(JOIN_WITHIN.0, |_| JOIN_WITHIN.1);
        let is_wanted = |range: RangeId| wanted.is_none_or(|wanted| wanted == range);
        let loads = |world: &World| joining(world).any(|(range, ..)| is_wanted(range));
        if !world.until(within, |world| world.checkers.violation().is_some() || loads(world)) {
            return None;
        }
        let joins = joining(world).filter(|(range, ..)| is_wanted(*range)).collect();
        self.choose_preferring_used(world, joins, |(range, ..)| *range)
    }

    /// Restarts a replica, so that its chain needs a new one. Returns the range.
    fn provoke_join(&mut self, world: &mut World) -> Option<RangeId> {
        let (range, chain) = self.random_chain(world, |chain| chain.serving().count() > 1)?;
        let out = host_of(world, chain.holders.choose(&mut self.random)?)?;
        if world.commander().is_none_or(|it| it.host == out) {
            return None;
        }
        self.restart_quickly(world, out);
        // `wait` also runs the undo actions that are due, which restarts the process.
        let until = world.now() + MS * 60;
        self.wait(world, until);
        Some(range)
    }

    /// Pauses a replica until its chain has dropped it and is adding another. It then resumes and sends messages of a stale epoch.
    pub(super) fn resume_after_replacement(&mut self, world: &mut World) -> Option<()> {
        let (range, chain) = self.random_chain(world, |chain| chain.holders.len() > 1)?;
        let out = *chain.holders.choose(&mut self.random)?;
        let host = host_of(world, &out).filter(|host| world.commander().is_none_or(|it| it.host != *host))?;
        world.wake_clients();
        let moment = between(&mut self.random, (Duration::ZERO, self.max_fault_delay));
        world.advance(moment);
        world.pause(host);
        let longest = world.current_settings().timing.failure_timeout * 6 + world.settings.repair_after;
        world.until(longest, |world| {
            let replaced = |chain: &Chain| !lists(chain, &out) && chain.holders.len() > 1;
            world.checkers.violation().is_some() || world.newest_chain(range).is_some_and(|chain| replaced(chain))
        });
        let moment = between(&mut self.random, (Duration::ZERO, MS * 5));
        self.undo.push((world.now() + moment, Undo::Resume(host)));
        Some(())
    }

    /// Causes two failovers in a row. Partitions a head from all nodes but its successor, and kills the successor once it has
    /// taken over and another replica serves. That third head has granted no lease to the first, which may still hold valid
    /// leases from others.
    pub(super) fn fail_over_twice(&mut self, world: &mut World) -> Option<()> {
        let (range, chain) = self.random_chain(world, |chain| chain.serving().count() > 1)?;
        let (first, second) = (chain.holders[0], chain.holders[1]);
        let (head, next) = (host_of(world, &first)?, host_of(world, &second)?);
        let commander = world.commander().map(|it| it.host).filter(|host| *host != head && *host != next)?;
        self.cut_off(world, head, next, 6);
        // Without its requests for leases, the third head has promised the second nothing that it would wait for.
        let withholds_requests = self.race == Some(Race::Succession) && self.random.gen_ratio(1, 2);
        let deaf: Vec<Host> =
            world.hosts().filter(|host| withholds_requests && ![head, next, commander].contains(host)).collect();
        deaf.iter().for_each(|host| world.hold(next, *host, Lane::Control));
        let timing = world.current_settings().timing;
        let newest = |world: &World| world.newest_chain(range).cloned();
        let dropped = |world: &World| newest(world).is_some_and(|chain| !lists(&chain, &first));
        let succeeded =
            |world: &World| newest(world).is_some_and(|chain| chain.serving().any(|it| is_other(it, &chain, &second)));
        world.until(timing.failure_timeout * 4, |world| world.checkers.violation().is_some() || dropped(world));
        if world.until(timing.failure_timeout, |world| world.checkers.violation().is_some() || succeeded(world)) {
            self.kill(world, next, false);
            if withholds_requests {
                self.wait(world, world.now() + timing.failure_timeout);
            }
        }
        deaf.iter().for_each(|host| world.release(next, *host));
        Some(())
    }

    /// Partitions the commander and the only serving replica of a range from all other nodes. Also stalls the commander's election
    /// state machine, so that it notices the loss of its quorum only long after the majority has moved on.
    pub(super) fn isolate_with_commander(&mut self, world: &mut World) -> Option<()> {
        let (_, chain) = self.random_chain(world, |chain| chain.serving().count() == 1)?;
        let replica = host_of(world, chain.serving().next()?)?;
        let commander = world.commander()?.host;
        self.cut_off(world, commander, replica, 14);
        self.cut_off(world, replica, commander, 14);
        let times = self.random.gen_range(1.0..10.0);
        world.stall(commander, MachineId::Election, world.current_settings().timing.failure_timeout.mul_f64(times));
        Some(())
    }

    /// Partitions a node from all nodes except `but`, for `times` failure timeouts.
    pub(super) fn cut_off(&mut self, world: &mut World, host: Host, but: Host, times: u32) {
        let at = world.now() + world.current_settings().timing.failure_timeout * times;
        for other in world.hosts().filter(|other| *other != host && *other != but).collect::<Vec<_>>() {
            world.cut(host, other);
            world.cut(other, host);
            self.undo.extend([(at, Undo::Heal(host, other)), (at, Undo::Heal(other, host))]);
        }
    }

    fn cut_for(&mut self, world: &mut World, (from, to): (Host, Host), bound: Duration) {
        world.cut(from, to);
        self.undo_later(world, Undo::Heal(from, to), bound);
    }

    /// A random chain that satisfies `wanted`.
    fn random_chain(&mut self, world: &World, wanted: impl Fn(&Chain) -> bool) -> Option<(RangeId, Chain)> {
        let chains = world.newest_dictionary()?.ranges().filter(|(_, chain)| wanted(chain)).collect();
        self.choose_preferring_used(world, chains, |(range, _)| *range)
            .map(|(range, chain)| (range, Chain::clone(chain)))
    }

    /// Picks a random item, preferably one about a range that clients use: the checkers would not see data loss in other ranges.
    fn choose_preferring_used<T: Clone>(
        &mut self,
        world: &World,
        all: Vec<T>,
        range: impl Fn(&T) -> RangeId,
    ) -> Option<T> {
        let asked: Vec<&T> = all.iter().filter(|one| world.is_range_used(range(one))).collect();
        let from_asked = self.random.gen_ratio(3, 4) && !asked.is_empty();
        if from_asked {
            asked.choose(&mut self.random).copied().cloned()
        } else {
            all.choose(&mut self.random).cloned()
        }
    }
}

/// The ranges with a transfer in progress, each with the source replica and the replica that is loading.
fn joining(world: &World) -> impl Iterator<Item = (RangeId, Replica, Replica)> {
    let ranges = world.newest_dictionary().into_iter().flat_map(|newest| newest.ranges());
    ranges.filter_map(|(range, chain)| {
        let joiner = chain.holders.last().filter(|replica| !replica.state.serves())?;
        Some((range, *chain.serving().last()?, *joiner))
    })
}

/// The host on which a replica runs with the incarnation that the chain lists. None if that process is paused or gone.
pub(super) fn host_of(world: &World, replica: &Replica) -> Option<Host> {
    let lives = |host: &Host| {
        let place = &world.places[host.0];
        place.runs() && place.node.as_ref().is_some_and(|node| node.me() == (replica.node, replica.incarnation))
    };
    world.hosts().find(lives)
}

fn is_gated(world: &World, source: Host, range: RangeId) -> bool {
    let seen =
        world.places[source.0].node.as_ref().map(|node| node.store_of(range).inspect(range, world.clock(source)));
    seen.flatten().is_some_and(|seen| seen.gate)
}

/// A joiner has no last write until its copy is complete.
fn has_complete_copy(world: &World, joiner: Host, range: RangeId) -> bool {
    let progress = world.places[joiner.0].node.as_ref().and_then(|node| node.progress(range));
    progress.is_some_and(|progress| progress.applied != Stamp::default())
}

pub(super) fn lists(chain: &Chain, replica: &Replica) -> bool {
    chain.replica(replica.node, replica.incarnation).is_some()
}

/// Whether `first` is the chain's head and `replica` is a different node.
fn is_other(replica: &Replica, chain: &Chain, first: &Replica) -> bool {
    chain.head().is_some_and(|head| head.node == first.node) && replica.node != first.node
}
