//! The errors of the `FT.*` commands.

/// An error reply. Its text is the whole line, and as in Redis most have no code such as `ERR`.
/// Clients compare the texts of the errors about names, which the server raises.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// `FT.INFO`, `FT.ALTER` or an alias command names no index.
    #[error("Unknown index name")]
    UnknownIndex,
    /// `FT.DROPINDEX` names no index.
    #[error("Unknown Index name")]
    UnknownIndexToDrop,
    /// A query names no index. Programs for Redis look for "no such index", and those for
    /// valkey-search for "not found". See [`Error::no_such_index`].
    #[error("Index not found: {0}: no such index")]
    NoSuchIndex(String),
    /// `FT.CURSOR READ` names no cursor.
    #[error("Cursor not found, id: {0}")]
    UnknownCursor(u64),
    /// `FT.CURSOR DEL` names no cursor.
    #[error("Cursor does not exist")]
    UnknownCursorToDelete,
    /// An index has [`MAX_CURSORS`](crate::limits::MAX_CURSORS) already.
    #[error("Too many cursors allocated for index")]
    TooManyCursors,
    /// A query has met an index, or the result of a query, with another definition than its own.
    #[error("The index was changed while the query was running")]
    IndexChanged,
    /// A document has changed between the query that found it and the one that loads it.
    #[error("TRYAGAIN a document of the result has changed meanwhile")]
    RowChanged,
    /// A query has run for longer than its `TIMEOUT`.
    #[error("Timeout limit was reached")]
    Timeout,
    /// A command has too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    /// A query string or an expression breaks the grammar.
    #[error("Syntax error at offset {offset} near {near}")]
    Syntax {
        /// Bytes before the error.
        offset: usize,
        /// The word at the error.
        near: String,
    },
    /// Any other bad argument.
    #[error("{0}")]
    Invalid(String),
    /// A feature of Redis that keyval leaves out.
    #[error("{0} is not supported by keyval (see docs/search.md)")]
    Unsupported(String),
    /// A command exceeds one of the [`limits`](crate::limits).
    #[error("{what} exceeds maximum of {limit}")]
    Limit {
        /// The quantity that is too large.
        what: &'static str,
        /// Its greatest allowed value.
        limit: usize,
    },
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// The error of `FT.SEARCH` and `FT.AGGREGATE` for a missing index.
    pub fn no_such_index(name: &[u8]) -> Self {
        Self::NoSuchIndex(printable(name))
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::Invalid(message.into())
    }

    pub(crate) fn unsupported(feature: impl Into<String>) -> Self {
        Self::Unsupported(feature.into())
    }

    pub(crate) fn syntax(text: &[u8], offset: usize) -> Self {
        let rest = text.get(offset..).unwrap_or_default();
        let word = rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        Self::Syntax { offset, near: printable(word) }
    }
}

pub(crate) fn check_limit(what: &'static str, amount: usize, limit: usize) -> Result<()> {
    if amount > limit { Err(Error::Limit { what, limit }) } else { Ok(()) }
}

/// A client's bytes as part of an error, which must be one short line.
pub(crate) fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(128)]).replace(char::is_control, " ")
}
