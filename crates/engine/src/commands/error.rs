//! The errors that a command handler returns.

use std::borrow::Cow;

use keyval_messages::client::Reply;

/// Why a command failed. The text is the error reply, and begins with the error code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The options are unknown or contradict each other.
    #[error("ERR syntax error")]
    Syntax,
    /// An argument or a value is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// An argument or a value is not a floating-point number.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// A count is negative or not an integer.
    #[error("ERR value is out of range, must be positive")]
    MustBePositive,
    /// The result of an increment does not fit in 64 bits.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// The key holds another data type than the command works on.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The command needs a key that exists.
    #[error("ERR no such key")]
    NoSuchKey,
    /// The named command got too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    WrongArity(&'static str),
    /// The named command got an expiry that is not positive or overflows.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpiry(&'static str),
    /// The command holds more memory than its node has for it.
    #[error(transparent)]
    OutOfMemory(#[from] keyval_meter::OutOfMemory),
    /// An error of one command alone.
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl CommandError {
    /// An error with this text, which begins with the error code.
    pub fn other(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Other(text.into())
    }
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::Other(text) => Self::Error(text),
            error => Self::error(error.to_string()),
        }
    }
}
