//! One worker's part in one of the node's limits: what the worker holds, and how far the node's arbiter lets it grow.

use serde::{Deserialize, Serialize};

use super::policies::{Limit, Quota};

/// What becomes of commands that may need memory. The order is that of precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Pressure {
    /// They run.
    #[default]
    Open,
    /// They wait for eviction, or for fresher figures.
    Wait,
    /// They fail, because the limit is reached and nothing can be evicted.
    Refuse,
}

/// What a worker, or a whole node, holds of a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub bytes: usize,
    /// Whether any of those keys may be evicted.
    pub has_candidates: bool,
    /// Whether compression is about to free a good part of those bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub will_shrink: bool,
}

/// The arbiter's answer to a worker's [`Usage`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Allowance {
    /// The limit from which this was computed. A worker that has adopted another ignores the allowance.
    pub limit: usize,
    /// The bytes of the node's other workers.
    pub others: usize,
    pub pressure: Pressure,
    /// The worker reports again once its bytes are outside `low..high`.
    pub low: usize,
    pub high: usize,
    /// The worker's heads let it grow to this many bytes. At least `high`.
    pub ceiling: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Account {
    limit: Limit,
    bytes: usize,
    /// The number of replicas that have keys which may be evicted.
    evictable_ranges: usize,
    allowance: Allowance,
    /// See [`Usage::will_shrink`].
    pub will_shrink: bool,
    reported: Usage,
}

impl Account {
    /// Until the arbiter has answered, a worker may use an equal share of the limit.
    pub fn new(limit: Limit, workers: usize) -> Self {
        let allowance = Allowance { limit: limit.bytes, ceiling: limit.bytes / workers, ..Allowance::default() };
        Self { limit, bytes: 0, evictable_ranges: 0, allowance, will_shrink: false, reported: Usage::default() }
    }

    pub fn quota(&self) -> Quota {
        self.limit.quota
    }

    /// Forgets all replicas, before they are counted again.
    pub fn clear(&mut self) {
        (self.bytes, self.evictable_ranges) = (0, 0);
    }

    /// Records the change of one replica.
    #[inline]
    pub fn charge(&mut self, before: Usage, after: Usage) {
        self.bytes = self.bytes + after.bytes - before.bytes;
        self.evictable_ranges =
            self.evictable_ranges + usize::from(after.has_candidates) - usize::from(before.has_candidates);
    }

    /// The bytes of all workers, as far as this one knows.
    #[inline]
    pub fn total(&self) -> usize {
        self.allowance.others + self.bytes
    }

    /// This worker's bytes, and a part of the limit in proportion to them.
    pub fn share(&self) -> (f64, f64) {
        let part = if self.bytes == 0 { 1.0 } else { self.bytes as f64 / self.total() as f64 };
        (self.bytes as f64, self.limit.bytes as f64 * part)
    }

    /// [`Account::total`] in thousandths of the limit.
    pub fn level(&self) -> u16 {
        let held = (self.total() as u64).saturating_mul(super::FULL_LEVEL.into());
        u16::try_from(held / self.limit.bytes as u64).unwrap_or(u16::MAX)
    }

    /// By how many bytes [`Account::total`] exceeds this many thousandths of the limit.
    pub fn above(&self, level: u16) -> usize {
        let allowed = self.limit.bytes as u128 * u128::from(level) / u128::from(super::FULL_LEVEL);
        self.total().saturating_sub(allowed as usize)
    }

    /// Whenever this is `Wait` and the allowance says otherwise, a report is due, and so a new allowance follows.
    #[inline]
    pub fn pressure(&self) -> Pressure {
        match self.allowance.pressure {
            Pressure::Open if self.bytes < self.allowance.ceiling => Pressure::Open,
            Pressure::Refuse if self.total() >= self.limit.bytes => Pressure::Refuse,
            _ => Pressure::Wait,
        }
    }

    #[inline]
    fn has_candidates(&self) -> bool {
        self.limit.evicts && self.evictable_ranges > 0
    }

    #[inline]
    pub fn is_report_due(&self) -> bool {
        !(self.allowance.low..self.allowance.high).contains(&self.bytes)
            || self.has_candidates() != self.reported.has_candidates
            || self.will_shrink != self.reported.will_shrink
    }

    pub fn report(&mut self) -> (Quota, Usage) {
        self.reported =
            Usage { bytes: self.bytes, has_candidates: self.has_candidates(), will_shrink: self.will_shrink };
        (self.limit.quota, self.reported)
    }

    /// Takes this account's allowance from those of the worker. Returns false if there is none for its limit.
    pub fn allow(&mut self, all: &[(Quota, Allowance)]) -> bool {
        let found = all.iter().find(|(quota, it)| *quota == self.limit.quota && it.limit == self.limit.bytes);
        let Some((_, allowance)) = found else { return false };
        self.allowance = *allowance;
        true
    }
}
