//! Faults that are aimed at one step of a cross-range transaction, and the check that no transaction leaves anything behind.

use std::time::Duration;

use keyval_engine::keyspace::Ledger;
use rand::Rng;
use rand::seq::SliceRandom;

use super::HEALED_WITHIN;
use super::nemesis::{Nemesis, Undo};
use super::recovery::can_write;
use crate::network::{Host, between};
use crate::node::MachineId;
use crate::world::{Teller, Watch, WatchAction, WatchHit, World};

/// The requests of the cross-range transaction protocol at which a fault can strike. Repeated entries are more likely.
const STEPS: [&str; 12] =
    ["run", "run", "run", "validate", "prepare", "prepare", "prepare", "commit", "commit", "apply", "abort", "forget"];

/// How long the fault injector waits for the chosen transaction request to occur before it gives up.
const STEP_WITHIN: Duration = Duration::from_secs(2);

/// All locks and intents (prepared writes) must be gone within this many failure timeouts after the last transaction.
const UNLOCKED_WITHIN: u32 = 10;

/// The deadline for deleting all commit decisions. A head checks every 45 s, and deletes a decision the second time that it sees it.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(110);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Nemesis {
    /// Injects a fault into a transaction's coordinator, a participating head or their links, just after a request was sent or
    /// received.
    pub(super) fn disrupt_transaction(&mut self, world: &mut World) -> Option<()> {
        let step = *STEPS.choose(&mut self.random)?;
        self.disrupt_step(world, step)?;
        // Sometimes also strike at the `status` request, which asks for the outcome of the interrupted transaction.
        if self.random.gen_ratio(1, 3) {
            self.disrupt_step(world, "status");
        }
        Some(())
    }

    fn disrupt_step(&mut self, world: &mut World, step: &str) -> Option<()> {
        let action = *[WatchAction::Says, WatchAction::Hears].choose(&mut self.random)?;
        let WatchHit { host, peer, range } = world.wait_for(Watch::anywhere(action, step), STEP_WITHIN)?;
        let peer = world.find_host(peer)?;
        let (coordinator, head) = if action == WatchAction::Says { (host, peer) } else { (peer, host) };
        let successor = world.newest_chain(range?)?.holders.get(1).and_then(|holder| world.find_host(holder.node));
        if self.random.gen_ratio(1, 2) {
            let longest = world.network.weather.delay.1 * 3;
            world.advance(between(&mut self.random, (Duration::ZERO, longest)));
        }
        let victim = *[coordinator, head].choose(&mut self.random).filter(|host| world.places[host.0].runs())?;
        let span = world.settings.timing.failure_timeout.mul_f64(self.random.gen_range(0.5..6.0));
        match self.random.gen_range(0..12) {
            0 => self.kill(world, victim, false),
            1 => self.kill(world, victim, true),
            2 => self.restart_quickly(world, victim),
            3 | 4 => self.pause_for_a_lease(world, victim),
            5 | 6 => world.stall(coordinator, MachineId::Door, span),
            7 => world.stall(head, MachineId::Store(0), span),
            8 => self.sever(world, (coordinator, head), span)?,
            9 => self.sever(world, (head, successor?), span)?,
            10 => world.reset(coordinator, Some(head).filter(|head| *head != coordinator)?),
            _ => self.lose_replicas(world, [head].into_iter().chain(successor).collect()),
        }
        Some(())
    }

    /// Resets the connections between two nodes, and partitions them from each other for `span`.
    fn sever(&mut self, world: &mut World, (one, other): (Host, Host), span: Duration) -> Option<()> {
        (one != other).then(|| world.reset_unlogged(one, other))?;
        for (from, to) in [(one, other), (other, one)] {
            world.cut(from, to);
            self.undo.push((world.now() + span, Undo::Heal(from, to)));
        }
        Some(())
    }

    fn lose_replicas(&mut self, world: &mut World, mut hosts: Vec<Host>) {
        hosts.retain(|host| world.places[host.0].runs());
        hosts.into_iter().for_each(|host| self.kill(world, host, true));
    }
}

/// Checks that transactions leave nothing behind once the clients stop: no locks, no prepared writes and, optionally, no commit
/// decisions. Removing those takes writes, so a mesh that cannot write is excused.
pub(super) fn check_released(world: &mut World, waits_for_decisions: bool) {
    world.until_each(POLL_INTERVAL, HEALED_WITHIN, |world| !world.tellers.iter().any(Teller::is_busy));
    let within = world.settings.timing.failure_timeout * UNLOCKED_WITHIN;
    check_gone(world, within, World::locks);
    if waits_for_decisions {
        check_gone(world, FORGOTTEN_WITHIN, |world| world.ledger_records(Ledger::Decisions));
    }
}

fn check_gone(world: &mut World, within: Duration, remains: impl Fn(&World) -> Option<String>) {
    world.until_each(POLL_INTERVAL, within, |world| !can_write(world) || remains(world).is_none());
    if let Some(remains) = remains(world).filter(|_| can_write(world)) {
        let now = world.now();
        world.checkers.violate(now, "released_in_time", remains);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::teller::Method;

    #[test]
    fn an_intent_that_cannot_be_resolved_is_found() {
        for is_stuck in [false, true] {
            let mut world = World::of_three_nodes();
            world.add_spanning_teller(Method::SPANNING);
            world.wait_for(Watch::anywhere(WatchAction::Says, "commit"), Duration::from_secs(60)).expect("a commit");
            world.stop_clients();
            if is_stuck {
                world.hosts().for_each(|host| world.pause(host));
            }
            check_released(&mut world, true);
            assert_eq!(world.checkers.violation().map(|it| it.checker), is_stuck.then_some("released_in_time"));
        }
    }
}
