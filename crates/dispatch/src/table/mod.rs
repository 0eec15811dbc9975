//! The full command table: the families of this crate, then the data commands.
//!
//! `COMMAND` and `ACL` are both entries of the table and readers of it, so their handlers are part of this module.

pub(crate) mod acl;
mod introspection;
mod key_specs;

use bytes::Bytes;
use keyval_engine::commands::{self, NameIndex, concat, count};
use keyval_messages::client::Reply;

use crate::spec::{DEFAULTS, Flags, Spec, Work, data_command};
use crate::view::ConnectionState;
use crate::{
    about, cluster, configuration, connection, diagnostics, discovery, errors, info, key_walk, mesh, pubsub, scripting,
    search, server, streams, transaction, usage, wait,
};

/// The families, in the order in which `COMMAND` lists them.
const FAMILIES: &[&[Spec]] = &[
    connection::COMMANDS,
    introspection::COMMANDS,
    configuration::COMMANDS,
    info::COMMANDS,
    server::COMMANDS,
    about::COMMANDS,
    diagnostics::COMMANDS,
    cluster::COMMANDS,
    discovery::COMMANDS,
    mesh::COMMANDS,
    usage::COMMANDS,
    streams::COMMANDS,
    crate::json::COMMANDS,
    search::COMMANDS,
    key_walk::COMMANDS,
    wait::COMMANDS,
    transaction::COMMANDS,
    scripting::COMMANDS,
    pubsub::COMMANDS,
    acl::COMMANDS,
    DATA_COMMANDS,
];

const DATA_COMMANDS: &[Spec] = &{
    let (mut entries, mut index) = ([DEFAULTS; commands::COMMANDS.len()], 0);
    while index < entries.len() {
        entries[index] = data_command(commands::COMMANDS[index]);
        index += 1;
    }
    entries
};

const COMMANDS: [&Spec; count(FAMILIES)] = concat(FAMILIES);

/// Every top-level command. Subcommands are listed in their parents.
pub static TABLE: &[&Spec] = &COMMANDS;

static INDEX: NameIndex<Work> = NameIndex::new(&COMMANDS);

/// The command with this name, in any case.
pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    INDEX.get(name)
}

/// The command or subcommand that these arguments invoke.
///
/// # Errors
/// The error reply, for an unknown command or the wrong arity.
pub fn resolve(arguments: &[Bytes]) -> Result<&'static Spec, Reply> {
    let spec = find(arguments)?;
    if spec.takes(arguments.len()) { Ok(spec) } else { Err(errors::wrong_number(spec.name)) }
}

/// Like [`resolve`], but does not check the arity.
///
/// # Errors
/// The error reply for an unknown command.
pub fn find(arguments: &[Bytes]) -> Result<&'static Spec, Reply> {
    let unknown = || {
        let unsupported = arguments.first().and_then(|name| search::refuse_unsupported(name));
        unsupported.unwrap_or_else(|| errors::unknown_command(arguments))
    };
    let mut spec = arguments.first().and_then(|name| lookup(name)).ok_or_else(unknown)?;
    if let (false, Some(name)) = (spec.subcommands.is_empty(), arguments.get(1)) {
        spec = spec.subcommand(name).ok_or_else(|| errors::unknown_subcommand(spec, name))?;
    }
    Ok(spec)
}

/// Like [`resolve`], and checks that this connection may run the command.
///
/// # Errors
/// The error reply, as for [`resolve`] or when the client has not authenticated or only listens.
pub fn admit(state: &ConnectionState, arguments: &[Bytes]) -> Result<&'static Spec, Reply> {
    let spec = resolve(arguments)?;
    pubsub::check_subscriber(state, spec)?;
    pubsub::check_monitor(state, spec)?;
    if state.authenticated || spec.flags.has(Flags::NO_AUTH) { Ok(spec) } else { Err(errors::no_auth()) }
}
