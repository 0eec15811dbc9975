//! What a store counts about the commands that it runs. A command that is rolled back to wait, or replayed by a replica, is not counted.

use keyval_engine::commands::tally::Tally;

use crate::groups::RangeLoad;
use crate::store::Store;

impl Store {
    /// The keyspace hits, misses and sampled keys since the store's actor last collected them.
    #[inline]
    pub fn tally(&mut self) -> &mut Tally {
        &mut self.shared.change_log().tally
    }

    /// How many data commands each range has run here, by the range's number.
    pub fn commands_by_range(&self) -> &[u64] {
        &self.shared.commands_by_range
    }

    /// The size and traffic of the ranges that this store heads, except those in which a long script is running.
    #[doc(hidden)]
    pub fn range_loads(&self) -> Vec<RangeLoad> {
        self.replicas.iter().flatten().filter_map(|replica| replica.load(&self.shared)).collect()
    }
}
