//! Faults that are aimed at the move of a key group (guards K1 to K6 in docs/internals/protocol.md), and the checks after the last move.

use std::time::Duration;

use keyval_dictionary::groups::GroupChange;
use keyval_engine::commands::groups::{PIN_GROUP, RuleState};
use keyval_messages::client::Reply;
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};

use super::lost_replies::AimedFault;
use super::nemesis::{Fault, Nemesis};
use super::recovery::{ask, can_write};
use super::targeted::host_of;
use crate::network::{Host, between};
use crate::node::MachineId;
use crate::world::{RequestOutcome, Watch, WatchAction, World, add_group, remove_group};

/// Repeated entries are more likely.
pub(super) const MOVE_FAULTS: [AimedFault; 6] = [
    (Fault::Stall, "move with a lagging node", Nemesis::lag_behind_move),
    (Fault::Stall, "move with a lagging node", Nemesis::lag_behind_move),
    (Fault::Kill, "move loses a head", Nemesis::kill_participant),
    (Fault::Kill, "move loses its sweeper", Nemesis::kill_sweeper),
    (Fault::KillAll, "move loses all nodes", Nemesis::crash_during_move),
    (Fault::Peace, "move reversed", Nemesis::reverse_move),
];

/// The further faults for meshes whose archives run behind. Few do, so these faults are frequent there.
pub(super) const ARCHIVE_FAULTS: [AimedFault; 3] =
    [(Fault::KillAll, "move outruns an archive", Nemesis::crash_before_archiving); 3];

/// How long a fault waits for a move to begin, or to reach a step.
const STEP_WITHIN: Duration = Duration::from_secs(2);

/// In a healthy mesh, all rules must settle within this time.
const SETTLED_WITHIN: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often the clients are woken while a node lags.
const BURSTS: u32 = 20;

impl Nemesis {
    /// Keeps a node from learning of a move, while it still holds its leases and the clients are busy.
    fn lag_behind_move(&mut self, world: &mut World) -> Option<()> {
        let commander = world.commander()?.host;
        let others = world.hosts().filter(|host| *host != commander && world.places[host.0].runs());
        let host = others.choose(&mut self.random)?;
        let span = world.current_settings().timing.failure_timeout.mul_f64(self.random.gen_range(0.3..3.0));
        let change = world.draw_group_change()?;
        world.stall(host, MachineId::Election, span);
        world.order_group_change(&change);
        for _ in 0..BURSTS {
            world.wake_clients();
            world.probe_untouched(host);
            self.wait_during(world, span / BURSTS);
        }
        Some(())
    }

    fn kill_participant(&mut self, world: &mut World) -> Option<()> {
        let head = self.await_step(world)?;
        self.strike(world, head)
    }

    fn kill_sweeper(&mut self, world: &mut World) -> Option<()> {
        self.await_step(world)?;
        let mut groups = world.group_table()?.groups().iter();
        let range = groups.find(|group| group.rules.iter().any(|rule| rule.state != RuleState::Settled))?.range;
        let sweeper = host_of(world, world.newest_chain(range)?.head()?)?;
        self.strike(world, sweeper)
    }

    /// Cuts the power of all nodes while their archives may have different parts of a move.
    fn crash_during_move(&mut self, world: &mut World) -> Option<()> {
        self.await_step(world)?;
        let window = world.places[0].spec.limits.archiving.window()?;
        let pause = between(&mut self.random, (Duration::ZERO, window));
        self.wait_during(world, pause);
        let running: Vec<Host> = world.hosts().filter(|host| world.places[host.0].runs()).collect();
        running.into_iter().for_each(|host| self.kill(world, host, true));
        Some(())
    }

    /// Restarts all nodes once a source's archive could have the deletion of keys that their destination's archives lack (guard K5).
    /// That takes a stall of those archives, because a destination is written first and so is normally archived first.
    fn crash_before_archiving(&mut self, world: &mut World) -> Option<()> {
        let window = world.places[0].spec.limits.archiving.window()?;
        let change = world.draw_group_change()?;
        world.order_group_change(&change);
        // The stall must begin before the first key moves.
        world.until_event(STEP_WITHIN, |world| !world.are_groups_settled()).then_some(())?;
        let span = window + STEP_WITHIN * 2;
        for host in self.find_destinations(world)? {
            world.log(host, || format!("stalls its archive for {span:?}"));
            world.places[host.0].archive_stalled_until = world.now() + span;
        }
        self.wait_until(world, STEP_WITHIN, World::are_groups_settled);
        self.wait_during(world, window * 2);
        let running: Vec<Host> = world.hosts().filter(|host| world.places[host.0].runs()).collect();
        running.iter().for_each(|host| self.kill(world, *host, true));
        // A range that gives up waiting for its replicas restarts empty, which would excuse any loss.
        running.iter().for_each(|host| self.start(world, *host));
        Some(())
    }

    /// The hosts to which keys move now: those of the group's range, or if keys leave it, all hosts but one of those.
    fn find_destinations(&mut self, world: &World) -> Option<Vec<Host>> {
        let (range, state) = world.group_table()?.groups().iter().find_map(|group| {
            Some((group.range, group.rules.iter().find(|rule| rule.state != RuleState::Settled)?.state))
        })?;
        let replicas: Vec<Host> = world.newest_chain(range)?.serving().filter_map(|it| host_of(world, it)).collect();
        if state == RuleState::Joining {
            return Some(replicas);
        }
        let source = *replicas.choose(&mut self.random)?;
        Some(world.hosts().filter(|host| *host != source).collect())
    }

    fn reverse_move(&mut self, world: &mut World) -> Option<()> {
        self.await_step(world)?;
        let reversal = world.group_table()?.groups().iter().find_map(|group| {
            let rule = group.rules.iter().find(|rule| rule.state != RuleState::Settled)?;
            Some(match (group.name == PIN_GROUP, rule.state == RuleState::Leaving) {
                (true, is_leaving) => GroupChange::Pin(is_leaving),
                (false, true) => add_group(&group.name, vec![rule.pattern.clone()]),
                (false, false) => remove_group(&group.name),
            })
        })?;
        world.order_group_change(&reversal);
        world.wake_clients();
        Some(())
    }

    /// Orders a change, and waits until keys move.
    fn begin_move(&mut self, world: &mut World) -> Option<()> {
        let change = world.draw_group_change()?;
        world.order_group_change(&change);
        self.wait_until(world, STEP_WITHIN, |world| !world.are_groups_settled()).then_some(())
    }

    /// Begins a move, and waits until a head receives a step of a transaction. Returns that head.
    fn await_step(&mut self, world: &mut World) -> Option<Host> {
        self.begin_move(world)?;
        world.wake_clients();
        let step = *["run", "prepare", "commit", "apply"].choose(&mut self.random)?;
        Some(world.wait_for(Watch::anywhere(WatchAction::Hears, step), STEP_WITHIN)?.host)
    }

    pub(super) fn strike(&mut self, world: &mut World, host: Host) -> Option<()> {
        let silently = self.random.gen_ratio(1, 3);
        world.places[host.0].runs().then(|| self.kill(world, host, silently))
    }
}

/// Waits until all rules have settled. A move takes writes, so a mesh that cannot write is excused.
pub(super) fn await_settled(world: &mut World) {
    let is_over =
        |world: &mut World| world.checkers.violation().is_some() || !can_write(world) || world.are_groups_settled();
    if !world.until_each(POLL_INTERVAL, SETTLED_WITHIN, is_over) {
        let (now, what) = (world.now(), format!("keys still move: {:?}", world.group_table().map(|it| it.groups())));
        world.checkers.violate(now, "settled_in_time", what);
    }
}

/// Checks that `DBSIZE` counts each key once during a move. The clients must have stopped, so that keys can only expire.
pub(super) fn check_size_during_a_move(world: &mut World) {
    let Some((at_most, at_least)) = world.count_keys().filter(|_| can_write(world)) else { return };
    let Some(change) = world.draw_group_change() else { return };
    world.order_group_change(&change);
    let until = world.now() + STEP_WITHIN;
    while world.now() < until {
        if let Some(RequestOutcome::Reply(Reply::Integer(size))) = ask(world, &["DBSIZE"])
            && !(at_least..=at_most).contains(&(size as usize))
        {
            let (now, what) = (world.now(), format!("DBSIZE is {size}, with {at_least} to {at_most} keys"));
            return world.checkers.violate(now, "counted_once", what);
        }
        world.advance(POLL_INTERVAL);
    }
    await_settled(world);
    // The next samples check where the keys are.
    world.advance(STEP_WITHIN);
}

#[cfg(test)]
mod tests {
    use keyval_faults::planted::{Bug, plant_in_thread};
    use keyval_messages::ownership::MeshSettings;
    use keyval_store::store::{Archiving, Limits};
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::world::NodeSpec;

    type Inject = fn(&mut Nemesis, &mut World) -> Option<()>;

    /// Injects a fault up to `times` times, and returns the checker that has found a violation.
    fn find_violation(bug: Option<Bug>, inject: Inject, times: usize) -> Option<&'static str> {
        plant_in_thread(bug);
        let mut world = World::new(7, MeshSettings { ranges: 16, factor: 2, ..MeshSettings::default() });
        let limits = Limits { archiving: Archiving::Behind(Duration::from_millis(200)), ..Limits::default() };
        for index in 0..3 {
            let join = if index == 0 { vec![] } else { vec!["n1:16234".to_string()] };
            let host = world.add_host(NodeSpec { join, limits, ..NodeSpec::default() });
            world.start(host);
        }
        world.start_group_changes(false);
        let mut nemesis = Nemesis::new(ChaCha8Rng::seed_from_u64(1), None, None);
        world.advance(Duration::from_secs(6));
        for _ in 0..times {
            if world.checkers.violation().is_none() {
                inject(&mut nemesis, &mut world);
                world.advance(Duration::from_secs(5));
            }
        }
        plant_in_thread(None);
        world.checkers.violation().map(|violation| violation.checker)
    }

    #[test]
    fn a_lagging_node_exposes_heads_that_ignore_the_version_of_the_groups() {
        assert_eq!(find_violation(None, Nemesis::lag_behind_move, 3), None);
        assert!(find_violation(Some(Bug::GroupsUnchecked), Nemesis::lag_behind_move, 20).is_some());
    }

    #[test]
    fn a_stalled_archive_exposes_moves_that_are_not_durable() {
        assert_eq!(find_violation(None, Nemesis::crash_before_archiving, 3), None);
        assert!(find_violation(Some(Bug::IntentUnsynced), Nemesis::crash_before_archiving, 20).is_some());
    }
}
