//! Bounds the size of one write. Its changes travel to each replica in one peer frame, and so does its reply if the command was forwarded.

use super::{ChangeLog, CommandError, ReplyWriter, Savepoint};

/// Below the limit of a peer frame, and above what the longest `MSET` needs.
const MAX_WRITE_BYTES: usize = 526 << 20;

/// The most that a change takes in a frame besides its key and value. It also covers an element of the reply.
const CHANGE_OVERHEAD_BYTES: usize = 48;

/// Checks that the changes since `start` can be replicated, and that the reply can be delivered.
#[inline]
pub(super) fn check_write_size(log: &ChangeLog, start: Savepoint, reply: &ReplyWriter<'_>) -> Result<(), CommandError> {
    // One change is no larger than the command that a client sent.
    if log.changes_since(start).len() <= 1 { Ok(()) } else { check_changes(log, start, reply) }
}

fn check_changes(log: &ChangeLog, start: Savepoint, reply: &ReplyWriter<'_>) -> Result<(), CommandError> {
    let changed: usize = log.changes_since(start).map(|change| change.data_bytes()).sum();
    let bytes = changed.max(reply.value_weight()) + log.changes_since(start).len() * CHANGE_OVERHEAD_BYTES;
    if bytes <= MAX_WRITE_BYTES {
        return Ok(());
    }
    let (mib, limit) = (bytes.div_ceil(1 << 20), MAX_WRITE_BYTES >> 20);
    Err(CommandError::other(format!(
        "ERR the write is too large: it needs {mib} MiB and the limit is {limit} MiB; nothing was applied, split it into several commands"
    )))
}
