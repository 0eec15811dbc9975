//! RESP2 and RESP3: parses commands and encodes replies, without any I/O.
//!
//! It follows the specification at redis.io/docs/latest/develop/reference/protocol-spec.
//!
//! - The same bytes give the same commands and the same error, however they are split into reads.
//! - A command's arguments are slices of the buffer that they arrived in.
//! - Memory is allocated for bytes that have arrived, never for a length that a client announces.
//! - Stricter limits apply until the client has authenticated.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod decode;
mod double;
mod encode;
mod in_place;
mod inline;
mod parser;

#[cfg(test)]
mod tests;

pub use decode::{Decoder, decode};
pub use double::{DoubleText, format_double, parse_double};
pub use encode::{
    encode, encode_aggregate_header, encode_array, encode_bytes, encode_flat, encode_length, encode_piece,
};
pub use encode::{encode_double, encode_header, encode_integer, format_integer};
pub use in_place::borrow_arguments;
pub use parser::Parser;
pub use parser::integer;

use keyval_messages::client::Reply;

/// The version of the protocol in which a connection is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// The protocol of a new connection.
    #[default]
    Resp2,
    /// Selected by `HELLO 3`.
    Resp3,
}

impl Protocol {
    /// The version number, as in `HELLO`.
    pub fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// About how much memory an argument takes besides its contents, on its way from the parser to the keyspace.
pub const ARGUMENT_OVERHEAD_BYTES: usize = 128;

/// Limits on the size of a client's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most arguments that a command may announce. More is a protocol error.
    pub words: usize,
    /// The most arguments that are kept. A command with more is read and discarded: see [`ProtocolError::Words`].
    pub kept: usize,
    /// The most bytes in one argument.
    pub word: usize,
    /// The most bytes in one inline command.
    pub inline: usize,
    /// The most bytes in one whole command.
    pub command: usize,
}

impl Limits {
    /// The limits before a client has authenticated.
    pub const UNAUTHENTICATED: Self = Self { words: 10, kept: 10, word: 16 << 10, inline: 16 << 10, command: 1 << 20 };
    /// The limits after authentication. They ensure that a command can be forwarded to another node.
    ///
    /// The kept arguments may take 512 MiB besides their contents. The longest such command runs for seconds, which is well within the
    /// time for which a node may be busy with one step.
    pub const CLIENT: Self = Self {
        words: 64 << 20,
        kept: (512 << 20) / ARGUMENT_OVERHEAD_BYTES,
        word: 512 << 20,
        inline: 64 << 10,
        command: 520 << 20,
    };
}

/// Why input is not valid RESP. The client gets it as an error reply. The connection is then closed if the start of the next
/// command cannot be found ([`ProtocolError::is_final`]).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An inline command exceeds its limit.
    #[error("too big inline request")]
    InlineTooBig,
    /// A quote that is not closed.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// An HTTP request, as from a browser in a cross-protocol attack.
    #[error("this is not HTTP")]
    Http,
    /// The line with the argument count is too long.
    #[error("too big mbulk count string")]
    CountTooBig,
    /// The argument count is not a number, or is too large.
    #[error("invalid multibulk length")]
    Count,
    /// The command has more than this many arguments, counting its name. The next command can still be read.
    #[error("too many arguments: more than {}; nothing was applied, send fewer at a time", .0 - 1)]
    Words(usize),
    /// More arguments than an unauthenticated client may send.
    #[error("unauthenticated multibulk length")]
    StrangerCount,
    /// The line with an argument's length is too long.
    #[error("too big bulk count string")]
    LengthTooBig,
    /// An argument starts with this character instead of `$`.
    #[error("expected '$', got '{0}'")]
    Expected(char),
    /// An argument's length is not a number, or is too large.
    #[error("invalid bulk length")]
    Length,
    /// A longer argument than an unauthenticated client may send.
    #[error("unauthenticated bulk length")]
    StrangerLength,
    /// An argument is not followed by CRLF.
    #[error("expected CRLF after a bulk string")]
    End,
    /// The command exceeds [`Limits::command`].
    #[error("too big request")]
    CommandTooBig,
    /// A reply is malformed, or of an unknown type.
    #[error("invalid reply")]
    Reply,
    /// A reply is nested more deeply than any that keyval sends.
    #[error("too deeply nested reply")]
    Depth,
}

impl ProtocolError {
    /// The error reply for the client.
    pub fn reply(&self) -> Reply {
        Reply::error(if self.is_final() { format!("ERR Protocol error: {self}") } else { format!("ERR {self}") })
    }

    /// Whether the rest of the input cannot be parsed, so that the connection must close.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::Words(_))
    }
}
