//! What replication needs of the data to which its log is applied.

use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{ChangeRef, ReplicatedCommand, Write};
use keyval_messages::collections::dropped_by;
use keyval_messages::writes::WriteRef;
use keyval_types::RangeId;

use crate::chain::context::Context;
use crate::chain::replication::Replication;

/// A shorter write has too few elements to gain from [`Keyspace::build_collection`].
const MIN_BUILT_BYTES: usize = 2 << 10;

/// The data of one replica, which is the state machine of its log.
pub(crate) trait Dataset {
    /// The records of a range, to be copied, archived or compared. Empty while they are lent.
    fn keyspace(&self, range: RangeId) -> &Keyspace;

    /// The records, to load or discard a copy. Such a change is no write of the log, and no client is told of it.
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace;

    /// Whether the records are on another thread for now, so that they cannot be read.
    fn is_lent(&self, range: RangeId) -> bool;

    /// Applies a write that another replica has made. It becomes the log's next write afterwards.
    fn apply(&mut self, replication: &Replication, range: RangeId, write: WriteRef<'_>, ctx: &mut Context);

    /// Applies a replicated command that clones a collection, and returns its encoded changes. None, without any effect, for another
    /// command, and if the clone would differ from the head's.
    fn replay_clone(
        &mut self,
        replication: &Replication,
        range: RangeId,
        command: &ReplicatedCommand,
        ctx: &mut Context,
    ) -> Option<Vec<u8>>;

    /// The write that a replicated command makes here, without applying it. None if it differs from the head's.
    fn replay(&mut self, range: RangeId, command: &ReplicatedCommand, ctx: &Context) -> Option<Write>;
}

/// Applies a write's changes to a keyspace, and to nothing else.
pub(crate) fn apply_changes(range: RangeId, keyspace: &mut Keyspace, write: WriteRef<'_>, ctx: &mut Context) {
    let mut changes = write.changes();
    if matches!(write, WriteRef::Packed(text) if text.len() >= MIN_BUILT_BYTES) {
        let built = keyspace.build_collection(write.changes());
        changes.by_ref().take(built).for_each(drop);
    }
    for change in changes {
        match (change, dropped_by(change)) {
            (ChangeRef::Clear, _) => ctx.keep_flushed(range, std::mem::take(keyspace)),
            (_, Some(serial)) => ctx.shared.garbage.add_collection(keyspace.take_collection(serial)),
            _ => keyspace.apply(change),
        }
    }
}

/// Removes all keys. Their memory is freed incrementally.
pub(super) fn discard(keyspace: &mut Keyspace, ctx: &mut Context) {
    ctx.shared.garbage.add_keyspace(std::mem::take(keyspace));
}
