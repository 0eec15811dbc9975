//! The operator commands of a random run: dropping, draining and gracefully restarting nodes.

use std::time::Duration;

use rand::Rng;
use rand::seq::SliceRandom;

use super::World;
use super::nemesis::{Nemesis, Undo};
use crate::network::Host;
use keyval_messages::ownership::Order;
use keyval_store::store::Archiving;
use keyval_types::NodeId;

/// Operator commands may be lost, so they are repeated at this interval.
const ORDER_RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Nemesis {
    /// Drops the nodes that have lost their data directory. The mesh needs that if it never gives up on silent replicas, or if it
    /// waits for their archives.
    pub(super) fn drop_lost_nodes(&mut self, world: &mut World) {
        let archives = world.places.iter().any(|place| place.spec.limits.archiving != Archiving::Off);
        let gives_up = world.newest_dictionary().map_or(world.settings.give_up_after(), |it| it.presumed_dead_after());
        if gives_up.is_some() && !archives || world.now() < self.last_drop_order + ORDER_RETRY_INTERVAL {
            return;
        }
        self.last_drop_order = world.now();
        let Some(commander) = world.commander() else { return };
        let listed = world.newest_dictionary().map(|it| it.roster.keys().copied().collect::<Vec<_>>());
        for node in listed.unwrap_or_default().into_iter().filter(|node| self.gone.contains(node)) {
            world.order(commander.host, Order::Drop { node }, Duration::from_secs(2));
        }
    }

    /// Kills a node and drops it from the mesh, if the mesh can survive that.
    pub(super) fn drop(&mut self, world: &mut World, host: Host) -> Option<()> {
        let node = world.places[host.0].disk.identity()?.node;
        let others: Vec<Host> = world.hosts().filter(|it| *it != host && world.places[it.0].runs()).collect();
        let at = *others.choose(&mut self.random)?;
        if !self.can_lose(world, node) {
            return None;
        }
        world.kill(host, false);
        world.log(host, || "is dropped by an operator".into());
        world.order(at, Order::Drop { node }, Duration::from_secs(10));
        self.gone.insert(node);
        self.undo_later(world, Undo::Start(host), Duration::from_secs(40));
        Some(())
    }

    /// Drains a node, and sometimes aborts the drain later.
    pub(super) fn drain(&mut self, world: &mut World, host: Host) -> Option<()> {
        let node = world.places[host.0].disk.identity()?.node;
        world.log(host, || "is told to drain".into());
        self.order(world, Order::Drain { node })?;
        if self.random.gen_ratio(1, 4) {
            self.undo_later(world, Undo::Drain(node), Duration::from_secs(10));
        }
        self.undo_later(world, Undo::Start(host), Duration::from_secs(40));
        Some(())
    }

    /// Announces a restart, so that the mesh can prepare for it, and kills the process after a random delay.
    pub(super) fn restart_gracefully(&mut self, world: &mut World, host: Host) -> Option<()> {
        let (node, incarnation) = world.places[host.0].node.as_ref()?.me();
        world.log(host, || "announces a restart".into());
        world.order(host, Order::Rest { node, incarnation }, Duration::from_secs(4));
        self.undo_later(world, Undo::End(host), Duration::from_secs(4));
        Some(())
    }

    /// Aborts the drains if all drones are draining, because none of them could finish.
    pub(super) fn abort_total_drain(&mut self, world: &mut World) {
        let Some(newest) =
            world.newest_dictionary().filter(|_| world.now() >= self.last_abort_order + ORDER_RETRY_INTERVAL)
        else {
            return;
        };
        if newest.drones().all(|member| member.drains) {
            let drones: Vec<NodeId> = newest.drones().map(|member| member.node.id).collect();
            self.last_abort_order = world.now();
            for node in drones {
                self.order(world, Order::Abort { node });
            }
        }
    }

    /// Sends an operator command to a random running node.
    pub(super) fn order(&mut self, world: &mut World, order: Order) -> Option<u64> {
        let runs: Vec<Host> = world.hosts().filter(|host| world.places[host.0].runs()).collect();
        let at = *runs.choose(&mut self.random)?;
        Some(world.order(at, order, Duration::from_secs(10)))
    }
}
