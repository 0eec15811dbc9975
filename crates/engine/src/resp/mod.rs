//! What clients speak, RESP2 and RESP3: their bytes to commands, replies to bytes. Pure.
//!
//! After the protocol's description at redis.io/docs/latest/develop/reference/protocol-spec. Input comes in pieces of any
//! size, cut anywhere; the same bytes give the same commands and the same error however they were cut. A word of a command is
//! a slice of the buffer it arrived in. Nothing is allocated in a size that a number from the wire asks for, only in the size
//! of what has arrived, and the limits are stricter while the client has not said who it is.
//! Not here: what the words mean (`commands`), when input is read and output written (`actors::session`).

mod decode;
mod double;
mod encode;
mod glance;
mod inline;
mod parser;

#[cfg(test)]
mod tests;

pub use decode::decode;
pub use double::{DoubleText, format_double, parse_double};
pub use encode::{
    encode, encode_aggregate_header, encode_array, encode_bytes, encode_flat, encode_length, encode_piece,
};
pub(crate) use encode::{encode_double, encode_header, encode_integer, format_integer};
pub use glance::{Glance, borrow_arguments, glance, glance_along, glance_for};
pub use parser::Parser;
pub use parser::integer;

use keyval_messages::client::Reply;

/// The version of the protocol in which a connection is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// What a connection begins with.
    #[default]
    Resp2,
    /// Asked for by `HELLO 3`.
    Resp3,
}

impl Protocol {
    /// As `HELLO` counts.
    pub fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// How much a client may ask us to hold for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Words of one command.
    pub words: usize,
    /// Of these so many are of use. A command with more is passed over: see [`ProtocolError::Words`].
    pub kept: usize,
    /// Bytes of one word.
    pub word: usize,
    /// Bytes of one inline command.
    pub inline: usize,
    /// Bytes of one whole command.
    pub command: usize,
}

impl Limits {
    /// Before the client has said who it is.
    pub const STRANGER: Self = Self { words: 10, kept: 10, word: 16 << 10, inline: 16 << 10, command: 1 << 20 };
    /// Afterwards. A command is no longer than what one node can pass on to another.
    pub const CLIENT: Self =
        Self { words: 1 << 20, kept: 200_001, word: 512 << 20, inline: 64 << 10, command: 520 << 20 };
}

/// Why a connection's input is no command. Told to the client; then the connection is closed, where nobody knows where the next
/// command begins ([`ProtocolError::is_final`]).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An inline command without an end.
    #[error("too big inline request")]
    InlineTooBig,
    /// A quote that is not closed.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// A browser that was tricked into talking to us.
    #[error("this is not HTTP")]
    Http,
    /// A count of words without an end.
    #[error("too big mbulk count string")]
    CountTooBig,
    /// A count of words that is no number or too large.
    #[error("invalid multibulk length")]
    Count,
    /// More words than so many, which is all that the command can have use for. The next one can be read.
    #[error("too many arguments: more than {}; nothing was applied, send fewer at a time", .0 - 1)]
    Words(usize),
    /// More words than a stranger may send.
    #[error("unauthenticated multibulk length")]
    StrangerCount,
    /// A length of a word without an end.
    #[error("too big bulk count string")]
    LengthTooBig,
    /// Something else where a word should begin.
    #[error("expected '$', got '{0}'")]
    Expected(char),
    /// A length of a word that is no number or too large.
    #[error("invalid bulk length")]
    Length,
    /// A longer word than a stranger may send.
    #[error("unauthenticated bulk length")]
    StrangerLength,
    /// A word that does not end where its length says.
    #[error("expected CRLF after a bulk string")]
    End,
    /// A command that is larger than all a client may have us hold.
    #[error("too big request")]
    CommandTooBig,
    /// A reply of an unknown kind, or one that contradicts itself.
    #[error("invalid reply")]
    Reply,
    /// A reply that is nested deeper than any of ours.
    #[error("too deeply nested reply")]
    Depth,
}

impl ProtocolError {
    /// What the client is told.
    pub fn reply(&self) -> Reply {
        Reply::error(if self.is_final() { format!("ERR Protocol error: {self}") } else { format!("ERR {self}") })
    }

    /// Whether nothing behind it can be understood.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::Words(_))
    }
}
