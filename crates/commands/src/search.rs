//! The table entries of the `FT.*` commands. The session runs them in the background, because they need the commander or all heads.

use keyval_messages::client::Reply;
use keyval_search::UNSUPPORTED_COMMANDS;

use super::spec::{DEFAULTS, Flags, SEARCH_GROUP, Spec, Work};

const READ: Spec = Spec {
    flags: Flags::READONLY.and(Flags::NOSCRIPT),
    categories: &["search"],
    group: SEARCH_GROUP,
    since: "8.0.0",
    work: Work::Connection(|_, _, _| Reply::error("ERR search commands need a connection to a running node").into()),
    ..DEFAULTS
};
const WRITE: Spec = Spec { flags: Flags::WRITE.and(Flags::NOSCRIPT), ..READ };
const GROW: Spec = Spec { complexity: "O(1); existing keys are indexed in the background", ..WRITE };

pub(super) const COMMANDS: &[Spec] = &[
    Spec { name: "ft.create", arity: -3, summary: "Creates an index on hashes or JSON documents.", ..GROW },
    Spec { name: "ft.alter", arity: -2, summary: "Adds fields to an index.", ..GROW },
    Spec {
        name: "ft.dropindex",
        arity: -2,
        categories: &["search", "dangerous"],
        summary: "Removes an index, and with DD its documents.",
        complexity: "O(1), or O(N) in the number of documents with DD",
        ..WRITE
    },
    Spec { name: "ft.info", arity: 2, summary: "Returns the definition and the figures of an index.", ..READ },
    Spec {
        name: "ft._list",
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
    Spec { name: "ft.config", arity: -3, summary: "Returns the fixed settings of search.", ..READ },
    Spec {
        name: "ft.cursor",
        arity: -4,
        summary: "Reads the next rows of an aggregation, or discards them.",
        complexity: "O(N) in the number of rows",
        ..READ
    },
];

/// The error for a search command of Redis that keyval leaves out.
pub(super) fn refuse_unsupported(name: &[u8]) -> Option<Reply> {
    UNSUPPORTED_COMMANDS.iter().find(|(command, _)| command.as_bytes().eq_ignore_ascii_case(name))?;
    keyval_search::Command::parse(name, &[]).err().map(|error| Reply::error(format!("ERR {error}")))
}
