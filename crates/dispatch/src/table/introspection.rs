//! `COMMAND`: describes the table to clients, which route by it.

use bytes::Bytes;

use super::{TABLE, key_specs, lookup};
use crate::action::{CommandOutcome, ran};
use crate::help::help;
use crate::spec::{DEFAULTS, Flags, KeyPlaces, Spec, Work, movable_keys};
use crate::view::{ConnectionState, View};
use crate::{errors, glob};
use keyval_messages::client::Reply;

const FLAGS: Flags = Flags::LOADING.and(Flags::STALE);
const INFO: Spec = Spec { flags: FLAGS, categories: &["connection"], since: "2.8.13", ..DEFAULTS };

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[Spec {
    name: "command",
    arity: -1,
    tips: &["nondeterministic_output_order"],
    summary: "Returns details of all commands.",
    complexity: "O(N) in the number of commands",
    subcommands: SUBCOMMANDS,
    work: Work::Connection(|_, _, _| Reply::Array(TABLE.iter().map(|spec| info(spec)).collect()).into()),
    ..INFO
}];

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "command|count",
        arity: 2,
        summary: "Returns the number of commands.",
        work: Work::Connection(|_, _, _| Reply::Integer(TABLE.len() as i64).into()),
        ..INFO
    },
    Spec {
        name: "command|info",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        summary: "Returns the arity, flags and key positions of the given commands.",
        complexity: "O(N) in the number of commands requested",
        work: Work::Connection(infos),
        ..INFO
    },
    Spec {
        name: "command|docs",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        since: "7.0.0",
        summary: "Returns the documentation of the given commands.",
        complexity: "O(N) in the number of commands requested",
        work: Work::Connection(all_docs),
        ..INFO
    },
    Spec {
        name: "command|list",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        since: "7.0.0",
        summary: "Lists the names of commands.",
        complexity: "O(N) in the number of commands",
        work: Work::Connection(|_, _, arguments| ran(list(arguments))),
        ..INFO
    },
    Spec {
        name: "command|getkeys",
        arity: -3,
        summary: "Extracts the key names from a command.",
        complexity: "O(N) in the number of arguments",
        work: Work::Connection(|_, _, arguments| ran(key_specs::get_keys(&arguments[2..]))),
        ..INFO
    },
    Spec {
        name: "command|getkeysandflags",
        arity: -3,
        since: "7.0.0",
        summary: "Extracts the key names from a command, and how it may access each.",
        complexity: "O(N) in the number of arguments",
        work: Work::Connection(|_, _, arguments| ran(key_specs::get_keys_and_flags(&arguments[2..]))),
        ..INFO
    },
    Spec {
        name: "command|help",
        arity: 2,
        since: "5.0.0",
        summary: "Lists the subcommands.",
        work: Work::Connection(|_, _, _| help(SUBCOMMANDS)),
        ..INFO
    },
];

/// Bounds the reply: a description takes kilobytes, and one request could name a million commands. The limit exceeds the number
/// of commands in Redis, so no client library reaches it.
fn too_many(names: &[Bytes]) -> Option<Reply> {
    const MAX_NAMES: usize = 1_024;
    (names.len() > MAX_NAMES).then(|| Reply::error(format!("ERR at most {MAX_NAMES} command names are allowed")))
}

fn infos(_: &mut ConnectionState, _: &View, arguments: &[Bytes]) -> CommandOutcome {
    if let Some(refusal) = too_many(&arguments[2..]) {
        return refusal.into();
    }
    let descriptions = if arguments.len() == 2 {
        TABLE.iter().map(|spec| info(spec)).collect()
    } else {
        arguments[2..].iter().map(|name| find(name).map_or(Reply::Null, info)).collect()
    };
    Reply::Array(descriptions).into()
}

/// The command of that name; `parent|own` names a subcommand.
fn find(name: &[u8]) -> Option<&'static Spec> {
    match name.iter().position(|byte| *byte == b'|') {
        None => lookup(name),
        Some(bar) => lookup(&name[..bar])?.subcommand(&name[bar + 1..]),
    }
}

/// The ten elements of `COMMAND INFO`.
fn info(spec: &Spec) -> Reply {
    let KeyPlaces { first, last, step } = spec.keys;
    let flags = spec.flags.names().chain(movable_keys(spec).map(|_| "movablekeys"));
    let subcommands: Vec<Reply> = spec.subcommands.iter().map(info).collect();
    Reply::Array(vec![
        Reply::text(spec.name),
        Reply::Integer(spec.arity.into()),
        Reply::Set(flags.map(simple).collect()),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        Reply::Set(spec.all_categories().map(|name| Reply::Simple(format!("@{name}").into())).collect()),
        Reply::Set(spec.tips.iter().map(|tip| Reply::text(*tip)).collect()),
        Reply::Set(key_specs::describe(spec)),
        if subcommands.is_empty() { Reply::Set(subcommands) } else { Reply::Array(subcommands) },
    ])
}

fn simple(text: &'static str) -> Reply {
    Reply::Simple(text.into())
}

fn all_docs(_: &mut ConnectionState, _: &View, arguments: &[Bytes]) -> CommandOutcome {
    if let Some(refusal) = too_many(&arguments[2..]) {
        return refusal.into();
    }
    let asked: Vec<&Spec> = match &arguments[2..] {
        [] => TABLE.to_vec(),
        names => names.iter().filter_map(|name| find(name)).collect(),
    };
    Reply::Map(asked.into_iter().map(|spec| (Reply::text(spec.name), docs(spec))).collect()).into()
}

fn docs(spec: &Spec) -> Reply {
    let text = |name: &str, value: &str| (Reply::text(name), Reply::text(value));
    let mut fields = vec![
        text("summary", spec.summary),
        text("since", spec.since),
        text("group", spec.group),
        text("complexity", spec.complexity),
    ];
    if let Some((since, instead)) = spec.deprecated {
        fields.push((Reply::text("doc_flags"), Reply::Set(vec![simple("deprecated")])));
        fields.push(text("deprecated_since", since));
        fields.push(text("replaced_by", instead));
    }
    if !spec.subcommands.is_empty() {
        let subcommands = spec.subcommands.iter().map(|sub| (Reply::text(sub.name), docs(sub))).collect();
        fields.push((Reply::text("subcommands"), Reply::Map(subcommands)));
    }
    Reply::Map(fields)
}

fn list(arguments: &[Bytes]) -> Result<Reply, Reply> {
    let names = |wanted: &dyn Fn(&Spec) -> bool| {
        let all = TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
        Reply::Array(all.filter(|spec| wanted(spec)).map(|spec| Reply::text(spec.name)).collect())
    };
    match &arguments[2..] {
        [] => Ok(names(&|_| true)),
        [filter, by, value] if filter.eq_ignore_ascii_case(b"FILTERBY") => match &by.to_ascii_uppercase()[..] {
            b"MODULE" => Ok(names(&|spec| crate::modules::has_command(value, spec.name))),
            b"ACLCAT" => {
                Ok(names(&|spec| spec.all_categories().any(|name| value.eq_ignore_ascii_case(name.as_bytes()))))
            }
            b"PATTERN" => {
                let pattern = value.to_ascii_lowercase();
                Ok(names(&|spec| glob::matches(&pattern, spec.name.as_bytes())))
            }
            _ => Err(errors::syntax()),
        },
        _ => Err(errors::syntax()),
    }
}
