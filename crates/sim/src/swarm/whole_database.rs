//! An episode in which some clients have the database to themselves, so that their `DBSIZE` and flushes can be checked for one order.
//! Meanwhile the mesh spreads or packs, a node is drained, or one is killed.

use std::time::Duration;

use keyval_messages::client::Reply;
use keyval_messages::ownership::Order;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::nemesis::Nemesis;
use super::observer::PATIENCE;
use super::recovery;
use crate::disk::Health;
use crate::world::{RequestOutcome, World};

const ROUNDS: usize = 24;

/// The change comes just after the start of this round.
const DISTURBED_ROUND: usize = 8;

pub(super) fn run_episode(world: &mut World, nemesis: &mut Nemesis) {
    if !recovery::can_write(world) {
        return;
    }
    // The episode of a planned change may have left a slow disk, and writes in flight.
    world.places.iter_mut().for_each(|place| place.disk.health = Health::Well);
    world.advance(world.current_settings().timing.failure_timeout * 4);
    let unknown_outcomes = world.unknown_outcomes();
    // A write with an unknown outcome could still arrive in a later round.
    for round in 0..ROUNDS {
        let is_empty = matches!(recovery::ask(world, &["FLUSHALL"]), Some(RequestOutcome::Reply(Reply::Simple(_))));
        if !is_empty || world.unknown_outcomes() > unknown_outcomes || world.checkers.violation().is_some() {
            return;
        }
        world.start_whole_database_round();
        if round == DISTURBED_ROUND {
            world.advance(Duration::from_micros(nemesis.random.gen_range(0..5_000)));
            disturb(world, nemesis);
        }
        if !world.until(PATIENCE, |world| !world.has_running_rounds()) {
            return;
        }
    }
}

fn disturb(world: &mut World, nemesis: &mut Nemesis) -> Option<()> {
    let host = world.hosts().filter(|host| world.places[host.0].runs()).choose(&mut nemesis.random)?;
    let (node, _) = world.places[host.0].node.as_ref()?.me();
    match nemesis.random.gen_range(0..4) {
        0 => _ = nemesis.change_spread(world),
        1 => _ = world.order(host, Order::Drain { node }, PATIENCE),
        _ => {
            nemesis.kill(world, host, false);
            nemesis.start(world, host);
        }
    }
    Some(())
}
