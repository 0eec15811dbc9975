//! Injects random faults during the safety phase of a run.
//!
//! Each seed enables its own subset of the faults. The nemesis injects one, waits, and injects the next. Most faults are undone
//! after a while: processes restart, partitions heal and disks recover. Permanent faults are limited to what the mesh can survive, so a
//! majority of the voters always keeps its data directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use keyval_store::store::Archiving;
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};
use rand_chacha::ChaCha8Rng;

use super::lost_replies::{AIMED_FAULTS, AimedFault};
use super::moves::{ARCHIVE_FAULTS, MOVE_FAULTS};
use super::plan::{Focus, Race};
use super::regroups::REGROUP_FAULTS;
use super::searches::{BACKFILL_FAULT, MOVE_FAULT};
use super::sickness::PARTIAL_FAULTS;
use crate::clock::Time;
use crate::disk::{Disk, Health};
use crate::network::{Host, between};
use crate::node::MachineId;
use crate::world::{NodeSpec, World};
use keyval_messages::election::{Membership, Payload, Recovered};
use keyval_messages::ownership::{MemberState, Order, Role};
use keyval_types::NodeId;

/// The `Join` fault adds no more hosts once the mesh has this many.
const MAX_HOSTS: usize = 9;

/// The maximum clock drift, just below what the mesh is configured to tolerate.
const DRIFT_PPM: i64 = 49_000;

/// Caps the mean pause after a fault that targets a transaction. Each hits only one of many protocol steps, so they must be frequent.
const MAX_TRANSACTION_PAUSE: Duration = Duration::from_secs(2);

/// In a run with pipelines, one fault in this many is aimed at them.
const AIMED_PERIOD: u32 = 5;

/// In a run with key groups, one fault in this many is aimed at a move.
const MOVE_PERIOD: u32 = 4;

/// In a run that packs and spreads its mesh, one fault in this many is aimed at a split or merge.
const REGROUP_PERIOD: u32 = 3;

/// In a run with searches, one fault in this many is preceded by one that is aimed at them.
const SEARCH_PERIOD: u32 = 4;

/// In a run with partial faults, one fault in this many is preceded by one of those.
const PARTIAL_PERIOD: u32 = 4;

/// A round of pipelines starts just before a fault, but on average no more often than this.
const MIN_ROUND_PAUSE: Duration = Duration::from_secs(5);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process is killed.
    Kill,
    /// A host loses power, so its connections are not closed.
    PowerOff,
    /// A process is paused for a while.
    Pause,
    /// All processes are killed.
    KillAll,
    /// Two nodes are partitioned from each other in both directions.
    Cut,
    /// Traffic from one node to another is blocked, while the opposite direction still works.
    OneWay,
    /// A node is cut off from all others.
    Isolate,
    /// The nodes are partitioned into two groups.
    Partition,
    /// Traffic between two nodes is blocked and restored several times in quick succession.
    Flap,
    /// A disk syncs slowly.
    SlowDisk,
    /// A disk is full, or fails.
    BadDisk,
    /// A node loses its data directory.
    LostDisk,
    /// A new node asks to join.
    Join,
    /// An operator drops a node.
    Drop,
    /// The commander is told to step down.
    StepDown,
    /// A clock changes its rate.
    Drift,
    /// A wall clock jumps.
    WallJump,
    /// An actor stops processing messages for a while.
    Stall,
    /// A node's election timeout fires early.
    TimeOut,
    /// A process restarts before failure detection is likely to notice.
    Blink,
    /// A process is paused for about the length of a lease.
    Lease,
    /// A replica is partitioned from its successor in the chain, or from the commander.
    Neighbours,
    /// A replica transfer is disrupted at its source, at the new replica, or on the link between them.
    Joiner,
    /// A replica is paused until its chain has replaced it.
    WakeLate,
    /// A head is partitioned from all nodes but its successor. The successor takes over, and is killed once another replica serves.
    Succession,
    /// The commander and a range's only replica are partitioned from the rest, while the commander's Raft state machine stalls.
    Enclave,
    /// An operator drains a node.
    Drain,
    /// A node announces a restart, and is killed whether or not the mesh is ready.
    Rest,
    /// A fault hits a coordinator or a head at one step of a cross-range transaction.
    Transaction,
    /// Nothing is injected, which gives the mesh a period without new faults.
    Peace,
}

const ALL: [Fault; 29] = [
    Fault::Kill,
    Fault::PowerOff,
    Fault::Pause,
    Fault::KillAll,
    Fault::Cut,
    Fault::OneWay,
    Fault::Isolate,
    Fault::Partition,
    Fault::Flap,
    Fault::SlowDisk,
    Fault::BadDisk,
    Fault::LostDisk,
    Fault::Join,
    Fault::Drop,
    Fault::StepDown,
    Fault::Drift,
    Fault::WallJump,
    Fault::Stall,
    Fault::TimeOut,
    Fault::Blink,
    Fault::Lease,
    Fault::Neighbours,
    Fault::Joiner,
    Fault::WakeLate,
    Fault::Succession,
    Fault::Enclave,
    Fault::Drain,
    Fault::Rest,
    Fault::Transaction,
];

/// All kinds of faults, except [`Fault::Peace`].
pub fn all_faults() -> impl Iterator<Item = Fault> {
    ALL.into_iter()
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::PowerOff => "power off",
            Self::Pause => "pause",
            Self::KillAll => "kill all",
            Self::Cut => "cut",
            Self::OneWay => "cut one way",
            Self::Isolate => "isolate",
            Self::Partition => "partition",
            Self::Flap => "flapping link",
            Self::SlowDisk => "slow disk",
            Self::BadDisk => "disk refuses",
            Self::LostDisk => "lost disk",
            Self::Join => "join",
            Self::Drop => "drop",
            Self::StepDown => "step down",
            Self::Drift => "clock rate",
            Self::WallJump => "wall clock jump",
            Self::Stall => "stalled actor",
            Self::TimeOut => "early timeout",
            Self::Blink => "blink",
            Self::Lease => "pause of a lease",
            Self::Neighbours => "cut in a chain",
            Self::Joiner => "harmed join",
            Self::WakeLate => "late waking",
            Self::Succession => "double succession",
            Self::Enclave => "enclave",
            Self::Drain => "drain",
            Self::Rest => "rest",
            Self::Transaction => "harmed transaction",
            Self::Peace => "peace",
        }
    }
}

/// The fault's name in the statistics, with dashes for spaces.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name().replace(' ', "-"))
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        ALL.into_iter().chain([Self::Peace]).find(|fault| fault.to_string() == text).ok_or_else(|| {
            let known: Vec<String> = ALL.iter().map(ToString::to_string).collect();
            format!("{text:?} is not a fault; the faults are: {}", known.join(", "))
        })
    }
}

/// A scheduled follow-up of a fault, such as restarting a killed process or killing one that has announced its restart.
#[derive(Clone, Copy, Debug)]
pub(super) enum Undo {
    Start(Host),
    Pause(Host),
    Resume(Host),
    Cut(Host, Host),
    Heal(Host, Host),
    Disk(Host),
    Drain(NodeId),
    End(Host),
}

/// The fault injector of one run, which draws the faults and later undoes them.
#[derive(Debug)]
pub(super) struct Nemesis {
    /// The generator for faults, separate from that of the simulation.
    pub(super) random: ChaCha8Rng,
    /// The faults to draw from. Repeated entries are more likely.
    faults: Vec<Fault>,
    /// The kinds of faults that may be aimed at pipelines. None if the run has no pipelines.
    aimed: Option<Vec<Fault>>,
    /// The faults that may be aimed at the moves of key groups. Empty if the run has no groups.
    move_faults: Vec<AimedFault>,
    /// The faults that are aimed at splits and merges. Empty unless the run packs and spreads its mesh.
    regroup_faults: Vec<AimedFault>,
    /// The faults that are aimed at searches. Empty if the run has none.
    search_faults: Vec<AimedFault>,
    /// The faults that leave a node or a link half working. Empty if the run has none.
    partial_faults: Vec<AimedFault>,
    /// The race at which some faults are aimed.
    pub(super) race: Option<Race>,
    /// The mean pause between two faults.
    pause: Duration,
    /// The longest delay between waking the clients and injecting a fault.
    pub(super) max_fault_delay: Duration,
    /// The scheduled undo actions, with their times.
    pub(super) undo: Vec<(Time, Undo)>,
    /// The nodes that never come back, because they lost their data directory or were dropped.
    pub(super) gone: BTreeSet<NodeId>,
    /// When the simulated operator last told the mesh to drop nodes that have lost their data.
    pub(super) last_drop_order: Time,
    /// When the simulated operator last aborted all drains, because no drone was left to take the ranges.
    pub(super) last_abort_order: Time,
    /// How often each fault was injected, by name.
    counts: BTreeMap<&'static str, u64>,
}

impl Nemesis {
    /// Draws the run's faults, and restricts them to `only` if that is given.
    pub(super) fn new(mut random: ChaCha8Rng, focus: Option<Focus>, only: Option<&[Fault]>) -> Self {
        let mut faults = match focus {
            None => half_of_the_faults(&mut random),
            Some(focus) => a_few_faults(focus, &mut random),
        };
        // Replace excluded faults with the no-op `Peace` instead of removing them, so that the seed's other draws stay the same.
        if let Some(only) = only {
            faults.iter_mut().filter(|fault| !only.contains(fault)).for_each(|fault| *fault = Fault::Peace);
        }
        let pauses = if focus.is_some() { [800, 1_500, 1_500, 3_000] } else { [800, 3_000, 10_000, 25_000] };
        let pause = Duration::from_millis(pauses[random.gen_range(0..4)]);
        let max_fault_delay = Duration::from_micros([400, 2_000, 10_000, 60_000][random.gen_range(0..4)]);
        Self {
            random,
            faults,
            aimed: None,
            move_faults: Vec::new(),
            regroup_faults: Vec::new(),
            search_faults: Vec::new(),
            partial_faults: Vec::new(),
            race: None,
            pause,
            max_fault_delay,
            undo: Vec::new(),
            gone: BTreeSet::new(),
            last_drop_order: Time(0),
            last_abort_order: Time(0),
            counts: BTreeMap::new(),
        }
    }

    /// Aims half of all faults at cross-range transactions, unless `only` rules that out.
    pub(super) fn aim_at_transactions(&mut self, only: Option<&[Fault]>) {
        let is_allowed = only.is_none_or(|only| only.contains(&Fault::Transaction));
        self.faults.resize(self.faults.len() * 2, if is_allowed { Fault::Transaction } else { Fault::Peace });
    }

    /// Aims some faults at a race, as far as `only` allows their kinds.
    pub(super) fn aim_at_race(&mut self, race: Race, world: &mut World, only: Option<&[Fault]>) {
        let is_allowed = |fault| only.is_none_or(|only| only.contains(&fault));
        self.race = Some(race);
        let fault = match race {
            Race::Succession => Fault::Succession,
            Race::LostSource => Fault::Joiner,
            Race::LateApply => return,
        };
        self.faults.resize(self.faults.len() * 2, if is_allowed(fault) { fault } else { Fault::Peace });
        if race == Race::Succession && is_allowed(Fault::Drift) {
            let now = world.now();
            for (place, ppm) in world.places.iter_mut().zip([DRIFT_PPM, -DRIFT_PPM].into_iter().cycle()) {
                place.clock.set_drift(now, ppm);
            }
        }
    }

    /// Aims some faults at pipelines, as far as `only` allows their kinds.
    pub(super) fn aim_at_pipelines(&mut self, only: Option<&[Fault]>) {
        self.aimed = Some(only.map_or_else(|| ALL.to_vec(), <[Fault]>::to_vec));
    }

    /// Aims some faults at the moves of key groups, as far as `only` allows their kinds.
    pub(super) fn aim_at_moves(&mut self, only: Option<&[Fault]>, archives_lag: bool) {
        let all = MOVE_FAULTS.into_iter().chain(ARCHIVE_FAULTS.into_iter().filter(|_| archives_lag));
        self.move_faults = all.filter(|(kind, ..)| only.is_none_or(|it| it.contains(kind))).collect();
    }

    /// Aims some faults at searches, as far as `only` allows their kinds.
    pub(super) fn aim_at_searches(&mut self, only: Option<&[Fault]>, keys_move: bool) {
        let all = [BACKFILL_FAULT].into_iter().chain(keys_move.then_some(MOVE_FAULT));
        self.search_faults = all.filter(|(kind, ..)| only.is_none_or(|it| it.contains(kind))).collect();
    }

    /// Adds the faults that leave a node or a link half working, as far as `only` allows their kinds.
    pub(super) fn add_partial_faults(&mut self, only: Option<&[Fault]>) {
        let is_allowed = |(kind, ..): &AimedFault| only.is_none_or(|it| it.contains(kind));
        self.partial_faults = PARTIAL_FAULTS.into_iter().filter(is_allowed).collect();
    }

    /// Aims some faults at splits and merges, as far as `only` allows their kinds. Call it last.
    pub(super) fn aim_at_regroups(&mut self, only: Option<&[Fault]>) {
        // Only a run with pipelines can tell that a lost reply has made a write run twice.
        let has_pipelines = self.aimed.is_some();
        let is_allowed =
            |(kind, ..): &AimedFault| only.is_none_or(|it| it.contains(kind)) && (has_pipelines || *kind != Fault::Cut);
        self.regroup_faults = REGROUP_FAULTS.into_iter().filter(is_allowed).collect();
    }

    /// Counts the injected faults, lost connections, out-of-memory errors, triggered fault injection points and pipelines, by name.
    pub(super) fn counts(&self, world: &World) -> BTreeMap<&'static str, u64> {
        let mut counts = self.counts.clone();
        counts.insert("broken connections", world.network.broken());
        let crowded: u64 = world.clients.iter().map(|client| client.crowded).sum();
        counts.extend((crowded > 0).then_some(("full node", crowded)));
        let regroups = [("shard_splits", world.shards.splits), ("shard_merges", world.shards.merges)];
        counts.extend(regroups.into_iter().filter(|(_, count)| *count > 0));
        counts.extend(world.fired());
        counts.extend(world.pipeline_counts());
        counts.extend(world.group_counts());
        counts.extend(world.pressure_counts());
        counts
    }

    /// Injects one fault and lets some time pass.
    pub(super) fn act(&mut self, world: &mut World) {
        self.drop_lost_nodes(world);
        for (faults, period) in
            [(self.search_faults.clone(), SEARCH_PERIOD), (self.partial_faults.clone(), PARTIAL_PERIOD)]
        {
            if !faults.is_empty() && self.random.gen_ratio(1, period) {
                let (_, name, inject) = *faults.choose(&mut self.random).expect("the list is not empty");
                if inject(self, world).is_some() {
                    self.count(name);
                }
            }
        }
        let fault = *self.faults.choose(&mut self.random).expect("the list always contains `Peace`");
        // Inject the fault while commands are in flight.
        world.wake_clients();
        if self.aimed.is_some() && self.random.gen_bool(self.pause.div_duration_f64(MIN_ROUND_PAUSE).min(1.0)) {
            world.start_random_round();
        }
        let moment = between(&mut self.random, (Duration::ZERO, self.max_fault_delay));
        self.wait(world, world.now() + moment);
        let injected = if !self.move_faults.is_empty() && self.random.gen_ratio(1, MOVE_PERIOD) {
            let (_, name, inject) = *self.move_faults.choose(&mut self.random).expect("the list is not empty");
            inject(self, world).map(|()| name)
        } else if !self.regroup_faults.is_empty() && self.random.gen_ratio(1, REGROUP_PERIOD) {
            let (_, name, inject) = *self.regroup_faults.choose(&mut self.random).expect("the list is not empty");
            inject(self, world).map(|()| name)
        } else if self.aimed.is_some() && self.random.gen_ratio(1, AIMED_PERIOD) {
            self.inject_aimed(world)
        } else {
            self.inject(world, fault).map(|()| fault.name())
        };
        if let Some(name) = injected {
            self.count(name);
        }
        let pause = if fault == Fault::Transaction { self.pause.min(MAX_TRANSACTION_PAUSE) } else { self.pause };
        let until = world.now() + between(&mut self.random, (Duration::ZERO, pause * 2));
        self.wait(world, until);
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// Advances the time to `until`, and runs the undo actions that fall due.
    pub(super) fn wait(&mut self, world: &mut World, until: Time) {
        loop {
            self.undo.sort_by_key(|(at, _)| *at);
            let next = self.undo.first().map(|(at, _)| *at).filter(|at| *at <= until);
            let now = world.now();
            world.advance(next.unwrap_or(until).max(now).since(now));
            if next.is_none() || world.checkers.violation().is_some() {
                return;
            }
            let (_, undo) = self.undo.remove(0);
            self.undo(world, undo);
        }
    }

    fn undo(&mut self, world: &mut World, undo: Undo) {
        match undo {
            Undo::Start(host) => self.start(world, host),
            Undo::Pause(host) => world.pause(host),
            Undo::Resume(host) => world.resume(host),
            Undo::Cut(from, to) => world.cut(from, to),
            Undo::Heal(from, to) => world.heal(from, to),
            Undo::Disk(host) => world.places[host.0].disk.health = Health::Well,
            Undo::End(host) => self.kill(world, host, false),
            Undo::Drain(node) => {
                self.order(world, Order::Abort { node });
            }
        }
    }

    /// Starts a process unless one is running. If the host's node was removed from the mesh, it starts as a new node.
    pub(super) fn start(&mut self, world: &mut World, host: Host) {
        if world.places[host.0].node.is_some() {
            return;
        }
        let place = &mut world.places[host.0];
        let known = place.disk.identity().map(|identity| identity.node);
        let removed = place.ended.as_ref().is_some_and(|reason| reason.contains("removed"));
        if removed || known.is_some_and(|node| self.gone.contains(&node)) {
            self.gone.extend(known);
            world.lose_disk(host);
        }
        let place = &mut world.places[host.0];
        if place.disk.health.refusal().is_some() {
            place.disk.health = Health::Well;
        }
        world.start(host);
    }

    /// Injects a random fault that is aimed at pipelines. Returns its name, unless it is ruled out or has found no target.
    fn inject_aimed(&mut self, world: &mut World) -> Option<&'static str> {
        let (kind, name, inject) = *AIMED_FAULTS.choose(&mut self.random)?;
        if !self.aimed.as_ref()?.contains(&kind) {
            return None;
        }
        inject(self, world).map(|()| name)
    }

    fn inject(&mut self, world: &mut World, fault: Fault) -> Option<()> {
        let runs: Vec<Host> = world.hosts().filter(|host| world.places[host.0].runs()).collect();
        let one = *runs.choose(&mut self.random)?;
        match fault {
            Fault::Kill => self.kill(world, one, false),
            Fault::PowerOff => self.kill(world, one, true),
            Fault::KillAll => self.kill_all(world, &runs, one),
            Fault::Pause => {
                // Prefer the commander, whose pause is more disruptive.
                let one = world.commander().filter(|_| self.random.gen_ratio(1, 3)).map_or(one, |it| it.host);
                world.pause(one);
                self.undo_later(world, Undo::Resume(one), Duration::from_secs(8));
            }
            Fault::Cut => {
                let other = self.other(world, one)?;
                self.cut(world, one, other);
                self.cut(world, other, one);
                // Sometimes make the partition last, because only a long one makes the mesh move heads.
                if self.random.gen_ratio(1, 3) {
                    self.postpone_undo(world, |undo| matches!(undo, Undo::Heal(from, to) if [(one, other), (other, one)].contains(&(from, to))));
                }
            }
            Fault::OneWay => {
                let other = self.other(world, one)?;
                self.cut(world, one, other);
            }
            Fault::Isolate => {
                let one = world.commander().filter(|_| self.random.gen_ratio(1, 2)).map_or(one, |it| it.host);
                self.partition(world, &[one]);
            }
            Fault::Partition => {
                let all: Vec<Host> = world.hosts().collect();
                let most = Some(all.len() / 2).filter(|most| *most > 0)?;
                let size = self.random.gen_range(1..=most);
                let side: Vec<Host> = all.choose_multiple(&mut self.random, size).copied().collect();
                self.partition(world, &side);
            }
            Fault::Flap => {
                let other = self.other(world, one)?;
                for _ in 0..5 {
                    world.cut(one, other);
                    let until =
                        world.now() + between(&mut self.random, (Duration::from_millis(1), Duration::from_secs(1)));
                    self.wait(world, until);
                    world.heal(one, other);
                    let until =
                        world.now() + between(&mut self.random, (Duration::from_millis(1), Duration::from_secs(1)));
                    self.wait(world, until);
                }
            }
            Fault::SlowDisk => {
                let by = between(&mut self.random, (Duration::from_millis(20), Duration::from_secs(4)));
                world.log(one, || format!("has a slow disk: {by:?} for each sync"));
                world.places[one.0].disk.health = Health::Slow(by);
                self.undo_later(world, Undo::Disk(one), Duration::from_secs(30));
            }
            Fault::BadDisk => {
                // A node survives a full disk, so space is freed later. It exits on an I/O error, so it is restarted later.
                let (health, undo) = match self.random.gen_ratio(1, 2) {
                    true => (Health::Full, Undo::Disk(one)),
                    false => (Health::Fails, Undo::Start(one)),
                };
                world.log(one, || format!("has an unhealthy disk: {health:?}"));
                world.places[one.0].disk.health = health;
                self.undo_later(world, undo, Duration::from_secs(20));
            }
            Fault::LostDisk => self.lose_disk(world, one)?,
            Fault::Join => self.join(world)?,
            Fault::Drop => self.drop(world, one)?,
            Fault::StepDown => {
                let commander = world.commander()?;
                world.log(commander.host, || "is told to step down".into());
                world.order(commander.host, Order::StepDown { to: None }, Duration::from_secs(5));
            }
            Fault::Drift => {
                let (now, ppm) = (world.now(), self.random.gen_range(-DRIFT_PPM..=DRIFT_PPM));
                world.log(one, || format!("has a clock drift of {ppm} ppm"));
                world.places[one.0].clock.set_drift(now, ppm);
            }
            Fault::WallJump => {
                let by = self.random.gen_range(-3_600_000..3_600_000);
                world.log(one, || format!("has its wall clock set by {by} ms"));
                world.places[one.0].clock.jump_wall(by);
            }
            Fault::Stall => {
                let rooms = [
                    MachineId::Election,
                    MachineId::Heartbeat,
                    MachineId::Ownership,
                    MachineId::Store(0),
                    MachineId::Door,
                ];
                let room = *rooms.choose(&mut self.random)?;
                let span = between(&mut self.random, (Duration::from_millis(1), Duration::from_secs(3)));
                world.stall(one, room, span);
            }
            Fault::TimeOut => world.time_out(one),
            Fault::Blink => self.restart_quickly(world, one),
            Fault::Lease => self.pause_for_a_lease(world, one),
            Fault::Neighbours => self.cut_neighbours(world)?,
            Fault::Joiner => self.disrupt_join(world)?,
            Fault::WakeLate => self.resume_after_replacement(world)?,
            Fault::Succession => self.fail_over_twice(world)?,
            Fault::Enclave => self.isolate_with_commander(world)?,
            Fault::Drain => self.drain(world, one)?,
            Fault::Rest => self.restart_gracefully(world, one)?,
            Fault::Transaction => self.disrupt_transaction(world)?,
            Fault::Peace => {}
        }
        Some(())
    }

    pub(super) fn undo_later(&mut self, world: &World, undo: Undo, bound: Duration) {
        // The delay is log-uniform, so each order of magnitude is equally likely.
        let bound = bound.as_secs_f64();
        let span = bound * (-self.random.gen_range(0.0..6.0_f64)).exp();
        self.undo.push((world.now() + Duration::from_secs_f64(span), undo));
    }

    /// Kills every running node. Half the time, `late` stays away long enough for its ranges to recover without it.
    fn kill_all(&mut self, world: &mut World, running: &[Host], late: Host) {
        if let Archiving::Behind(delay) = world.places[late.0].spec.limits.archiving
            && self.random.gen_ratio(1, 3)
        {
            return self.kill_in_turn(world, late, delay);
        }
        // All processes crash, or all hosts lose power, or some do each.
        let share = [0.0, 1.0, 0.5][self.random.gen_range(0..3)];
        for host in running {
            let loses_power = self.random.gen_bool(share);
            self.kill(world, *host, loses_power);
        }
        if self.random.gen_ratio(1, 2) {
            self.postpone_undo(world, |undo| matches!(undo, Undo::Start(host) if host == late));
        }
    }

    /// Kills one node, and cuts the power of the others while those have just written alone (guard D2).
    fn kill_in_turn(&mut self, world: &mut World, first: Host, flush_delay: Duration) {
        self.kill(world, first, false);
        self.wait_during(world, world.current_settings().timing.failure_timeout * 3);
        world.wake_clients();
        self.wait_during(world, flush_delay / 2);
        let running: Vec<Host> = world.hosts().filter(|host| world.places[host.0].runs()).collect();
        running.into_iter().for_each(|host| self.kill(world, host, true));
    }

    /// Makes the selected faults last for 15 to 45 s from now.
    fn postpone_undo(&mut self, world: &World, is_selected: impl Fn(Undo) -> bool) {
        let until = world.now() + between(&mut self.random, (Duration::from_secs(15), Duration::from_secs(45)));
        self.undo.iter_mut().filter(|(_, undo)| is_selected(*undo)).for_each(|(at, _)| *at = until);
    }

    fn other(&mut self, world: &World, one: Host) -> Option<Host> {
        let others: Vec<Host> = world.hosts().filter(|host| *host != one).collect();
        others.choose(&mut self.random).copied()
    }

    pub(super) fn kill(&mut self, world: &mut World, host: Host, silently: bool) {
        world.kill(host, silently);
        self.undo_later(world, Undo::Start(host), Duration::from_secs(25));
    }

    fn cut(&mut self, world: &mut World, from: Host, to: Host) {
        world.cut(from, to);
        self.undo_later(world, Undo::Heal(from, to), Duration::from_secs(40));
    }

    pub(super) fn partition(&mut self, world: &mut World, side: &[Host]) {
        let others: Vec<Host> = world.hosts().filter(|host| !side.contains(host)).collect();
        let before = self.undo.len();
        for (host, other) in side.iter().flat_map(|host| others.iter().map(move |other| (*host, *other))) {
            self.cut(world, host, other);
            self.cut(world, other, host);
        }
        // Usually restore all links of the partition at the same moment, instead of one by one.
        if self.random.gen_ratio(3, 4) && before < self.undo.len() {
            let at = self.undo[before].0;
            self.undo[before..].iter_mut().for_each(|undo| undo.0 = at);
        }
    }

    fn lose_disk(&mut self, world: &mut World, host: Host) -> Option<()> {
        let node = world.places[host.0].disk.identity()?.node;
        if !self.can_lose(world, node) {
            return None;
        }
        world.kill(host, false);
        world.lose_disk(host);
        self.gone.insert(node);
        self.undo_later(world, Undo::Start(host), Duration::from_secs(25));
        Some(())
    }

    /// Whether the remaining voters can still elect a commander if `node` is lost for good. This must hold under every pending
    /// change of voters, and also after draining nodes have given up their votes, which may happen before the loss is detected.
    pub(super) fn can_lose(&self, world: &World, node: NodeId) -> bool {
        let Some(dictionary) = world.newest_dictionary() else { return false };
        let is_witness = |id: &NodeId| dictionary.roster.get(id).is_some_and(|it| it.node.role == Role::Witness);
        let leavers: BTreeSet<NodeId> = dictionary.draining_nodes().collect();
        let is_lost = |id: &NodeId| *id == node || self.gone.contains(id);
        // Until the commander notices that a node is lost, it may make that node a voter in place of one that is only down for a while.
        let is_unnoticed =
            |id: &NodeId| dictionary.roster.get(id).is_some_and(|it| it.standing != MemberState::Suspect);
        let unnoticed: BTreeSet<NodeId> = self.gone.iter().copied().chain([node]).filter(is_unnoticed).collect();
        let can_elect = |voters: &[NodeId]| {
            let left = || voters.iter().filter(|voter| !is_lost(voter));
            let replacements = unnoticed.iter().filter(|id| !voters.contains(id)).count();
            voters.is_empty()
                || left().count() * 2 > voters.len() + replacements * 2 && left().any(|voter| !is_witness(voter))
        };
        let is_majority = |voters: &[NodeId]| {
            let stay: Vec<NodeId> = voters.iter().copied().filter(|voter| !leavers.contains(voter)).collect();
            can_elect(voters) && can_elect(&stay)
        };
        let survives = |seats: &Membership| is_majority(&seats.voters) && is_majority(&seats.outgoing);
        // A change of voters may take effect even if only one node knows it, or if it is only an uncommitted log entry.
        let mut known = world.places.iter().filter_map(|place| place.node.as_ref()?.published.as_ref());
        let returns = |disk: &&Disk| disk.identity().is_some_and(|identity| !self.gone.contains(&identity.node));
        let mut logged =
            world.places.iter().map(|place| &place.disk).filter(returns).flat_map(|disk| voters_in(&disk.written()));
        world.newest().is_some_and(|newest| survives(&newest.seats))
            && known.all(|published| survives(&published.seats))
            && logged.all(|voters| is_majority(&voters))
    }

    pub(super) fn join(&mut self, world: &mut World) -> Option<()> {
        if world.places.len() >= MAX_HOSTS {
            return None;
        }
        let asked = self.random.gen_range(0..world.places.len());
        let join = vec![world.places[asked].peer_address(), "n1:16234".into()];
        let role = if self.random.gen_ratio(1, 8) { Role::Witness } else { Role::Drone };
        let NodeSpec { limits, park, .. } = world.places[0].spec;
        let host = world.add_host(NodeSpec { join, role, limits, park, ..NodeSpec::default() });
        world.start(host);
        Some(())
    }
}

/// The faults that need no particular workload.
fn general_faults() -> impl Iterator<Item = Fault> {
    all_faults().filter(|fault| *fault != Fault::Transaction)
}

fn half_of_the_faults(random: &mut ChaCha8Rng) -> Vec<Fault> {
    let drifts = random.gen_ratio(1, 2);
    let drawn = general_faults().filter(|_| random.gen_ratio(1, 2));
    drawn.chain(drifts.then_some(Fault::Drift)).chain([Fault::Peace]).collect()
}

/// Up to three of the faults that the focus is sensitive to, and up to two of any kind.
fn a_few_faults(focus: Focus, random: &mut ChaCha8Rng) -> Vec<Fault> {
    let own = random.gen_range(1..=3);
    let others = random.gen_range(0..=2);
    let mut faults: Vec<Fault> = focus.faults().choose_multiple(random, own).copied().collect();
    faults.extend(general_faults().choose_multiple(random, others));
    faults.push(Fault::Peace);
    faults
}

/// The set of voters at the commit index of a log, and after each later change.
fn voters_in(log: &Recovered) -> Vec<Vec<NodeId>> {
    let (start, mut voters) = log.snapshot.as_ref().map(|it| (it.index, it.seats.voters.clone())).unwrap_or_default();
    let committed = log.hard.commit.max(start);
    let mut possible = vec![voters.clone()];
    for entry in &log.entries {
        let Payload::Seats(change) = &entry.payload else { continue };
        voters.retain(|node| !change.learners.contains(node) && !change.gone.contains(node));
        voters.extend(change.voters.iter().filter(|node| !voters.contains(node)).copied().collect::<Vec<_>>());
        if entry.index <= committed {
            possible.clear();
        }
        possible.push(voters.clone());
    }
    possible
}
