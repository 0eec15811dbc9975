//! `WAIT` and `WAITAOF`.
//!
//! A write is acknowledged only when every replica has it, and with `archive.mode = through` when every replica has synced it. So once
//! the earlier commands of a connection are answered, nothing is left to wait for. These commands report the copies that the
//! least replicated range has.

use bytes::Bytes;
use keyval_control::availability::Availability;
use keyval_engine::commands::CommandError;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, Replica};
use keyval_resp as resp;

use super::action::ran;
use super::errors;
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::view::{PortKind, View};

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
        summary: "Returns how many replicas besides the head have the connection's writes.",
        work: Work::Connection(|_, view, args| ran(wait(view, args))),
        ..WAIT
    },
    Spec {
        name: "waitaof",
        arity: 4,
        since: "7.2.0",
        summary: "Returns whether the head has synced the connection's writes to its archive, and how many other replicas have.",
        work: Work::Connection(|_, view, args| ran(waitaof(view, args))),
        ..WAIT
    },
];

/// WAIT numreplicas timeout
fn wait(view: &View, args: &[Bytes]) -> Result<Reply, Reply> {
    resp::integer(&args[1]).ok_or_else(errors::not_an_integer)?;
    check_timeout(view, &args[2])?;
    Ok(Reply::Integer((fewest_copies(view, false) - 1).max(0)))
}

/// WAITAOF numlocal numreplicas timeout
fn waitaof(view: &View, args: &[Bytes]) -> Result<Reply, Reply> {
    let local = resp::integer(&args[1]).ok_or_else(errors::not_an_integer)?;
    if !(0..=1).contains(&local) {
        return Err(Reply::error("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = resp::integer(&args[2]).filter(|count| *count >= 0).ok_or(CommandError::MustBePositive)?;
    check_timeout(view, &args[3])?;
    let copies = match view.me.settings.get("archive.mode").map(String::as_str) {
        Some("through") => fewest_copies(view, true),
        // A client that ignores the counts must not take the reply for a sync.
        Some("behind") if local > 0 || replicas > 0 => {
            return Err(Reply::error(
                "ERR WAITAOF needs archive.mode = through; with behind, writes are synced within archive.window",
            ));
        }
        _ if local > 0 => {
            return Err(Reply::error("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."));
        }
        _ => 0,
    };
    Ok(Reply::Array(vec![Reply::Integer(copies.min(1)), Reply::Integer((copies - 1).max(0))]))
}

fn check_timeout(view: &View, text: &[u8]) -> Result<(), Reply> {
    match resp::integer(text) {
        None => Err(Reply::error("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(Reply::error("ERR timeout is negative")),
        Some(ms) if ms.checked_add_unsigned(view.now.wall_ms).is_none() => {
            Err(Reply::error("ERR timeout is out of range"))
        }
        Some(_) => Ok(()),
    }
}

/// The lowest number of reachable replicas among the ranges that the client's port covers. A cluster client takes the minimum over
/// all nodes, so a node that heads no range reports on the whole mesh.
fn fewest_copies(view: &View, needs_archive: bool) -> i64 {
    let Some(published) = &view.published else { return 0 };
    let (dictionary, availability) = (&published.dictionary, Availability::new(published, false));
    let archives = |holder: &Replica| dictionary.member(holder.node).is_some_and(|member| member.node.archives);
    let copies = |chain: &Chain| {
        chain
            .serving()
            .filter(|holder| availability.is_reachable(holder) && (!needs_archive || archives(holder)))
            .count()
    };
    let is_own =
        |chain: &&Chain| view.door == PortKind::Cluster && chain.head().is_some_and(|head| head.node == view.me.node);
    let chains = dictionary.chains.iter().map(|chain| &**chain);
    chains.clone().filter(is_own).map(copies).min().or_else(|| chains.map(copies).min()).unwrap_or(0) as i64
}
