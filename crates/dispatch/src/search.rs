//! The table entries of the `FT.*` commands. The session runs them in the background, because they need the commander or all heads.

use bytes::Bytes;
use keyval_acl::{KeyAccess, User};
use keyval_messages::client::Reply;
use keyval_search::UNSUPPORTED_COMMANDS;
use keyval_types::Database;

use super::spec::{DEFAULTS, Flags, SEARCH_GROUP, Spec, Work};

// The ACL categories are those of Redis 8, which do not follow from the flags.
const READ: Spec = Spec {
    flags: Flags::READONLY.and(Flags::NOSCRIPT).and(Flags::LISTED_CATEGORIES),
    categories: &["search", "read"],
    group: SEARCH_GROUP,
    since: "8.0.0",
    work: Work::Connection(|_, _, _| Reply::error("ERR search commands need a connection to a running node").into()),
    ..DEFAULTS
};
const WRITE: Spec =
    Spec { flags: Flags::WRITE.and(Flags::NOSCRIPT).and(Flags::LISTED_CATEGORIES), categories: &["search"], ..READ };
const GROW: Spec = Spec { complexity: "O(1); existing keys are indexed in the background", ..WRITE };

pub(super) const COMMANDS: &[Spec] = &[
    Spec { name: "ft.create", arity: -3, summary: "Creates an index on hashes or JSON documents.", ..GROW },
    Spec { name: "ft.alter", arity: -2, summary: "Adds fields to an index.", ..GROW },
    Spec {
        name: "ft.dropindex",
        arity: -2,
        categories: &["search", "write", "slow", "dangerous"],
        summary: "Removes an index, and with DD its documents.",
        complexity: "O(1), or O(N) in the number of documents with DD",
        ..WRITE
    },
    Spec {
        name: "ft.tagvals",
        arity: 3,
        categories: &["search", "read", "slow", "dangerous"],
        summary: "Returns the distinct values of a tag field.",
        complexity: "O(N) in the number of documents",
        ..READ
    },
    Spec {
        name: "ft.info",
        arity: 2,
        flags: Flags::READONLY.and(Flags::LISTED_CATEGORIES),
        categories: &["search"],
        summary: "Returns the definition and the figures of an index.",
        ..READ
    },
    Spec {
        name: "ft._list",
        categories: &["search", "admin", "slow"],
        arity: 1,
        summary: "Returns the names of the indexes.",
        complexity: "O(N) in the number of indexes",
        ..READ
    },
    Spec { name: "ft.aliasadd", arity: 3, summary: "Gives an index another name.", ..WRITE },
    Spec { name: "ft.aliasupdate", arity: 3, summary: "Points an alias at an index.", ..WRITE },
    Spec { name: "ft.aliasdel", arity: 2, summary: "Removes an alias.", ..WRITE },
    Spec {
        name: "ft.search",
        arity: -3,
        summary: "Returns the documents that match a query.",
        complexity: "O(N) in the number of documents that may match",
        ..READ
    },
    Spec {
        name: "ft.aggregate",
        categories: &["search", "read", "fast"],
        arity: -3,
        summary: "Groups, computes and sorts over the documents that match a query.",
        complexity: "O(N) in the number of documents that may match",
        ..READ
    },
    Spec {
        name: "ft.hybrid",
        arity: -7,
        since: "8.4.0",
        summary: "Fuses the best results of a text query and a vector query.",
        complexity: "O(N) in the number of documents that may match",
        ..READ
    },
    Spec {
        name: "ft.config",
        categories: &["search", "admin"],
        arity: -3,
        summary: "Returns the fixed settings of search.",
        ..READ
    },
    Spec {
        name: "ft.cursor",
        arity: -4,
        summary: "Reads the next rows of an aggregation, or discards them.",
        complexity: "O(N) in the number of rows",
        ..READ
    },
];

/// A search command that is to be checked against the keys of its indexes, which its arguments do not name.
#[derive(Clone, Copy, Debug)]
pub struct IndexAccess<'a> {
    /// Its entry.
    pub spec: &'a Spec,
    /// A rule such as `+ft.search|books` allows a command only with this argument.
    pub first_argument: Option<&'a [u8]>,
    /// The selected database.
    pub database: Database,
    /// What it does with the keys.
    pub access: KeyAccess,
}

impl IndexAccess<'_> {
    /// The reply to a user that lacks a prefix.
    pub const DENIED: &'static str = "NOPERM User does not have the required permissions to query the index";

    /// As for any command, a single selector must allow all of it: the command, the database and every prefix. If none does, returns
    /// the prefix at which the furthest selector has stopped. An index has at least one prefix.
    pub fn denied_prefix<'p>(&self, user: &User, prefixes: &[&'p Bytes]) -> Option<&'p Bytes> {
        let categories: Vec<_> = self.spec.all_categories().collect();
        let mut furthest = 0;
        for selector in user.selectors() {
            if selector.allows_database(self.database)
                && selector.allows_command(self.spec.name, &categories, self.first_argument)
            {
                let denied = prefixes.iter().position(|prefix| !selector.allows_prefix(prefix, self.access))?;
                furthest = furthest.max(denied);
            }
        }
        Some(prefixes[furthest])
    }
}

/// The error for a search command of Redis that keyval leaves out.
pub(super) fn refuse_unsupported(name: &[u8]) -> Option<Reply> {
    UNSUPPORTED_COMMANDS.iter().find(|(command, _)| command.as_bytes().eq_ignore_ascii_case(name))?;
    keyval_search::Command::parse(name, &[]).err().map(|error| Reply::error(format!("ERR {error}")))
}
