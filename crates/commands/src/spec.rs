//! An entry of the full command table, and who executes it.

use bytes::Bytes;
use keyval_engine::commands::{CommandSpec, DataCommand, MovableKeys, SUBCOMMANDS};
pub use keyval_engine::commands::{Flags, Join, KeyPlaces, Route};

use super::connection::Ran;
use super::key_walk::Goal;
use super::transaction::Control;
use super::view::{ConnectionState, View};

/// A command or subcommand.
pub type Spec = CommandSpec<Work>;

/// Who executes a command.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// The client's session, without touching any data.
    Connection(fn(&mut ConnectionState, &View, &[Bytes]) -> Ran),
    /// The heads of ranges, by a handler of the data engine.
    Data(Route, &'static DataCommand),
    /// The heads of ranges, from their replication state (`machines::chain::follow`).
    Head(Route),
    /// The client's session, which scans the ranges in rounds.
    Walk(Goal),
    /// The node's handler of operator commands.
    Mesh,
    /// Nobody: the command has only subcommands.
    Subcommands,
    /// The connection's [`Transaction`](super::transaction::Transaction).
    Transaction(Control),
    /// The session, with the commander if the scripts change.
    Scripting(super::scripting::Handler),
    /// The session, with the node's broker.
    PubSub(super::pubsub::Command),
}

/// The defaults of an entry.
pub(super) const DEFAULTS: Spec = Spec::new(Work::Subcommands);

/// The entry for a command of the data engine.
pub(super) const fn data_command(command: &'static DataCommand) -> Spec {
    command.with_work(Work::Data(command.work.route, command))
}

/// The entry for a subcommand of the data engine. An unknown name fails the build.
pub(super) const fn data_subcommand(name: &str) -> Spec {
    let mut index = 0;
    while !SUBCOMMANDS[index].name.eq_ignore_ascii_case(name) {
        index += 1;
    }
    data_command(SUBCOMMANDS[index])
}

/// The number of subcommands that the data engine has for a parent.
pub(super) const fn count_data_subcommands(parent: &str) -> usize {
    let (mut count, mut index) = (0, 0);
    while index < SUBCOMMANDS.len() {
        count += is_subcommand_of(SUBCOMMANDS[index].name, parent) as usize;
        index += 1;
    }
    count
}

/// Those subcommands, followed by `help`. `N` counts them all.
pub(super) const fn data_subcommands<const N: usize>(parent: &str, help: Spec) -> [Spec; N] {
    let (mut entries, mut count, mut index) = ([help; N], 0, 0);
    while index < SUBCOMMANDS.len() {
        if is_subcommand_of(SUBCOMMANDS[index].name, parent) {
            entries[count] = data_command(SUBCOMMANDS[index]);
            count += 1;
        }
        index += 1;
    }
    entries
}

const fn is_subcommand_of(name: &str, parent: &str) -> bool {
    matches!(name.as_bytes().split_at_checked(parent.len()), Some((start, [b'|', ..])) if start.eq_ignore_ascii_case(parent.as_bytes()))
}

/// Whether the arguments at the key positions are shard channels, which only cluster clients route like keys.
pub(super) fn names_channels(spec: &Spec) -> bool {
    matches!(spec.work, Work::PubSub(_))
}

/// Where a command has keys besides those at fixed positions.
pub(super) fn movable_keys(spec: &Spec) -> Option<MovableKeys> {
    if let Work::Data(_, command) = spec.work { command.work.movable_keys } else { None }
}
