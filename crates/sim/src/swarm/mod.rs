//! Random simulation runs: the seed chooses the mesh and the faults, and the checkers run throughout.
//!
//! Each seed draws a mesh, its network conditions, its clocks and a subset of the faults. This is swarm testing (Groce and others,
//! 2012): a run with fewer kinds of faults exercises each more thoroughly. A run has three phases:
//!
//! - *Safety*: faults are injected under client load, and only the invariants must hold.
//! - *Liveness*, as in TigerBeetle: all faults are healed, and the mesh must recover within a deadline. It needs a commander,
//!   agreement on the dictionary, a full set of voters, and all ranges served and balanced.
//! - *Quiet*: the mesh is left alone, and then the replicas and the client histories are checked.
//!
//! Runs are deterministic: [`run_seed`] returns the same digest for the same seed and options.

mod lost_replies;
mod moves;
mod nemesis;
mod operators;
mod pressure;
mod recovery;
mod settings;
mod targeted;
mod transactions;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::checker::Violation;
use super::client::Workload;
use super::client::teller::Method;
use super::network::{Host, NetworkConditions};
use super::trace::{TraceEntry, TraceLevel};
use super::world::{NodeSpec, World};
use keyval_machines::store::{Archiving, Limits};
use keyval_messages::ownership::ReplicationMode::{Command, Value};
use keyval_messages::ownership::{GiveUp, MeshSettings, Role};
use keyval_types::{Database, Eviction, Timing, Version};
use nemesis::Nemesis;
pub use nemesis::{Fault, all_faults};
use settings::SettingChanges;

pub use crate::deprecated::swarm::*;

/// The mesh must recover within this time after the last fault. Rebalancing has a separate deadline.
pub const HEALED_WITHIN: Duration = Duration::from_secs(45);

/// After recovery, the mesh must be balanced within this many failure timeouts. It must exceed 120, which is how many of them placement
/// waits before it puts two nodes that could not reach each other in one chain.
pub const BALANCED_WITHIN_TIMEOUTS: u32 = 160;

/// Runs with a shorter fault phase omit the pub/sub workload, so that the seeds in `tests/regress` still reproduce their runs.
const MIN_FAULT_TIME_FOR_LEDGER: Duration = Duration::from_secs(10);

/// How long clients only read after the mesh has recovered.
const READ_ONLY_TIME: Duration = Duration::from_secs(3);

/// How long the recovered mesh is left idle before its replicas are compared.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// Runs with a shorter fault phase omit the blocking-pop workload, so that the seeds in `tests/regress` still reproduce their runs.
const MIN_FAULT_TIME_FOR_QUEUE: Duration = Duration::from_secs(10);

/// Runs with a shorter fault phase omit cross-range transactions, so that the seeds in `tests/regress` still reproduce their runs.
const MIN_FAULT_TIME_FOR_SPANNING: Duration = Duration::from_secs(10);

/// Runs with a shorter fault phase omit the pipelines, so that the seeds in `tests/regress` still reproduce their runs.
const MIN_FAULT_TIME_FOR_PIPELINES: Duration = Duration::from_secs(10);

/// Runs with a shorter fault phase have no key groups, so that the seeds in `tests/regress` still reproduce their runs.
const MIN_FAULT_TIME_FOR_GROUPS: Duration = Duration::from_secs(10);

/// Runs with a shorter fault phase have no memory pressure unless it is asked for, so that the seeds in `tests/regress` still reproduce
/// their runs.
const MIN_FAULT_TIME_FOR_PRESSURE: Duration = Duration::from_secs(10);

/// Runs with a shorter fault phase change no settings, because few changes would complete in them.
const MIN_FAULT_TIME_FOR_SETTINGS: Duration = Duration::from_secs(60);

/// The initial mesh sizes to draw from. Repeated entries are more likely.
const NODES: [usize; 15] = [3, 3, 3, 3, 4, 4, 4, 5, 5, 5, 5, 6, 7, 8, 9];

/// The replication factors to draw from. Repeated entries are more likely.
const COPIES: [u8; 6] = [1, 2, 2, 2, 3, 3];

/// The parameters of a run besides its seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long faults are injected, in simulated time.
    pub harm: Duration,
    /// The initial number of nodes. With None, the seed decides.
    pub nodes: Option<usize>,
    /// The number of replicas per range. With None, the seed decides.
    pub copies: Option<u8>,
    /// The number of concurrent clients.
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
    /// those that begin with `group_` the changes and checks of key groups, and those with `memory_` the effects of memory pressure.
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
    NODES.into_iter().fold(0, usize::max)
}

/// Runs one seed. A panic counts as a violation, unless the build aborts on panic.
pub fn run_seed(seed: u64, options: &Options) -> Outcome {
    run_and_report(seed, options, draws_pressure(seed, options))
}

/// Like [`run_seed`], but the mesh is always overfilled with caches, under eviction policies and memory rules that keep changing.
#[doc(hidden)]
pub fn run_seed_under_memory_pressure(seed: u64, options: &Options) -> Outcome {
    run_and_report(seed, options, true)
}

fn run_and_report(seed: u64, options: &Options, has_pressure: bool) -> Outcome {
    let (mut world, mut nemesis) = random_mesh(seed, options);
    if has_pressure {
        add_pressure(seed, &mut world);
    }
    let run = AssertUnwindSafe(|| run(seed, &mut world, &mut nemesis, options, has_pressure));
    if let Err(panic) = catch_unwind(run) {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_string()));
        let now = world.now();
        world.checkers.violate(now, "assertions", text.unwrap_or_else(|| "a machine panicked".into()));
    }
    let (answered, unanswered) =
        world.clients.iter().fold((0, 0), |sum, client| (sum.0 + client.answered, sum.1 + client.unanswered));
    Outcome {
        seed,
        digest: world.trace.digest(),
        simulated: world.now().since(super::clock::Time(0)),
        events: world.trace.events(),
        faults: nemesis.counts(&world),
        operations: (answered, unanswered),
        unfinished: world.checkers.unfinished(),
        violation: world.checkers.violation().cloned(),
        happenings: world.trace.take(),
    }
}

/// Draws a mesh and its fault injector (nemesis) from the seed.
fn random_mesh(seed: u64, options: &Options) -> (World, Nemesis) {
    let mut random = ChaCha8Rng::seed_from_u64(seed ^ 0x5EED);
    // Draw these even if the options override them, so that the later draws stay the same.
    let drawn = *pick(&mut random, &NODES);
    let nodes = options.nodes.unwrap_or(drawn);
    let (drawn, least, mode) =
        (*pick(&mut random, &COPIES), random.gen_range(1..=3), *pick(&mut random, &[Value, Command]));
    let copies = options.copies.unwrap_or(drawn);
    let failure_timeout = Duration::from_millis(*pick(&mut random, &[500, 500, 500, 500, 500, 200, 1000, 1000]));
    let settings = MeshSettings {
        ranges: *pick(&mut random, &[16, 16, 32, 64]),
        timing: Timing { failure_timeout, ..Timing::default() },
        factor: copies,
        // Most meshes accept writes with a single replica.
        min_copies: if random.gen_ratio(1, 3) { copies.min(least) } else { 1 },
        mode,
        read_any: reads_anywhere(seed).then_some(Version(0)),
        repair_after: Duration::from_secs(*pick(&mut random, &[0, 2, 15])),
        give_up: GiveUp::ByCopies,
        voters: *pick(&mut random, &[5, 5, 3]),
        node_expiry: Duration::from_secs(*pick(&mut random, &[900, 120, 40])),
        wait_for_members: Duration::from_secs([60, 1, 5][(seed % 3) as usize]),
        ..MeshSettings::default()
    };
    let mut world = World::new(seed, settings);
    world.database = database(seed);
    world.trace.raise_level(options.keep);
    world.sites = options.sites;
    let witness = nodes >= 3 && random.gen_ratio(1, 5);
    let together = random.gen_ratio(1, 3);
    let limits = Limits {
        archiving: archiving(seed),
        shared: shares_archive(seed),
        memory: memory(seed),
        ..limits(&mut random)
    };
    // More workers make more commands take the bundled route.
    let extra_workers = usize::from(has_pipelines(seed, options) && one_in(3, seed ^ 0x3042));
    let names: Vec<String> = (1..=nodes).map(|number| format!("n{number}:16234")).collect();
    for index in 0..nodes {
        let join = if index == 0 && !together { vec![] } else { others(&names, index) };
        world.add_host(NodeSpec {
            role: if witness && index == nodes - 1 { Role::Witness } else { Role::Drone },
            weight: *pick(&mut random, &[100, 100, 100, 50, 200]),
            workers: *pick(&mut random, &[1, 1, 2]) + extra_workers,
            join,
            found: together && index == 0,
            limits: with_collections(seed, index, limits),
            ..NodeSpec::default()
        });
    }
    world.network.weather = weather(&mut random);
    let drifts = random.gen_ratio(1, 2);
    let nemesis = Nemesis::new(random, drifts, options.faults.as_deref());
    (world, nemesis)
}

/// Gives a mesh that has not started a policy, several workers on each node, and less memory than its caches need. A separate generator
/// keeps the run's other draws unchanged.
fn add_pressure(seed: u64, world: &mut World) {
    let mut random = ChaCha8Rng::seed_from_u64(seed ^ 0xE71C);
    let (_, eviction) = *pick(&mut random, &Eviction::ALL);
    let node_bytes: usize = *pick(&mut random, &[24 << 10, 32 << 10, 48 << 10]);
    // Often leave database 0 to a cache, so that a scope which evicts spans all nodes and workers.
    if world.database == Database::ZERO && random.gen_ratio(1, 2) {
        world.database = Database::new(1).expect("one of the databases");
    }
    for NodeSpec { workers, limits, .. } in world.places.iter_mut().map(|place| &mut place.spec) {
        *workers = (*workers).max(2);
        (limits.memory, limits.eviction) = (node_bytes / *workers, eviction);
        // The deadline for rebalancing assumes that copying a node's data takes a fraction of a second.
        limits.moving = limits.moving.map(|rate| rate.max(256 << 10));
    }
    world.add_caches();
}

fn run(seed: u64, world: &mut World, nemesis: &mut Nemesis, options: &Options, has_pressure: bool) {
    for host in world.hosts().collect::<Vec<_>>() {
        world.start(host);
    }
    if has_pressure {
        pressure::start(world);
    }
    let mut habits = Workload { collections: collections(seed), ..nemesis.draw_workload() };
    let has_groups = has_groups(seed, options) && !has_pressure;
    if has_groups {
        // Keys with a hash tag join no group, so only pinning moves them.
        let pins = one_in(2, seed ^ 0x914);
        habits.crowd *= u32::from(pins);
        world.start_group_changes(pins);
        nemesis.aim_at_moves(options.faults.as_deref(), matches!(archiving(seed), Archiving::Behind(_)));
    }
    for index in 0..options.clients {
        let at = Host(index % world.places.len());
        world.add_client(habits, at);
    }
    let spans = spans_ranges(seed, world.database) && options.harm >= MIN_FAULT_TIME_FOR_SPANNING;
    if spans {
        (0..options.clients * 2).for_each(|_| world.add_spanning_teller(Method::SPANNING));
        world.job_queue.spans = one_in(3, seed ^ 0x5B0B);
        nemesis.aim_at_transactions(options.faults.as_deref());
    } else {
        (0..options.clients / 2).for_each(|_| world.add_teller(Method::CORRECT));
    }
    if has_groups && !one_in(3, seed ^ 0x90B5) {
        (world.job_queue.spans, world.job_queue.is_groupable) = (true, true);
    }
    if announces(seed) && options.harm >= MIN_FAULT_TIME_FOR_LEDGER {
        (0..options.clients / 2).for_each(|_| world.add_teller(&[Method::Announced]));
    }
    if has_job_queue(seed) && options.clients > 0 && options.harm >= MIN_FAULT_TIME_FOR_QUEUE {
        let consumers = if world.job_queue.spans { options.clients * 2 } else { (options.clients * 3).div_ceil(4) };
        // The producer is twice as fast as a consumer, so fewer could not empty the queue in time.
        world.start_job_queue(consumers.max(3));
    }
    if has_pipelines(seed, options) {
        world.start_pipelines();
        nemesis.aim_at_pipelines(options.faults.as_deref());
    }
    let is_pinned = world.database != Database::ZERO && options.harm >= MIN_FAULT_TIME_FOR_GROUPS && !has_pressure;
    world.set_random_affinities((has_groups || is_pinned) && one_in(2, seed ^ 0xF011));
    let until = world.now() + options.harm;
    let mut changes = (changes_settings(seed, options) && !has_pressure).then(|| SettingChanges::new(seed, options));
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
    if world.checkers.violation().is_none() && has_groups {
        moves::await_settled(world);
    }
    if world.checkers.violation().is_none() && world.job_queue.is_used() {
        recovery::drain_job_queue(world);
    }
    if world.checkers.violation().is_none() && has_pressure {
        pressure::check_relief(world);
    }
    if world.checkers.violation().is_none() {
        recovery::run_quiet_phase(world, nemesis);
    }
    if world.checkers.violation().is_none() && spans {
        // Only one run in four also waits until the transactions' commit decisions are deleted, because that takes long.
        transactions::check_released(world, one_in(4, seed ^ 0xDEC1));
    }
    if world.checkers.violation().is_none() && has_groups {
        moves::check_size_during_a_move(world);
    }
    if world.checkers.violation().is_none() {
        recovery::check_writable(world);
    }
    let now = world.now();
    world.checkers.finish(now);
}

/// Half of the meshes get limits so small that they are reached: transfers take many chunks, returning replicas have missed more
/// than the backlog holds, and heads hit the limit on dirty writes.
fn limits(random: &mut ChaCha8Rng) -> Limits {
    let wide = Limits::default();
    let narrow = Limits {
        backlog_bytes: *pick(random, &[200, 1 << 10, 8 << 10]),
        backlog_writes: *pick(random, &[1, 4, 64]),
        dirty_bytes: *pick(random, &[150, 600, 2 << 10]),
        // Must exceed the longest value: a replica transfer restarts when this many bytes of new writes pile up, and would never
        // finish.
        streaming_bytes: *pick(random, &[8 << 10, 32 << 10]),
        chunk_bytes: *pick(random, &[16, 64, 512]),
        parts_a_range: *pick(random, &[1, 2, 4]),
        parts_a_store: *pick(random, &[2, 8]),
        moving: *pick(random, &[Some(32 << 10), Some(256 << 10), None]),
        waiting_a_range: *pick(random, &[2, 16]),
        waiting: *pick(random, &[8, 64]),
        waiting_bytes: *pick(random, &[400, 8 << 10]),
        keys_a_step: *pick(random, &[1, 16]),
        counted_a_step: (*pick(random, &[1, 16]), 256),
        freed_a_step: *pick(random, &[1, 16]),
        ..wide
    };
    let narrow = Limits { parts_a_joiner: narrow.parts_a_store / 2, ..narrow };
    if random.gen_ratio(1, 2) { narrow } else { wide }
}

/// Draws the archive mode, which is off for half of the seeds. A separate generator keeps the run's other draws unchanged.
fn archiving(seed: u64) -> Archiving {
    let mut random = ChaCha8Rng::seed_from_u64(seed ^ 0xA2C);
    let behind = Archiving::Behind(Duration::from_millis(*pick(&mut random, &[200, 20])));
    *pick(&mut random, &[Archiving::Off, Archiving::Off, behind, Archiving::Through])
}

/// Half of the meshes with archives use a shared one.
fn shares_archive(seed: u64) -> bool {
    ChaCha8Rng::seed_from_u64(seed ^ 0x5A1).gen_ratio(1, 2) && archiving(seed) != Archiving::Off
}

/// Draws the memory limit. One mesh in four has so little that nodes fill up. They then refuse writes rather than evict, because
/// histories with evicted keys could not be checked. A separate generator keeps the run's other draws unchanged.
fn memory(seed: u64) -> usize {
    let mut random = ChaCha8Rng::seed_from_u64(seed ^ 0xF17);
    if random.gen_ratio(1, 4) { *pick(&mut random, &[4 << 10, 6 << 10, 10 << 10]) } else { usize::MAX }
}

/// A quarter of the meshes that fill up also hold caches, which evict.
fn draws_pressure(seed: u64, options: &Options) -> bool {
    memory(seed) != usize::MAX && seed % 4 == 1 && options.clients > 0 && options.harm >= MIN_FAULT_TIME_FOR_PRESSURE
}

/// The percentage of operations on collections, which is zero for a quarter of the seeds.
fn collections(seed: u64) -> u32 {
    *pick(&mut ChaCha8Rng::seed_from_u64(seed ^ 0xC011), &[0, 30, 50, 80])
}

/// Draws each node's size limit for compactly encoded collections, and how many elements it frees per step. Most are so small that
/// nearly every collection is stored element by element, and that freeing a deleted one takes many writes.
fn with_collections(seed: u64, node: usize, limits: Limits) -> Limits {
    if collections(seed) == 0 {
        return limits;
    }
    let mut random = ChaCha8Rng::seed_from_u64(seed ^ 0x9AC);
    random.set_stream(node as u64);
    Limits {
        packed_bytes: *pick(&mut random, &[0, 0, 16, 64, limits.packed_bytes]),
        keys_a_step: *pick(&mut random, &[1, 1, 4, limits.keys_a_step]),
        ..limits
    }
}

/// Whether replicas other than the head serve reads, as in one mesh in three. A separate generator keeps the other draws unchanged.
fn reads_anywhere(seed: u64) -> bool {
    ChaCha8Rng::seed_from_u64(seed ^ 0x4EA).gen_ratio(1, 3)
}

/// Draws the clients' database. In one mesh in five it is 1, 2 or 3, each of which is pinned to a single range.
fn database(seed: u64) -> Database {
    let mut random = ChaCha8Rng::seed_from_u64(seed ^ 0xDB16);
    Database::new(if random.gen_ratio(1, 5) { random.gen_range(1..=3) } else { 0 }).expect("one of the databases")
}

/// Whether the run has a job queue with blocking pops, as two in three do. A separate generator keeps the other draws unchanged.
fn has_job_queue(seed: u64) -> bool {
    ChaCha8Rng::seed_from_u64(seed ^ 0xB10C).gen_ratio(2, 3)
}

/// Whether the run has clients that publish a message with each transfer between accounts, as half of the runs do.
fn announces(seed: u64) -> bool {
    ChaCha8Rng::seed_from_u64(seed ^ 0x9B5B).gen_ratio(1, 2)
}

/// Half of the meshes whose clients use the sharded database have cross-range transactions.
fn spans_ranges(seed: u64, database: Database) -> bool {
    database == Database::ZERO && one_in(2, seed ^ 0x2FC)
}

/// Whether the run has the workloads that check exactly-once and the order within pipelines, as two in three do.
fn has_pipelines(seed: u64, options: &Options) -> bool {
    options.clients > 0 && options.harm >= MIN_FAULT_TIME_FOR_PIPELINES && !one_in(3, seed ^ 0x919E)
}

/// Whether key groups change during the run. A mesh that fills up has none, because a move into a full node need not end.
fn has_groups(seed: u64, options: &Options) -> bool {
    let is_possible = database(seed) == Database::ZERO && memory(seed) == usize::MAX;
    is_possible && options.clients > 0 && options.harm >= MIN_FAULT_TIME_FOR_GROUPS && one_in(2, seed ^ 0x6209)
}

/// Whether an operator changes settings, as in one run in four. A mesh that fills up has none, because it would refuse a further replica.
fn changes_settings(seed: u64, options: &Options) -> bool {
    memory(seed) == usize::MAX && options.harm >= MIN_FAULT_TIME_FOR_SETTINGS && one_in(3, seed ^ 0x5E7)
}

/// True for one seed in `count`. It uses a separate generator, which keeps the run's other draws unchanged.
fn one_in(count: u32, seed: u64) -> bool {
    ChaCha8Rng::seed_from_u64(seed).gen_ratio(1, count)
}

fn weather(random: &mut ChaCha8Rng) -> NetworkConditions {
    let calm = NetworkConditions::default();
    match random.gen_range(0..4) {
        0 => NetworkConditions { delay: (Duration::from_millis(1), Duration::from_millis(8)), ..calm },
        1 => NetworkConditions { late: 200, late_by: Duration::from_millis(60), ..calm },
        2 => NetworkConditions { breaks: *pick(random, &[20, 200]), ..calm },
        _ => calm,
    }
}

fn others(names: &[String], index: usize) -> Vec<String> {
    names.iter().filter(|name| **name != names[index]).cloned().collect()
}

fn pick<'a, T>(random: &mut ChaCha8Rng, all: &'a [T]) -> &'a T {
    &all[random.gen_range(0..all.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A few short runs for every build. `keyval sim run` does the long ones.
    #[test]
    fn some_seeds_violate_no_invariant_and_are_reproducible() {
        let options = Options { harm: Duration::from_secs(60), ..Options::default() };
        for seed in 1..=8 {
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
