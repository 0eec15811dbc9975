//! `JSON.DEBUG`. Its subcommands are in the data engine, except for `HELP`.

use super::help::{HELP, help};
use super::spec::{DEFAULTS, Spec, Work, count_data_subcommands, data_subcommands};

const JSON_HELP: Spec = Spec { categories: &["json"], group: "json", since: "8.0.0", ..HELP };

const DEBUG: [Spec; count_data_subcommands("json.debug") + 1] = data_subcommands(
    "json.debug",
    Spec { name: "json.debug|help", work: Work::Connection(|_, _, _| help(&DEBUG)), ..JSON_HELP },
);

pub(super) const COMMANDS: &[Spec] = &[Spec {
    name: "json.debug",
    arity: -2,
    group: "json",
    since: "8.0.0",
    summary: "A container for commands that inspect how a document is stored.",
    complexity: "See the subcommands",
    subcommands: &DEBUG,
    ..DEFAULTS
}];
