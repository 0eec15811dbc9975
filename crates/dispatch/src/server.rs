//! `SAVE`, `BGSAVE`, `BGREWRITEAOF`, `LASTSAVE` and `SHUTDOWN`. The handlers validate, and the session performs the [`ServerAction`].

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::ownership::Member;
use keyval_types::NodeId;

use super::action::CommandOutcome;
pub use super::action::ServerAction;
use super::connection::{Need, need};
use super::errors;
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::view::{NodeStats, PortKind, View};

const ADMIN: Flags = Flags::ADMIN.and(Flags::NOSCRIPT);
const PERSISTENCE: Spec = Spec { flags: ADMIN.and(Flags::NO_ASYNC_LOADING), ..DEFAULTS };

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "save",
        flags: PERSISTENCE.flags.and(Flags::NO_MULTI),
        summary: "Waits until every drone has synced all earlier writes to its archive.",
        complexity: "O(N) in the size of the unarchived writes",
        work: Work::Connection(|_, view, _| save(view).unwrap_or_else(CommandOutcome::from)),
        ..PERSISTENCE
    },
    Spec {
        name: "bgsave",
        arity: -1,
        summary: "Starts a SAVE in the background.",
        work: Work::Connection(|_, view, args| bgsave(view, &args[1..]).unwrap_or_else(CommandOutcome::from)),
        ..PERSISTENCE
    },
    Spec {
        name: "bgrewriteaof",
        summary: "Starts a full compaction of every drone's archive.",
        work: Work::Connection(|_, view, _| bgrewriteaof(view).unwrap_or_else(CommandOutcome::from)),
        ..PERSISTENCE
    },
    Spec {
        name: "lastsave",
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
        categories: &["admin", "dangerous"],
        tips: &["nondeterministic_output"],
        summary: "Returns the Unix time of the last successful SAVE or BGSAVE, or else of this node's start.",
        work: Work::Connection(|_, view, _| {
            Reply::Integer(view.facts.as_ref().map_or(0, |facts| facts.last_save_s) as i64).into()
        }),
        ..DEFAULTS
    },
    Spec {
        name: "shutdown",
        arity: -1,
        flags: ADMIN.and(Flags::LOADING).and(Flags::STALE).and(Flags::NO_MULTI).and(Flags::ALLOW_BUSY),
        summary: "Stops this node as SIGTERM does.",
        work: Work::Connection(|_, view, args| shutdown(view, &args[1..]).unwrap_or_else(CommandOutcome::from)),
        ..DEFAULTS
    },
];

/// Whether a command must start only after the connection's earlier commands are answered, and finish before later ones start.
pub fn runs_alone(spec: &Spec) -> bool {
    matches!(
        spec.name,
        "config|set"
            | "config|resetstat"
            | "save"
            | "bgsave"
            | "bgrewriteaof"
            | "shutdown"
            | "client|no-touch"
            | "client|pause"
            | "client|unpause"
            | "sentinel|failover"
    ) || matches!(need(spec), Some(Need::Statistics | Need::Logs))
}

fn is(view: &View, flag: fn(&NodeStats) -> bool) -> bool {
    view.facts.as_deref().is_some_and(flag)
}

/// The drones whose archives a command covers. A cluster client sends the command to every node itself.
fn archives(view: &View) -> Result<Vec<NodeId>, Reply> {
    view.published.as_ref().ok_or_else(errors::joining)?;
    let drones = view.published.iter().flat_map(|published| published.dictionary.drones());
    let covered = drones.filter(|it| it.node.id == view.me.node || view.door == PortKind::Plain && it.serves());
    let id = |Member { node, .. }: &Member| match node.archives {
        true => Ok(node.id),
        false => Err(Reply::error(format!("ERR {} has no archive: its archive.mode is off", node.name))),
    };
    covered.map(id).collect()
}

/// SAVE
fn save(view: &View) -> Result<CommandOutcome, Reply> {
    Ok(ServerAction::Save(archives(view)?).then(Reply::ok()))
}

/// `BGSAVE [SCHEDULE | CANCEL]`
fn bgsave(view: &View, options: &[Bytes]) -> Result<CommandOutcome, Reply> {
    let cancels = match options {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"SCHEDULE") => false,
        [option] if option.eq_ignore_ascii_case(b"CANCEL") => true,
        _ => return Err(errors::syntax()),
    };
    match (cancels, is(view, |facts| facts.is_saving)) {
        (true, true) => Err(Reply::error("ERR a background save cannot be cancelled")),
        (true, false) => Err(Reply::error("ERR Background saving is currently not in progress or scheduled")),
        (false, true) => Err(Reply::error("ERR Background save already in progress")),
        (false, false) => {
            let started = Reply::Simple("Background saving started".into());
            Ok(ServerAction::SaveInBackground(archives(view)?).then(started))
        }
    }
}

/// BGREWRITEAOF
fn bgrewriteaof(view: &View) -> Result<CommandOutcome, Reply> {
    if is(view, |facts| facts.is_compacting) {
        return Err(Reply::error("ERR Background append only file rewriting already in progress"));
    }
    let started = Reply::Simple("Background append only file rewriting started".into());
    Ok(ServerAction::Compact(archives(view)?).then(started))
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER]` or `SHUTDOWN ABORT`
fn shutdown(view: &View, options: &[Bytes]) -> Result<CommandOutcome, Reply> {
    const OPTIONS: [&str; 7] = ["ABORT", "NOSAVE", "SAVE", "FORCE", "SAFE", "NOW", "FAILOVER"];
    let mut given = [false; OPTIONS.len()];
    for option in options {
        let index = OPTIONS.iter().position(|name| option.eq_ignore_ascii_case(name.as_bytes()));
        given[index.ok_or_else(errors::syntax)?] = true;
    }
    let [abort, no_save, save, force, safe, ..] = given;
    let refuse = |why: &str| Err(Reply::error(format!("ERR Errors trying to SHUTDOWN. {why}; FORCE overrides this")));
    match () {
        () if no_save && save || abort && given[1..].contains(&true) => Err(errors::syntax()),
        () if abort && is(view, |facts| facts.is_stopping) => Err(Reply::error("ERR a shutdown cannot be aborted")),
        () if abort => Err(Reply::error("ERR No shutdown in progress.")),
        () if !force && !no_save && is(view, |facts| facts.archive_failing) => refuse("The archive is failing"),
        () if !force && safe && has_only_replica(view) => refuse("This node has the only replica of a range"),
        () => Ok(ServerAction::ShutDown.then(Reply::ok())),
    }
}

fn has_only_replica(view: &View) -> bool {
    let mut chains = view.published.iter().flat_map(|published| &published.dictionary.chains);
    chains.any(|chain| chain.serving().map(|holder| holder.node).eq([view.me.node]))
}
