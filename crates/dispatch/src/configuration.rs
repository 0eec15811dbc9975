//! `CONFIG`: reads keyval's settings and Valkey's parameters, and changes some of the latter for the whole mesh.

mod parameters;
pub(crate) mod values;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::config::ConfigChange;

use super::action::{CommandOutcome, ServerAction};
use super::help::{HELP, help};
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::view::{ConnectionState, View};
use super::{errors, glob};
use parameters::Parameter;

/// An error quotes at most this much of a name.
const MAX_QUOTED_BYTES: usize = 128;

const CONFIG: Spec = Spec { since: "2.0.0", ..DEFAULTS };
const ADMIN: Spec = Spec {
    arity: 2,
    flags: Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::LOADING).and(Flags::STALE),
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    ..CONFIG
};

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[Spec {
    name: "config",
    arity: -2,
    summary: "A container for configuration commands.",
    complexity: "See the subcommands",
    subcommands: SUBCOMMANDS,
    ..CONFIG
}];

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "config|get",
        arity: -3,
        tips: &[],
        summary: "Returns the settings whose names match one of the patterns.",
        complexity: "O(N) in the number of settings",
        work: Work::Connection(get),
        ..ADMIN
    },
    Spec {
        name: "config|set",
        arity: -4,
        summary: "Sets parameters for the whole mesh, all of them or none.",
        complexity: "O(N) in the number of parameters",
        work: Work::Connection(|_, view, args| set(view, &args[2..]).unwrap_or_else(CommandOutcome::from)),
        ..ADMIN
    },
    Spec {
        name: "config|resetstat",
        summary: "Resets the counters in this node's INFO.",
        work: Work::Connection(|_, _, _| ServerAction::ResetStats.then(Reply::ok())),
        ..ADMIN
    },
    Spec {
        name: "config|rewrite",
        since: "2.8.0",
        summary: "Has no effect: CONFIG SET is already durable.",
        work: Work::Connection(|_, _, _| Reply::ok().into()),
        ..ADMIN
    },
    Spec { name: "config|help", since: "5.0.0", work: Work::Connection(|_, _, _| help(SUBCOMMANDS)), ..HELP },
];

/// CONFIG GET pattern...
fn get(_: &mut ConnectionState, view: &View, args: &[Bytes]) -> CommandOutcome {
    if args[2..].iter().map(|pattern| pattern.len().max(1)).sum::<usize>() > glob::LONGEST {
        return Reply::from(glob::too_long()).into();
    }
    let patterns: Vec<Vec<u8>> = args[2..].iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let mut found: BTreeMap<String, (Reply, Reply)> = BTreeMap::new();
    let mut add = |name: String, value: &dyn Fn() -> String| {
        let Some(first) = patterns.iter().position(|pattern| glob::matches(pattern, name.as_bytes())) else { return };
        // A client finds a name in the reply as it has written it.
        let is_literal = patterns[first] == name.as_bytes();
        let shown = if is_literal { Reply::Bulk(args[2 + first].clone()) } else { Reply::text(name.as_str()) };
        found.entry(name).or_insert_with(|| (shown, Reply::text(value())));
    };
    for parameter in parameters::all().filter(|parameter| !parameter.is_secret()) {
        parameter.names().for_each(|name| add(name, &|| parameter.value(view)));
    }
    for (name, value) in view.me.settings.iter().filter(|(name, _)| !is_secret(name)) {
        add(name.clone(), &|| value.clone());
    }
    Reply::Map(found.into_values().collect()).into()
}

/// Whether `CONFIG` knows a parameter of this name.
pub(crate) fn is_parameter(name: &str) -> bool {
    parameters::all().any(|parameter| parameter.names().any(|known| known == name))
}

/// The value with which `CONFIG SET` undoes its change of a parameter.
pub fn unset_value(name: &str) -> &'static str {
    parameters::all()
        .find(|parameter| parameter.names().any(|known| known == name))
        .map_or("default", |parameter| parameter.unset_value())
}

fn is_secret(name: &str) -> bool {
    name.ends_with("password") || name.ends_with("secret")
}

/// CONFIG SET (name value)...
fn set(view: &View, pairs: &[Bytes]) -> Result<CommandOutcome, Reply> {
    if !pairs.len().is_multiple_of(2) {
        return Err(errors::syntax());
    }
    // As in Valkey, an error in any name is reported before an error in a value.
    let mut seen = BTreeSet::new();
    let find = |pair: &[Bytes]| find(view, &pair[0], &mut seen);
    let found: Vec<(String, &Parameter)> = pairs.chunks(2).map(find).collect::<Result<_, _>>()?;
    let mut changes: Vec<ConfigChange> = Vec::new();
    for ((name, parameter), pair) in found.into_iter().zip(pairs.chunks(2)) {
        changes.extend(parameter.change(view, &pair[1]).map_err(|why| failed(&name, &why))?);
    }
    if changes.is_empty() {
        return Ok(Reply::ok().into());
    }
    Ok(ServerAction::Configure(changes).then(Reply::ok()))
}

/// The parameter with this name, and the name in lower case.
fn find(view: &View, name: &[u8], seen: &mut BTreeSet<String>) -> Result<(String, &'static Parameter), Reply> {
    let given = String::from_utf8_lossy(&name[..name.len().min(MAX_QUOTED_BYTES)]).replace(['\r', '\n'], " ");
    let name = given.to_ascii_lowercase();
    match parameters::all().find(|parameter| parameter.names().any(|known| known == name)) {
        Some(_) if !seen.insert(name.clone()) => Err(failed(&given, "duplicate parameter")),
        Some(parameter) => Ok((name, parameter)),
        None if view.me.settings.contains_key(&name) => Err(failed(&given, parameters::IMMUTABLE)),
        None => Err(Reply::error(format!("ERR Unknown option or number of arguments for CONFIG SET - '{given}'"))),
    }
}

fn failed(name: &str, why: &str) -> Reply {
    Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}
