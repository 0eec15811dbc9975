//! Computes the weights with which the sharded ranges fill what the pinned and group ranges leave.
//!
//! Sharded ranges without bytes or without traffic keep the drones' own weights for it, since moving them would gain nothing.

use super::Capacity;
use crate::placement::quotas::Weights;
use keyval_dictionary::groups::Footprint;

/// The part of its usual sharded replicas that a drone keeps if its memory allows, so that it can still take sharded traffic.
const MIN_KEPT: f64 = 0.25;

/// The integer weight of a share of one.
const RESOLUTION: f64 = 1_048_576.0;

/// `loads` has each drone's load from the pinned and group ranges. `sharded` is the footprint of all `ranges` sharded ones.
pub(super) fn weights(capacity: &Capacity<'_>, loads: &[Footprint], sharded: Footprint, ranges: usize) -> Weights {
    let each = |value: &dyn Fn(usize) -> f64| (0..loads.len()).map(value).collect::<Vec<f64>>();
    let usual = each(&|drone| capacity.weight(drone) as f64 / capacity.total_weight() as f64);
    let headed = match sharded.commands {
        0 => usual.clone(),
        all => fill(&usual, &each(&|drone| loads[drone].commands as f64 / all as f64), &each(&|_| 1.0)),
    };
    let bytes = sharded.bytes as f64 * capacity.factor as f64;
    // A drone holds each range once at most.
    let most = 1.0 / capacity.factor as f64;
    let mut held = usual.clone();
    if sharded.bytes > 0 {
        let even = fill(&usual, &each(&|drone| loads[drone].bytes as f64 / bytes), &each(&|_| most));
        held = each(&|drone| even[drone].max(usual[drone] * MIN_KEPT));
    }
    // A sole replica is the head, so traffic can only move with the data.
    if capacity.factor == 1 {
        held = each(&|drone| held[drone] * headed[drone] / usual[drone]);
    }
    if sharded.bytes > 0 {
        let free = |drone: usize| capacity.memory[drone].saturating_sub(loads[drone].bytes) as f64 / bytes;
        held = fill(&held, &each(&|_| 0.0), &each(&|drone| free(drone).min(most)));
    }
    // Each drone heads a range, so that cluster clients find it. Replicas are rounded twice, by zone and by drone, so they need two.
    let own = Weights::of(capacity.drones);
    Weights {
        held: with_minimum(&held, 2, ranges).unwrap_or(own.held),
        headed: with_minimum(&headed, 1, ranges).unwrap_or(own.headed),
    }
}

/// Divides one into shares of at most `limits`, so that `base` plus the share follows the weights as closely as possible. Returns the
/// limits if they add up to less than one.
fn fill(weights: &[f64], base: &[f64], limits: &[f64]) -> Vec<f64> {
    let weight = |drone: usize| weights[drone].max(1.0 / RESOLUTION);
    let share = |level: f64, drone: usize| (level * weight(drone) - base[drone]).clamp(0.0, limits[drone]);
    let drones = || 0..weights.len();
    let (mut low, mut high) = (0.0, drones().map(|drone| (1.0 + base[drone]) / weight(drone)).fold(0.0, f64::max));
    for _ in 0..100 {
        let middle = (low + high) / 2.0;
        if drones().map(|drone| share(middle, drone)).sum::<f64>() < 1.0 {
            low = middle;
        } else {
            high = middle;
        }
    }
    drones().map(|drone| share(high, drone)).collect()
}

/// The shares as integer weights, raised so that each is worth `least` of the ranges. None if there are too few ranges for that.
fn with_minimum(shares: &[f64], least: usize, ranges: usize) -> Option<Vec<u64>> {
    let spare = ranges.checked_sub(least * shares.len()).filter(|spare| *spare > 0)?;
    let weights: Vec<u64> = shares.iter().map(|share| (share * RESOLUTION) as u64).collect();
    let minimum = (least as u64 * weights.iter().sum::<u64>()).div_ceil(spare as u64).max(1);
    Some(weights.into_iter().map(|weight| weight.max(minimum)).collect())
}
