//! A failover is only a pause: the clients of a surviving node get no error, and each of their writes is applied once and in order.

pub mod counters;
pub mod crowd;
mod faults;
pub mod jobs;

use std::time::Duration;

use crate::mesh::{Mesh, Plan};
use crate::placement::pinned::{self, ask, connect, replicas};
use counters::Load;
use crowd::Progress;

const NODES: usize = 3;

const PATIENCE: Duration = Duration::from_secs(120);

/// Two clients for each workload and database.
const QUICK: Load = Load { clients: 28, depth: 8, databases: &[0, 1] };

/// Each node heads one of the pinned databases.
const FULL: Load = Load { clients: 1_000, depth: 200, databases: &[0, 1, 0, 2, 0, 3] };

fn start(plan: Plan) -> Mesh {
    let mesh = pinned::start(plan);
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// Commands may wait long enough for a failover on a busy machine.
fn quick_plan() -> Plan {
    pinned::plan(NODES, 2).with_fixed_heads().with("KEYVAL__NODE__WORKERS", "2")
}

fn default_plan() -> Plan {
    Plan::of(NODES, 2).spread().hasty().with("KEYVAL__ARCHIVE__MODE", "behind")
}

/// A thousand clients and nine workers share a few cores, so a command can queue for longer than the default timeouts allow.
fn full_plan() -> Plan {
    let plan = default_plan().with_fixed_heads().with("KEYVAL__NODE__WORKERS", "3");
    plan.with("KEYVAL__FAILURE_TIMEOUT", "1s").with("KEYVAL__CLIENT__PARK", "20s")
}

/// Creates database 1, and returns its head. That node heads all or a third of database 0 too.
fn head_of_pinned_database(mesh: &Mesh) -> usize {
    assert_eq!(ask(&mut connect(&mesh.nodes[0].client, 1), "SET created 1"), "OK");
    faults::until_repaired(mesh);
    replicas(mesh, 0, 1)[0]
}

#[test]
fn a_killed_node_costs_the_clients_of_the_others_no_error() {
    let mut mesh = start(quick_plan());
    let victim = head_of_pinned_database(&mesh);
    let survivors = mesh.others(victim);
    counters::run(&mut mesh, &survivors, QUICK, |mesh, _| mesh.kill(victim));
}

#[test]
fn a_frozen_node_costs_the_clients_of_the_others_no_error() {
    let mut mesh = start(quick_plan());
    let victim = head_of_pinned_database(&mesh);
    let survivors = mesh.others(victim);
    counters::run(&mut mesh, &survivors, QUICK, |mesh, progress| faults::freeze(mesh, victim, progress));
}

#[test]
fn a_node_that_is_frozen_for_less_than_the_park_time_costs_its_own_clients_no_error() {
    let mut mesh = start(quick_plan());
    let victim = head_of_pinned_database(&mesh);
    counters::run(&mut mesh, &[victim], QUICK, |mesh, _| faults::freeze_until_replaced(mesh, victim));
}

#[test]
fn lost_replies_and_a_cut_link_cost_no_error() {
    let mut mesh = start(quick_plan().with_faults(1));
    let head = head_of_pinned_database(&mesh);
    let home = mesh.others(head)[0];
    counters::run(&mut mesh, &[home], QUICK, |mesh, progress| {
        for _ in 0..2 {
            faults::lose_messages(mesh, &[(head, home)], Duration::from_millis(200));
            progress.wait();
        }
        // Longer than the failure timeout, so that the nodes notice.
        faults::lose_messages(mesh, &[(head, home), (home, head)], Duration::from_secs(3));
    });
}

#[test]
fn a_consumer_never_finds_an_id_without_its_job_in_calm_or_through_a_kill() {
    let mut mesh = start(quick_plan());
    let victim = mesh.holders(0, jobs::SHARED_QUEUE)[1];
    let survivors = mesh.others(victim);
    jobs::run(&mut mesh, [survivors[0], survivors[1]], (12, 8), |mesh, progress| {
        (0..5).for_each(|_| progress.wait());
        mesh.kill(victim);
    });
}

/// Kills and freezes each of `victims`, as a drone and as the commander.
fn fail_in_turn(mesh: &mut Mesh, victims: &[usize], progress: &Progress) {
    for &victim in victims {
        for commander in [mesh.others(victim)[0], victim] {
            for is_killed in [true, false] {
                crate::upgrades::rolling::make_commander(mesh, commander);
                progress.wait();
                if is_killed {
                    faults::kill_and_restart(mesh, victim, progress);
                } else {
                    faults::freeze(mesh, victim, progress);
                }
                faults::until_repaired(mesh);
                faults::until_rebalanced(mesh);
            }
        }
    }
}

#[test]
#[ignore = "alone: make test-long"]
fn kills_and_freezes_in_turn_cost_no_error_with_the_default_timeouts() {
    let load = Load { clients: 42, depth: 16, ..FULL };
    let mut mesh = start(default_plan().with_fixed_heads());
    counters::run(&mut mesh, &[0], load, |mesh, progress| fail_in_turn(mesh, &[1, 2], progress));
}

#[test]
#[ignore = "alone: make test-long"]
fn a_killed_node_costs_a_thousand_clients_no_error() {
    let load = Load { depth: 16, ..FULL };
    counters::run(&mut start(full_plan()), &[0], load, |mesh, progress| faults::kill_and_restart(mesh, 1, progress));
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn kills_and_freezes_in_turn_cost_a_thousand_clients_no_error() {
    counters::run(&mut start(full_plan()), &[0], FULL, |mesh, progress| fail_in_turn(mesh, &[1, 2], progress));
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_thousand_clients_get_no_error_when_their_node_is_frozen_or_cut_off_from_another() {
    counters::run(&mut start(full_plan().with_faults(2)), &[0], FULL, |mesh, progress| {
        for other in [1, 2] {
            faults::freeze_until_replaced(mesh, 0);
            faults::until_repaired(mesh);
            progress.wait();
            faults::lose_messages(mesh, &[(other, 0), (0, other)], Duration::from_secs(3));
            faults::until_repaired(mesh);
            faults::until_rebalanced(mesh);
        }
    });
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn five_hundred_consumers_never_find_an_id_without_its_job_through_kills_and_freezes() {
    jobs::run(&mut start(full_plan()), [0, 1], (500, 40), |mesh, progress| fail_in_turn(mesh, &[2], progress));
}
