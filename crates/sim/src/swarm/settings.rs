//! An operator who changes the failure timeout and the replication settings while faults are injected (guards G26 and G32 in
//! docs/internals/protocol.md).

use std::time::Duration;

use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::nemesis::{Fault, Nemesis};
use super::{Options, pick};
use crate::network::{Host, between};
use crate::world::World;
use keyval_messages::ownership::Order;

/// The settings and their values to draw from. Repeated entries are more likely. The mesh refuses some combinations.
const CHANGES: [(&str, &[&str]); 6] = [
    ("failure_timeout", &["200ms", "500ms", "1s"]),
    ("failure_timeout", &["200ms", "1s"]),
    ("replication.factor", &["1", "2", "3"]),
    ("replication.factor", &["1", "2"]),
    ("replication.min_copies", &["1", "1", "2"]),
    ("replication.read_any", &["true", "false"]),
];

/// The longest time between a change and the next fault. It covers the first seconds of a transition.
const MAX_HEAD_START: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct SettingChanges {
    random: ChaCha8Rng,
    /// Whether nodes may be cut off just before a change, so that they keep the old value.
    partitions: bool,
}

impl SettingChanges {
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let partitions = options.faults.as_ref().is_none_or(|only| only.contains(&Fault::Partition));
        Self { random: ChaCha8Rng::seed_from_u64(seed ^ 0x5E77), partitions }
    }

    /// Orders a change before half of the faults.
    pub(super) fn act(&mut self, world: &mut World, nemesis: &mut Nemesis) {
        let Some(commander) = world.commander().filter(|_| self.random.gen_ratio(1, 2)) else { return };
        if self.partitions && self.random.gen_ratio(1, 2) {
            let others: Vec<Host> = world.hosts().filter(|host| *host != commander.host).collect();
            let size = self.random.gen_range(1..=2_usize).min(others.len() / 2);
            let minority: Vec<Host> = others.choose_multiple(&mut self.random, size).copied().collect();
            nemesis.partition(world, &minority);
        }
        let (key, values) = *pick(&mut self.random, &CHANGES);
        let value = *pick(&mut self.random, values);
        world.log(commander.host, || format!("is told to set {key} to {value}"));
        world.order(commander.host, Order::Configure { key: key.into(), value: value.into() }, Duration::from_secs(10));
        nemesis.count("setting change");
        let until = world.now() + between(&mut self.random, (Duration::ZERO, MAX_HEAD_START));
        nemesis.wait(world, until);
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{MIN_FAULT_TIME_FOR_SETTINGS, Plan};
    use super::super::run_seed;
    use super::*;

    #[test]
    fn seeds_that_change_settings_break_no_rule() {
        let options = Options { harm: MIN_FAULT_TIME_FOR_SETTINGS, clients: 3, nodes: Some(3), ..Options::default() };
        let mut changes = 0;
        for seed in (1..).filter(|seed| Plan::draw(*seed, &options, false).changes_settings).take(4) {
            let outcome = run_seed(seed, &options);
            assert_eq!(outcome.violation, None, "seed {seed}");
            changes += outcome.faults.get("setting change").copied().unwrap_or(0);
        }
        assert!(changes > 0);
    }
}
