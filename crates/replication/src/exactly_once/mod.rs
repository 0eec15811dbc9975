//! What the senders of writes share, so that a write whose reply is lost can be sent again and still runs once. The design follows RIFL
//! (Lee et al., SOSP 2015). docs/internals/protocol.md has the guards, and `replies` is the other end.
//!
//! - A sender numbers each write. It also numbers a read that a write to the same range follows, because a repeated read could see that write.
//! - The number and the reply travel down the chain with the write. So any later head either has both or neither.
//! - Each id carries its sender's low-water mark, below which the replicas forget.
//! - After a loss the sender repeats the commands in their order. The head answers from its table, or runs them.

mod numbers;

pub use keyval_messages::write_id::{Attempt, Sender, WriteId};
pub use numbers::Numbers;

use keyval_dictionary::Dictionary;
use keyval_messages::client::Reply;

/// Whether writes are numbered. On a mesh of one node, no other head can take over.
#[inline]
pub fn needs_numbers(dictionary: &Dictionary) -> bool {
    dictionary.roster.len() > 1
}

/// The refusal of a command that may not be sent again, because a later one may have been applied.
pub fn overtaken() -> Reply {
    Reply::error(
        "TRYAGAIN the range moved and a later command of this connection was executed first; nothing was applied",
    )
}
