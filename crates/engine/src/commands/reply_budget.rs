//! Bounds a reply that can repeat an element, so that the size of the collection does not bound it.

use super::CommandError;
use crate::keyspace::compression::copies::ReadLimit;

/// The limit on the strings of such a reply, not counting the longest.
const MAX_BYTES: usize = 128 << 20;

/// Counts the bytes of the strings in one reply.
#[derive(Debug, Default)]
pub(super) struct ReplyBudget {
    total: usize,
    longest: usize,
}

impl ReplyBudget {
    /// Counts a string of this length. Fails once the reply is too long, or has decompressed too much.
    #[inline]
    pub(super) fn spend(&mut self, length: usize) -> Result<(), CommandError> {
        self.total += length;
        self.longest = self.longest.max(length);
        if self.total - self.longest > MAX_BYTES || ReadLimit::cuts_off() { Err(too_long()) } else { Ok(()) }
    }
}

#[cold]
fn too_long() -> CommandError {
    let mib = MAX_BYTES >> 20;
    CommandError::other(format!("ERR the reply is too long: more than {mib} MiB; ask for fewer elements at a time"))
}
