//! Replicates the clone of a large collection as the command `COPY source destination`.
//!
//! `COPY`, `RENAME` and `MOVE` within a shard clone the collection's leaves. The clone is a write of
//! its own, and the next write gives it its key. A serving replica clones its own collection, and a
//! digest proves that it has the same. The backlog and the archive get every record, as for any
//! replicated command (`command_replay`).

use bytes::Bytes;
use keyval_engine::commands::Cloned;
use keyval_engine::keyspace::{CloneLimits, CollectionClone};
use keyval_messages::chain::ReplicatedCommand;
use keyval_types::{Database, RangeId};

use super::Executor;
use crate::chain::context::{Context, StoreContext};
use keyval_replication::Replication;

const COMMAND: &[u8] = b"COPY";

/// The records of a clone exist this many times for a moment: in the keyspace, the write, the
/// backlog and the archive. Together they may take half of the memory limit.
const COPIES_IN_MEMORY: usize = 4;

/// Which collections a command at this head may clone. Larger ones are streamed.
#[inline]
pub(super) fn clone_limits(replication: &Replication, shared: &StoreContext) -> CloneLimits {
    let limits = &shared.env.limits;
    // A joiner gets the records, and its copy would restart behind too many.
    let for_log =
        if replication.membership().has_joiner() { limits.dirty_bytes / 2 } else { 2 * limits.streaming_bytes };
    let max_bytes = for_log.min(limits.memory / 2 / COPIES_IN_MEMORY);
    let clamp = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    CloneLimits { min_elements: clamp(limits.keys_a_step), max_bytes: clamp(max_bytes) }
}

/// None if a replica could not repeat the clone.
pub(super) fn command_of(clone: &Cloned, ctx: &Context) -> Option<ReplicatedCommand> {
    let words = [Bytes::from_static(COMMAND)].into_iter().chain(clone.keys.clone()).collect();
    Some(ReplicatedCommand { words, wall_ms: ctx.now.wall_ms, digest: clone.digest? })
}

impl Executor {
    /// The clone that a command makes in a range, and its encoded records. None for another command,
    /// and if this replica does not have the head's collection.
    pub(super) fn repeat_clone(
        &self,
        range: RangeId,
        command: &ReplicatedCommand,
        ctx: &Context,
    ) -> Option<(CollectionClone, Vec<u8>)> {
        let [name, key, _] = &command.words[..] else { return None };
        if name != COMMAND {
            return None;
        }
        let groups = &ctx.shared.groups;
        let target = self.ranges[range].keyspace();
        // The source may be in any database.
        let databases = (0..Database::COUNT).filter_map(|number| Database::new(number as i64));
        let ranges = databases.map(|database| groups.locator(groups.key_map(database)).range_of(key));
        let mut sources = ranges.filter_map(|source| self.ranges.get(source)?.keyspace().clone_source(key, target));
        let source = sources.find(|source| source.digest() == command.digest)?;
        Some((source.to_clone(), source.encode()))
    }
}
