//! An operator who packs and spreads the mesh over and over, and the faults that are aimed at the
//! splits and merges (guards S1 to S9 in docs/internals/protocol.md).

use std::time::Duration;

use keyval_dictionary::spread::Spread;
use keyval_messages::ownership::Order;
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};

use super::lost_replies::AimedFault;
use super::nemesis::{Fault, Nemesis};
use crate::network::{Host, between};
use crate::node::MachineId;
use crate::world::{Watch, WatchAction, World};

/// Repeated entries are more likely.
pub(super) const REGROUP_FAULTS: [AimedFault; 7] = [
    (Fault::Peace, "spread change", Nemesis::change_spread),
    (Fault::Peace, "spread change", Nemesis::change_spread),
    (Fault::Kill, "regroup loses a node", Nemesis::kill_during_regroup),
    (Fault::Kill, "regroup without a node", Nemesis::regroup_without_a_node),
    (Fault::KillAll, "regroup loses all nodes", Nemesis::crash_during_regroup),
    (Fault::Stall, "regroup with a lagging node", Nemesis::lag_behind_regroup),
    (Fault::Cut, "reply lost before a regroup", Nemesis::lose_reply_before_regroup),
];

/// How long a fault waits for a split or merge to reach a step. Ranges may have to move first.
const STEP_WITHIN: Duration = Duration::from_secs(3);

const STEPS: [(WatchAction, &str); 4] = [
    (WatchAction::Hears, "seal"),
    (WatchAction::Says, "sealed"),
    (WatchAction::Proposes, "regroup"),
    (WatchAction::Proposes, "regroup"),
];

/// The longest time from a step to its fault. It covers the commit and the adoptions.
const MAX_DELAY: Duration = Duration::from_millis(15);

impl Nemesis {
    /// Packs a spread mesh, or spreads a packed one.
    pub(super) fn change_spread(&mut self, world: &mut World) -> Option<()> {
        let commander = world.commander()?.host;
        let value = if world.newest_dictionary()?.is_packed() { Spread::Always } else { Spread::Never };
        world.log(commander, || format!("is told to set placement.spread to {value}"));
        let order = Order::Configure { key: Spread::KEY.into(), value: value.to_string() };
        world.order(commander, order, Duration::from_secs(10));
        Some(())
    }

    /// Causes splits or merges, and waits until just after a step of one. Returns that step's host.
    fn await_regroup(&mut self, world: &mut World) -> Option<Host> {
        self.change_spread(world)?;
        world.wake_clients();
        let (action, name) = *STEPS.choose(&mut self.random)?;
        let host = world.wait_for(Watch::anywhere(action, name), STEP_WITHIN)?.host;
        world.wake_clients();
        if self.random.gen_ratio(2, 3) {
            let delay = between(&mut self.random, (Duration::ZERO, MAX_DELAY));
            self.wait_during(world, delay);
        }
        Some(host)
    }

    fn kill_during_regroup(&mut self, world: &mut World) -> Option<()> {
        let actor = self.await_regroup(world)?;
        let other = running(world).into_iter().choose(&mut self.random)?;
        let victim = if self.random.gen_ratio(1, 2) { actor } else { other };
        self.strike(world, victim)
    }

    /// Keeps a node down while shards change, so that it returns with copies of earlier shards.
    fn regroup_without_a_node(&mut self, world: &mut World) -> Option<()> {
        let commander = world.commander()?.host;
        let absent = running(world).into_iter().filter(|host| *host != commander).choose(&mut self.random)?;
        world.kill(absent, false);
        world.wake_clients();
        self.wait_during(world, world.settings.repair_after + world.current_settings().timing.failure_timeout * 2);
        let has_regrouped = self.await_regroup(world).is_some();
        self.start(world, absent);
        has_regrouped.then_some(())
    }

    fn crash_during_regroup(&mut self, world: &mut World) -> Option<()> {
        self.await_regroup(world)?;
        let hosts = running(world);
        hosts.iter().for_each(|host| self.kill(world, *host, false));
        // A shard that gives up waiting for its replicas restarts empty, which would excuse any loss.
        hosts.iter().for_each(|host| self.start(world, *host));
        Some(())
    }

    /// Keeps a node from learning of a split or merge, while it still holds its leases.
    fn lag_behind_regroup(&mut self, world: &mut World) -> Option<()> {
        self.change_spread(world)?;
        let commander = world.wait_for(Watch::anywhere(WatchAction::Proposes, "regroup"), STEP_WITHIN)?.host;
        let host = running(world).into_iter().filter(|host| *host != commander).choose(&mut self.random)?;
        let span = world.current_settings().timing.failure_timeout.mul_f64(self.random.gen_range(0.3..3.0));
        world.stall(host, MachineId::Election, span);
        world.wake_clients();
        Some(())
    }
}

fn running(world: &World) -> Vec<Host> {
    world.hosts().filter(|host| world.places[host.0].runs()).collect()
}
