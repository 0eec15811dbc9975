//! `MODULE` and `LOLWUT`, by which tools learn what a server has loaded and what it is.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_resp as resp;

use super::errors;
use super::help::{HELP, help};
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::view::{KEYVAL_VERSION, View};

const ADMIN: Flags = Flags::ADMIN.and(Flags::NOSCRIPT);
const REFUSED: Spec = Spec {
    arity: -3,
    flags: ADMIN.and(Flags::NO_ASYNC_LOADING),
    since: "4.0.0",
    summary: "Is refused: keyval loads no modules.",
    work: Work::Connection(|_, _, _| Reply::error("ERR MODULE command not allowed. keyval has no modules.").into()),
    ..DEFAULTS
};

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "module",
        arity: -2,
        since: "4.0.0",
        summary: "A container for module commands.",
        complexity: "See the subcommands",
        subcommands: MODULE,
        ..DEFAULTS
    },
    Spec {
        name: "lolwut",
        arity: -1,
        flags: Flags::READONLY.and(Flags::FAST),
        since: "5.0.0",
        summary: "Returns the version of keyval, and the version of Redis that it reports to clients.",
        work: Work::Connection(|_, view, args| lolwut(view, &args[1..]).into()),
        ..DEFAULTS
    },
];

const MODULE: &[Spec] = &[
    Spec {
        name: "module|list",
        arity: 2,
        flags: ADMIN,
        tips: &["nondeterministic_output_order"],
        since: "4.0.0",
        summary: "Names the built-in JSON, Bloom filter and search commands as Redis names their modules.",
        work: Work::Connection(|_, _, _| super::modules::list().into()),
        ..DEFAULTS
    },
    Spec { name: "module|load", ..REFUSED },
    Spec { name: "module|loadex", since: "7.0.0", ..REFUSED },
    Spec { name: "module|unload", arity: 3, ..REFUSED },
    Spec { name: "module|help", since: "5.0.0", work: Work::Connection(|_, _, _| help(MODULE)), ..HELP },
];

/// `LOLWUT [VERSION version] [argument ...]`. Clients look for `Redis ver.` in the reply.
fn lolwut(view: &View, options: &[Bytes]) -> Reply {
    let redis_version = view.redis_version();
    match options {
        [name, version, ..] if name.eq_ignore_ascii_case(b"VERSION") && resp::integer(version).is_none() => {
            errors::not_an_integer()
        }
        _ => Reply::Verbatim(format!("keyval ver. {KEYVAL_VERSION}, compatible with Redis ver. {redis_version}\n")),
    }
}
