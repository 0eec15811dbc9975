//! What a coordinator remembers of its cross-range work: which key families were used together, and how often.
//!
//! It examines a sample that thins out as the work grows, and keeps only the most frequent combinations. So its cost and its size are
//! bounded whatever the keys are.

use bytes::Bytes;
use keyval_keymap::Pattern;
use serde::{Deserialize, Serialize};

use super::family::{MAX_FAMILY_BYTES, before_tag, disjoint, family_of, is_tagged};

/// After this many examined transactions, only half as many are examined.
const SAMPLES_PER_LEVEL: u32 = 64;

/// Only the first keys of a transaction are examined.
const MAX_KEYS: usize = 64;

const MAX_FAMILIES: usize = 16;
const MAX_EXAMPLES: usize = 24;
pub(super) const MAX_USAGES: usize = 64;

/// The limit on all families and examples. Evidence shares a connection with heartbeats, and must not delay them.
pub(super) const MAX_BYTES: usize = 24 << 10;

/// Whether a group could serve some work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Shape {
    /// The keys are of several families, or one of them has a fixed name.
    Related,
    /// The keys are of one family and all numbered, as in a cache or a bulk load.
    Uniform,
    /// Some key has a hash tag.
    Tagged,
    /// The families are too many, or a key has none.
    Scattered,
}

/// Key families that a transaction has used together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Combination {
    pub shape: Shape,
    /// They do not overlap. Empty for [`Shape::Scattered`].
    pub families: Vec<Pattern>,
}

impl Combination {
    pub const SCATTERED: Self = Self { shape: Shape::Scattered, families: Vec::new() };

    fn of(keys: &[&Bytes]) -> Self {
        let (mut families, mut has_tag, mut has_name) = (Vec::new(), false, false);
        for key in keys {
            if is_tagged(key) {
                has_tag = true;
                families.push(before_tag(key));
                continue;
            }
            let Some(family) = family_of(key) else { return Self::SCATTERED };
            has_name |= !key[family.start().len()..].iter().take(MAX_FAMILY_BYTES).any(u8::is_ascii_digit);
            families.push(family);
        }
        let families = disjoint(families);
        let shape = match families.len() {
            count if count > MAX_FAMILIES => return Self::SCATTERED,
            _ if has_tag => Shape::Tagged,
            1 if !has_name => Shape::Uniform,
            _ => Shape::Related,
        };
        Self { shape, families }
    }

    /// Whether a coordinator could have made this combination. Another node's evidence is checked before it is used.
    pub fn is_valid(&self) -> bool {
        let shortest = usize::from(self.shape != Shape::Tagged);
        let fits = |family: &Pattern| (shortest..=MAX_FAMILY_BYTES).contains(&family.start().len());
        self.families.len() <= MAX_FAMILIES
            && self.families.is_empty() == (self.shape == Shape::Scattered)
            && self.families.iter().all(fits)
    }
}

/// Some keys of a combination, whose exact sizes are looked up before it is grouped.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Examples(Vec<Bytes>);

impl Examples {
    /// Keys without digits displace the others, because lists and indexes have fixed names, and may be large.
    pub fn add(&mut self, key: &[u8]) {
        if key.len() > MAX_FAMILY_BYTES || self.0.iter().any(|known| known[..] == *key) {
            return;
        }
        let digits = |key: &[u8]| key.iter().filter(|byte| byte.is_ascii_digit()).count();
        // A copy, because a key may be a slice of a client's whole input buffer.
        if self.0.len() < MAX_EXAMPLES {
            self.0.push(Bytes::copy_from_slice(key));
        } else if let Some(worst) = self.0.iter_mut().max_by_key(|known| digits(&known[..]))
            && digits(&worst[..]) > digits(key)
        {
            *worst = Bytes::copy_from_slice(key);
        }
    }

    pub fn keys(&self) -> &[Bytes] {
        &self.0
    }
}

/// How often a combination was used.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Usage {
    pub combination: Combination,
    /// An estimate of the number of transactions.
    pub count: u64,
    pub examples: Examples,
}

impl Usage {
    pub fn bytes(&self) -> usize {
        let families = self.combination.families.iter().map(|family| family.start().len());
        families.chain(self.examples.keys().iter().map(Bytes::len)).sum()
    }
}

/// The key families that cross-range transactions, scripts and blocking pops have used together.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Evidence {
    pub(super) usages: Vec<Usage>,
    /// The transactions whose combinations were too rare to be kept.
    pub(super) dropped: u64,
    #[serde(skip)]
    recorded: u64,
    #[serde(skip)]
    examined: u32,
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
            self.add(Combination::of(&keys), weight, keys.into_iter());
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
