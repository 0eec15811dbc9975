//! Tells the `FT.*` commands apart, and reads the arguments that need no definition.

use bytes::Bytes;

use crate::arguments::{Arguments, keyword};
use crate::error::{Error, Result};
use crate::query::QueryKind;

/// The names of the commands that [`Command::parse`] reads.
pub const COMMANDS: &[&str] = &[
    "FT.CREATE",
    "FT.ALTER",
    "FT.DROPINDEX",
    "FT.INFO",
    "FT._LIST",
    "FT.ALIASADD",
    "FT.ALIASUPDATE",
    "FT.ALIASDEL",
    "FT.SEARCH",
    "FT.AGGREGATE",
    "FT.HYBRID",
    "FT.CURSOR",
    "FT.CONFIG",
    "FT.TAGVALS",
];

/// The commands of Redis that keyval leaves out, each with the feature that its error names.
pub const UNSUPPORTED_COMMANDS: &[(&str, &str)] = &[
    ("FT.SUGADD", "suggestions"),
    ("FT.SUGGET", "suggestions"),
    ("FT.SUGDEL", "suggestions"),
    ("FT.SUGLEN", "suggestions"),
    ("FT.SYNUPDATE", "synonyms"),
    ("FT.SYNDUMP", "synonyms"),
    ("FT.SPELLCHECK", "spell checking"),
    ("FT.DICTADD", "spell checking"),
    ("FT.DICTDEL", "spell checking"),
    ("FT.DICTDUMP", "spell checking"),
    ("FT.EXPLAIN", "query plans"),
    ("FT.EXPLAINCLI", "query plans"),
    ("FT.PROFILE", "query plans"),
    ("FT.ADD", "replaced by HSET"),
    ("FT.DEL", "replaced by DEL"),
    ("FT.GET", "replaced by HGETALL"),
    ("FT.MGET", "replaced by HGETALL"),
    ("FT.DROP", "replaced by FT.DROPINDEX"),
];

/// An `FT.*` command. An `index` may be the name of an index or an alias.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are the arguments of the documented commands")]
pub enum Command<'a> {
    /// `FT.CREATE`, with the arguments for [`Definition::parse`](crate::Definition::parse).
    Create { arguments: &'a [Bytes] },
    /// `FT.ALTER`, with the arguments for [`Definition::alter`](crate::Definition::alter).
    Alter { index: &'a Bytes, arguments: &'a [Bytes] },
    /// `FT.DROPINDEX`.
    Drop { index: &'a Bytes, delete_documents: bool },
    /// `FT.INFO`.
    Info { index: &'a Bytes },
    /// `FT._LIST`.
    List,
    /// `FT.ALIASADD`, or `FT.ALIASUPDATE`, which may replace an alias.
    SetAlias { alias: &'a Bytes, index: &'a Bytes, replace: bool },
    /// `FT.ALIASDEL`.
    DeleteAlias { alias: &'a Bytes },
    /// `FT.SEARCH`, `FT.AGGREGATE` or `FT.TAGVALS`, with the arguments for [`Query::parse`](crate::Query::parse).
    Query { kind: QueryKind, index: &'a Bytes, arguments: &'a [Bytes] },
    /// `FT.HYBRID`, with the arguments for [`HybridQuery::parse`](crate::HybridQuery::parse).
    Hybrid { index: &'a Bytes, arguments: &'a [Bytes] },
    /// `FT.CONFIG GET`, which [`describe_settings`](crate::describe_settings) answers.
    GetSettings { name: &'a Bytes },
    /// `FT.CURSOR READ`.
    ReadCursor { index: &'a Bytes, cursor: u64, count: Option<usize> },
    /// `FT.CURSOR DEL`.
    DeleteCursor { index: &'a Bytes, cursor: u64 },
}

impl<'a> Command<'a> {
    /// Reads the command `name` with the arguments that follow it.
    pub fn parse(name: &[u8], arguments: &'a [Bytes]) -> Result<Self> {
        let name = keyword(name);
        if let Some((_, feature)) = UNSUPPORTED_COMMANDS.iter().find(|(command, _)| *command == name) {
            return Err(Error::unsupported(format!("{name} ({feature})")));
        }
        Ok(match (name.as_str(), arguments) {
            ("FT.CREATE", [_, _, ..]) => Self::Create { arguments },
            ("FT.ALTER", [index, arguments @ ..]) => Self::Alter { index, arguments },
            ("FT.DROPINDEX", [index]) => Self::Drop { index, delete_documents: false },
            ("FT.DROPINDEX", [index, option]) => match keyword(option).as_str() {
                "DD" => Self::Drop { index, delete_documents: true },
                // redis-py sends an empty argument to keep the documents.
                "" | "KEEPDOCS" => Self::Drop { index, delete_documents: false },
                _ => return Err(Error::invalid("Unknown argument")),
            },
            ("FT.INFO", [index]) => Self::Info { index },
            ("FT._LIST", []) => Self::List,
            ("FT.ALIASADD", [alias, index]) => Self::SetAlias { alias, index, replace: false },
            ("FT.ALIASUPDATE", [alias, index]) => Self::SetAlias { alias, index, replace: true },
            ("FT.ALIASDEL", [alias]) => Self::DeleteAlias { alias },
            ("FT.SEARCH", [index, _, ..]) => Self::Query { kind: QueryKind::Search, index, arguments: &arguments[1..] },
            ("FT.AGGREGATE", [index, _, ..]) => {
                Self::Query { kind: QueryKind::Aggregate, index, arguments: &arguments[1..] }
            }
            ("FT.TAGVALS", [index, _]) => Self::Query { kind: QueryKind::TagValues, index, arguments: &arguments[1..] },
            ("FT.HYBRID", [index, _, ..]) => Self::Hybrid { index, arguments: &arguments[1..] },
            ("FT.CONFIG", [action, name]) if keyword(action) == "GET" => Self::GetSettings { name },
            ("FT.CONFIG", [action, _, ..]) if keyword(action) != "GET" => {
                return Err(Error::unsupported(format!("FT.CONFIG {}", keyword(action))));
            }
            ("FT.CURSOR", [action, index, _, ..]) => Self::parse_cursor(action, index, Arguments(&arguments[2..]))?,
            (known, _) if COMMANDS.contains(&known) => return Err(Error::Arity(name.to_lowercase())),
            _ => return Err(Error::unsupported(name)),
        })
    }

    fn parse_cursor(action: &[u8], index: &'a Bytes, mut arguments: Arguments<'_>) -> Result<Self> {
        let cursor = arguments.number("CURSOR").map_err(|_| Error::invalid("Bad cursor ID"))?;
        let count = arguments.eat("COUNT").then(|| arguments.number("COUNT")).transpose()?;
        match (keyword(action).as_str(), arguments.next()) {
            ("READ", None) => Ok(Self::ReadCursor { index, cursor, count }),
            ("DEL", None) => Ok(Self::DeleteCursor { index, cursor }),
            ("READ" | "DEL", Some(_)) => Err(Error::invalid("Unknown argument")),
            _ => Err(Error::invalid("Unknown subcommand")),
        }
    }
}
