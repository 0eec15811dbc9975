//! Which key families a node's cross-range transactions have used together, and which keys its other
//! commands use. A family is the pattern that stands for a key and for the keys like it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::node::group_change::Pattern;

/// The longest family, and the longest key that is kept as an example.
pub const MAX_FAMILY_BYTES: usize = 96;

/// The most families of a [`Combination`].
pub const MAX_FAMILIES: usize = 16;

const MAX_EXAMPLES: usize = 24;

/// The time that the counts of [`KeyUse`]s cover.
pub const KEY_USE_SECONDS: u64 = 16;

/// Asks a node for a sample of the keys of database 0 on which it has run commands without a
/// coordinator. Needs feature level 10.
#[derive(Clone, Copy, Debug)]
pub struct GetKeyUses;

/// A key from that sample.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// Its first [`MAX_FAMILY_BYTES`].
    pub key: Bytes,
    /// The number of commands, on this key and on others, for which it stands.
    pub count: u64,
}

/// A weighted sample of one node's combinations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvidenceReport {
    /// One for each combination.
    pub usages: Vec<Usage>,
    /// The transactions whose combinations were too rare to be kept. Only release 0.3.0 drops any.
    pub dropped: u64,
}

/// Whether a group could serve some work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Shape {
    /// The keys are of several families, or share their number or id.
    Related,
    /// The keys are of one family and differ in their numbers or ids, as in a cache or a bulk load.
    Uniform,
    /// Some key has a hash tag.
    Tagged,
    /// The families are too many, or a key has none.
    Scattered,
}

/// Key families that a transaction has used together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Combination {
    /// Whether a group could serve the transaction.
    pub shape: Shape,
    /// They do not overlap. Empty for [`Shape::Scattered`].
    pub families: Vec<Pattern>,
}

impl Combination {
    /// Stands for all work whose keys have no common family.
    pub const SCATTERED: Self = Self { shape: Shape::Scattered, families: Vec::new() };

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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examples(Vec<Bytes>);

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

    /// The examples.
    pub fn keys(&self) -> &[Bytes] {
        &self.0
    }
}

/// How often a combination was used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The families.
    pub combination: Combination,
    /// An estimate of the number of transactions.
    pub count: u64,
    /// Empty unless the shape is [`Shape::Related`].
    pub examples: Examples,
}

impl Usage {
    /// The total length of the families and examples.
    pub fn bytes(&self) -> usize {
        let families = self.combination.families.iter().map(|family| family.start().len());
        families.chain(self.examples.keys().iter().map(Bytes::len)).sum()
    }
}
