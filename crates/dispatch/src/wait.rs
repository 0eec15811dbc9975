//! `WAIT` and `WAITAOF`.
//!
//! A write is acknowledged only when every serving replica has it. So once the earlier commands of a connection are answered, `WAIT`
//! only has to wait until the least replicated range has enough replicas. `WAITAOF` also has their archives synced, unless
//! `archive.mode = through` has done that. The handlers reply with the present counts, which is all that a transaction or a script
//! gets. If those are too low, they also ask the session to wait.

use bytes::Bytes;
use keyval_engine::commands::CommandError;
use keyval_messages::client::Reply;
use keyval_resp as resp;

use super::action::{Action, CommandOutcome};
use super::cluster::roles::Roles;
use super::errors;
use super::replica_wait::{Counts, Goal, Wait};
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::view::View;

const WAIT: Spec = Spec {
    flags: Flags::BLOCKING,
    categories: &["connection"],
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    group: "generic",
    complexity: "O(N) in the number of ranges",
    ..DEFAULTS
};

pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "wait",
        arity: 3,
        since: "3.0.0",
        summary: "Blocks until this many replicas besides the head have the connection's writes.",
        work: Work::Connection(|_, view, args| run(view, wait(view, args))),
        ..WAIT
    },
    Spec {
        name: "waitaof",
        arity: 4,
        since: "7.2.0",
        summary: "Blocks until the head and this many other replicas have synced the connection's writes to their archives.",
        work: Work::Connection(|_, view, args| run(view, waitaof(view, args))),
        ..WAIT
    },
];

fn run(view: &View, wait: Result<Wait, Reply>) -> CommandOutcome {
    let wait = match wait {
        Ok(wait) => wait,
        Err(error) => return error.into(),
    };
    let counts = view.published.as_ref().map(|published| wait.count(published, |_| false)).unwrap_or_default();
    let reply = wait.reply(counts);
    CommandOutcome { action: (!wait.is_met(counts)).then_some(Action::Wait(wait)), ..reply.into() }
}

fn check_primary(view: &View, name: &str) -> Result<(), Reply> {
    match Roles::of_port(view) {
        Some(roles) if roles.is_on_replica_port => {
            Err(Reply::error(format!("ERR {name} cannot be used with replica instances.")))
        }
        _ => Ok(()),
    }
}

/// WAIT numreplicas timeout
fn wait(view: &View, args: &[Bytes]) -> Result<Wait, Reply> {
    check_primary(view, "WAIT")?;
    let replicas = resp::integer(&args[1]).ok_or_else(errors::not_an_integer)?;
    Wait::new(view, Goal::Replicated, Counts { heads: 0, replicas }, &args[2])
}

/// WAITAOF numlocal numreplicas timeout
fn waitaof(view: &View, args: &[Bytes]) -> Result<Wait, Reply> {
    let heads = resp::integer(&args[1]).ok_or_else(errors::not_an_integer)?;
    if !(0..=1).contains(&heads) {
        return Err(Reply::error("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = resp::integer(&args[2]).filter(|count| *count >= 0).ok_or(CommandError::MustBePositive)?;
    check_primary(view, "WAITAOF")?;
    let mode = view.me.settings.get("archive.mode").map(String::as_str);
    let goal = if mode == Some("through") { Goal::WrittenThrough } else { Goal::Synced };
    let wait = Wait::new(view, goal, Counts { heads, replicas }, &args[3])?;
    if heads > 0 && !matches!(mode, Some("through" | "behind")) {
        return Err(Reply::error("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."));
    }
    Ok(wait)
}
