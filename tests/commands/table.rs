//! The command table, as `COMMAND` shows it. Clients route by it.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_dispatch::{Spec, TABLE};
use keyval_messages::client::Reply;

use super::speaker::{Speaker, shown};
use super::valkey::{REDIS_ONLY, Valkey};
use super::world::World;

/// The groups of `COMMAND DOCS` that hold the data commands.
const DATA_GROUPS: &[&str] =
    &["string", "hash", "list", "set", "sorted-set", "stream", "bitmap", "hyperloglog", "geo", "generic"];

/// Valkey's data commands that keyval lacks.
const UNSUPPORTED: &[&[&str]] = &[
    // Moving keys to another server
    &["migrate"],
    // Debugging of Valkey itself
    &["pfdebug", "pfselftest"],
];

/// Every command and subcommand.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands))
}

fn call(server: &mut dyn Speaker, line: &str) -> Reply {
    server.call(&line.split(' ').map(|word| Bytes::from(word.to_owned())).collect::<Vec<_>>())
}

fn elements(reply: Reply) -> Vec<Reply> {
    if let Reply::Array(elements) = reply { elements } else { panic!("{reply:?} is not an array") }
}

/// A command's `COMMAND INFO` without its subcommands and notes. None if the server lacks the command.
fn info(server: &mut dyn Speaker, name: &str) -> Option<String> {
    let Reply::Array(mut info) = elements(call(server, &format!("COMMAND INFO {name}"))).remove(0) else { return None };
    info.truncate(9);
    if let Some(Reply::Set(key_specs)) = info.last_mut() {
        for key_spec in key_specs {
            let Reply::Map(fields) = key_spec else { panic!("{key_spec:?}") };
            fields.retain(|(name, _)| *name != Reply::text("notes"));
        }
    }
    Some(shown(&Reply::Array(info)))
}

#[test]
fn command_info_agrees_with_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    // Valkey has SENTINEL only in its Sentinel mode, and JSON, Bloom filters and search only with modules.
    let is_in_valkey = |spec: &&Spec| {
        !matches!(spec.group, "mesh" | "sentinel" | "json" | "bloom" | "search")
            && spec.name != "client|maint_notifications"
    };
    assert_same_info(
        valkey,
        all().filter(is_in_valkey).map(|spec| spec.name).filter(|name| !REDIS_ONLY.contains(name)),
    );
}

#[test]
fn command_info_agrees_with_redis_on_what_valkey_lacks() {
    let Some(redis) = Valkey::start_redis() else { return };
    assert_same_info(redis, REDIS_ONLY.into_iter());
}

fn assert_same_info(mut reference: Valkey, names: impl Iterator<Item = &'static str>) {
    let (mut world, mut differences) = (World::new(), String::new());
    call(&mut reference, "HELLO 3");
    call(&mut world, "HELLO 3");
    for name in names {
        let [ours, theirs] = [info(&mut world, name), info(&mut reference, name)].map(Option::unwrap_or_default);
        if ours != theirs {
            differences += &format!("keyval: {ours}\ntheirs: {theirs}\n");
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

/// The commands and subcommands in a RESP3 reply to `COMMAND DOCS` that belong to the data groups.
fn data_commands(docs: &Reply) -> BTreeSet<String> {
    let Reply::Map(commands) = docs else { panic!("{docs:?} is not a map") };
    let mut names = BTreeSet::new();
    for command in commands {
        let (Reply::Bulk(name), Reply::Map(fields)) = command else { panic!("{command:?}") };
        let field = |wanted| fields.iter().find(|(name, _)| *name == Reply::text(wanted)).map(|(_, value)| value);
        if DATA_GROUPS.iter().any(|group| field("group") == Some(&Reply::text(*group))) {
            names.insert(String::from_utf8_lossy(name).into());
        }
        names.extend(field("subcommands").map(data_commands).unwrap_or_default());
    }
    names
}

#[test]
fn only_the_listed_data_commands_of_valkey_are_missing() {
    let Some(mut valkey) = Valkey::start() else { return };
    call(&mut valkey, "HELLO 3");
    let mut missing = data_commands(&call(&mut valkey, "COMMAND DOCS"));
    missing.retain(|name| all().all(|spec| spec.name != name));
    assert_eq!(missing, UNSUPPORTED.concat().into_iter().map(String::from).collect());
}

#[test]
fn every_listing_has_the_whole_table() {
    let mut world = World::new();
    assert_eq!(call(&mut world, "COMMAND COUNT"), Reply::Integer(TABLE.len() as i64));
    assert_eq!(elements(call(&mut world, "COMMAND")).len(), TABLE.len());
    assert_eq!(elements(call(&mut world, "COMMAND DOCS")).len(), 2 * TABLE.len());
    assert_eq!(
        elements(call(&mut world, "COMMAND LIST")),
        all().map(|spec| Reply::text(spec.name)).collect::<Vec<_>>()
    );
}

#[test]
fn every_container_has_help_and_refuses_an_unknown_subcommand() {
    let mut world = World::new();
    for container in TABLE.iter().filter(|spec| !spec.subcommands.is_empty() && spec.name != "mesh") {
        let name = container.name.to_uppercase();
        let help = elements(call(&mut world, &format!("{name} HELP")));
        for subcommand in container.subcommands {
            assert!(help.contains(&Reply::Simple(subcommand.own_name().to_uppercase().into())), "{}", subcommand.name);
        }
        let refusal = Reply::error(format!("ERR unknown subcommand 'nope'. Try {name} HELP."));
        assert_eq!(call(&mut world, &format!("{name} nope")), refusal);
    }
}
