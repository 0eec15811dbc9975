//! Faults that leave a node or a link half working, and the two rules that hold *while* they last:
//!
//! - `served_meanwhile`: if the other nodes can hold the copies, their clients succeed within ten
//!   failure timeouts, whatever one node and its links do.
//! - `honest_health`: a node on which all commands have failed for that long fails its health check.
//!
//! The rules are checked in an episode at the start of a run, from a balanced mesh, because a
//! second fault may take the last sound copy. Later the same faults mix with all others.

use std::time::Duration;

use bytes::Bytes;
use keyval_control::service::{Outcomes, ServiceMonitor};
use keyval_messages::client::Reply;
use keyval_messages::peer::Lane;
use keyval_types::{Instant, RangeId};
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};
use rand_chacha::ChaCha8Rng;

use super::lost_replies::AimedFault;
use super::nemesis::{Nemesis, Undo};
use super::{Fault, recovery};
use crate::clock::Time;
use crate::network::{Host, between};
use crate::world::{RequestOutcome, Requester, World};

/// The limit of both rules, and the length of an episode, in failure timeouts.
const SERVED_WITHIN_TIMEOUTS: u32 = 10;
const EPISODE_TIMEOUTS: u32 = 30;

/// A node that has recovered may pass its health check for this many failure timeouts before a
/// client succeeds, because the commands under way must end first.
const RECOVERY_TIMEOUTS: u32 = 5;

/// Each node has this many clients during an episode, which write one key each.
const CLIENTS: usize = 6;

/// The rules are checked this many times per failure timeout.
const POLLS: u32 = 10;

/// How long a client waits for a reply.
const PATIENCE: Duration = Duration::from_secs(30);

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
pub(super) fn run_episode(world: &mut World, nemesis: &mut Nemesis, is_distant: bool) {
    if !recovery::await_settled(world, nemesis) {
        return;
    }
    let Some((victim, others)) = draw_victim(world, &mut nemesis.random) else { return };
    let timeout = timeout(world);
    let end = world.now() + timeout * EPISODE_TIMEOUTS;
    if is_distant {
        for other in world.hosts().filter(|host| *host != victim).collect::<Vec<_>>() {
            let delay = between(&mut nemesis.random, (timeout / 2, timeout * 2));
            world.slow_down(victim, other, delay);
            world.slow_down(other, victim, delay);
        }
    } else if nemesis.random.gen_ratio(1, 5) {
        let (stall, pause) = draw_stall(world, &mut nemesis.random);
        let mut at = world.now();
        while at + stall < end {
            nemesis.undo.extend([(at, Undo::Pause(victim)), (at + stall, Undo::Resume(victim))]);
            at = at + stall + pause;
        }
    } else {
        let common = PathFault::ALL.choose(&mut nemesis.random).copied().filter(|_| nemesis.random.gen_ratio(2, 3));
        for other in others {
            let fault = common.unwrap_or_else(|| *PathFault::ALL.choose(&mut nemesis.random).expect("there are four"));
            fault.inject(world, &mut nemesis.random, victim, other);
        }
    }
    nemesis.count("sick node");

    let can_hold_copies = world.newest_dictionary().is_some_and(|dictionary| {
        let sound = dictionary.drones().filter(|member| world.host(&member.node.name) != Some(victim));
        dictionary.settings.factor >= 2 && sound.count() >= usize::from(dictionary.settings.factor)
    });
    let mut observers: Vec<Observer> =
        world.hosts().map(|host| Observer::new(world, host, &mut nemesis.random)).collect();
    while world.now() < end && world.checkers.violation().is_none() {
        for observer in &mut observers {
            observer.poll(world, timeout);
            observer.check(world, timeout, can_hold_copies && observer.host != victim);
        }
        nemesis.wait(world, world.now() + timeout / POLLS);
    }
    world.heal_all();
    // The later workloads count the keys.
    if recovery::await_settled(world, nemesis) && recovery::can_write(world) {
        world.until_each(timeout / POLLS, PATIENCE, |world| observers.iter_mut().all(|it| it.is_idle(world)));
        let is_done = |outcome| matches!(outcome, Some(RequestOutcome::Reply(Reply::Simple(_))));
        world.until_each(timeout, PATIENCE, |world| is_done(recovery::ask(world, &["FLUSHALL"])));
    }
}

/// The clients of one node, and the reads with which the node checks its own health.
struct Observer {
    host: Host,
    clients: Vec<Writer>,
    totals: Outcomes,
    monitor: ServiceMonitor,
    next_reads: Instant,
    /// The ids and ranges of the monitor's unanswered reads.
    reads: Vec<(u64, RangeId)>,
    /// When the node last failed its health check, or did not run.
    last_unhealthy: Time,
}

/// A client that writes one key again and again.
struct Writer {
    key: String,
    request: Option<u64>,
    last_success: Time,
    failures_in_a_row: u32,
    last_outcome: Option<RequestOutcome>,
}

impl Observer {
    fn new(world: &World, host: Host, random: &mut ChaCha8Rng) -> Self {
        let now = world.clock(host).instant;
        let writer = |_| Writer {
            key: format!("sick:{}", random.r#gen::<u16>()),
            request: None,
            last_success: world.now(),
            failures_in_a_row: 0,
            last_outcome: None,
        };
        let clients = (0..CLIENTS).map(writer).collect();
        Self {
            host,
            clients,
            totals: Outcomes::default(),
            monitor: ServiceMonitor::new(now),
            next_reads: now,
            reads: Vec::new(),
            last_unhealthy: world.now(),
        }
    }

    /// Collects the outcomes that have arrived. Returns whether no write is left.
    fn is_idle(&mut self, world: &mut World) -> bool {
        for client in &mut self.clients {
            let Some((at, outcome)) = client.request.and_then(|id| world.take_outcome(id)) else { continue };
            if matches!(outcome, RequestOutcome::Reply(Reply::Simple(_))) {
                client.last_success = at;
                client.failures_in_a_row = 0;
                self.totals.served += 1;
            } else {
                client.failures_in_a_row += 1;
                self.totals.failed += 1;
            }
            client.request = None;
            client.last_outcome = Some(outcome);
        }
        self.clients.iter().all(|client| client.request.is_none())
    }

    fn poll(&mut self, world: &mut World, timeout: Duration) {
        self.is_idle(world);
        for client in &mut self.clients {
            if client.request.is_none() && world.now().since(client.last_success) >= timeout / 2 {
                let command = ["SET", &client.key, "value"].map(|word| Bytes::copy_from_slice(word.as_bytes()));
                client.request = Some(world.send_command(self.host, command.into(), Requester::Story, PATIENCE));
            }
        }
        let now = world.clock(self.host).instant;
        self.reads.retain(|(id, range)| {
            let Some((_, outcome)) = world.take_outcome(*id) else { return true };
            self.monitor.on_read(now, *range, matches!(outcome, RequestOutcome::Reply(Reply::Array(_))));
            false
        });
        let place = &world.places[self.host.0];
        let known =
            place.node.as_ref().and_then(|node| node.known()).filter(|_| place.runs() && now >= self.next_reads);
        let Some(published) = known.cloned() else { return };
        self.next_reads = now + timeout;
        self.monitor.on_outcomes(now, self.totals, &published.dictionary.settings.timing);
        for request in self.monitor.next_reads(&published.dictionary) {
            let range = request.range();
            self.reads.push((world.send_request(self.host, request, PATIENCE), range));
        }
    }

    fn passes_health_check(&self, world: &World) -> bool {
        let place = &world.places[self.host.0];
        let clock = world.clock(self.host).instant;
        let problem = self.monitor.problem(clock, &world.current_settings().timing);
        place.runs() && place.node.as_ref().is_some_and(|node| node.health_obstacles(clock, problem).is_empty())
    }

    fn check(&mut self, world: &mut World, timeout: Duration, must_be_served: bool) {
        let now = world.now();
        if !self.passes_health_check(world) {
            self.last_unhealthy = now;
        }
        let is_starved = |client: &&Writer| now.since(client.last_success) > timeout * SERVED_WITHIN_TIMEOUTS;
        let Some(starved) = self.clients.iter().find(is_starved) else { return };
        let name = &world.places[self.host.0].name;
        let what = format!("no write of {} on {name} succeeds; the last got {:?}", starved.key, starved.last_outcome);
        // A command that only waits has not failed yet, and one failure may be that of a failover.
        let keeps_failing = |client: &Writer| is_starved(&client) && client.failures_in_a_row >= 2;
        let serves_nobody = self.clients.iter().all(keeps_failing) && recovery::can_write(world);
        if must_be_served {
            world.checkers.violate(now, "served_meanwhile", what);
        } else if serves_nobody && now.since(self.last_unhealthy) > timeout * RECOVERY_TIMEOUTS {
            world.checkers.violate(now, "honest_health", format!("{what}, and yet the node passes its health check"));
        }
    }
}
