//! The methods of releases 0.4.0 and 0.5.0 that name a shard by its first range.

use std::sync::Arc;

use keyval_messages::ownership::Chain;
use keyval_types::RangeId;

use crate::dictionary::{Dictionary, Shard};

#[doc(hidden)]
impl Dictionary {
    #[deprecated(note = "use `shard_of`")]
    pub fn shard_id(&self, range: RangeId) -> RangeId {
        self.shard_of(range).first_range()
    }

    #[deprecated(note = "use `shard_with`")]
    pub fn shard(&self, range: RangeId) -> Shard {
        self.shard_with(range)
    }

    #[deprecated(note = "use `shard_chains`")]
    pub fn shards(&self) -> impl Iterator<Item = (RangeId, &Arc<Chain>)> {
        self.shard_chains().map(|(shard, chain)| (shard.first_range(), chain))
    }

    #[deprecated(note = "use `worker_for`")]
    pub fn worker_of(&self, range: RangeId, workers: usize) -> usize {
        self.worker_for(range, workers)
    }
}
