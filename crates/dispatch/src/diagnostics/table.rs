//! The table entries of `SLOWLOG`, `COMMANDLOG`, `LATENCY` and `MONITOR`.

use super::{command_log, latency};
use crate::action::{CommandOutcome, ran};
use crate::help::{HELP, help};
use crate::measurements::LogKind;
use crate::spec::{DEFAULTS, Flags, Spec, Work};
use crate::work::Command;

const ADMIN: Flags = Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE);
const CONTAINER: Spec = Spec { arity: -2, complexity: "See the subcommands", ..DEFAULTS };

const LOG: Spec = Spec { flags: ADMIN, complexity: "O(N) in the length of the log", ..DEFAULTS };
const GET: Spec = Spec { tips: &["request_policy:all_nodes", "nondeterministic_output"], ..LOG };
const LEN: Spec =
    Spec { tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"], ..LOG };
const RESET: Spec = Spec { tips: &["request_policy:all_nodes", "response_policy:all_succeeded"], ..LOG };

const LATENCY: Spec = Spec {
    arity: 2,
    flags: ADMIN.and(Flags::NOSCRIPT),
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    since: "2.8.13",
    ..DEFAULTS
};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "slowlog",
        since: "2.2.12",
        summary: "A container for the commands of this node's slow log.",
        subcommands: SLOWLOG,
        ..CONTAINER
    },
    Spec {
        name: "commandlog",
        since: "8.1.0",
        summary: "A container for the commands of this node's logs of slow commands, large requests and large replies.",
        subcommands: COMMANDLOG,
        ..CONTAINER
    },
    Spec {
        name: "latency",
        since: "2.8.13",
        summary: "A container for this node's latency diagnostics.",
        subcommands: LATENCY_SUBCOMMANDS,
        ..CONTAINER
    },
    Spec {
        name: "monitor",
        flags: LATENCY.flags,
        summary: "Streams the commands of all nodes, or on the cluster port those of this node.",
        work: Work::PubSub(Command::Monitor),
        ..DEFAULTS
    },
];

const SLOWLOG: &[Spec] = &[
    Spec {
        name: "slowlog|get",
        arity: -2,
        since: "2.2.12",
        summary: "Returns the newest entries of the slow log.",
        work: Work::Connection(|_, view, args| ran(command_log::get_slow(view, args))),
        ..GET
    },
    Spec {
        name: "slowlog|len",
        arity: 2,
        since: "2.2.12",
        summary: "Returns the number of entries in the slow log.",
        work: Work::Connection(|_, view, _| command_log::len(view, LogKind::Slow).into()),
        ..LEN
    },
    Spec {
        name: "slowlog|reset",
        arity: 2,
        since: "2.2.12",
        summary: "Empties the slow log.",
        work: Work::Connection(|_, _, _| command_log::reset(LogKind::Slow)),
        ..RESET
    },
    Spec { name: "slowlog|help", since: "6.2.0", work: Work::Connection(|_, _, _| help(SLOWLOG)), ..HELP },
];

const COMMANDLOG: &[Spec] = &[
    Spec {
        name: "commandlog|get",
        arity: 4,
        since: "8.1.0",
        summary: "Returns the newest entries of a log: slow, large-request or large-reply.",
        work: Work::Connection(|_, view, args| {
            ran(LogKind::parse(&args[3]).and_then(|kind| command_log::get(view, kind, &args[2])))
        }),
        ..GET
    },
    Spec {
        name: "commandlog|len",
        arity: 3,
        since: "8.1.0",
        summary: "Returns the number of entries in a log.",
        work: Work::Connection(|_, view, args| ran(LogKind::parse(&args[2]).map(|kind| command_log::len(view, kind)))),
        ..LEN
    },
    Spec {
        name: "commandlog|reset",
        arity: 3,
        since: "8.1.0",
        summary: "Empties a log.",
        work: Work::Connection(|_, _, args| {
            LogKind::parse(&args[2]).map_or_else(CommandOutcome::from, command_log::reset)
        }),
        ..RESET
    },
    Spec { name: "commandlog|help", since: "8.1.0", work: Work::Connection(|_, _, _| help(COMMANDLOG)), ..HELP },
];

const LATENCY_SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "latency|latest",
        summary: "Returns the latest and the worst spike of each event.",
        work: Work::Connection(|_, view, _| latency::latest(view).into()),
        ..LATENCY
    },
    Spec {
        name: "latency|history",
        arity: 3,
        summary: "Returns the recent spikes of an event.",
        work: Work::Connection(|_, view, args| latency::history(view, &args[2]).into()),
        ..LATENCY
    },
    Spec {
        name: "latency|graph",
        arity: 3,
        summary: "Draws the recent spikes of an event.",
        work: Work::Connection(|_, view, args| latency::graph(view, &args[2]).into()),
        ..LATENCY
    },
    Spec {
        name: "latency|doctor",
        summary: "Summarizes the spikes, with their likely causes.",
        work: Work::Connection(|_, view, _| latency::doctor(view).into()),
        ..LATENCY
    },
    Spec {
        name: "latency|histogram",
        arity: -2,
        since: "7.0.0",
        summary: "Returns the cumulative latency distribution of the given commands, or of all.",
        complexity: "O(N) in the number of commands",
        work: Work::Connection(|_, view, args| latency::histogram(view, &args[2..]).into()),
        ..LATENCY
    },
    Spec {
        name: "latency|reset",
        arity: -2,
        tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
        summary: "Forgets the spikes of the given events, or of all.",
        work: Work::Connection(|_, view, args| latency::reset(view, &args[2..])),
        ..LATENCY
    },
    Spec { name: "latency|help", since: "2.8.13", work: Work::Connection(|_, _, _| help(LATENCY_SUBCOMMANDS)), ..HELP },
];
