//! `XGROUP` and `XINFO`. Their subcommands are in the data engine, except for `HELP`.

use super::help::{HELP, help};
use super::spec::{DEFAULTS, Spec, Work, count_data_subcommands, data_subcommands};

const CONTAINER: Spec =
    Spec { arity: -2, group: "stream", since: "5.0.0", complexity: "See the subcommands", ..DEFAULTS };
const STREAM_HELP: Spec = Spec { categories: &["stream"], group: "stream", since: "5.0.0", ..HELP };

const XGROUP: [Spec; count_data_subcommands("xgroup") + 1] = data_subcommands(
    "xgroup",
    Spec { name: "xgroup|help", work: Work::Connection(|_, _, _| help(&XGROUP)), ..STREAM_HELP },
);
const XINFO: [Spec; count_data_subcommands("xinfo") + 1] = data_subcommands(
    "xinfo",
    Spec { name: "xinfo|help", work: Work::Connection(|_, _, _| help(&XINFO)), ..STREAM_HELP },
);

pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "xgroup",
        summary: "A container for commands that manage consumer groups.",
        subcommands: &XGROUP,
        ..CONTAINER
    },
    Spec {
        name: "xinfo",
        summary: "A container for commands that inspect a stream.",
        subcommands: &XINFO,
        ..CONTAINER
    },
];
