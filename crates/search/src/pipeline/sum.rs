//! A sum of floating-point numbers that does not depend on their order.

use serde::{Deserialize, Serialize};

/// Numbers up to this size cannot overflow the exact sum.
const MAX_EXACT: f64 = 1e280;

/// Keeps the exact sum as a few numbers whose bits do not overlap (Shewchuk's expansion).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sum {
    /// In order of magnitude.
    parts: Vec<f64>,
    /// The plain sum of the numbers beyond [`MAX_EXACT`], such as infinities.
    huge: f64,
}

/// The rounded sum, and what the rounding has lost.
fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let sum = a + b;
    let from_b = sum - a;
    (sum, (a - (sum - from_b)) + (b - from_b))
}

impl Sum {
    pub fn add(&mut self, number: f64) {
        if number.abs() <= MAX_EXACT { self.add_part(number) } else { self.huge += number }
    }

    fn add_part(&mut self, mut carry: f64) {
        self.parts.retain_mut(|part| {
            (carry, *part) = two_sum(carry, *part);
            *part != 0.0
        });
        self.parts.push(carry);
    }

    pub fn merge(&mut self, other: &Self) {
        other.parts.iter().for_each(|part| self.add_part(*part));
        self.huge += other.huge;
    }

    /// The number nearest to the exact sum.
    pub fn value(&self) -> f64 {
        let mut parts = self.parts.iter().rev().copied().filter(|part| *part != 0.0);
        let mut total = 0.0;
        let mut lost = 0.0;
        while lost == 0.0
            && let Some(part) = parts.next()
        {
            (total, lost) = two_sum(total, part);
        }
        // An apparent tie between two neighbours is decided by the parts below it.
        let is_tie = (total + 2.0 * lost) - total == 2.0 * lost;
        if is_tie && parts.next().is_some_and(|part| (part < 0.0) == (lost < 0.0)) {
            total += 2.0 * lost;
        }
        total + self.huge
    }
}

#[cfg(test)]
mod tests {
    use super::Sum;

    #[test]
    fn a_sum_is_rounded_once_in_any_order() {
        let mut numbers = [1e100, 1.0, f64::EPSILON / 2.0, -1e100, 1e-40];
        for turn in 0..20 {
            numbers.swap(turn % 5, turn * 3 % 4);
            let mut sum = Sum::default();
            numbers.iter().for_each(|number| sum.add(*number));
            assert_eq!(sum.value(), 1.0 + f64::EPSILON);
        }
    }
}
