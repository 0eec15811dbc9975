//! Faults that make a search meet a backfill or a moving key (guards Q1 and Q4 in
//! docs/internals/protocol.md). Either lasts so briefly that a search at a random time seldom does.

use std::time::Duration;

use rand::seq::IteratorRandom;

use super::lost_replies::AimedFault;
use super::nemesis::{Fault, Nemesis};
use super::targeted::host_of;
use crate::node::MachineId;
use crate::world::World;

pub(super) const BACKFILL_FAULT: AimedFault =
    (Fault::Stall, "search meets a backfill", Nemesis::search_during_backfill);

pub(super) const MOVE_FAULT: AimedFault = (Fault::Peace, "search meets a move", Nemesis::search_during_move);

/// Long enough to commit a change of the index, and shorter than any failure timeout.
const STALL: Duration = Duration::from_millis(150);

/// How long to wait for a move to begin.
const MOVE_WITHIN: Duration = Duration::from_secs(2);

/// The most network delays for which searches follow each other during a move.
const MOVE_DELAYS: u32 = 60;

impl Nemesis {
    /// Stalls a head's stores, so that they take a new definition of the index and a query on it at one instant.
    fn search_during_backfill(&mut self, world: &mut World) -> Option<()> {
        let commander = world.commander()?.host;
        let chains = world.newest_dictionary()?.shard_chains();
        let head = chains.filter_map(|(_, chain)| host_of(world, chain.head()?)).choose(&mut self.random)?;
        world.rebuild_index(commander)?;
        for worker in 0..world.places[head.0].spec.workers {
            world.stall(head, MachineId::Store(worker), STALL);
        }
        self.wait_during(world, STALL / 2);
        world.restart_search();
        self.wait_during(world, STALL);
        Some(())
    }

    /// Begins a move, and searches without a pause, so that keys move between the two phases of a search.
    fn search_during_move(&mut self, world: &mut World) -> Option<()> {
        let change = world.draw_group_change()?;
        world.order_group_change(&change);
        world.until_event(MOVE_WITHIN, |world| !world.are_groups_settled()).then_some(())?;
        for _ in 0..MOVE_DELAYS {
            if world.are_groups_settled() {
                break;
            }
            world.continue_search();
            self.wait_during(world, world.network.weather.delay.1);
        }
        Some(())
    }
}
