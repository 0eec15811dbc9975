//! The phases of a run with memory pressure: the preparation before the faults, and the checks after them.

use std::time::Duration;

use super::HEALED_WITHIN;
use super::recovery::can_write;
use crate::world::World;

/// A mesh without faults must have formed, and taken a few orders, within this time.
const PREPARED_WITHIN: Duration = Duration::from_secs(180);

/// Orders may be lost, so they are repeated at this interval.
const ORDER_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two checks of a condition, and between two writes that fill a cache.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The main cache is filled until this many keys were evicted, or with at most this many writes.
const MAIN_FILL: (u64, usize) = (24, 1_000);

/// The number of writes to each other cache, which are more than twice the largest limit of a scope.
const SMALL_FILL: usize = 48;

/// How long writes may be refused although keys could be evicted. Nodes learn of that only with their heartbeats.
const MAX_REFUSAL_TIME: Duration = Duration::from_secs(5);

/// Sets up the rules and groups, and starts the caches. No client may have written yet.
pub(super) fn start(world: &mut World) {
    if !world.until_each(ORDER_INTERVAL, PREPARED_WITHIN, World::prepare_caches) {
        let now = world.now();
        return world.checkers.violate(now, "prepared_in_time", "the mesh has not taken its memory rules".into());
    }
    // A mesh with too few drones for any write cannot settle its groups.
    world.until_each(POLL_INTERVAL, HEALED_WITHIN, |world| world.are_groups_settled() || !can_write(world));
    world.start_pressure();
}

/// Checks that a recovered mesh gets within its limits, and stays writable while each cache is overfilled. An eviction is a write, so a
/// mesh that cannot write is excused.
pub(super) fn check_relief(world: &mut World) {
    await_eviction(world);
    for cache in 0..world.cache_count() {
        if world.checkers.violation().is_some() || !can_write(world) {
            return;
        }
        overfill(world, cache);
        await_eviction(world);
    }
}

fn await_eviction(world: &mut World) {
    let excess = |world: &World| world.find_excess().filter(|_| can_write(world));
    let is_over = |world: &mut World| world.checkers.violation().is_some() || excess(world).is_none();
    world.until_each(POLL_INTERVAL, HEALED_WITHIN, is_over);
    if let Some((checker, what)) = excess(world) {
        let now = world.now();
        world.checkers.violate(now, checker, what);
    }
}

/// Writes to a cache until it evicts, or rightly refuses.
fn overfill(world: &mut World, cache: usize) {
    let (evicted_before, until) = (world.evicted_keys(), world.now() + HEALED_WITHIN);
    let (mut writes, mut refused_since) = (0, None);
    while world.now() < until && world.checkers.violation().is_none() {
        let refusal = world.add_to_cache(cache);
        let now = world.now();
        match refusal {
            Some(range) if world.may_refuse_writes(range) => return,
            Some(range) => {
                if now.since(*refused_since.get_or_insert(now)) > MAX_REFUSAL_TIME {
                    let what = format!("range {range} refuses writes, although its nodes have room or can evict");
                    return world.checkers.violate(now, "writable_in_time", what);
                }
            }
            None => (writes, refused_since) = (writes + 1, None),
        }
        let has_evicted = world.evicted_keys() >= evicted_before + MAIN_FILL.0;
        let is_filled = if cache == 0 { has_evicted || writes >= MAIN_FILL.1 } else { writes >= SMALL_FILL };
        if is_filled {
            return;
        }
        world.advance(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Fault, Options, run_seed_under_memory_pressure};
    use super::*;

    #[test]
    fn seeds_under_memory_pressure_evict_keys_change_rules_and_break_no_rule() {
        let options = Options { harm: Duration::from_secs(20), nodes: Some(3), ..Options::default() };
        let mut evicted = 0;
        for (seed, faults) in [(2, None), (3, Some(vec![Fault::Peace])), (4, Some(vec![Fault::Peace]))] {
            let outcome = run_seed_under_memory_pressure(seed, &Options { faults, ..options.clone() });
            assert_eq!(outcome.violation, None, "seed {seed}");
            assert!(outcome.faults["memory_rule_changes"] > 1, "seed {seed}");
            evicted += outcome.faults.get("memory_keys_evicted").copied().unwrap_or(0);
        }
        assert!(evicted > 0);
    }
}
