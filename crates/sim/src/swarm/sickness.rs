//! Faults that leave a node, a link or a disk half working.
//!
//! The rules of `observer` and `world::repairs` hold *while* such a fault lasts. They are checked in
//! episodes at the start of a run, from a balanced mesh, because a second fault may take the last
//! sound copy. Later the same faults mix with all others.

use std::ops::Range;
use std::time::Duration;

use keyval_messages::client::Reply;
use keyval_messages::peer::Lane;
use keyval_store::store::{Archiving, Limits};
use keyval_types::RangeId;
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};
use rand_chacha::ChaCha8Rng;

use super::lost_replies::AimedFault;
use super::nemesis::{Nemesis, Undo};
use super::observer::{Bounds, Observer, PATIENCE};
use super::{Fault, recovery};
use crate::clock::Time;
use crate::disk::Health;
use crate::network::{Host, between};
use crate::world::{HostState, RequestOutcome, World};

/// The length of an episode in failure timeouts, besides the time that slow disks add to the rules' limits.
const EPISODE_TIMEOUTS: u32 = 30;

/// A node that is short of CPU, or a link that flaps, takes this long to be judged and avoided.
const LONG_EPISODE_TIMEOUTS: u32 = 70;

/// A node stalls at most this often in [`Sickness::ShortStalls`]. After more, its copies are given up.
const SHORT_STALLS: u32 = 4;

/// The rules are checked this many times per failure timeout.
const POLLS: u32 = 10;

/// What is wrong during an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sickness {
    /// All messages of a node take longer than a lease. Heartbeats still arrive then, so only the
    /// node's failing commands show that it is sick.
    Distant,
    /// A node stalls again and again, or some of its links are faulty.
    Faulty,
    /// A node stalls a few times, each just long enough to be dropped from its chains.
    ShortStalls,
    /// A node runs for a few percent of the time.
    Starved,
    /// One link is down for a third of the time.
    FlappingLink,
    /// One node's disk is slow.
    SlowDisk,
    /// The disks of all nodes are slow, or that of one survivor, and a node is killed.
    FailoverOnSlowDisks,
}

pub(super) const PARTIAL_FAULTS: [AimedFault; 4] = [
    (Fault::OneWay, "slow link", |nemesis, world| nemesis.harm_links(world, PathFault::Slow)),
    (Fault::OneWay, "large packets lost", |nemesis, world| nemesis.harm_links(world, PathFault::Mtu)),
    (Fault::Cut, "forgotten connection", |nemesis, world| nemesis.harm_links(world, PathFault::Forgotten)),
    (Fault::Pause, "repeated stalls", Nemesis::stall_repeatedly),
];

/// What can be wrong with the link between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PathFault {
    Slow,
    Mtu,
    Forgotten,
    Cut,
}

impl PathFault {
    const ALL: [Self; 4] = [Self::Slow, Self::Mtu, Self::Forgotten, Self::Cut];

    /// Harms one direction of a link, or both.
    fn inject(self, world: &mut World, random: &mut ChaCha8Rng, one: Host, other: Host) {
        let both = [(one, other), (other, one)];
        let directions = *[&both[..], &both[..1], &both[1..]].choose(random).expect("there are three");
        // From a twentieth of the failure timeout to twice that, each order of magnitude as often.
        let delay = timeout(world).mul_f64(2.0 * (-random.gen_range(0.0..3.7_f64)).exp());
        let lane = *[Lane::Control, Lane::Data, Lane::Data, Lane::Bulk].choose(random).expect("there are four");
        for (from, to) in directions.iter().copied() {
            match self {
                Self::Slow => world.slow_down(from, to, delay),
                Self::Mtu => world.drop_large_packets(from, to),
                Self::Forgotten => world.forget_connection(from, to, lane),
                Self::Cut => world.cut(from, to),
            }
        }
    }
}

fn timeout(world: &World) -> Duration {
    world.current_settings().timing.failure_timeout
}

/// Draws the sick node, half of the time the commander or a head, and the nodes at the other ends
/// of its bad links.
fn draw_victim(world: &World, random: &mut ChaCha8Rng) -> Option<(Host, Vec<Host>)> {
    let head = || world.host(&world.name(world.newest_chain(RangeId(0))?.head()?.node));
    let preferred = [world.commander().map(|it| it.host), head(), None, None];
    let victim = preferred.choose(random).copied().flatten().or_else(|| world.hosts().choose(random))?;
    let others = world.hosts().filter(|host| *host != victim);
    let count = if random.gen_ratio(1, 2) { usize::MAX } else { random.gen_range(1..=2) };
    Some((victim, others.choose_multiple(random, count.min(world.places.len()))))
}

/// How long a stall lasts, and the time until the next.
fn draw_stall(world: &World, random: &mut ChaCha8Rng) -> (Duration, Duration) {
    let timeout = timeout(world);
    (between(random, (timeout / 2, timeout * 3)), between(random, (timeout / 5, timeout * 4)))
}

impl Nemesis {
    fn harm_links(&mut self, world: &mut World, fault: PathFault) -> Option<()> {
        let (victim, others) = draw_victim(world, &mut self.random)?;
        let until = world.now() + between(&mut self.random, (Duration::from_millis(200), Duration::from_secs(12)));
        for other in others {
            fault.inject(world, &mut self.random, victim, other);
            self.undo.extend([(until, Undo::Heal(victim, other)), (until, Undo::Heal(other, victim))]);
        }
        Some(())
    }

    fn stall_repeatedly(&mut self, world: &mut World) -> Option<()> {
        let (victim, _) = draw_victim(world, &mut self.random)?;
        let (stall, pause) = draw_stall(world, &mut self.random);
        let mut at = world.now();
        for _ in 0..self.random.gen_range(2..=8) {
            self.undo.extend([(at, Undo::Pause(victim)), (at + stall, Undo::Resume(victim))]);
            at = at + stall + pause;
        }
        Some(())
    }
}

/// Makes one node of a balanced mesh sick for a while, checks the rules meanwhile, and heals it.
pub(super) fn run_episode(world: &mut World, nemesis: &mut Nemesis, sickness: Sickness) {
    if !recovery::await_settled(world, nemesis) {
        return;
    }
    let Some((victim, others)) = draw_victim(world, &mut nemesis.random) else { return };
    let timeout = timeout(world);
    let bounds = Bounds { timeout, sync: draw_sync_time(world, &mut nemesis.random, sickness) };
    let is_long = matches!(sickness, Sickness::Starved | Sickness::FlappingLink | Sickness::SlowDisk);
    let end =
        world.now() + timeout * if is_long { LONG_EPISODE_TIMEOUTS } else { EPISODE_TIMEOUTS } + bounds.for_disks();
    match sickness {
        Sickness::Distant => nemesis.make_distant(world, victim),
        Sickness::Faulty => nemesis.make_faulty(world, (victim, &others), end),
        Sickness::ShortStalls => nemesis.stall_briefly(world, victim),
        Sickness::Starved => {
            world.sick.starved = world.places[victim.0].node.as_ref().map(|node| node.me().0);
            nemesis.stall_until(world.now()..end, victim, (timeout / 2, timeout / 25));
        }
        Sickness::FlappingLink => nemesis.flap(world, (victim, others[0]), end),
        Sickness::SlowDisk => world.places[victim.0].disk.health = Health::Slow(bounds.sync),
        Sickness::FailoverOnSlowDisks => {
            let slow = if nemesis.random.gen_ratio(1, 2) { world.hosts().collect() } else { vec![others[0]] };
            slow.iter().for_each(|host| world.places[host.0].disk.health = Health::Slow(bounds.sync));
            world.kill(victim, false);
        }
    }
    nemesis.count("sick node");

    let can_hold_copies = world.newest_dictionary().is_some_and(|dictionary| {
        let sound = dictionary.drones().filter(|member| world.host(&member.node.name) != Some(victim));
        dictionary.settings.factor >= 2 && sound.count() >= usize::from(dictionary.settings.factor)
    });
    // A slow chain leaves the writes of all clients waiting at its head. Only a queue that holds them can serve each in time.
    set_queue_limits(&mut world.places, |_| Limits::default());
    let running = world.hosts().filter(|host| world.places[host.0].node.is_some());
    let mut observers: Vec<Observer> = running.map(|host| Observer::new(world, host, &mut nemesis.random)).collect();
    for observer in observers.iter_mut().filter(|it| it.host == victim || others.contains(&it.host)) {
        observer.has_faulty_link = match sickness {
            Sickness::Faulty => true,
            Sickness::Distant => observer.host == victim,
            _ => false,
        };
    }
    while world.now() < end && world.checkers.violation().is_none() {
        for observer in &mut observers {
            if sickness == Sickness::FlappingLink {
                observer.has_faulty_link = leads_to_head(world, observer.host, (victim, others[0]));
            }
            observer.poll(world, timeout);
            observer.check(world, bounds, can_hold_copies && observer.host != victim);
        }
        nemesis.wait(world, world.now() + timeout / POLLS);
    }
    world.sick = Default::default();
    world.heal_all();
    world.places.iter_mut().for_each(|place| place.disk.health = Health::Well);
    // The later workloads count the keys.
    if recovery::await_settled(world, nemesis) && recovery::can_write(world) {
        world.until_each(timeout / POLLS, PATIENCE, |world| observers.iter_mut().all(|it| it.is_idle(world)));
        let is_done = |outcome| matches!(outcome, Some(RequestOutcome::Reply(Reply::Simple(_))));
        world.until_each(timeout, PATIENCE, |world| is_done(recovery::ask(world, &["FLUSHALL"])));
    }
    set_queue_limits(&mut world.places, |drawn| drawn);
}

/// Gives each running node the queue lengths that `choose` returns for the limits which the seed has drawn for it.
pub(super) fn set_queue_limits(places: &mut [HostState], choose: fn(Limits) -> Limits) {
    for place in places {
        if let Some(node) = &mut place.node {
            node.set_queue_limits(&choose(place.spec.limits));
        }
    }
}

/// Whether `from` is at one end of a link, and the node at the other end heads a range.
fn leads_to_head(world: &World, from: Host, (one, other): (Host, Host)) -> bool {
    let Some(dictionary) = world.newest_dictionary().filter(|_| from == one || from == other) else { return false };
    let peer = if from == one { other } else { one };
    let mut heads = dictionary.drones().filter(|member| dictionary.replica_counts(member.node.id).headed > 0);
    heads.any(|member| world.host(&member.node.name) == Some(peer))
}

/// The longest sync of an episode. Zero if no disk is slow.
fn draw_sync_time(world: &World, random: &mut ChaCha8Rng, sickness: Sickness) -> Duration {
    let timeout = timeout(world);
    let writes_wait = world.places[0].spec.limits.archiving == Archiving::Through;
    let most = match sickness {
        Sickness::SlowDisk => timeout * 6,
        // No mesh confirms a write in time if that waits for longer syncs on every disk.
        Sickness::FailoverOnSlowDisks if writes_wait => timeout,
        Sickness::FailoverOnSlowDisks => timeout * 4,
        _ => return Duration::ZERO,
    };
    between(random, (timeout / 2, most))
}

impl Nemesis {
    fn make_distant(&mut self, world: &mut World, victim: Host) {
        let timeout = timeout(world);
        for other in world.hosts().filter(|host| *host != victim).collect::<Vec<_>>() {
            let delay = between(&mut self.random, (timeout / 2, timeout * 2));
            world.slow_down(victim, other, delay);
            world.slow_down(other, victim, delay);
        }
    }

    fn make_faulty(&mut self, world: &mut World, (victim, others): (Host, &[Host]), end: Time) {
        if self.random.gen_ratio(1, 5) {
            let rhythm = draw_stall(world, &mut self.random);
            return self.stall_until(world.now()..end, victim, rhythm);
        }
        let common = PathFault::ALL.choose(&mut self.random).copied().filter(|_| self.random.gen_ratio(2, 3));
        for other in others {
            let fault = common.unwrap_or_else(|| *PathFault::ALL.choose(&mut self.random).expect("there are four"));
            fault.inject(world, &mut self.random, victim, *other);
        }
    }

    /// Pauses a node again and again, each time for `stall`, and lets it run for `run` in between.
    fn stall_until(&mut self, span: Range<Time>, victim: Host, (stall, run): (Duration, Duration)) {
        let mut at = span.start;
        while at + stall < span.end {
            self.undo.extend([(at, Undo::Pause(victim)), (at + stall, Undo::Resume(victim))]);
            at = at + stall + run;
        }
    }

    fn stall_briefly(&mut self, world: &mut World, victim: Host) {
        let timeout = timeout(world);
        let stall = between(&mut self.random, (timeout * 3 / 2, timeout * 3));
        let run = between(&mut self.random, (timeout * 2, timeout * 4));
        let end = world.now() + (stall + run) * SHORT_STALLS;
        self.stall_until(world.now()..end, victim, (stall, run));
        // A sole replica is given up instead, and a node may take some timeouts to be heard again.
        let settings = world.current_settings();
        if settings.factor > 1 && stall + timeout * 2 < settings.repair_after {
            world.sick.stalling = world.places[victim.0].node.as_ref().map(|node| node.me().0);
        }
    }

    fn flap(&mut self, world: &World, (one, other): (Host, Host), end: Time) {
        let down = between(&mut self.random, (timeout(world), timeout(world) * 4));
        let mut at = world.now();
        while at + down < end {
            for (from, to) in [(one, other), (other, one)] {
                self.undo.extend([(at, Undo::Cut(from, to)), (at + down, Undo::Heal(from, to))]);
            }
            at = at + down * 3;
        }
    }
}
