//! The limits on definitions, documents and queries. `docs/search.md` lists them for users.

/// Fields of one index.
pub const MAX_FIELDS: usize = 1024;
/// Bytes of all the arguments that define an index.
pub const MAX_DEFINITION_BYTES: usize = 256 << 10;
/// Dimensions of a vector field.
pub const MAX_DIMENSIONS: usize = 32_768;
/// Bytes of the values that one document gives to an index. A larger document does not fit.
pub const MAX_DOCUMENT_BYTES: usize = 2 << 20;
/// Bytes of a word or a tag. Longer ones are cut, both in documents and in queries.
pub const MAX_TERM_BYTES: usize = 4096;

/// Bytes of a query string, and of all the expressions of a command.
pub const MAX_QUERY_BYTES: usize = 1 << 20;
/// Nested brackets and operators in a query string or an expression.
pub const MAX_DEPTH: usize = 128;
/// Words, tags and ranges of a query, and operands of a command's expressions. A word counts once
/// for each field that it searches, and a long term once more for every 64 bytes.
pub const MAX_TERMS: usize = 16_384;
/// Terms of a query that expand: prefixes, suffixes, wildcards and fuzzy words. Each one matches
/// every word that fits it, however many there are.
pub const MAX_EXPANDING_TERMS: usize = 128;
/// `KNN` and `VECTOR_RANGE` clauses of a query.
pub const MAX_VECTOR_CLAUSES: usize = 16;
/// Properties that a command returns, loads or computes.
pub const MAX_PROPERTIES: usize = 1024;
/// `APPLY`, `FILTER`, `GROUPBY`, `SORTBY` and `LIMIT` steps of an aggregation.
pub const MAX_STEPS: usize = 256;
/// Bytes of a string that an expression computes.
pub const MAX_STRING_BYTES: usize = 1 << 20;
/// Bytes of all the values that the expressions of one stage read and compute for one row.
pub const MAX_COMPUTED_BYTES: usize = 16 << 20;

/// The offset plus the count of `LIMIT`, the `k` of `KNN`, and the rows or groups of a result.
pub const MAX_ROWS: usize = 1_000_000;
/// Rows of one reply. A cursor reads more.
pub const MAX_REPLY_ROWS: usize = 100_000;
/// Rows of one page of a cursor. A greater `COUNT` gets this many.
pub const MAX_PAGE_ROWS: usize = 10_000;
/// Rows that `FT.HYBRID` takes from each of its queries.
pub const MAX_WINDOW: usize = 10_000;
/// Bytes of the rows or groups that one step of a query holds.
pub const MAX_RESULT_BYTES: usize = 256 << 20;
/// Open cursors of one index on one node. The server enforces this limit.
pub const MAX_CURSORS: usize = 128;
/// The longest and the default `MAXIDLE` of a cursor, in milliseconds.
pub const MAX_CURSOR_IDLE_MS: u64 = 300_000;
