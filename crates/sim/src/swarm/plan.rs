//! Draws what a seed runs: its workloads, and the features of the mesh that they need.
//!
//! An odd seed is a *mixed* run, which has about half of all workloads and faults, and finds the bugs between features. An even seed
//! has a *focus*: one workload on a small mesh, with a few frequent faults. It finds the races that need many attempts.
//!
//! Each choice has its own generator, so that a new one leaves the others unchanged.

use std::time::Duration;

use keyval_dictionary::spread::Spread;
use keyval_store::store::Archiving;
use keyval_types::Database;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::planned::{ChangeKind, PlannedChange};
use super::sickness::Sickness;
use super::{Fault, Options, pick};

/// A run with a shorter fault phase has only the basic clients, so that the seeds in `tests/regress` still reproduce their runs.
const MIN_FAULT_TIME_FOR_WORKLOADS: Duration = Duration::from_secs(10);

/// A run with a shorter fault phase changes no settings, because few changes would complete in it.
pub(super) const MIN_FAULT_TIME_FOR_SETTINGS: Duration = Duration::from_secs(60);

const AUTO: Option<Spread> = Some(Spread::Auto);
const ALWAYS: Option<Spread> = Some(Spread::Always);
const NEVER: Option<Spread> = Some(Spread::Never);

/// The values of `placement.spread`, which the seeds take in turn. Most have the product's default.
/// With None, every range keeps a log of its own, as below feature level 10. The length shares no
/// factor with the turns of the focuses and races, so that each of those meets every value.
const SPREADS: [Option<Spread>; 13] =
    [AUTO, AUTO, ALWAYS, AUTO, AUTO, NEVER, AUTO, AUTO, ALWAYS, AUTO, None, AUTO, AUTO];

/// The same for the runs that need several shards: those that focus on transactions across shards,
/// and those whose nodes fill up, because the simulator does not spread a mesh for memory.
const SPREADS_WITH_SHARDS: [Option<Spread>; 5] = [ALWAYS, ALWAYS, ALWAYS, ALWAYS, None];

/// The one workload of a focused run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    /// Many clients send bursts of `GET` and `SET` on a few keys, while heads fail.
    Failover,
    /// Cross-range transactions, with faults aimed at their steps.
    Transactions,
    /// Many clients change long strings, which are replicated as commands, while ranges are copied in small chunks.
    Transfers,
    /// Key groups change, with faults aimed at their moves.
    Groups,
    /// Rounds of pipelines and a job queue, with faults that lose their replies.
    Pipelines,
    /// Each range has one replica, which depends on the commander's lease, and the two are cut off from the others.
    SoleReplicas,
}

impl Focus {
    const ALL: [Self; 6] =
        [Self::Failover, Self::Transactions, Self::Transfers, Self::Groups, Self::Pipelines, Self::SoleReplicas];

    /// The even seeds take turns, so that any twelve consecutive seeds have each focus.
    fn of(seed: u64) -> Option<Self> {
        seed.is_multiple_of(2).then(|| Self::ALL[(seed / 2 % Self::ALL.len() as u64) as usize])
    }

    /// The faults that this workload is most sensitive to. The other focuses have faults that are aimed at them.
    pub(super) fn faults(self) -> &'static [Fault] {
        use Fault::*;
        match self {
            Self::Failover => &[Kill, PowerOff, Blink, Isolate, Lease, Neighbours, WakeLate, Succession, Enclave],
            Self::Transfers => &[Kill, Blink, Join, Drain, Joiner, WakeLate],
            Self::SoleReplicas => &[Enclave, Enclave, Isolate, Lease],
            Self::Transactions | Self::Groups | Self::Pipelines => &[],
        }
    }

    /// Whether the basic clients are the workload. There are then more of them, and they send a burst of requests around each fault.
    pub(super) fn is_dense(self) -> bool {
        matches!(self, Self::Failover | Self::Transfers)
    }
}

/// A race that random faults rarely bring about. Every fourth run of its focus is set up for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Race {
    /// Heads follow each other within one lease, while the clocks drift as far apart as leases allow.
    Succession,
    /// A head neither receives a commit nor can ask for it, until the decision could be deleted.
    LateApply,
    /// The only serving replica is lost when its joiner has just got a complete copy. The mesh has
    /// no archive, so the range restarts empty if the joiner is unreachable too.
    LostSource,
}

impl Race {
    fn of(focus: Focus, seed: u64) -> Option<Self> {
        let round = seed / (2 * Focus::ALL.len() as u64);
        match focus {
            _ if round % 4 != 3 => None,
            Focus::Failover => Some(Self::Succession),
            Focus::Transactions => Some(Self::LateApply),
            Focus::Transfers => Some(Self::LostSource),
            _ => None,
        }
    }
}

/// What a run does besides injecting faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// None in a mixed run.
    pub(super) focus: Option<Focus>,
    pub(super) race: Option<Race>,
    /// The clients' database. All but database 0 are pinned to a single range.
    pub(super) database: Database,
    pub(super) archiving: Archiving,
    pub(super) shares_archive: bool,
    /// A worker's memory limit. A full node refuses writes rather than evict, because histories with evicted keys could not be checked.
    pub(super) memory: usize,
    /// Whether replicas other than the head serve reads.
    pub(super) reads_anywhere: bool,
    /// The percentage of the basic clients' operations that work on collections.
    pub(super) collections: u32,
    /// Whether caches overfill the mesh, and are evicted.
    pub(super) has_pressure: bool,
    /// Whether clients transfer money between accounts in one range.
    pub(super) has_tellers: bool,
    /// Whether the tellers' transactions span ranges, if their database is sharded.
    pub(super) spans_ranges: bool,
    /// Whether some tellers publish a message with each transfer.
    pub(super) announces: bool,
    /// Whether a producer and consumers use a job queue with blocking pops.
    pub(super) has_job_queue: bool,
    /// Whether rounds of pipelines check exactly-once and the order of commands.
    pub(super) has_pipelines: bool,
    /// Whether clients write indexed keys and search them.
    pub(super) has_searches: bool,
    /// Whether key groups change.
    pub(super) has_groups: bool,
    /// Whether heads are told to follow their clients to random nodes.
    pub(super) moves_heads: bool,
    /// Whether an operator changes settings.
    pub(super) changes_settings: bool,
    /// The `placement.spread` of the new mesh.
    pub(super) spread: Option<Spread>,
    /// Whether an operator packs and spreads the mesh.
    pub(super) changes_spread: bool,
    /// Whether the nodes first run the oldest release that can share a mesh with this one. Each is
    /// upgraded when it restarts, so the mesh rises to the highest feature level once all have.
    pub(super) upgrades: bool,
    /// Whether some faults leave a node or a link half working.
    pub(super) has_partial_faults: bool,
    /// Whether the run begins with episodes that check progress during such faults.
    pub(super) has_sick_nodes: bool,
    /// What is wrong in each of those episodes.
    pub(super) sicknesses: [Sickness; 2],
    /// Whether `client.park` has its default. Otherwise it is so short that commands often time out.
    pub(super) is_patient: bool,
    /// The change at the end of the run.
    pub(super) planned_change: Option<PlannedChange>,
    /// Whether each replica compresses its values at random.
    pub(super) compresses: bool,
    /// Whether the nodes are short of resident memory at times, so that they empty their backlogs and hold less data.
    pub(super) has_tight_memory: bool,
}

/// The first episode harms messages. The second is one that takes time to be judged.
fn sicknesses(seed: u64) -> [Sickness; 2] {
    use Sickness::*;
    let first = if one_in(5, seed ^ 0xD157) { Distant } else { Faulty };
    let kinds = [ShortStalls, Starved, FlappingLink, SlowDisk, FailoverOnSlowDisks];
    [first, *pick(&mut generator(seed ^ 0x51C2), &kinds)]
}

impl Plan {
    /// Whether the run ends with the episode of `whole_database`. The checks of key groups would take its flushes for a loss.
    pub(super) fn flushes_database(&self) -> bool {
        self.has_pipelines && !self.has_groups && self.database == Database::ZERO
    }

    /// The plan of a seed. With `forces_pressure`, it is a mixed run under memory pressure.
    pub(super) fn draw(seed: u64, options: &Options, forces_pressure: bool) -> Self {
        let mixed = Self::mixed(seed, options, forces_pressure);
        let may_focus = options.harm >= MIN_FAULT_TIME_FOR_WORKLOADS && options.clients > 0 && !forces_pressure;
        let plan = Focus::of(seed).filter(|_| may_focus).map_or(mixed, |focus| mixed.narrowed_to(focus, seed));
        Self { planned_change: plan.planned_change(seed).filter(|_| may_focus), ..plan }
    }

    /// Writes that wait for memory or for a slow sync take long by themselves, so such runs have no planned change or no flight.
    fn planned_change(&self, seed: u64) -> Option<PlannedChange> {
        use ChangeKind::*;
        let kind = *pick(&mut generator(seed ^ 0x91A7), &[Spread, Join, Drain, Stop, Flight]);
        let has_room = self.memory == usize::MAX && !self.has_pressure && !self.has_tight_memory;
        let waits_for_disk = kind == Flight && self.archiving == Archiving::Through;
        let has_large_write = kind != Flight && one_in(2, seed ^ 0x1A26);
        (self.is_patient && has_room && !waits_for_disk).then_some(PlannedChange { kind, has_large_write })
    }

    fn mixed(seed: u64, options: &Options, forces_pressure: bool) -> Self {
        let is_long = options.harm >= MIN_FAULT_TIME_FOR_WORKLOADS;
        let has_clients = is_long && options.clients > 0;
        let archiving = archiving(seed);
        let database = database(seed);
        let memory = memory(seed);
        let fills_up = memory != usize::MAX;
        let has_pressure = forces_pressure || fills_up && has_clients && seed % 4 == 1;
        // A full node would refuse a further replica, and a move into it need not end.
        let has_room = !fills_up && !has_pressure;
        let has_groups = database == Database::ZERO && has_room && has_clients && one_in(2, seed ^ 0x6209);
        let is_pinned = database != Database::ZERO && is_long && !has_pressure;
        let spread = spread(seed, !has_room).filter(|_| is_long);
        let upgrades = is_long && one_in(4, seed ^ 0x01D);
        Self {
            spread,
            changes_spread: has_room && changes_spread(seed, spread),
            upgrades,
            has_partial_faults: is_long && one_in(2, seed ^ 0x4A1F),
            // The older release lacks the guards, and a full node refuses writes. Half of the runs
            // still meet their first faults while the mesh forms.
            has_sick_nodes: has_clients && !upgrades && has_room && !one_in(4, seed ^ 0x51C),
            compresses: one_in(2, seed ^ 0x25D),
            has_tight_memory: one_in(3, seed ^ 0x7167),
            sicknesses: sicknesses(seed),
            is_patient: !one_in(3, seed ^ 0x9A2C),
            planned_change: None,
            focus: None,
            race: None,
            database,
            archiving,
            shares_archive: archiving != Archiving::Off && one_in(2, seed ^ 0x5A1),
            memory,
            reads_anywhere: one_in(3, seed ^ 0x4EA),
            collections: *pick(&mut generator(seed ^ 0xC011), &[0, 30, 50, 80]),
            has_pressure,
            has_tellers: true,
            spans_ranges: is_long && one_in(2, seed ^ 0x2FC),
            announces: is_long && one_in(2, seed ^ 0x9B5B),
            has_job_queue: has_clients && generator(seed ^ 0xB10C).gen_ratio(2, 3),
            has_pipelines: has_clients && !one_in(3, seed ^ 0x919E),
            // Evictions would take the indexed keys away.
            has_searches: has_clients && !has_pressure && one_in(2, seed ^ 0x5EA2),
            has_groups,
            moves_heads: (has_groups || is_pinned) && one_in(2, seed ^ 0xF011),
            changes_settings: has_room && options.harm >= MIN_FAULT_TIME_FOR_SETTINGS && one_in(3, seed ^ 0x5E7),
        }
    }

    /// Keeps the archive and `read_any`, and replaces the workloads.
    fn narrowed_to(self, focus: Focus, seed: u64) -> Self {
        let needs_shards = focus == Focus::Transactions;
        let spread = spread(seed, needs_shards);
        let race = Race::of(focus, seed);
        let loses_sources = race == Some(Race::LostSource);
        Self {
            spread,
            changes_spread: changes_spread(seed, spread) && (!needs_shards || one_in(2, seed ^ 0x5B4D)),
            focus: Some(focus),
            race,
            has_sick_nodes: self.has_sick_nodes && !loses_sources,
            archiving: if loses_sources { Archiving::Off } else { self.archiving },
            shares_archive: self.shares_archive && !loses_sources,
            database: Database::ZERO,
            memory: usize::MAX,
            collections: if focus.is_dense() { 0 } else { self.collections },
            has_pressure: false,
            has_tellers: focus == Focus::Transactions,
            spans_ranges: focus == Focus::Transactions,
            announces: self.announces && matches!(focus, Focus::Failover | Focus::Transfers | Focus::Pipelines),
            has_job_queue: match focus {
                Focus::Pipelines => true,
                Focus::Transactions => self.has_job_queue,
                _ => false,
            },
            has_pipelines: focus == Focus::Pipelines,
            has_groups: focus == Focus::Groups,
            moves_heads: focus == Focus::Groups && one_in(2, seed ^ 0xF011),
            changes_settings: self.changes_settings && focus == Focus::Failover,
            ..self
        }
    }
}

fn spread(seed: u64, needs_shards: bool) -> Option<Spread> {
    let all: &[Option<Spread>] = if needs_shards { &SPREADS_WITH_SHARDS } else { &SPREADS };
    all[(seed % all.len() as u64) as usize]
}

/// An operator leaves the default alone, so that those runs keep it throughout.
fn changes_spread(seed: u64, spread: Option<Spread>) -> bool {
    [ALWAYS, NEVER].contains(&spread) && !one_in(4, seed ^ 0x9AC4)
}

/// The archive is off for half of the seeds.
fn archiving(seed: u64) -> Archiving {
    let mut random = generator(seed ^ 0xA2C);
    let behind = Archiving::Behind(Duration::from_millis(*pick(&mut random, &[200, 20])));
    *pick(&mut random, &[Archiving::Off, Archiving::Off, behind, Archiving::Through])
}

/// One mesh in four has so little memory that its nodes fill up.
fn memory(seed: u64) -> usize {
    let mut random = generator(seed ^ 0xF17);
    if random.gen_ratio(1, 4) { *pick(&mut random, &[4 << 10, 6 << 10, 10 << 10]) } else { usize::MAX }
}

/// In one mesh in five, the clients use database 1, 2 or 3.
fn database(seed: u64) -> Database {
    let mut random = generator(seed ^ 0xDB16);
    Database::new(if random.gen_ratio(1, 5) { random.gen_range(1..=3) } else { 0 }).expect("one of the databases")
}

/// True for one seed in `count`.
pub(super) fn one_in(count: u32, seed: u64) -> bool {
    generator(seed).gen_ratio(1, count)
}

pub(super) fn generator(seed: u64) -> ChaCha8Rng {
    ChaCha8Rng::seed_from_u64(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_least_half_of_the_seeds_keep_the_default_layout() {
        for seeds in [1..37, 1..201, 1_000_000..1_001_000] {
            let plans: Vec<Plan> = seeds.map(|seed| Plan::draw(seed, &Options::default(), false)).collect();
            let count = plans.iter().filter(|plan| plan.spread == AUTO && !plan.changes_spread).count();
            assert!(count * 2 >= plans.len(), "{count} of {}", plans.len());
            assert!([ALWAYS, NEVER, None].iter().all(|spread| plans.iter().any(|plan| plan.spread == *spread)));
        }
    }

    #[test]
    fn twelve_consecutive_seeds_have_each_focus_and_six_mixed_runs() {
        for first in [1, 1_000_003, u64::MAX - 12] {
            let focuses: Vec<Focus> =
                (first..first + 12).filter_map(|seed| Plan::draw(seed, &Options::default(), false).focus).collect();
            assert_eq!(focuses.len(), 6);
            assert!(Focus::ALL.iter().all(|focus| focuses.contains(focus)), "{focuses:?}");
        }
    }
}
