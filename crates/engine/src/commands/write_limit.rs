//! Bounds the size of one write. Its changes travel to each replica in one peer frame, and so does its reply if the command was forwarded.

use keyval_messages::changes::LARGE_CHANGE_BYTES;
use keyval_meter as meter;

use super::{ChangeLog, CommandError, ReplyWriter, Savepoint};

/// Below the limit of a peer frame, and above what the longest `MSET` needs.
const MAX_WRITE_BYTES: usize = 526 << 20;

/// The most that a change takes in a frame besides its key and value. It also covers an element of the reply.
const CHANGE_OVERHEAD_BYTES: usize = 48;

/// Checks that the changes since `start` can be replicated, and that the reply can be delivered.
#[inline]
pub(super) fn check_write_size(log: &ChangeLog, start: Savepoint, reply: &ReplyWriter<'_>) -> Result<(), CommandError> {
    match log.changes_since(start).len() {
        0 => Ok(()),
        // One change is a single value, which fits into a frame.
        1 if !reply.has_strings() => Ok(()),
        _ => check_changes(log, start, reply),
    }
}

fn check_changes(log: &ChangeLog, start: Savepoint, reply: &ReplyWriter<'_>) -> Result<(), CommandError> {
    let changed: usize = log.changes_since(start).map(|change| change.data_bytes()).sum();
    let overhead = log.changes_since(start).len() * CHANGE_OVERHEAD_BYTES;
    let reply_bytes = reply.value_weight();
    let bytes = changed.max(reply_bytes) + overhead;
    if bytes < LARGE_CHANGE_BYTES {
        return Ok(());
    }
    meter::check_reply(reply_bytes, true)?;
    // The commit copies the changes into the backlog, and from there to the archive and the peers.
    meter::reserve(2 * changed + overhead)?;
    if bytes <= MAX_WRITE_BYTES {
        return Ok(());
    }
    let (mib, limit) = (bytes.div_ceil(1 << 20), MAX_WRITE_BYTES >> 20);
    Err(CommandError::other(format!(
        "ERR the write is too large: it needs {mib} MiB and the limit is {limit} MiB; nothing was applied, split it into several commands"
    )))
}
