//! The liveness checks: once the faults have stopped, the mesh must recover by itself within a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::nemesis::{Nemesis, Undo};
use super::{BALANCED_WITHIN_TIMEOUTS, HEALED_WITHIN, QUIET_TIME, READ_ONLY_TIME, World};
use crate::checker::{QueueEvent, find_avoidable_imbalance, find_divergence};
use crate::disk::Health;
use crate::network::{Host, NetworkConditions};
use crate::world::{RequestOutcome, Requester};
use keyval_dictionary::Dictionary;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, MemberState, ReplicaState, Role};
use keyval_types::{NodeId, RangeId};

/// How often the recovery conditions are evaluated.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Heals all faults, waits for the mesh to recover, and stops the clients.
pub(super) fn heal(world: &mut World, nemesis: &mut Nemesis) {
    nemesis.undo.retain(|(_, undo)| !matches!(undo, Undo::Pause(_)));
    world.heal_all();
    world.disable_sites();
    world.network.weather = NetworkConditions::default();
    for host in world.hosts().collect::<Vec<_>>() {
        world.places[host.0].disk.health = Health::Well;
        world.resume(host);
        nemesis.start(world, host);
    }
    await_recovery(world, nemesis);
}

/// Waits for the mesh to recover and rebalance. Returns false, and records a violation, if it misses a deadline.
pub(super) fn await_settled(world: &mut World, nemesis: &mut Nemesis) -> bool {
    let healed = world.until_each(POLL_INTERVAL, HEALED_WITHIN, |world| {
        // A node that learns only now of its removal exits, and is restarted as a new node.
        for host in world.hosts().collect::<Vec<_>>() {
            nemesis.start(world, host);
        }
        nemesis.drop_lost_nodes(world);
        nemesis.abort_total_drain(world);
        world.checkers.violation().is_some() || find_problem(world).is_none()
    });
    let now = world.now();
    if let (false, Some(problem)) = (healed, find_problem(world)) {
        world.checkers.violate(now, "healed_in_time", problem);
        return false;
    }
    await_balance(world, nemesis) && world.checkers.violation().is_none()
}

/// Waits until the mesh has settled, and stops the clients.
fn await_recovery(world: &mut World, nemesis: &mut Nemesis) {
    if !await_settled(world, nemesis) {
        return;
    }
    let now = world.now();
    world.stop_pipelines();
    read_all(world);
    world.stop_clients();
    let is_idle =
        |world: &mut World| !world.has_running_rounds() && world.clients.iter().all(|client| !client.is_busy());
    if !world.until(HEALED_WITHIN, is_idle) {
        world.checkers.violate(now, "healed_in_time", "a client is still waiting for a reply".into());
    }
}

/// Waits until the mesh is balanced, fully replicated and done draining. Returns false if it misses the deadline.
fn await_balance(world: &mut World, nemesis: &mut Nemesis) -> bool {
    let within = world.current_settings().timing.failure_timeout * BALANCED_WITHIN_TIMEOUTS;
    let imbalance = |world: &World| {
        let newest = world.newest_dictionary()?;
        find_avoidable_imbalance(newest).or_else(|| under_replicated(newest)).or_else(|| leaving(newest))
    };
    let is_over = |world: &mut World| {
        // A drain command may have been in flight when the faults stopped.
        nemesis.abort_total_drain(world);
        world.checkers.violation().is_some() || imbalance(world).is_none()
    };
    let is_even = world.until_each(POLL_INTERVAL, within, is_over);
    if !is_even {
        let now = world.now();
        world.checkers.violate(now, "balanced_in_time", imbalance(world).unwrap_or_default());
    }
    is_even
}

/// Stops the job queue's producer, and checks that the consumers empty the queue in time and have then received all that was pushed.
pub(super) fn drain_job_queue(world: &mut World) {
    world.job_queue.produces = false;
    let [first, second] = world.job_queue.keys();
    let is_empty = |world: &mut World| {
        !world.job_queue.is_pushing()
            && ask(world, &["EXISTS", first, second]) == Some(RequestOutcome::Reply(Reply::Integer(0)))
    };
    let is_drained = can_write(world) && world.until_each(POLL_INTERVAL, HEALED_WITHIN, is_empty);
    world.stop_consumers();
    let has_stopped = world.until_each(POLL_INTERVAL, HEALED_WITHIN, |world| !world.job_queue.is_popping());
    if !has_stopped || !is_drained && can_write(world) {
        let now = world.now();
        world.checkers.violate(now, "drained_in_time", format!("the job queue is stuck: {:?}", world.job_queue));
    } else if is_drained {
        world.report_queue_event(QueueEvent::Drained);
    }
}

/// Leaves the mesh alone for a while and then checks it. Moves may continue: a balanced mesh can become unbalanced while a two-step
/// move waits for nodes that could not reach each other.
pub(super) fn run_quiet_phase(world: &mut World, nemesis: &mut Nemesis) {
    world.advance(QUIET_TIME);
    check_quiet(world, nemesis);
}

/// Checks that an idle mesh has converged. It waits a little first: if replicas serve reads, they mark writes as fully replicated up to
/// one lease late after a chain has changed (guard G26 in docs/internals/protocol.md).
fn check_quiet(world: &mut World, nemesis: &mut Nemesis) {
    let until = world.now() + world.current_settings().timing.failure_timeout * 4;
    let is_unsettled =
        |world: &World| find_divergence(&world.views_with_digests()).or_else(|| unswept(world)).is_some();
    while await_balance(world, nemesis) && is_unsettled(world) && world.now() < until {
        world.advance(POLL_INTERVAL);
    }
    world.check_quiet();
    check_swept(world);
}

fn check_swept(world: &mut World) {
    if let Some(orphans) = unswept(world) {
        let now = world.now();
        world.checkers.violate(now, "swept_in_time", orphans);
    }
}

/// Describes elements of deleted collections that should have been freed. Freeing takes writes, so a mesh that cannot write is excused.
fn unswept(world: &World) -> Option<String> {
    world.orphans().filter(|_| can_write(world))
}

/// Whether there are enough drones to satisfy `min_copies`.
pub(super) fn can_write(world: &World) -> bool {
    can_write_without(world, 0)
}

/// Likewise while this many drones are away.
pub(super) fn can_write_without(world: &World, absent: usize) -> bool {
    world.newest_dictionary().map_or(0, drones) >= usize::from(world.current_settings().min_copies) + absent
}

/// With a memory limit, every range must accept writes again once keys have been deleted. This deletes all keys, so it runs after
/// the client histories have ended. It is skipped if there are too few drones for any write.
pub(super) fn check_writable(world: &mut World) {
    let is_bounded = world.places.iter().any(|place| place.spec.limits.memory != usize::MAX);
    if !is_bounded || !can_write(world) {
        return;
    }
    let map = world.key_map();
    let mut keys: BTreeMap<RangeId, String> = BTreeMap::new();
    for name in (0..).map(|number| format!("room:{number}")) {
        keys.entry(map.range_of(name.as_bytes())).or_insert(name);
        if keys.len() == map.ids().len() {
            break;
        }
    }
    for (range, key) in keys {
        if let Err(last) = retry_with_flush(world, &["SET", &key, "taken"]) {
            let now = world.now();
            return world.checkers.violate(now, "writable_in_time", format!("range {range} accepts no writes: {last}"));
        }
    }
}

/// Checks that searches succeed in a healed mesh, and stops them.
pub(super) fn finish_searches(world: &mut World) {
    if let Some(before) = world.completed_searches()
        && !world.until_each(POLL_INTERVAL, HEALED_WITHIN, |world| world.completed_searches() > Some(before))
    {
        let now = world.now();
        world.checkers.violate(now, "search", "no search succeeds after the faults have ended".into());
    }
    world.stop_searches();
    world.until_each(POLL_INTERVAL, HEALED_WITHIN, |world| !world.is_searching());
}

/// Retries a command until it succeeds, with a `FLUSHALL` after each failure. Returns the last outcome on timeout.
fn retry_with_flush(world: &mut World, command: &[&str]) -> Result<(), String> {
    let until = world.now() + HEALED_WITHIN;
    loop {
        match ask(world, command) {
            Some(RequestOutcome::Reply(Reply::Simple(_))) => return Ok(()),
            last if world.now() >= until => return Err(format!("{last:?}")),
            _ => drop(ask(world, &["FLUSHALL"])),
        }
        world.advance(POLL_INTERVAL);
    }
}

pub(super) fn ask(world: &mut World, command: &[&str]) -> Option<RequestOutcome> {
    let arguments = command.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    // Use the commander, because any other node may have left the mesh and exited.
    let at = world.commander().map_or(Host(0), |standing| standing.host);
    let ask = world.send_command(at, arguments, Requester::Story, HEALED_WITHIN);
    let mut outcome = None;
    world.until(HEALED_WITHIN * 2, |world| {
        outcome = world.take_outcome(ask);
        outcome.is_some()
    });
    outcome.map(|(_, outcome)| outcome)
}

/// Makes the clients only read for a while, which exposes lost writes.
fn read_all(world: &mut World) {
    for client in &mut world.clients {
        (client.habits.writes, client.habits.others) = (0, 0);
    }
    world.advance(READ_ONLY_TIME);
}

/// Describes a range that has the wrong number of replicas, or one that is loading or leaving, if there is such a range.
fn under_replicated(dictionary: &Dictionary) -> Option<String> {
    let wanted = drones(dictionary).min(usize::from(dictionary.settings.factor));
    let is_full = |chain: &Chain| {
        chain.holders.len() == wanted && chain.holders.iter().all(|replica| replica.state == ReplicaState::Serving)
    };
    let (range, chain) = dictionary.ranges().find(|(_, chain)| !is_full(chain))?;
    Some(format!("range {range} should have {wanted} replicas: {chain:?}"))
}

/// The number of drones that are up.
fn drones(dictionary: &Dictionary) -> usize {
    dictionary.drones().filter(|member| member.standing == MemberState::Up).count()
}

/// Describes a node that is still draining, if there is one.
fn leaving(dictionary: &Dictionary) -> Option<String> {
    let member = dictionary.roster.values().find(|member| member.standing == MemberState::Draining)?;
    Some(format!("{} drains, and still holds {}", member.node.name, dictionary.replica_counts(member.node.id).held))
}

/// Describes why a mesh without faults has not recovered yet. None if it has.
fn find_problem(world: &World) -> Option<String> {
    let running: Vec<_> = world.places.iter().filter_map(|place| Some((place, place.node.as_ref()?))).collect();
    let Some(commander) = world.commander() else { return Some("no commander".into()) };
    let newest = world.newest()?;
    let dictionary = &newest.dictionary;
    for (place, node) in &running {
        let (id, incarnation) = node.me();
        let Some(published) = &node.published else { return Some(format!("{} has no dictionary", place.name)) };
        if (published.dictionary.version, published.term) != (dictionary.version, commander.term) {
            return Some(format!(
                "{} knows version {} of term {}, not {} of {}",
                place.name, published.dictionary.version, published.term, dictionary.version, commander.term
            ));
        }
        match dictionary.roster.get(&id) {
            None => return Some(format!("{} is not on the roster", place.name)),
            Some(member) if member.node.incarnation != incarnation => {
                return Some(format!("{} is on the roster with an earlier incarnation", place.name));
            }
            // Draining is allowed here. It can be slow, because placement avoids recently unreachable pairs of nodes for a while.
            Some(member) if !matches!(member.standing, MemberState::Up | MemberState::Draining) => {
                return Some(format!("{} is {}", place.name, member.standing));
            }
            Some(_) => {}
        }
    }
    let alive: BTreeSet<NodeId> = running.iter().map(|(_, node)| node.me().0).collect();
    let seats = &newest.seats;
    let is_witness = |id: &&NodeId| dictionary.roster[*id].node.role == Role::Witness;
    let witnesses = alive.iter().filter(is_witness).count();
    let wanted = world.expected_voters(alive.len() - witnesses, witnesses);
    let held = seats.voters.iter().filter(|voter| alive.contains(voter)).count();
    // Require a dead voter to be replaced only if a live learner can take its place.
    let has_replacement = seats.learners.iter().any(|learner| alive.contains(learner));
    if held < wanted || (held < seats.voters.len() && has_replacement) || !seats.outgoing.is_empty() {
        return Some(format!("{wanted} of {alive:?} should vote: {seats:?}"));
    }
    if dictionary.is_changing_lease_terms() {
        return Some("a change of the settings has not ended".into());
    }
    if world.served() != dictionary.chains.len() {
        let unserved = world.unserved();
        let first = unserved.first().map(|range| {
            let seen = world.hosts().filter_map(|host| {
                let node = world.places[host.0].node.as_ref()?;
                let seen = node.store_of(*range).inspect(*range, world.clock(host))?;
                Some(format!("{}: {seen:?}", world.name(node.me().0)))
            });
            format!("range {range} is {:?}, seen as {}", dictionary.chain(*range), seen.collect::<Vec<_>>().join("; "))
        });
        let first = first.unwrap_or_default();
        let doing =
            world.places[commander.host.0].node.as_ref().map(|node| node.describe_activity()).unwrap_or_default();
        let (missing, all) = (unserved.len(), dictionary.chains.len());
        return Some(format!("{missing} of {all} ranges are not served: {first}; the commander: {doing}"));
    }
    None
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::client::Workload;
    use crate::world::NodeSpec;
    use keyval_messages::ownership::MeshSettings;
    use keyval_types::Version;

    fn world(copies: u8) -> (World, Nemesis) {
        mesh(3, MeshSettings { factor: copies, ..MeshSettings::default() })
    }

    fn mesh(nodes: usize, settings: MeshSettings) -> (World, Nemesis) {
        let mut world = World::new(7, MeshSettings { ranges: 16, ..settings });
        for index in 0..nodes {
            let join = if index == 0 { vec![] } else { vec!["n1:16234".to_string()] };
            let host = world.add_host(NodeSpec { join, ..NodeSpec::default() });
            world.start(host);
        }
        world.add_client(Workload::default(), Host(0));
        world.advance(Duration::from_secs(20));
        (world, Nemesis::new(ChaCha8Rng::seed_from_u64(1), None, None))
    }

    #[test]
    fn a_mesh_without_faults_passes_the_liveness_checks() {
        let (mut world, mut nemesis) = world(2);
        await_recovery(&mut world, &mut nemesis);
        world.check_quiet();
        assert_eq!(world.checkers.violation(), None);
    }

    #[test]
    fn the_quiet_check_allows_a_new_replica_to_mark_writes_clean_a_lease_late() {
        let settings = MeshSettings { factor: 2, read_any: Some(Version(0)), ..MeshSettings::default() };
        let (mut world, mut nemesis) = mesh(2, settings);
        world.stop_clients();
        let host = world.add_host(NodeSpec { join: vec!["n1:16234".into()], ..NodeSpec::default() });
        world.start(host);
        let is_thin = |world: &mut World| under_replicated(world.newest_dictionary().expect("a mesh")).is_some();
        assert!(world.until(HEALED_WITHIN, is_thin), "ranges start moving to the new node");
        check_quiet(&mut world, &mut nemesis);
        assert_eq!(world.checkers.violation(), None);
    }

    #[test]
    fn a_mesh_that_does_not_recover_in_time_is_found() {
        let (mut world, mut nemesis) = world(2);
        world.cut(Host(0), Host(2));
        world.cut(Host(2), Host(0));
        world.cut(Host(1), Host(2));
        world.advance(Duration::from_secs(3));
        await_recovery(&mut world, &mut nemesis);
        let violation = world.checkers.violation().expect("n3 receives nothing");
        assert_eq!(violation.checker, "healed_in_time", "{violation}");
    }

    #[test]
    fn a_mesh_that_does_not_fill_its_chains_in_time_is_found() {
        let (mut world, mut nemesis) = world(3);
        // Both nodes still reach the commander, but two nodes that cannot reach each other are never placed in one chain.
        world.cut(Host(1), Host(2));
        world.cut(Host(2), Host(1));
        world.advance(Duration::from_secs(5));
        await_recovery(&mut world, &mut nemesis);
        let violation = world.checkers.violation().expect("each range lacks a replica");
        assert_eq!(violation.checker, "balanced_in_time", "{violation}");
    }

    #[test]
    fn a_mesh_that_refuses_writes_even_after_a_flush_is_found() {
        let (mut world, _) = world(1);
        world.stop_clients();
        // Set the memory limit so low that a single key exceeds it.
        world.places.iter_mut().for_each(|place| place.spec.limits.memory = 100);
        (0..3).for_each(|index| world.kill(Host(index), false));
        (0..3).for_each(|index| world.start(Host(index)));
        check_writable(&mut world);
        assert_eq!(world.checkers.violation(), None);
        // The remaining node has no majority, so it cannot accept writes.
        (1..3).for_each(|index| world.kill(Host(index), false));
        check_writable(&mut world);
        let violation = world.checkers.violation().expect("nothing can be written");
        assert_eq!(violation.checker, "writable_in_time", "{violation}");
    }

    #[test]
    fn orphans_that_remain_are_found() {
        let (mut world, mut nemesis) = world(2);
        world.stop_clients();
        let members: Vec<String> = (0..3_000).map(|number| number.to_string()).collect();
        let add: Vec<&str> = ["SADD", "set"].into_iter().chain(members.iter().map(String::as_str)).collect();
        let delete_large_set = |world: &mut World| {
            ask(world, &add);
            assert_eq!(ask(world, &["DEL", "set"]), Some(RequestOutcome::Reply(Reply::Integer(1))));
        };
        delete_large_set(&mut world);
        check_quiet(&mut world, &mut nemesis);
        assert_eq!(world.checkers.violation(), None);
        delete_large_set(&mut world);
        check_swept(&mut world);
        assert_eq!(world.checkers.violation().map(|violation| violation.checker), Some("swept_in_time"));
    }

    #[test]
    fn a_mesh_with_fewer_drones_than_min_copies_need_not_accept_writes() {
        let (mut world, _) = mesh(2, MeshSettings { factor: 3, min_copies: 3, ..MeshSettings::default() });
        world.stop_clients();
        world.places.iter_mut().for_each(|place| place.spec.limits.memory = 4 << 10);
        check_writable(&mut world);
        assert_eq!(world.checkers.violation(), None);
    }

    #[test]
    fn an_under_replicated_range_is_found() {
        let (mut world, _) = world(1);
        let mut dictionary = world.newest_dictionary().expect("there is a mesh").clone();
        assert_eq!(under_replicated(&dictionary), None);
        dictionary.settings.factor = 2;
        assert!(under_replicated(&dictionary).expect("there is one replica").contains("should have 2 replicas"));
        world.stop_clients();
    }
}
