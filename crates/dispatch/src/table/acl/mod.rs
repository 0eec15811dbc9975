//! The table entries of `ACL`.

mod catalog;
mod handlers;

use bytes::Bytes;
pub use catalog::find_name;
pub use handlers::describe_log;
use keyval_messages::client::Reply;

use crate::action::{AclAction, CommandOutcome, ran};
use crate::help::{HELP, help};
use crate::spec::{DEFAULTS, Flags, Spec, Work};

const ANYONE: Spec =
    Spec { arity: -2, flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE), since: "6.0.0", ..DEFAULTS };
const ADMIN: Spec =
    Spec { arity: 2, flags: ANYONE.flags.and(Flags::ADMIN), complexity: "O(N) in the size of the rules", ..ANYONE };
const ON_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// This family's part of the table.
pub(crate) const COMMANDS: &[Spec] = &[Spec {
    name: "acl",
    flags: Flags::NONE,
    summary: "A container for the commands that manage users.",
    complexity: "See the subcommands",
    subcommands: SUBCOMMANDS,
    ..ANYONE
}];

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "acl|setuser",
        arity: -3,
        tips: ON_ALL_NODES,
        summary: "Creates or changes a user of the whole mesh.",
        work: Work::Connection(|_, view, args| handlers::set_user(view, args).unwrap_or_else(CommandOutcome::from)),
        ..ADMIN
    },
    Spec {
        name: "acl|getuser",
        arity: 3,
        summary: "Returns the rules of a user.",
        work: Work::Connection(|_, view, args| handlers::get_user(view, &args[2]).into()),
        ..ADMIN
    },
    Spec {
        name: "acl|deluser",
        arity: -3,
        tips: ON_ALL_NODES,
        summary: "Deletes users, and closes their connections on every node.",
        work: Work::Connection(|_, view, args| handlers::delete_users(view, &args[2..])),
        ..ADMIN
    },
    Spec {
        name: "acl|list",
        summary: "Returns all users in the format of an ACL file.",
        work: Work::Connection(|_, view, _| Reply::Array(handlers::lines(view).map(Reply::bulk).collect()).into()),
        ..ADMIN
    },
    Spec {
        name: "acl|users",
        summary: "Returns the names of all users.",
        work: Work::Connection(|_, view, _| {
            Reply::Array(view.users().all(None).into_keys().map(Reply::Bulk).collect()).into()
        }),
        ..ADMIN
    },
    Spec {
        name: "acl|whoami",
        arity: 2,
        summary: "Returns the user of the connection.",
        work: Work::Connection(|state, _, _| Reply::Bulk(Bytes::copy_from_slice(state.user_name())).into()),
        ..ANYONE
    },
    Spec {
        name: "acl|cat",
        summary: "Lists the categories, or the commands of one.",
        complexity: "O(N) in the number of commands",
        work: Work::Connection(|_, _, args| ran(handlers::categories(args))),
        ..ANYONE
    },
    Spec {
        name: "acl|log",
        arity: -2,
        summary: "Returns or resets this node's recent denials and failed logins.",
        complexity: "O(N) in the number of entries",
        work: Work::Connection(|_, _, args| handlers::log(args).unwrap_or_else(CommandOutcome::from)),
        ..ADMIN
    },
    Spec {
        name: "acl|dryrun",
        arity: -4,
        since: "7.0.0",
        summary: "Checks whether a user may run a command in the selected database.",
        work: Work::Connection(|state, view, args| ran(handlers::dry_run(state, view, args))),
        ..ADMIN
    },
    Spec {
        name: "acl|genpass",
        summary: "Returns a random password.",
        work: Work::Connection(|_, _, args| handlers::generate_password(args).unwrap_or_else(CommandOutcome::from)),
        ..ANYONE
    },
    Spec {
        name: "acl|load",
        summary: "Replaces the users of the whole mesh with those in this node's acl.file.",
        work: Work::Connection(|_, _, _| handlers::act(AclAction::Load, Reply::ok())),
        ..ADMIN
    },
    Spec {
        name: "acl|save",
        tips: ON_ALL_NODES,
        summary: "Writes the users to this node's acl.file.",
        work: Work::Connection(|_, view, _| handlers::save(view)),
        ..ADMIN
    },
    Spec { name: "acl|help", since: "6.0.0", work: Work::Connection(|_, _, _| help(SUBCOMMANDS)), ..HELP },
];
