//! What a coordinator remembers of its cross-range work: which key families were used together, and how often.
//!
//! It examines a sample that thins out as the work grows, and keeps only the most frequent combinations. So its cost and its size are
//! bounded whatever the keys are.

use bytes::Bytes;
pub(super) use keyval_messages::node::evidence::{Combination, Examples, Shape, Usage};
use keyval_messages::node::evidence::{EvidenceReport, MAX_FAMILIES, MAX_FAMILY_BYTES};

use super::family::{before_tag, disjoint, family_of, is_tagged};

/// After this many examined transactions, only half as many are examined.
const SAMPLES_PER_LEVEL: u32 = 64;

/// Only the first keys of a transaction are examined.
const MAX_KEYS: usize = 64;

pub(super) const MAX_USAGES: usize = 64;

/// The limit on all families and examples. Evidence shares a connection with heartbeats, and must not delay them.
pub(super) const MAX_BYTES: usize = 24 << 10;

fn combination_of(keys: &[&Bytes]) -> Combination {
    let (mut families, mut has_tag, mut has_name) = (Vec::new(), false, false);
    for key in keys {
        if is_tagged(key) {
            has_tag = true;
            families.push(before_tag(key));
            continue;
        }
        let Some(family) = family_of(key) else { return Combination::SCATTERED };
        has_name |= !key[family.start().len()..].iter().take(MAX_FAMILY_BYTES).any(u8::is_ascii_digit);
        families.push(family);
    }
    let families = disjoint(families);
    let shape = match families.len() {
        count if count > MAX_FAMILIES => return Combination::SCATTERED,
        _ if has_tag => Shape::Tagged,
        1 if !has_name => Shape::Uniform,
        _ => Shape::Related,
    };
    Combination { shape, families }
}

/// The key families that cross-range transactions, scripts and blocking pops have used together.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    pub(super) usages: Vec<Usage>,
    /// The transactions whose combinations were too rare to be kept.
    pub(super) dropped: u64,
    recorded: u64,
    examined: u32,
}

impl From<Evidence> for EvidenceReport {
    fn from(evidence: Evidence) -> Self {
        Self { usages: evidence.usages, dropped: evidence.dropped }
    }
}

impl From<EvidenceReport> for Evidence {
    fn from(report: EvidenceReport) -> Self {
        Self { usages: report.usages, dropped: report.dropped, ..Self::default() }
    }
}

impl Evidence {
    /// Records that one transaction has used these keys, which lie in this many ranges.
    pub fn record(&mut self, keys: &[Bytes], ranges: u32) {
        if ranges < 2 || keys.len() < 2 {
            return;
        }
        self.recorded += 1;
        let weight = 1u64 << (self.examined / SAMPLES_PER_LEVEL).min(30);
        // The counter is scrambled, so that the sample does not fall into step with a program's cycle of transactions.
        if (self.recorded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) & (weight - 1) != 0 {
            return;
        }
        self.examined = self.examined.saturating_add(1);
        // Scripts get the empty key in place of one that they do not need.
        let keys: Vec<&Bytes> = keys.iter().take(MAX_KEYS).filter(|key| !key.is_empty()).collect();
        if !keys.is_empty() {
            self.add(combination_of(&keys), weight, keys.into_iter());
        }
    }

    /// Adds the evidence of another coordinator.
    pub fn merge(&mut self, other: Self) {
        self.dropped = self.dropped.saturating_add(other.dropped);
        for Usage { combination, count, examples } in other.usages {
            self.add(combination, count, examples.keys().iter());
        }
    }

    /// Whether nothing was recorded.
    pub fn is_empty(&self) -> bool {
        self.usages.is_empty()
    }

    fn add<'a>(&mut self, combination: Combination, count: u64, keys: impl Iterator<Item = &'a Bytes>) {
        let index = match self.usages.iter().position(|usage| usage.combination == combination) {
            Some(index) => index,
            None => {
                self.usages.push(Usage { combination, count: 0, examples: Examples::default() });
                self.usages.len() - 1
            }
        };
        let usage = &mut self.usages[index];
        usage.count = usage.count.saturating_add(count);
        if usage.combination.shape == Shape::Related {
            keys.for_each(|key| usage.examples.add(key));
        }
        self.trim();
    }

    /// Drops the rarest combinations, and of those the oldest, until the rest is within the limits.
    fn trim(&mut self) {
        let mut bytes: usize = self.usages.iter().map(Usage::bytes).sum();
        while self.usages.len() > MAX_USAGES || bytes > MAX_BYTES {
            let Some(rarest) = (0..self.usages.len()).min_by_key(|index| self.usages[*index].count) else { return };
            let usage = self.usages.remove(rarest);
            bytes -= usage.bytes();
            self.dropped = self.dropped.saturating_add(usage.count);
        }
    }
}
