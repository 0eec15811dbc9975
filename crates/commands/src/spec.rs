//! An entry of the full command table, and who executes it.

use bytes::Bytes;
use keyval_engine::commands::{CommandSpec, DataCommand, SUBCOMMANDS};
pub use keyval_engine::commands::{Flags, Join, KeyPlaces, Route};

use super::connection::Ran;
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
    /// The node's handler of operator commands.
    Mesh,
    /// Nobody: the command has only subcommands.
    Subcommands,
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
