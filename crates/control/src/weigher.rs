//! Turns the nodes' noisy loads into [`Footprints`] that seldom change, because each change may move ranges.
//!
//! - Only the median of a period counts, and the footprints change once in a period at most.
//! - A figure rises when a period exceeds it by half. It falls when [`PERIODS_TO_FALL`] periods in a row were a third below it.
//! - Figures are compared with those in the dictionary, so a new commander changes nothing under the same load.
//! - The size of a learned group with a backlog rises at once, because only placement can make room
//!   for it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use keyval_types::{Instant, NodeId, RangeId};

use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Footprint, Footprints, GroupChange, Loads};

/// Just under the interval of the reports, so that an early one is not skipped.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(950);
const SAMPLES_PER_PERIOD: usize = 30;
const PERIODS_TO_FALL: usize = 10;

/// Smaller figures count as zero. One that counts already does so down to half of these.
const SMALLEST: Footprint = Footprint { bytes: 8 << 20, commands: 500 };

/// Figures are rounded down to this many binary digits.
const SIGNIFICANT_BITS: u32 = 4;

/// Decides when the commander stores new footprints.
#[derive(Debug, Default)]
pub struct Weigher {
    sampled_at: Option<Instant>,
    /// The number of samples in the current period.
    samples: usize,
    sharded: Series,
    ranges: BTreeMap<RangeId, Series>,
}

impl Weigher {
    /// Samples the loads, and returns the change to order, if any. A change that is lost is repeated after the next period.
    /// `backlogs` has the ranges of the learned groups that stay although they exceed their bound.
    pub fn review(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        loads: &Loads,
        backlogs: &[RangeId],
    ) -> Option<GroupChange> {
        let is_due = self.sampled_at.is_none_or(|last| now.since(last) >= SAMPLE_INTERVAL);
        if !is_due || dictionary.is_packed() {
            return None;
        }
        self.sampled_at = Some(now);
        self.sample(dictionary, loads);
        let footprints = match self.samples < SAMPLES_PER_PERIOD {
            true => self.raise_backlog(dictionary, loads, backlogs)?,
            false => self.end_period(dictionary, loads, backlogs),
        };
        (footprints != **dictionary.footprints()).then_some(GroupChange::Weigh(footprints))
    }

    /// The stored footprints with the present size of a backlog that has outgrown its own.
    fn raise_backlog(&mut self, dictionary: &Dictionary, loads: &Loads, backlogs: &[RangeId]) -> Option<Footprints> {
        let mut footprints = Footprints::clone(dictionary.footprints());
        let sizes = backlogs.iter().filter_map(|range| Some((*range, loads.range(*range)?.bytes)));
        let (range, bytes) = sizes
            .map(|(range, bytes)| (range, bytes.min(Footprint::MAX_FIGURE)))
            .find(|(range, bytes)| rises(*bytes, footprints.of(*range).bytes, SMALLEST.bytes))?;
        // The earlier periods would lower the figure again.
        self.ranges.get_mut(&range)?.periods.clear();
        if footprints.is_unused() {
            footprints.sharded = sharded_footprint(loads, dictionary.sharded_ranges())?;
        }
        footprints.ranges.entry(range).or_default().bytes = round(bytes);
        Some(Footprints { memory_limits: memory_limits(dictionary, loads), ..footprints })
    }

    /// A figure that is not reported counts as unchanged, so that a failure does not look like a fall.
    fn sample(&mut self, dictionary: &Dictionary, loads: &Loads) {
        let stored = dictionary.footprints();
        self.samples += 1;
        self.sharded.samples.push(sharded_footprint(loads, dictionary.sharded_ranges()).unwrap_or(stored.sharded));
        self.ranges.retain(|range, _| !dictionary.is_spare_range(*range));
        let unsharded = dictionary.ranges().skip(dictionary.sharded_ranges()).map(|(range, _)| range);
        for range in unsharded.filter(|range| !dictionary.is_spare_range(*range)) {
            let sample = range_footprint(loads, range).unwrap_or(stored.of(range));
            self.ranges.entry(range).or_default().samples.push(sample);
        }
    }

    fn end_period(&mut self, dictionary: &Dictionary, loads: &Loads, backlogs: &[RangeId]) -> Footprints {
        let stored = dictionary.footprints();
        self.samples = 0;
        let sharded = self.sharded.end_period(stored.sharded);
        let ranges = self.ranges.iter_mut().map(|(range, series)| (*range, series.end_period(stored.of(*range))));
        let ranges: BTreeMap<RangeId, Footprint> = ranges.filter(|(_, it)| *it != Footprint::default()).collect();
        // Placement by load ends at half the figures at which it begins.
        let scale = if stored.is_unused() { 1 } else { 2 };
        let is_large = |it: &Footprint| {
            it.bytes * scale >= Footprint::LARGE.bytes || it.commands * scale >= Footprint::LARGE.commands
        };
        if !ranges.iter().any(|(range, it)| is_large(it) || (it.bytes > 0 && backlogs.contains(range))) {
            return Footprints::default();
        }
        Footprints { sharded, ranges, memory_limits: memory_limits(dictionary, loads) }
    }
}

/// The recent footprints of one range, or of the sharded ones.
#[derive(Debug, Default)]
struct Series {
    /// Those of the current period.
    samples: Vec<Footprint>,
    /// The medians of the last periods, newest first.
    periods: VecDeque<Footprint>,
}

impl Series {
    /// Returns the footprint that follows `stored`.
    fn end_period(&mut self, stored: Footprint) -> Footprint {
        let samples = std::mem::take(&mut self.samples);
        let median = |figure: fn(&Footprint) -> u64| {
            let mut figures: Vec<u64> = samples.iter().map(figure).collect();
            // A range that is new in this period had nothing before.
            figures.resize(SAMPLES_PER_PERIOD, 0);
            figures.sort_unstable();
            figures[SAMPLES_PER_PERIOD / 2].min(Footprint::MAX_FIGURE)
        };
        self.periods.push_front(Footprint { bytes: median(|it| it.bytes), commands: median(|it| it.commands) });
        self.periods.truncate(PERIODS_TO_FALL);
        Footprint { bytes: self.follow(stored, |it| it.bytes), commands: self.follow(stored, |it| it.commands) }
    }

    fn follow(&self, stored: Footprint, figure: fn(&Footprint) -> u64) -> u64 {
        let (stored, smallest, newest) = (figure(&stored), figure(&SMALLEST), figure(&self.periods[0]));
        let peak = self.periods.iter().map(figure).max().unwrap_or(newest);
        if rises(newest, stored, smallest) {
            round(newest)
        } else if self.periods.len() < PERIODS_TO_FALL || peak * 3 >= stored * 2 {
            stored
        } else if peak * 2 < smallest {
            0
        } else {
            round(peak)
        }
    }
}

fn rises(newest: u64, stored: u64, smallest: u64) -> bool {
    newest >= smallest && newest * 2 > stored * 3
}

fn round(figure: u64) -> u64 {
    let dropped = (u64::BITS - figure.leading_zeros()).saturating_sub(SIGNIFICANT_BITS);
    (figure >> dropped) << dropped
}

fn range_footprint(loads: &Loads, range: RangeId) -> Option<Footprint> {
    let figures = loads.range(range)?;
    Some(Footprint { bytes: figures.bytes, commands: figures.commands_per_second? as u64 })
}

/// Extrapolates from the heads that report a rate, if they have at least half of the ranges.
fn sharded_footprint(loads: &Loads, all: usize) -> Option<Footprint> {
    let (mut ranges, mut bytes, mut commands) = (0.0, 0.0, 0.0);
    for (node, load) in loads.nodes() {
        let Some(rate) = loads.sharded_per_second(node) else { continue };
        ranges += load.sharded.ranges as f64;
        bytes += load.sharded.bytes as f64;
        commands += rate;
    }
    let part = ranges / all as f64;
    (part >= 0.5).then(|| Footprint { bytes: (bytes / part) as u64, commands: (commands / part) as u64 })
}

/// A drone that does not report keeps its stored limit.
fn memory_limits(dictionary: &Dictionary, loads: &Loads) -> BTreeMap<NodeId, u64> {
    let mut limits = dictionary.footprints().memory_limits.clone();
    limits.extend(loads.nodes().map(|(node, load)| (node, load.memory_limit)));
    limits.retain(|node, limit| *limit > 0 && dictionary.member(*node).is_some());
    limits
}

#[cfg(test)]
mod tests {
    use keyval_messages::ownership::Applied;
    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::ownership::tests::groups::mesh_with_groups;
    use keyval_dictionary::groups::{NodeLoad, RangeLoad, ShardedLoad};
    use keyval_dictionary::{decode_snapshot, encode_snapshot};

    const MIB: u64 = 1 << 20;

    /// The commander of a mesh with one group.
    struct Commander {
        dictionary: Dictionary,
        weigher: Weigher,
        loads: Loads,
        now: Instant,
        load: RangeLoad,
    }

    impl Commander {
        fn new() -> Self {
            let dictionary = (*mesh_with_groups(2, &["a"]).dictionary).clone();
            let range = dictionary.groups().groups()[0].range;
            let load = RangeLoad { range, keys: 1, bytes: 0, commands: 0, multi_key: 0 };
            Self { dictionary, weigher: Weigher::default(), loads: Loads::default(), now: Instant::default(), load }
        }

        /// Reports the group's bytes and commands for some seconds, and returns the number of changes.
        fn run(&mut self, seconds: u64, mut figures: impl FnMut(u64) -> Option<(u64, u64)>) -> usize {
            let mut changes = 0;
            for second in 0..seconds {
                self.now = self.now + Duration::from_secs(1);
                if let Some((bytes, commands)) = figures(second) {
                    self.load = RangeLoad { bytes, commands: self.load.commands + commands, ..self.load };
                    let load = NodeLoad { at: self.now, ranges: vec![self.load], ..NodeLoad::default() };
                    self.loads.record(self.now, NodeId(1), load);
                }
                self.loads.expire(self.now);
                if let Some(change) = self.weigher.review(self.now, &self.dictionary, &self.loads, &[]) {
                    assert!(matches!(self.dictionary.apply_proposal(&change.to_proposal()).0, Applied::Changed(_)));
                    changes += 1;
                }
            }
            changes
        }
    }

    #[test]
    fn a_small_group_and_short_bursts_change_nothing() {
        let burst = |second: u64| if second % 60 < 10 { 100_000 } else { 3_000 };
        assert_eq!(Commander::new().run(900, |second| Some((60 * MIB, burst(second)))), 0);
    }

    #[test]
    fn a_noisy_load_is_stored_once_even_if_the_commander_changes() {
        for seed in 0..10 {
            let (mut commander, mut random) = (Commander::new(), ChaCha8Rng::seed_from_u64(seed));
            let mut noisy = |_| Some((random.gen_range(400..600u64) * MIB, random.gen_range(15_000..25_000u64)));
            assert_eq!(commander.run(600, &mut noisy), 1, "seed {seed}");
            commander.weigher = Weigher::default();
            assert_eq!(commander.run(600, &mut noisy), 0, "seed {seed}");
        }
    }

    #[test]
    fn a_load_that_comes_every_few_minutes_keeps_its_figure() {
        assert_eq!(Commander::new().run(1_800, |second| Some((0, if second % 240 < 60 { 50_000 } else { 0 }))), 1);
    }

    #[test]
    fn figures_outlast_missing_reports_and_fall_after_ten_quiet_periods() {
        let mut commander = Commander::new();
        assert_eq!(commander.run(30, |_| Some((512 * MIB, 0))), 1);
        assert_eq!(commander.run(600, |_| None), 0);
        assert_eq!(commander.run(270, |_| Some((MIB, 0))), 0);
        assert_eq!(commander.run(30, |_| Some((MIB, 0))), 1);
        assert!(commander.dictionary.footprints().is_unused());
    }

    #[test]
    fn footprints_leave_the_table_alone_and_survive_a_snapshot() {
        let mut commander = Commander::new();
        let table = commander.dictionary.groups().clone();
        commander.run(30, |_| Some((515 * MIB, 0)));
        assert_eq!(*commander.dictionary.groups(), table);
        let (restored, _) = decode_snapshot(&encode_snapshot(&commander.dictionary, &Default::default())).unwrap();
        assert_eq!(restored.footprints().of(commander.load.range), Footprint { bytes: 512 * MIB, commands: 0 });
    }

    #[test]
    fn a_backlog_moves_to_drones_with_room_within_seconds_and_stays_there() {
        let mut mesh = mesh_with_groups(4, &["a"]);
        let range = mesh.dictionary.groups().groups()[0].range;
        let replicas = |dictionary: &Dictionary| -> Vec<NodeId> {
            dictionary.chains[usize::from(range.0)].holders.iter().map(|replica| replica.node).collect()
        };
        let small = replicas(&mesh.dictionary);
        let mut weigher = Weigher::default();
        let mut loads = Loads::default();
        let mut changed_at = Vec::new();
        for second in 1..=100 {
            let now = Instant::default() + Duration::from_secs(second);
            for node in (1..=4).map(NodeId) {
                let is_head = replicas(&mesh.dictionary)[0] == node;
                let backlog = RangeLoad { range, keys: 2, bytes: 24 * MIB, commands: 0, multi_key: 0 };
                let load = NodeLoad {
                    at: now,
                    memory_limit: if small.contains(&node) { 32 * MIB } else { 256 * MIB },
                    sharded: ShardedLoad { ranges: mesh.dictionary.sharded_ranges() as u64 / 4, ..Default::default() },
                    ranges: is_head.then_some(backlog).into_iter().collect(),
                    ..NodeLoad::default()
                };
                loads.record(now, node, load);
            }
            if let Some(change) = weigher.review(now, &mesh.dictionary, &loads, &[range]) {
                mesh.order(2, change.to_order());
                mesh.settle();
                changed_at.push(second);
            }
        }
        assert_eq!(changed_at, [2]);
        assert!(replicas(&mesh.dictionary).iter().all(|node| !small.contains(node)));
    }

    #[test]
    fn impossible_footprints_are_refused() {
        let commander = Commander::new();
        let huge = Footprint { bytes: u64::MAX, commands: 0 };
        for entry in [(RangeId(0), Footprint::LARGE), (RangeId(999), Footprint::LARGE), (commander.load.range, huge)] {
            let change = GroupChange::Weigh(Footprints { ranges: [entry].into(), ..Footprints::default() });
            assert!(commander.dictionary.would_change_groups(&change).is_err(), "{entry:?}");
        }
    }
}
