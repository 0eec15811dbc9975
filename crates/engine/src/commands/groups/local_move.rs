//! Moves keys between two ranges of one shard, as part of one write.

use keyval_types::RangeId;

use crate::commands::transaction::{any_queued, split_exec};
use crate::commands::{Args, Call, ChangeLog, Keyspaces};

/// One write moves at most this many bytes of keys and values, and this many elements of large collections.
const MAX_BYTES: usize = 1 << 20;
const MAX_ELEMENTS: usize = 8_192;

/// The moves of one write.
#[derive(Debug, Default)]
pub struct LocalMoves {
    /// How many keys have moved.
    pub keys: usize,
    bytes: usize,
    elements: usize,
}

/// What has become of a key that should move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveOutcome {
    /// The change log has its move.
    Moved,
    /// Its source has no record of it.
    Absent,
    /// It is still at its source: it has expired there, both ranges have it, or the write has no room for it.
    Left,
}

impl LocalMoves {
    /// Adds the move of a key to the change log. It causes no notification, and the key keeps its idle time.
    pub fn add(
        &mut self,
        key: &[u8],
        (source, destination): (RangeId, RangeId),
        keyspaces: &mut impl Keyspaces,
        log: &mut ChangeLog,
        wall_ms: u64,
    ) -> MoveOutcome {
        let origin = keyspaces.keyspace(source);
        let target = keyspaces.keyspace(destination);
        let Some(sample) = origin.usage(key) else { return MoveOutcome::Absent };
        let large = sample.entry.collection_id().and(origin.collection(sample.entry));
        let bytes = self.bytes + sample.bytes;
        let elements = self.elements + large.map_or(0, |large| large.len());
        if bytes > MAX_BYTES
            || elements > MAX_ELEMENTS
            || sample.entry.is_expired(wall_ms)
            || target.peek(key).is_some()
        {
            return MoveOutcome::Left;
        }
        *self = Self { keys: self.keys + 1, bytes, elements };
        let idle_seconds = u64::from(sample.idle);
        let frequency = sample.frequency;
        log.moves_keys = true;
        log.enter_range(destination);
        log.put_copy(target, key, sample.entry, large);
        log.enter_range(source);
        log.delete(origin.hint(key), key);
        log.apply_early(keyspaces);
        keyspaces.keyspace_mut(destination).set_usage(key, idle_seconds, Some(frequency));
        MoveOutcome::Moved
    }
}

/// Visits the keys that a command names, or that an `EXEC` request names or watches.
pub fn for_each_named_key(args: Args<'_>, mut visit: impl FnMut(&[u8])) {
    if let Some((watched, _)) = split_exec(args) {
        watched.iter().for_each(|(key, _)| visit(key));
    }
    let mut visit_command = |args: Args<'_>| {
        Call::new(args).into_iter().flat_map(|call| call.keys()).for_each(&mut visit);
        false
    };
    any_queued(args, &mut visit_command).unwrap_or_else(|| visit_command(args));
}
