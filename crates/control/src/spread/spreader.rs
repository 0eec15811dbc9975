//! Decides from the nodes' reports when memory or load calls for spreading a packed mesh.

use std::time::Duration;

use keyval_types::{Database, Instant};

use super::shard_size::MAX_SHARD_BYTES;
use super::{gains_memory_by_spreading, usable_drones};
use crate::dictionary::Dictionary;
use crate::groups::{Loads, NodeLoad, RangeFigures, show_bytes};
use crate::memory_rules::Scope;

/// The shard may take one part in this many of a memory limit. The rest is for the writes that
/// arrive while the ranges move.
const MEMORY_SHARE: u64 = 3;

/// A growing shard is spread this many seconds before it would reach its bound.
const FORESIGHT_SECONDS: f64 = 5.0;

/// A worker counts as busy from this part of a core on.
const BUSY: f64 = 0.8;

/// How long the worker must be busy without a break.
const BUSY_TIME: Duration = Duration::from_secs(30);

/// Across shards, a transaction, script or multi-key command costs about ten simple ones. So from
/// this share of the commands on, spreading would double the work.
const MAX_MULTI_KEY_SHARE: f64 = 0.1;

/// What the commander should do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Order the mesh to spread for this reason. An order that is lost is decided again.
    Spread(String),
    /// Like `Spread`, because the shard's memory is running out.
    SpreadUrgently(String),
    /// Tell operators why a busy mesh stays packed. Decided once for each busy period.
    StayPacked(String),
}

/// The commander's record of how long the packed shard's worker has been busy.
#[derive(Debug, Default)]
pub struct Spreader {
    busy_since: Option<Instant>,
    /// When the commands were last of a kind that spreading does not help.
    obstructed_at: Option<Instant>,
    has_explained: bool,
}

impl Spreader {
    /// Looks at the newest loads. The commander calls this at least once a second.
    pub fn review(&mut self, now: Instant, dictionary: &Dictionary, loads: &Loads) -> Option<Decision> {
        if dictionary.may_spread() {
            if let Some(reason) = reason_from_memory(dictionary, loads) {
                return Some(Decision::SpreadUrgently(reason));
            }
            if let Some(figures) = loads.range(Dictionary::PACKED_SHARD) {
                return self.review_load(now, dictionary, loads, figures);
            }
        }
        *self = Self::default();
        None
    }

    fn review_load(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        loads: &Loads,
        figures: RangeFigures,
    ) -> Option<Decision> {
        let head = dictionary.head_of(Dictionary::PACKED_SHARD);
        let utilization = head.and_then(|head| loads.packed_utilization(head.node.id));
        let has_other_worker = usable_drones(dictionary) > 1 || dictionary.max_workers() > 1;
        let is_busy = has_other_worker && utilization.is_some_and(|part| part >= BUSY);
        let Some(commands) = figures.commands_per_second.filter(|rate| is_busy && *rate > 0.0) else {
            *self = Self::default();
            return None;
        };
        let busy_since = *self.busy_since.get_or_insert(now);
        if let Some(obstacle) = obstacle(dictionary, loads, figures, commands) {
            self.obstructed_at = Some(now);
            let explains = now.since(busy_since) >= BUSY_TIME && !self.has_explained;
            self.has_explained |= explains;
            let text = || format!("the mesh stays packed although its worker is busy, because {obstacle}");
            return explains.then(|| Decision::StayPacked(text()));
        }
        let seconds = BUSY_TIME.as_secs();
        let reason = || format!("its worker was busy for {seconds} s, with {commands:.0} commands a second");
        (now.since(self.obstructed_at.unwrap_or(busy_since)) >= BUSY_TIME).then(|| Decision::Spread(reason()))
    }
}

fn reason_from_memory(dictionary: &Dictionary, loads: &Loads) -> Option<String> {
    let figures = loads.range(Dictionary::PACKED_SHARD);
    let key_bytes = figures.map_or(0, |figures| figures.bytes);
    let growth = figures.and_then(|figures| figures.growth_per_second).unwrap_or(0.0) * FORESIGHT_SECONDS;
    // A short burst of writes into a small shard says little about its final size.
    let expected = |bytes: u64| bytes.saturating_add((growth as u64).min(bytes.min(key_bytes).saturating_mul(3)));
    if expected(key_bytes) >= MAX_SHARD_BYTES {
        let size = show_bytes(key_bytes);
        return Some(format!(
            "its data reached {size}, and one shard should stay below {}",
            show_bytes(MAX_SHARD_BYTES)
        ));
    }
    if !gains_memory_by_spreading(dictionary) {
        return None;
    }
    let mut limits = [node_limit(loads, key_bytes), database_limit(dictionary, loads)].into_iter().flatten();
    let LimitUse { used, limit } = limits.find(|it| expected(it.used) >= it.limit / MEMORY_SHARE)?;
    let size = show_bytes(used);
    Some(format!("its data reached {size}, and one shard should stay below a third of {}", show_bytes(limit)))
}

/// A memory limit that spreading relieves, with the bytes that the fullest node counts toward it.
/// These are the figures by which the nodes enforce the limit, so a full node is never overlooked.
struct LimitUse {
    used: u64,
    limit: u64,
}

/// The smallest `memory.max`, because any drone may have to take over the shard. Search indexes
/// count toward it. The size of the shard's keys is the fresher figure in a burst.
fn node_limit(loads: &Loads, key_bytes: u64) -> Option<LimitUse> {
    let limit = loads.nodes().map(|(_, load)| load.memory_limit).filter(|limit| *limit > 0).min()?;
    let used = loads.nodes().map(|(_, load)| load.memory_used).fold(key_bytes, u64::max);
    Some(LimitUse { used, limit })
}

/// The limit of database 0, the only one that can be divided.
fn database_limit(dictionary: &Dictionary, loads: &Loads) -> Option<LimitUse> {
    let zero = Scope::Database(Database::ZERO);
    let limit = dictionary.memory_rules().get(zero)?.limit?;
    let bytes_of = |load: &NodeLoad| {
        let parts = load.scopes.iter().filter(|(scope, _)| *scope == zero);
        parts.map(|(_, usage)| usage.bytes).fold(0, u64::saturating_add)
    };
    let used = loads.nodes().map(|(_, load)| bytes_of(load)).max()?;
    Some(LimitUse { used, limit })
}

/// Why spreading would not help with these commands, if so.
fn obstacle(dictionary: &Dictionary, loads: &Loads, figures: RangeFigures, commands: f64) -> Option<String> {
    let share = |rate: Option<f64>| rate.unwrap_or(0.0) / commands;
    let multi_key = share(figures.multi_key_per_second);
    if multi_key >= MAX_MULTI_KEY_SHARE {
        let percent = multi_key * 100.0;
        return Some(format!("{percent:.0}% of its commands are scripts, transactions or use several keys"));
    }
    let mut unsharded = dictionary.ranges().skip(dictionary.sharded_ranges()).map(|(range, _)| range);
    let busiest = unsharded.find(|range| share(loads.range(*range).and_then(|it| it.commands_per_second)) > 0.5)?;
    Some(format!("most of its commands are for {}, which cannot be divided", dictionary.describe_range(busiest)))
}

#[cfg(test)]
mod tests {
    use keyval_types::{NodeId, RangeId};

    use super::*;
    use crate::groups::{PackedLoad, RangeLoad};
    use crate::memory_rules::{MemoryRule, ScopeUsage};
    use crate::ownership::tests::test_mesh::TestMesh;
    use crate::spread::Spread;

    const MIB: u64 = 1 << 20;

    /// What the head does in one second.
    #[derive(Clone, Copy, Default)]
    struct Second {
        bytes: u64,
        index_bytes: u64,
        commands: u64,
        multi_key: u64,
        cpu_ms: u64,
    }

    /// The first decision, and the second in which it is made, on drones with 300 MiB each.
    fn first_decision(spread: Spread, drones: u64, second: impl Fn(u64) -> Second) -> Option<(u64, Decision)> {
        let dictionary = TestMesh::with_shards(spread, drones, 2, 1).dictionary;
        let mut spreader = Spreader::default();
        let mut loads = Loads::default();
        let mut total = RangeLoad { range: RangeId(0), keys: 1, bytes: 0, commands: 0, multi_key: 0 };
        let mut cpu_us = 0;
        (1..200).find_map(|number| {
            let now = Instant::default() + Duration::from_secs(number);
            let second = second(number);
            total.bytes = second.bytes;
            total.commands += second.commands;
            total.multi_key += second.multi_key;
            cpu_us += second.cpu_ms * 1_000;
            let packed = Some(PackedLoad { total, cpu_us });
            let memory_used = second.bytes + second.index_bytes;
            let load = NodeLoad { at: now, memory_limit: 300 * MIB, memory_used, packed, ..NodeLoad::default() };
            loads.record(now, NodeId(1), load);
            Some((number, spreader.review(now, &dictionary, &loads)?))
        })
    }

    #[test]
    fn a_growing_shard_is_spread_before_it_takes_a_third_of_the_limit() {
        let growing = |number| Second { bytes: number * 2 * MIB, ..Second::default() };
        assert!(matches!(first_decision(Spread::Auto, 3, growing), Some((45, Decision::SpreadUrgently(_)))));
        assert_eq!(first_decision(Spread::Never, 3, growing), None);
        assert_eq!(first_decision(Spread::Auto, 2, growing), None, "both drones would keep every key");
    }

    #[test]
    fn search_indexes_count_toward_the_limit() {
        let indexing = |number| Second { bytes: 10 * MIB, index_bytes: number * MIB, ..Second::default() };
        assert!(matches!(first_decision(Spread::Auto, 3, indexing), Some((90, Decision::SpreadUrgently(_)))));
    }

    #[test]
    fn only_its_own_keys_count_toward_the_limit_of_database_0() {
        let database = |number| Scope::Database(Database::new(number).unwrap());
        let rule = MemoryRule { policy: None, limit: Some(30 * MIB) };
        let packed = Dictionary::clone(&TestMesh::with_shards(Spread::Auto, 3, 2, 1).dictionary);
        let dictionary = packed.with_memory_rules([(database(0), rule)].into_iter().collect());
        let spreads_for = |number| {
            // Each of two workers has 5 MiB.
            let scopes = vec![(database(number), ScopeUsage { bytes: 5 * MIB, evicted_keys: 0 }); 2];
            let mut loads = Loads::default();
            loads.record(Instant(0), NodeId(2), NodeLoad { memory_used: 10 * MIB, scopes, ..NodeLoad::default() });
            Spreader::default().review(Instant(0), &dictionary, &loads).is_some()
        };
        assert_eq!([0, 1].map(spreads_for), [true, false]);
    }

    #[test]
    fn only_a_lasting_load_of_simple_commands_spreads_the_mesh() {
        let busy = Second { commands: 100_000, cpu_ms: 950, ..Second::default() };
        assert!(matches!(first_decision(Spread::Auto, 3, |_| busy), Some((32, Decision::Spread(_)))));
        assert_eq!(first_decision(Spread::Auto, 1, |_| busy), None, "no other worker could help");
        assert_eq!(first_decision(Spread::Auto, 3, |_| Second { cpu_ms: 400, ..busy }), None);
        let bursts = |number| if number % 25 == 0 { Second::default() } else { busy };
        assert_eq!(first_decision(Spread::Auto, 3, bursts), None);
        let scripts = first_decision(Spread::Auto, 3, |_| Second { multi_key: 40_000, ..busy });
        assert!(matches!(&scripts, Some((_, Decision::StayPacked(why))) if why.contains("40%")), "{scripts:?}");
    }
}
