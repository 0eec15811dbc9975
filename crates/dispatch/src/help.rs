//! The `HELP` subcommand, which every command with subcommands has.

use keyval_messages::client::Reply;

use crate::action::CommandOutcome;
use crate::spec::{DEFAULTS, Flags, Spec};

/// The defaults of a `HELP` entry. Each container sets the name, and a handler that calls [`help`].
pub(super) const HELP: Spec =
    Spec { arity: 2, flags: Flags::LOADING.and(Flags::STALE), summary: "Lists the subcommands.", ..DEFAULTS };

/// Lists the subcommands of one container with their summaries.
pub(super) fn help(subcommands: &[Spec]) -> CommandOutcome {
    let (parent, _) = subcommands[0].name.split_once('|').expect("a subcommand is named `parent|own`");
    let name = parent.to_ascii_uppercase();
    let mut lines = vec![format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
    for subcommand in subcommands {
        lines.push(subcommand.own_name().to_ascii_uppercase());
        lines.push(format!("    {}", subcommand.summary));
    }
    Reply::Array(lines.into_iter().map(|line| Reply::Simple(line.into())).collect()).into()
}
