//! What replication needs of the data to which its log is applied.

use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{ReplicatedCommand, Write};
use keyval_messages::writes::WriteRef;
use keyval_types::RangeId;

use crate::Replication;

/// The records of one replica.
pub trait Dataset {
    /// The records of a range, to be copied, archived or compared. Empty while they are lent.
    fn keyspace(&self, range: RangeId) -> &Keyspace;

    /// The records, to load or discard a copy. Such a change is no write of the log, and no client is told of it.
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace;

    /// Whether the records are on another thread for now, so that they cannot be read.
    fn is_lent(&self, range: RangeId) -> bool;
}

/// A dataset that applies the writes of other replicas. `C` is the [`Context`](crate::Context) of its store.
pub trait StateMachine<C>: Dataset {
    /// Applies a write that another replica has made. It becomes the log's next write afterwards.
    fn apply(&mut self, replication: &Replication, range: RangeId, write: WriteRef<'_>, ctx: &mut C);

    /// Applies a write to a copy that is not complete yet. No client is told of it.
    fn load(&mut self, range: RangeId, write: WriteRef<'_>, ctx: &mut C);

    /// Applies a replicated command that clones a collection, and returns its encoded changes. None, without any effect, for another
    /// command, and if the clone would differ from the head's.
    fn replay_clone(
        &mut self,
        replication: &Replication,
        range: RangeId,
        command: &ReplicatedCommand,
        ctx: &mut C,
    ) -> Option<Vec<u8>>;

    /// The write that a replicated command makes here, without applying it. None if it differs from the head's.
    fn replay(&mut self, range: RangeId, command: &ReplicatedCommand, ctx: &C) -> Option<Write>;
}
