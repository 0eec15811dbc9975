//! The commands between `MULTI` and `EXEC`, and the checks that each passes when it is queued.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::commands::scripting::Sha;
use keyval_engine::commands::transaction::MAX_TRANSACTION_BYTES;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_resp::{self as resp, ARGUMENT_OVERHEAD_BYTES};
use keyval_types::Database;

use super::Routing;
use crate::errors;
use crate::spec::{Flags, Route, Spec, Work, is_search, keys};
use crate::work::Command;

/// The limit on the memory that a transaction takes while it runs, which includes an overhead for each argument. It also bounds the one
/// step in which a head runs all commands.
pub(super) const MAX_RUNNING_BYTES: usize = 512 << 20;

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub commands: Vec<(&'static Spec, CommandArgsVec)>,
    /// A command was refused. Later ones are checked but not kept.
    pub is_aborted: bool,
    /// The database of the last valid `SELECT`.
    pub selected: Option<Database>,
    /// The sources of the queued `SCRIPT LOAD` commands.
    pub scripts: BTreeMap<Sha, Bytes>,
    /// Whether a `CLIENT TRACKING ON` is queued. It runs after the data commands, so it could not track the reads that follow it.
    starts_tracking: bool,
    /// Whether a search command is queued. It runs after the data commands, so it would see the writes that follow it.
    has_search: bool,
    arguments: usize,
    bytes: usize,
}

impl Queue {
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn memory(&self) -> usize {
        self.bytes + self.arguments * size_of::<Bytes>() + size_of_val(&self.commands[..])
    }

    pub fn abort(&mut self) {
        *self = Self { is_aborted: true, ..Self::default() };
    }

    pub fn push(&mut self, spec: &'static Spec, arguments: CommandArgsVec, routing: &Routing<'_>) -> Result<(), Reply> {
        check(spec, &arguments, routing)?;
        if self.starts_tracking && may_be_tracked(spec) {
            return Err(Reply::error("ERR a transaction cannot read after CLIENT TRACKING ON; send that before MULTI"));
        }
        if self.has_search && spec.writes() && !is_local(spec) {
            return Err(Reply::error("ERR a transaction cannot write after a search; send the search last"));
        }
        self.has_search |= is_search(spec) && !spec.writes();
        if self.is_aborted {
            return Ok(());
        }
        self.arguments += arguments.len();
        self.bytes += arguments.iter().map(Bytes::len).sum::<usize>();
        if self.bytes > MAX_TRANSACTION_BYTES
            || self.bytes + self.arguments * ARGUMENT_OVERHEAD_BYTES > MAX_RUNNING_BYTES
        {
            return Err(too_large());
        }
        self.selected = selection(spec, &arguments).or(self.selected);
        match spec.name {
            "script|load" => drop(self.scripts.insert(Sha::of(&arguments[2]), arguments[2].clone())),
            "client|tracking" => self.starts_tracking |= arguments[2].eq_ignore_ascii_case(b"ON"),
            "script|flush" => self.scripts.clear(),
            _ => {}
        }
        self.commands.push((spec, arguments));
        Ok(())
    }
}

/// Whether the session runs a queued command itself.
pub(super) fn is_local(spec: &Spec) -> bool {
    matches!(spec.work, Work::Connection(_) | Work::Transaction(_) | Work::PubSub(Command::Query(_))) || may_wait(spec)
}

/// Whether the session may have to wait for the commander or for other nodes when it runs a queued command.
pub(super) fn may_wait(spec: &Spec) -> bool {
    matches!(
        spec.work,
        Work::Scripting(_) | Work::PubSub(Command::Subscribe(_) | Command::Unsubscribe(_) | Command::Tracking)
    ) || spec.name == "config|set"
        || is_search(spec)
}

fn may_be_tracked(spec: &Spec) -> bool {
    matches!(spec.work, Work::Data(_, command) if command.work.is_compound || spec.flags.has(Flags::READONLY))
}

fn check(spec: &Spec, arguments: &[Bytes], routing: &Routing<'_>) -> Result<(), Reply> {
    match spec.work {
        _ if spec.name == "select" => check_select(selection(spec, arguments), routing),
        _ if crate::permissions::is_refused_in_transaction(spec, arguments) => {
            Err(errors::not_in_transaction(spec.name))
        }
        _ if is_local(spec) => Ok(()),
        Work::PubSub(Command::Publish { .. }) => Ok(()),
        Work::Data(Route::Keys | Route::Split(_), _) if !routing.is_from_client_port => {
            routing.layout.map.shared_range(keys(spec, arguments)).map(drop)
        }
        Work::Data(..) | Work::Walk(_) if spec.group != "cluster" => Ok(()),
        _ => Err(errors::not_in_transaction(spec.name)),
    }
}

/// The database that a command selects. An invalid number is left for `SELECT` itself to report.
pub(super) fn selection(spec: &Spec, arguments: &[Bytes]) -> Option<Database> {
    (spec.name == "select").then(|| Database::new(resp::integer(&arguments[1])?))?
}

fn check_select(selection: Option<Database>, routing: &Routing<'_>) -> Result<(), Reply> {
    match selection {
        Some(database) if database != routing.layout.database && !routing.is_from_client_port => {
            Err(Reply::error("ERR a transaction on the cluster port works on one database; send SELECT before MULTI"))
        }
        _ => Ok(()),
    }
}

fn too_large() -> Reply {
    let (contents, total) = (MAX_TRANSACTION_BYTES >> 20, MAX_RUNNING_BYTES >> 20);
    Reply::error(format!(
        "ERR the transaction is too large: its arguments may take {contents} MiB, and {total} MiB with {ARGUMENT_OVERHEAD_BYTES} bytes added to each; split it"
    ))
}
