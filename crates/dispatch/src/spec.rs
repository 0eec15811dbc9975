//! An entry of the full command table, and the helpers that build and read entries.

use bytes::Bytes;
use keyval_engine::commands::Precedence;
use keyval_engine::commands::{CommandSpec, DataCommand, MovableKeys, SUBCOMMANDS};
pub use keyval_engine::commands::{Flags, Join, KeyPlaces, Route};

pub use super::work::Work;
use super::work::{Command, Control};

/// A command or subcommand.
pub type Spec = CommandSpec<Work>;

pub(super) const SEARCH_GROUP: &str = "search";

/// Whether a command is one of `FT.*`.
#[inline]
pub fn is_search(spec: &Spec) -> bool {
    spec.group == SEARCH_GROUP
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

/// The data engine's subcommands of a parent, followed by `help`. `N` counts them all.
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

/// The keys among the arguments of a command.
pub fn keys<'a>(spec: &Spec, arguments: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
    let movable = movable_keys(spec).into_iter().flat_map(|keys| keys.places(arguments));
    spec.keys
        .places(if names_channels(spec) { 0 } else { arguments.len() })
        .chain(movable)
        .map(|place| &arguments[place])
}

/// Which earlier commands of its connection a command waits for.
pub fn precedence(spec: &Spec) -> Precedence {
    match spec.work {
        Work::Data(_, command) => command.work.precedence,
        Work::Transaction(Control::Exec) | Work::PubSub(Command::Publish { .. }) => Precedence::Signal,
        _ => Precedence::Value,
    }
}
