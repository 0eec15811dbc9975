//! An episode in which an operator or the mesh changes a sound mesh on purpose, and the rule that it checks:
//!
//! - `planned_pause`: the change holds no write for longer than two failure timeouts, beyond the
//!   time that a large write takes on a slow link.

use std::time::Duration;

use bytes::Bytes;
use keyval_messages::ownership::Order;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::nemesis::Nemesis;
use super::observer::PATIENCE;
use super::{recovery, sickness};
use crate::clock::Time;
use crate::disk::Health;
use crate::network::{Host, LARGE_VALUE, between};
use crate::world::{RequestOutcome, Requester, World};

/// The longest pause and the length of an episode, in failure timeouts.
const MAX_PAUSE_TIMEOUTS: u32 = 2;
const EPISODE_TIMEOUTS: u32 = 40;

/// The clients act this many times per failure timeout.
const POLLS: u32 = 5;

/// The time that the large value takes on the slow link.
const TRANSFER_TIME: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(8));

const LARGE_KEY: &str = "planned:large";

#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedChange {
    pub kind: ChangeKind,
    /// Whether a large write is on its way to a replica when the change begins.
    pub has_large_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeKind {
    /// The mesh spreads, or packs.
    Spread,
    Join,
    Drain,
    /// A node announces a restart, and exits once nothing depends on it.
    Stop,
    /// The mesh moves the ranges of a node whose disk is slow.
    Flight,
}

/// A write that has no reply yet.
struct Write {
    host: Host,
    id: u64,
    sent_at: Time,
}

pub(super) fn run_episode(world: &mut World, nemesis: &mut Nemesis, change: PlannedChange) {
    // If `min_copies` needs every drone, writes must wait until a stopped one has its copies again.
    let absent = usize::from(change.kind == ChangeKind::Stop);
    if !recovery::await_settled(world, nemesis) || !recovery::can_write_without(world, absent) {
        return;
    }
    let running: Vec<Host> = world.hosts().filter(|host| world.places[host.0].runs()).collect();
    let Some(subject) = running.iter().copied().choose(&mut nemesis.random) else { return };
    let timeout = world.current_settings().timing.failure_timeout;
    sickness::set_queue_limits(&mut world.places, |_| Default::default());
    let mut writes = Vec::new();
    // Until then, any write may be behind the large one.
    let mut busy_until = world.now();
    if change.has_large_write
        && let Some((write, transfer)) = begin_large_write(world, nemesis)
    {
        busy_until = busy_until + transfer;
        writes.push(write);
    }
    let mut stop = begin(world, nemesis, change.kind, subject);
    nemesis.count("planned change");

    let leaves = matches!(change.kind, ChangeKind::Drain | ChangeKind::Stop);
    let end = busy_until + timeout * EPISODE_TIMEOUTS;
    while world.now() < end && world.checkers.violation().is_none() {
        let host = running[nemesis.random.gen_range(0..running.len())];
        if !leaves || host != subject {
            writes.push(write(world, host, &format!("planned:{}", nemesis.random.r#gen::<u8>()), b"value"));
        }
        nemesis.wait(world, world.now() + timeout / POLLS);
        writes.retain(|write| world.take_outcome(write.id).is_none());
        let now = world.now();
        if let Some(late) = writes.iter().find(|it| now > it.sent_at.max(busy_until) + timeout * MAX_PAUSE_TIMEOUTS) {
            let name = &world.places[late.host.0].name;
            let what = format!(
                "{change:?} of {} holds a write on {name} for {:?}",
                world.places[subject.0].name,
                now.since(late.sent_at)
            );
            world.checkers.violate(now, "planned_pause", what);
        }
        if now >= busy_until {
            world.heal_all();
        }
        if let Some((_, RequestOutcome::Ordered(Ok(_)))) = stop.and_then(|order| world.take_outcome(order)) {
            stop = None;
            nemesis.kill(world, subject, false);
            nemesis.start(world, subject);
        }
    }
}

/// Returns the order of a stop, whose reply lets the node exit.
fn begin(world: &mut World, nemesis: &mut Nemesis, kind: ChangeKind, subject: Host) -> Option<u64> {
    let (node, incarnation) = world.places[subject.0].node.as_ref()?.me();
    world.log(subject, || format!("is the subject of a planned change: {kind:?}"));
    match kind {
        ChangeKind::Spread => _ = nemesis.change_spread(world),
        ChangeKind::Join => _ = nemesis.join(world),
        ChangeKind::Drain => _ = world.order(subject, Order::Drain { node }, PATIENCE),
        ChangeKind::Stop => return Some(world.order(subject, Order::Rest { node, incarnation }, PATIENCE)),
        ChangeKind::Flight => {
            let timeout = world.current_settings().timing.failure_timeout;
            world.places[subject.0].disk.health = Health::Slow(between(&mut nemesis.random, (timeout, timeout * 4)));
        }
    }
    None
}

/// Writes a value at its head, whose link to the next replica is slow. Also returns the time that the value takes there.
fn begin_large_write(world: &mut World, nemesis: &mut Nemesis) -> Option<(Write, Duration)> {
    let at = world.commander()?.host;
    let chain = world.newest_chain(world.range_known_at(at, LARGE_KEY.as_bytes()))?;
    let host_at = |position: usize| world.host(&world.name(chain.holders.get(position)?.node));
    let (head, next) = host_at(0).zip(host_at(1))?;
    let transfer = between(&mut nemesis.random, TRANSFER_TIME);
    world.network.slow_down_large_values(head, next, transfer);
    // The head may be about to exit, so a client of the next replica sends the value.
    let write = write(world, next, LARGE_KEY, LARGE_VALUE);
    let lead = Duration::from_millis(50);
    nemesis.wait(world, world.now() + lead);
    Some((write, transfer))
}

fn write(world: &mut World, host: Host, key: &str, value: &[u8]) -> Write {
    let command = [b"SET", key.as_bytes(), value].map(Bytes::copy_from_slice);
    let id = world.send_command(host, command.into(), Requester::Story, PATIENCE);
    Write { host, id, sent_at: world.now() }
}
