//! The improved estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017, algorithm 6.

use std::f64::consts::LOG2_E;

use super::{MAX_RANK, REGISTERS};

/// The estimated number of distinct elements, given how many registers have each rank.
pub(super) fn cardinality(histogram: &[u32; 64]) -> u64 {
    let registers = REGISTERS as f64;
    let share = |rank: usize| f64::from(histogram[rank]) / registers;
    let saturated = registers * tau(1.0 - share(MAX_RANK));
    let ranked = histogram[1..MAX_RANK].iter().rev().fold(saturated, |sum, count| (sum + f64::from(*count)) / 2.0);
    let denominator = ranked + registers * sigma(share(0));
    (LOG2_E / 2.0 * registers * registers / denominator).round() as u64
}

/// The correction for registers that are still zero.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight) = (share, 0.5);
    sum_series(share, || {
        (power, weight) = (power * power, weight * 2.0);
        power * weight
    })
}

/// The correction for registers that have the highest rank.
fn tau(share: f64) -> f64 {
    if share == 0.0 {
        return 0.0;
    }
    let (mut root, mut weight) = (share, 1.0);
    let next_term = || {
        (root, weight) = (root.sqrt(), weight / 2.0);
        -(1.0 - root) * (1.0 - root) * weight
    };
    sum_series(1.0 - share, next_term) / 3.0
}

/// Adds terms until one is too small to change the sum.
fn sum_series(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + next_term();
        if next == sum {
            return sum;
        }
        sum = next;
    }
}
