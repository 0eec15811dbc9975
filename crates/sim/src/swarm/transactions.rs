//! Faults that are aimed at one step of a cross-range transaction, and the check that no transaction leaves anything behind.

use std::time::Duration;

use keyval_engine::keyspace::Ledger;
use keyval_messages::peer::Lane;
use rand::Rng;
use rand::seq::SliceRandom;

use super::HEALED_WITHIN;
use super::nemesis::{Nemesis, Undo};
use super::plan::Race;
use super::recovery::can_write;
use crate::network::{Host, between};
use crate::node::MachineId;
use crate::world::{Teller, Watch, WatchAction, WatchHit, World};

/// The requests of the cross-range transaction protocol at which a fault can strike. Repeated entries are more likely.
const STEPS: [&str; 12] =
    ["run", "run", "run", "validate", "prepare", "prepare", "prepare", "prepare", "apply", "apply", "abort", "forget"];

/// The requests that a slow link may hold back. `snapshot` is a part of a read without locks.
const DELAYED_STEPS: [&str; 8] = ["run", "fetch", "snapshot", "snapshot", "validate", "prepare", "apply", "abort"];

/// A head gives up the locks of a silent coordinator within this many failure timeouts.
const FENCED_WITHIN: u32 = 5;

/// A coordinator deletes a decision within this time after it has resolved to.
const DELETED_WITHIN: Duration = Duration::from_millis(700);

/// How long the fault injector waits for the chosen transaction request to occur before it gives up.
const STEP_WITHIN: Duration = Duration::from_secs(2);

/// All locks and intents (prepared writes) must be gone within this many failure timeouts after the last transaction.
const UNLOCKED_WITHIN: u32 = 10;

/// The deadline for deleting all commit decisions. A head checks every 45 s, and deletes a decision the second time that it sees it.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(110);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Nemesis {
    /// Injects a fault at one step of a transaction.
    pub(super) fn disrupt_transaction(&mut self, world: &mut World) -> Option<()> {
        let (delay, timeout) = (world.network.weather.delay.1, world.current_settings().timing.failure_timeout);
        if self.race == Some(Race::LateApply) && self.random.gen_ratio(1, 2) {
            return self.outlast_decision(world);
        }
        match self.random.gen_range(0..11) {
            0 => {
                let step = *DELAYED_STEPS.choose(&mut self.random)?;
                let longest = *[delay * 30, timeout * 2].choose(&mut self.random)?;
                self.delay_request(world, step, (Duration::ZERO, longest))
            }
            // The head must have time to find its intent overdue, and to ask the primary range.
            1 => self.delay_request(world, "apply", (timeout, timeout * 2)),
            2 => self.fence_prepare(world),
            3 => lose_prepare_reply(world),
            4 => overtake_prepare(world),
            5 | 6 => self.strand_intents(world),
            _ => self.disrupt_steps(world),
        }
    }

    /// Holds back one request, and what follows it on its link, while the requests to other heads arrive.
    fn delay_request(&mut self, world: &mut World, step: &str, bounds: (Duration, Duration)) -> Option<()> {
        let (coordinator, head) = hold_next(world, step)?;
        let until = world.now() + between(&mut self.random, bounds);
        self.wait(world, until);
        world.release(coordinator, head);
        Some(())
    }

    /// Holds back an apply, and lets its head ask for the outcome only when the coordinator has had time to delete the decision
    /// (guard T14).
    fn outlast_decision(&mut self, world: &mut World) -> Option<()> {
        let (coordinator, head) = hold_next(world, "apply")?;
        world.stall(head, MachineId::Door, DELETED_WITHIN);
        // The first question gives the coordinator one failure timeout to finish.
        let until = world.now() + DELETED_WITHIN + world.current_settings().timing.failure_timeout * 2;
        self.wait(world, until);
        world.release(coordinator, head);
        Some(())
    }

    /// Holds back a prepare until recovery has asked for it (guard T9 in docs/internals/protocol.md). The coordinator cannot prevent
    /// that, because its router stands still.
    fn fence_prepare(&mut self, world: &mut World) -> Option<()> {
        let (coordinator, head) = hold_next(world, "prepare")?;
        let timeout = world.current_settings().timing.failure_timeout;
        let span = between(&mut self.random, (timeout, timeout * FENCED_WITHIN));
        world.stall(coordinator, MachineId::Door, span);
        let until = world.now() + (span - timeout / 2);
        self.wait(world, until);
        world.release(coordinator, head);
        Some(())
    }

    /// Kills a coordinator whose prepare or apply has not reached one of its heads, so that recovery must finish the transaction
    /// (guards T19 and T20).
    fn strand_intents(&mut self, world: &mut World) -> Option<()> {
        let step = *["prepare", "apply"].choose(&mut self.random)?;
        let (coordinator, head) = hold_next(world, step)?;
        world.advance(between(&mut self.random, (Duration::ZERO, world.network.weather.delay.1 * 4)));
        if world.places[coordinator.0].runs() {
            self.kill(world, coordinator, true);
        }
        let until = world.now() + world.current_settings().timing.failure_timeout * 3;
        self.wait(world, until);
        world.release(coordinator, head);
        Some(())
    }

    /// Injects a fault into a transaction's coordinator, a participating head or their links, just after a request was sent or
    /// received.
    fn disrupt_steps(&mut self, world: &mut World) -> Option<()> {
        let step = *STEPS.choose(&mut self.random)?;
        self.disrupt_step(world, step)?;
        // Sometimes also strike at a request that asks for the outcome of the interrupted transaction.
        if self.random.gen_ratio(1, 3) {
            let step = *["status", "probe", "cancel"].choose(&mut self.random)?;
            self.disrupt_step(world, step);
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
        let span = world.current_settings().timing.failure_timeout.mul_f64(self.random.gen_range(0.5..6.0));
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

/// Waits until a coordinator sends this request to another node, and holds it in the network. Returns the two hosts.
fn hold_next(world: &mut World, step: &str) -> Option<(Host, Host)> {
    let until = world.now() + STEP_WITHIN;
    loop {
        let WatchHit { host, peer, .. } =
            world.wait_for(Watch::anywhere(WatchAction::Says, step), until.since(world.now()))?;
        if let Some(head) = world.find_host(peer).filter(|head| *head != host) {
            world.hold(host, head, Lane::Data);
            return Some((host, head));
        }
    }
}

/// Breaks a coordinator's connection while a `Prepare` is held back on it, and lets later requests arrive first on a new one (guard T7
/// in docs/internals/protocol.md).
fn overtake_prepare(world: &mut World) -> Option<()> {
    let (coordinator, head) = hold_next(world, "prepare")?;
    world.reset(coordinator, head);
    world.network.exempt_new_connections(coordinator, head);
    world.advance(world.current_settings().timing.heartbeat_interval() * 2);
    world.release(coordinator, head);
    Some(())
}

/// Breaks a coordinator's connection just after its prepare has arrived, so that it does not learn the outcome (guard T8 in
/// docs/internals/protocol.md).
fn lose_prepare_reply(world: &mut World) -> Option<()> {
    let (coordinator, head) = hold_next(world, "prepare")?;
    world.release(coordinator, head);
    world.wait_for(Watch::anywhere(WatchAction::Hears, "prepare"), STEP_WITHIN)?;
    world.reset(coordinator, head);
    Some(())
}

/// Checks that transactions leave nothing behind once the clients stop: no locks, no prepared writes and, optionally, no commit
/// decisions. Removing those takes writes, so a mesh that cannot write is excused.
pub(super) fn check_released(world: &mut World, waits_for_decisions: bool) {
    world.until_each(POLL_INTERVAL, HEALED_WITHIN, |world| !world.tellers.iter().any(Teller::is_busy));
    let within = world.current_settings().timing.failure_timeout * UNLOCKED_WITHIN;
    check_gone(world, within, World::locks);
    if waits_for_decisions {
        let tables = [Ledger::Decisions, Ledger::Fences];
        check_gone(world, FORGOTTEN_WITHIN, |world| tables.into_iter().find_map(|table| world.ledger_records(table)));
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
            world.wait_for(Watch::anywhere(WatchAction::Says, "apply"), Duration::from_secs(60)).expect("a commit");
            world.stop_clients();
            if is_stuck {
                world.hosts().for_each(|host| world.pause(host));
            }
            check_released(&mut world, true);
            assert_eq!(world.checkers.violation().map(|it| it.checker), is_stuck.then_some("released_in_time"));
        }
    }
}
