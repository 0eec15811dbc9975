//! What a store counts about the commands that it runs. A command that is rolled back to wait, or replayed by a replica, is not counted.

use keyval_engine::commands::tally::Tally;
use keyval_types::{NodeId, RangeId, ShardId};

use crate::store::Store;
use keyval_dictionary::groups::{Evidence, RangeLoad};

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

    /// Each shard that this store heads, with the sequence numbers of its last write and its commit point.
    pub fn shard_commit_points(&self) -> impl Iterator<Item = (ShardId, u64, u64)> {
        let logs = self.replicas.shards().map(|replica| &replica.replication).filter(|log| log.is_head());
        logs.map(|log| (log.id(), log.applied().sequence.0, log.clean().0))
    }

    /// The size and traffic of the ranges that this store heads, except those in which a long script is running.
    pub fn range_loads(&self) -> Vec<RangeLoad> {
        self.replicas.ranges().filter_map(|replica| replica.data.load(replica.replication, &self.shared)).collect()
    }

    /// The keys that the commands of a packed mesh have used together since the last call.
    pub fn take_evidence(&mut self) -> Evidence {
        std::mem::take(&mut self.shared.evidence)
    }

    /// Counts a direct command that another node has forwarded. Requests are counted as they run.
    #[inline]
    pub fn count_forwarded(&mut self, range: RangeId, from: NodeId) {
        if let Some(data) = self.replicas.range_mut(range) {
            data.count_forwarded(from, &self.shared);
        }
    }

    /// For each range that counts them, how many commands each other node has forwarded since its chain last changed.
    pub fn forwarded_commands(&self) -> Vec<(RangeId, NodeId, u64)> {
        self.replicas.ranges().flat_map(|replica| replica.data.forwarded_commands()).collect()
    }
}
