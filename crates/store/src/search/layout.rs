//! The ranges of a database by shard, which a node works out once for each version of the dictionary.

use std::collections::BTreeMap;

use keyval_dictionary::Dictionary;
use keyval_types::{Database, RangeId, ShardId, Version};

use super::protocol::RangeSet;

/// Where the keys of a database are.
#[derive(Debug)]
pub struct ShardLayout {
    pub(super) database: Database,
    pub(super) version: Version,
    /// The version of the key groups.
    pub(super) groups: u64,
    pub(super) is_moving: bool,
    pub(super) shards: Vec<RangeSet>,
}

impl ShardLayout {
    /// Takes time in proportion to the ranges.
    pub fn new(dictionary: &Dictionary, database: Database) -> Self {
        let locator = dictionary.locator(database);
        Self {
            database,
            version: dictionary.version,
            groups: dictionary.groups().version(),
            is_moving: locator.is_moving(),
            shards: by_shard(dictionary, locator.ranges()),
        }
    }

    /// Whether it was made from this dictionary.
    pub fn is_of(&self, dictionary: &Dictionary) -> bool {
        self.version == dictionary.version
    }
}

pub(super) fn by_shard(dictionary: &Dictionary, ranges: impl Iterator<Item = RangeId>) -> Vec<RangeSet> {
    let mut shards: BTreeMap<ShardId, Vec<RangeId>> = BTreeMap::new();
    for range in ranges {
        // The router creates the range of a database on its first use.
        let exists = usize::from(range.0) < dictionary.chains.len();
        shards
            .entry(if exists { dictionary.shard_of(range) } else { ShardId::starting_at(range) })
            .or_default()
            .push(range);
    }
    shards.into_values().map(RangeSet::from_iter).collect()
}
