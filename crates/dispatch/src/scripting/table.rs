//! The table entries of `SCRIPT` and `FUNCTION`. Those of `EVAL` and `FCALL` are in the data engine.

use super::{Step, functions, scripts};
use crate::help::{HELP, help};
use crate::spec::{DEFAULTS, Flags, Spec, Work};

const STALE: Flags = Flags::NOSCRIPT.and(Flags::STALE);
const WRITE: Flags = Flags::NOSCRIPT.and(Flags::WRITE);
const WHILE_BUSY: Flags = Flags::NOSCRIPT.and(Flags::ALLOW_BUSY);

const ALL_SHARDS: &str = "request_policy:all_shards";
const ALL_SHARDS_SUCCEED: &[&str] = &[ALL_SHARDS, "response_policy:all_succeeded"];
const ALL_NODES_SUCCEED: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const ONE_SUCCEEDS: &[&str] = &[ALL_SHARDS, "response_policy:one_succeeded"];

const CONTAINER: Spec =
    Spec { arity: -2, group: "scripting", since: "2.6.0", complexity: "See the subcommands", ..DEFAULTS };
const SCRIPT: Spec = Spec {
    flags: Flags::NOSCRIPT,
    categories: &["scripting"],
    complexity: "O(N) in the size of the scripts",
    ..CONTAINER
};
const FUNCTION: Spec = Spec { since: "7.0.0", ..SCRIPT };
const SCRIPTING_HELP: Spec = Spec { categories: &["scripting"], group: "scripting", ..HELP };

const SCRIPT_SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "script|debug",
        arity: -3,
        since: "3.2.0",
        summary: "Accepts NO. The Lua debugger is not supported.",
        work: Work::Scripting(scripts::debug),
        ..SCRIPT
    },
    Spec {
        name: "script|exists",
        arity: -3,
        flags: STALE,
        tips: &[ALL_SHARDS, "response_policy:agg_logical_and"],
        summary: "Returns whether each SHA-1 names a stored script.",
        work: Work::Scripting(scripts::exists),
        ..SCRIPT
    },
    Spec {
        name: "script|flush",
        arity: -2,
        flags: STALE,
        tips: ALL_NODES_SUCCEED,
        summary: "Removes all scripts from the mesh.",
        work: Work::Scripting(scripts::flush),
        ..SCRIPT
    },
    Spec {
        name: "script|kill",
        arity: 2,
        flags: WHILE_BUSY,
        tips: ONE_SUCCEEDS,
        summary: "Stops and rolls back every long script in the mesh.",
        work: Work::Scripting(|_, _| Ok(Step::Kill)),
        ..SCRIPT
    },
    Spec {
        name: "script|load",
        arity: 3,
        flags: STALE,
        tips: ALL_NODES_SUCCEED,
        summary: "Stores a script on all nodes, and returns its SHA-1.",
        work: Work::Scripting(scripts::load),
        ..SCRIPT
    },
    Spec {
        name: "script|show",
        arity: 3,
        flags: STALE,
        since: "8.0.0",
        summary: "Returns the source of a stored script.",
        work: Work::Scripting(scripts::show),
        ..SCRIPT
    },
    Spec { name: "script|help", work: Work::Connection(|_, _, _| help(SCRIPT_SUBCOMMANDS)), ..SCRIPTING_HELP },
];

const FUNCTION_SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "function|delete",
        arity: 3,
        flags: WRITE,
        tips: ALL_SHARDS_SUCCEED,
        summary: "Removes a library.",
        work: Work::Scripting(functions::delete),
        ..FUNCTION
    },
    Spec {
        name: "function|dump",
        arity: 2,
        summary: "Returns all libraries as one payload.",
        work: Work::Scripting(functions::dump),
        ..FUNCTION
    },
    Spec {
        name: "function|flush",
        arity: -2,
        flags: WRITE,
        tips: ALL_SHARDS_SUCCEED,
        summary: "Removes all libraries.",
        work: Work::Scripting(functions::flush),
        ..FUNCTION
    },
    Spec {
        name: "function|kill",
        arity: 2,
        flags: WHILE_BUSY,
        tips: ONE_SUCCEEDS,
        summary: "Stops and rolls back every long script in the mesh.",
        work: Work::Scripting(|_, _| Ok(Step::Kill)),
        ..FUNCTION
    },
    Spec {
        name: "function|list",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        summary: "Describes the libraries and their functions.",
        work: Work::Scripting(functions::list),
        ..FUNCTION
    },
    Spec {
        name: "function|load",
        arity: -3,
        flags: WRITE.and(Flags::DENYOOM),
        tips: ALL_SHARDS_SUCCEED,
        summary: "Stores a library on all nodes.",
        work: Work::Scripting(functions::load),
        ..FUNCTION
    },
    Spec {
        name: "function|restore",
        arity: -3,
        flags: WRITE.and(Flags::DENYOOM),
        tips: ALL_SHARDS_SUCCEED,
        summary: "Stores the libraries of a payload.",
        work: Work::Scripting(functions::restore),
        ..FUNCTION
    },
    Spec {
        name: "function|stats",
        arity: 2,
        flags: WHILE_BUSY,
        tips: &["nondeterministic_output", ALL_SHARDS, "response_policy:special"],
        summary: "Counts the libraries and functions.",
        work: Work::Scripting(functions::stats),
        ..FUNCTION
    },
    Spec { name: "function|help", work: Work::Connection(|_, _, _| help(FUNCTION_SUBCOMMANDS)), ..SCRIPTING_HELP },
];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "script",
        summary: "A container for commands that manage Lua scripts.",
        subcommands: SCRIPT_SUBCOMMANDS,
        ..CONTAINER
    },
    Spec {
        name: "function",
        since: "7.0.0",
        summary: "A container for commands that manage function libraries.",
        subcommands: FUNCTION_SUBCOMMANDS,
        ..CONTAINER
    },
];
