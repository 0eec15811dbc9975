//! Random simulation runs: the seed chooses the mesh and the faults, and the checkers run throughout.
//!
//! Each seed draws a mesh, its network conditions, and a subset of the workloads and of the faults. This is swarm testing (Groce and
//! others, 2012): a run with fewer kinds of them exercises each more thoroughly. A run has three phases:
//!
//! - *Safety*: faults are injected under client load, and only the invariants must hold.
//! - *Liveness*, as in TigerBeetle: all faults are healed, and the mesh must recover within a deadline. It needs a commander,
//!   agreement on the dictionary, a full set of voters, and all ranges served and balanced.
//! - *Quiet*: the mesh is left alone, and then the replicas and the client histories are checked.
//!
//! Many runs begin with an episode in which one node is sick, and the others must keep serving (`sickness`).
//! Many end with a planned change, which may hold writes only briefly (`planned`).
//!
//! Runs are deterministic: [`run_seed`] returns the same digest for the same seed and options.

mod exposure;
mod lost_replies;
mod mesh;
mod moves;
mod nemesis;
mod observer;
mod operators;
mod plan;
mod planned;
mod pressure;
mod recovery;
mod regroups;
mod searches;
mod settings;
mod sickness;
mod targeted;
mod transactions;
mod whole_database;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::checker::Violation;
use super::client::Workload;
use super::client::teller::Method;
use super::network::Host;
use super::trace::{TraceEntry, TraceLevel};
use super::world::World;
pub use exposure::is_likely_to_expose;
use keyval_store::store::Archiving;
use keyval_types::{Database, FeatureLevel};
use nemesis::Nemesis;
pub use nemesis::{Fault, all_faults};
use plan::{Focus, Plan, one_in};
use settings::SettingChanges;

/// The mesh must recover within this time after the last fault. Rebalancing has a separate deadline.
pub const HEALED_WITHIN: Duration = Duration::from_secs(45);

/// After recovery, the mesh must be balanced within this many failure timeouts. It must exceed 120, which is how many of them placement
/// waits before it puts two nodes that could not reach each other in one chain.
pub const BALANCED_WITHIN_TIMEOUTS: u32 = 160;

/// How long clients only read after the mesh has recovered.
const READ_ONLY_TIME: Duration = Duration::from_secs(3);

/// How long the recovered mesh is left idle before its replicas are compared.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// A dense run has this many times the clients of [`Options::clients`].
const DENSE_CLIENTS: usize = 3;

/// In a dense run, each client sends this many requests without a pause around each fault.
const BURST_REQUESTS: u32 = 12;

/// The parameters of a run besides its seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long faults are injected, in simulated time.
    pub harm: Duration,
    /// The initial number of nodes. With None, the seed decides.
    pub nodes: Option<usize>,
    /// The number of replicas per range. With None, the seed decides.
    pub copies: Option<u8>,
    /// The number of concurrent clients. A seed that focuses on these clients has three times as many.
    pub clients: usize,
    /// Restricts the run to these faults. With None, the seed alone decides.
    pub faults: Option<Vec<Fault>>,
    /// Whether the fault injection points inside the state machines are enabled, independently of `faults`.
    pub sites: bool,
    /// The level of detail of the trace.
    pub keep: TraceLevel,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            harm: Duration::from_secs(600),
            nodes: None,
            copies: None,
            clients: 4,
            faults: None,
            sites: true,
            keep: TraceLevel::Nothing,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The run's seed.
    pub seed: u64,
    /// The digest of all events, which identifies the run.
    pub digest: u64,
    /// The simulated duration of the run.
    pub simulated: Duration,
    /// The number of events in the digest.
    pub events: u64,
    /// How often each kind of fault occurred. The names that begin with `pipeline_` count checked pipelines and their commands,
    /// those that begin with `group_` the changes and checks of key groups, those with `memory_` the effects of memory pressure,
    /// those with `shard_` the splits and merges, and those with `upgrade_` the meshes that began at an older feature level.
    pub faults: BTreeMap<&'static str, u64>,
    /// The numbers of client operations that succeeded and that did not.
    pub operations: (u64, u64),
    /// The number of client histories on which the linearizability search gave up, because it was too expensive.
    pub unfinished: u64,
    /// The first violated invariant, if any.
    pub violation: Option<Violation>,
    /// The trace, at the level of detail of [`Options::keep`].
    pub happenings: Vec<TraceEntry>,
}

/// The largest initial mesh size that a seed can draw.
pub fn max_initial_nodes() -> usize {
    mesh::NODES.into_iter().fold(0, usize::max)
}

/// Runs one seed. A panic counts as a violation, unless the build aborts on panic.
pub fn run_seed(seed: u64, options: &Options) -> Outcome {
    run_and_report(seed, &Plan::draw(seed, options, false), options)
}

/// Like [`run_seed`], but the mesh is always overfilled with caches, under eviction policies and memory rules that keep changing.
pub fn run_seed_under_memory_pressure(seed: u64, options: &Options) -> Outcome {
    run_and_report(seed, &Plan::draw(seed, options, true), options)
}

fn run_and_report(seed: u64, plan: &Plan, options: &Options) -> Outcome {
    let mut random = plan::generator(seed ^ 0x5EED);
    let mut world = mesh::draw(seed, plan, options, &mut random);
    let mut nemesis = Nemesis::new(random, plan.focus, options.faults.as_deref());
    let run = AssertUnwindSafe(|| run(seed, plan, &mut world, &mut nemesis, options));
    if let Err(panic) = catch_unwind(run) {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_string()));
        let now = world.now();
        world.checkers.violate(now, "assertions", text.unwrap_or_else(|| "a machine panicked".into()));
    }
    let (answered, unanswered) =
        world.clients.iter().fold((0, 0), |sum, client| (sum.0 + client.answered, sum.1 + client.unanswered));
    let mut faults = nemesis.counts(&world);
    let is_upgraded = world.newest_dictionary().is_some_and(|it| it.feature_level() == FeatureLevel::HIGHEST);
    faults.extend(plan.upgrades.then_some((if is_upgraded { "upgrade_finished" } else { "upgrade_unfinished" }, 1)));
    Outcome {
        seed,
        digest: world.trace.digest(),
        simulated: world.now().since(super::clock::Time(0)),
        events: world.trace.events(),
        faults,
        operations: (answered, unanswered),
        unfinished: world.checkers.unfinished(),
        violation: world.checkers.violation().cloned(),
        happenings: world.trace.take(),
    }
}

fn run(seed: u64, plan: &Plan, world: &mut World, nemesis: &mut Nemesis, options: &Options) {
    let older_levels = u64::from(FeatureLevel::HIGHEST.0 - FeatureLevel::OLDEST_LIVE.0).max(1);
    let older = FeatureLevel(FeatureLevel::OLDEST_LIVE.0 + (seed % older_levels) as u16);
    for host in world.hosts().collect::<Vec<_>>() {
        if plan.upgrades {
            world.places[host.0].feature_level = older;
        }
        world.start(host);
        world.places[host.0].feature_level = FeatureLevel::HIGHEST;
    }
    let only = options.faults.as_deref();
    if plan.has_sick_nodes && only.is_none_or(|only| only.contains(&Fault::OneWay)) {
        for sickness in plan.sicknesses {
            sickness::run_episode(world, nemesis, sickness);
        }
    }
    if plan.has_partial_faults {
        nemesis.add_partial_faults(only);
    }
    let spans = plan.spans_ranges && world.database == Database::ZERO;
    start_workloads(seed, plan, spans, world, nemesis, options);
    let until = world.now() + options.harm;
    let mut changes = plan.changes_settings.then(|| SettingChanges::new(seed, options));
    while world.now() < until && world.checkers.violation().is_none() {
        if let Some(changes) = &mut changes {
            changes.act(world, nemesis);
        }
        nemesis.act(world);
    }
    world.stop_group_changes();
    world.set_random_affinities(false);
    world.stop_pressure();
    if world.checkers.violation().is_none() {
        recovery::heal(world, nemesis);
    }
    if world.checkers.violation().is_none() && plan.has_groups {
        moves::await_settled(world);
    }
    if world.checkers.violation().is_none() {
        recovery::finish_searches(world);
    }
    if world.checkers.violation().is_none() && world.job_queue.is_used() {
        recovery::drain_job_queue(world);
    }
    if world.checkers.violation().is_none() && plan.has_pressure {
        pressure::check_relief(world);
    }
    if world.checkers.violation().is_none() {
        recovery::run_quiet_phase(world, nemesis);
        world.check_subscribers();
    }
    if world.checkers.violation().is_none() && spans {
        // Only one run in four also waits until the transactions' commit decisions are deleted, because that takes long.
        transactions::check_released(world, one_in(4, seed ^ 0xDEC1));
    }
    if world.checkers.violation().is_none() && plan.has_groups {
        moves::check_size_during_a_move(world);
    }
    if world.checkers.violation().is_none() {
        recovery::check_writable(world);
    }
    if let Some(change) = plan.planned_change.filter(|_| world.checkers.violation().is_none()) {
        planned::run_episode(world, nemesis, change);
    }
    if plan.flushes_database() && world.checkers.violation().is_none() {
        whole_database::run_episode(world, nemesis);
    }
    let now = world.now();
    world.checkers.finish(now);
}

/// Starts the plan's clients and operators, and aims faults at them. With `spans`, transactions span ranges.
fn start_workloads(seed: u64, plan: &Plan, spans: bool, world: &mut World, nemesis: &mut Nemesis, options: &Options) {
    let only = options.faults.as_deref();
    if plan.has_pressure {
        pressure::start(world);
    }
    let mut workload = basic_workload(plan, &mut nemesis.random);
    if plan.has_groups {
        // Keys with a hash tag join no group, so only pinning moves them.
        let pins = one_in(2, seed ^ 0x914);
        workload.crowd *= u32::from(pins);
        world.start_group_changes(pins);
        nemesis.aim_at_moves(only, matches!(plan.archiving, Archiving::Behind(_)));
    }
    let mut clients = options.clients;
    if plan.focus.is_some_and(Focus::is_dense) {
        clients *= DENSE_CLIENTS;
        world.burst_requests = BURST_REQUESTS;
    }
    for index in 0..clients {
        let at = Host(index % world.places.len());
        world.add_client(workload, at);
    }
    if spans {
        (0..options.clients * 2).for_each(|_| world.add_spanning_teller(Method::SPANNING));
        world.job_queue.spans = one_in(3, seed ^ 0x5B0B);
        nemesis.aim_at_transactions(only);
    } else if plan.has_tellers {
        (0..options.clients / 2).for_each(|_| world.add_teller(Method::CORRECT));
    }
    if plan.has_groups && !one_in(3, seed ^ 0x90B5) {
        world.job_queue.spans = true;
        world.job_queue.is_groupable = true;
    }
    if plan.announces {
        (0..options.clients / 2).for_each(|_| world.add_teller(&[Method::Announced]));
    }
    if plan.has_job_queue {
        let consumers = if world.job_queue.spans { options.clients * 2 } else { (options.clients * 3).div_ceil(4) };
        // The producer is twice as fast as a consumer, so fewer could not empty the queue in time.
        world.start_job_queue(consumers.max(3));
    }
    if plan.has_pipelines {
        world.start_pipelines();
        nemesis.aim_at_pipelines(only);
    }
    if plan.has_searches {
        world.start_searches();
        nemesis.aim_at_searches(only, plan.has_groups);
    }
    if let Some(race) = plan.race {
        nemesis.aim_at_race(race, world, only);
    }
    if plan.changes_spread {
        nemesis.aim_at_regroups(only);
    }
    world.set_random_affinities(plan.moves_heads);
}

/// Draws the commands of the basic clients. Few keys cause contention, keys in few slots make replica transfers take many chunks,
/// and long values make replication ship commands instead of values.
fn basic_workload(plan: &Plan, random: &mut ChaCha8Rng) -> Workload {
    let mut pick = |all: [u32; 4]| all[random.gen_range(0..4)];
    let mixed = Workload {
        keys: pick([24, 24, 6, 2]),
        crowd: pick([0, 0, 1, 3]),
        long: pick([4, 4, 4, 40]),
        others: 20,
        objects: 35,
        collections: plan.collections,
        batches: 8,
        straight: 20,
        again: 50,
        ..Workload::PLAIN
    };
    // The bursts do the work in a dense run, so its clients are slow between them.
    let think = (Duration::from_millis(100), Duration::from_secs(1));
    match plan.focus {
        Some(Focus::Failover) => Workload { keys: pick([1, 2, 2, 4]), others: 0, objects: 0, long: 0, think, ..mixed },
        Some(Focus::Transfers) => {
            Workload { keys: 24, crowd: pick([1, 1, 2, 3]), others: 70, objects: 0, think, ..mixed }
        }
        _ => mixed,
    }
}

fn pick<'a, T>(random: &mut ChaCha8Rng, all: &'a [T]) -> &'a T {
    &all[random.gen_range(0..all.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A few short runs for every build. `keyval-lab sim run` does the long ones.
    #[test]
    fn some_seeds_violate_no_invariant_and_are_reproducible() {
        let options = Options { harm: Duration::from_secs(60), ..Options::default() };
        for seed in 1..=12 {
            let outcome = run_seed(seed, &options);
            assert_eq!(outcome.violation, None, "seed {seed}");
            assert_eq!(outcome.unfinished, 0, "seed {seed}: a history was too wide to check");
            assert!(outcome.operations.0 > 0, "seed {seed}: no operation succeeded");
            if seed <= 2 {
                assert_eq!(run_seed(seed, &options).digest, outcome.digest, "seed {seed} is not deterministic");
            }
        }
    }
}
