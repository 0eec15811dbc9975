//! Places ranges by size and traffic, once a pinned database or a key group is large or busy.
//!
//! The pinned and group ranges cannot be divided, so `unsharded` places them first. Then `room` lowers the weights of their drones, and the
//! sharded ranges are placed by count with those weights. The first step does not depend on where the sharded ranges are, so the two
//! cannot chase each other.

mod room;
#[cfg(test)]
mod tests;
mod unsharded;

use std::collections::BTreeMap;

use keyval_types::{NodeId, RangeId};

use super::{CurrentReplicas, Draft, Drone, PlacementInput, plan, sorted};
use keyval_dictionary::groups::{Affinities, Footprint, Footprints};
use unsharded::Unsharded;

/// The part of a memory limit that is planned, because a range may be half again as large as its footprint.
const PLANNED_MEMORY: f64 = 2.0 / 3.0;

/// Like [`super::plan`], for an input whose first `sharded` ranges are the sharded ones.
pub(crate) fn plan_by_load(
    mut input: PlacementInput,
    sharded: usize,
    footprints: &Footprints,
    affinities: &Affinities,
    uses_copysets: bool,
) -> Vec<Vec<NodeId>> {
    let drones = sorted(&input.drones);
    if drones.is_empty() {
        return vec![Vec::new(); input.present.len()];
    }
    let present = input.present.split_off(sharded);
    let ranges: Vec<(RangeId, CurrentReplicas)> = numbered(sharded, present).collect();
    let capacity = Capacity::new(&drones, input.factor.clamp(1, drones.len()), footprints);
    let mut unsharded = Unsharded::new(&capacity, &ranges, footprints, affinities);
    unsharded.balance();
    let weights = room::weights(&capacity, unsharded.loads(), footprints.sharded, sharded);
    let draft = Draft::new(&input, drones.clone(), &weights);
    let mut plan = if uses_copysets { draft.complete_with_copysets(&weights) } else { draft.complete() };
    plan.extend(unsharded.finished());
    plan
}

/// Places the pinned and group ranges while none is large or busy. The first has the number `first`. Those whose heads follow no
/// clients are balanced by count among themselves.
pub(crate) fn plan_small(input: PlacementInput, first: usize, affinities: &Affinities) -> Vec<Vec<NodeId>> {
    let drones = sorted(&input.drones);
    if drones.is_empty() {
        return vec![Vec::new(); input.present.len()];
    }
    let (followed, others): (Vec<_>, Vec<_>) =
        numbered(first, input.present).partition(|(range, _)| affinities.contains_key(range));
    let weightless = Footprints::default();
    let capacity = Capacity::new(&drones, input.factor.clamp(1, drones.len()), &weightless);
    let mut unsharded = Unsharded::new(&capacity, &followed, &weightless, affinities);
    unsharded.balance();
    let mut all: BTreeMap<RangeId, Vec<NodeId>> =
        followed.iter().map(|(range, _)| *range).zip(unsharded.finished()).collect();
    let (ranges, present): (Vec<RangeId>, Vec<CurrentReplicas>) = others.into_iter().unzip();
    if !ranges.is_empty() {
        all.extend(ranges.into_iter().zip(plan(&PlacementInput {
            drones: input.drones,
            factor: input.factor,
            present,
        })));
    }
    all.into_values().collect()
}

fn numbered(first: usize, ranges: Vec<CurrentReplicas>) -> impl Iterator<Item = (RangeId, CurrentReplicas)> {
    ranges.into_iter().enumerate().map(move |(index, present)| (RangeId((first + index) as u16), present))
}

/// What the drones offer, and what the mesh needs.
struct Capacity<'a> {
    /// Sorted by id.
    drones: &'a [Drone],
    /// At most the number of drones.
    factor: usize,
    /// The bytes that each drone may be planned to hold.
    memory: Vec<u64>,
    /// The bytes of all replicas, and the commands of all heads.
    total: Footprint,
}

impl<'a> Capacity<'a> {
    fn new(drones: &'a [Drone], factor: usize, footprints: &Footprints) -> Self {
        let all = || footprints.ranges.values().chain([&footprints.sharded]);
        let bytes = all().map(|it| it.bytes).sum::<u64>() * factor as u64;
        let total = Footprint { bytes, commands: all().map(|it| it.commands).sum() };
        let limit = |drone: &Drone| footprints.memory_limits.get(&drone.node).map_or(f64::INFINITY, |it| *it as f64);
        // If the mesh is fuller than that, all drones exceed the planned part alike.
        let part = PLANNED_MEMORY.max(bytes as f64 / drones.iter().map(limit).sum::<f64>());
        Self { drones, factor, memory: drones.iter().map(|drone| (limit(drone) * part) as u64).collect(), total }
    }

    fn weight(&self, drone: usize) -> u64 {
        self.drones[drone].weight.max(1).into()
    }

    fn total_weight(&self) -> u64 {
        (0..self.drones.len()).map(|drone| self.weight(drone)).sum()
    }
}
