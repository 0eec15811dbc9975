//! Describes the keys of a command to clients: the key specifications of `COMMAND INFO`, and `COMMAND GETKEYS`.

use bytes::Bytes;
use keyval_engine::commands::permissions::{is_reading_bitfield, is_reading_set};
use keyval_engine::commands::{Args, MovableKeys, arg_list};
use keyval_messages::client::Reply;

use super::lookup;
use crate::spec::{Flags, KeyPlaces, Spec, keys, movable_keys, names_channels};

type KeyFlags = &'static [&'static str];

/// How a client finds the keys of a command, in the form of Redis 7.
pub(super) fn describe(spec: &Spec) -> Vec<Reply> {
    let mut specs = describe_fixed(spec);
    specs.extend(movable_keys(spec).map(|movable| describe_movable(spec, movable)).unwrap_or_default());
    specs
}

fn describe_fixed(spec: &Spec) -> Vec<Reply> {
    let KeyPlaces { first, last, step } = spec.keys;
    let between =
        |flags, first, last| key_spec(flags, index(first), range(if last < 0 { last } else { last - first }, step, 0));
    if first == 0 {
        Vec::new()
    } else if first == last || spec.other_key_flags.is_empty() {
        vec![between(spec.key_flags, first, last)]
    } else {
        vec![between(spec.key_flags, first, first), between(spec.other_key_flags, first + step, last)]
    }
}

fn describe_movable(spec: &Spec, movable: MovableKeys) -> Vec<Reply> {
    let flags = flags_of_key(spec, usize::from(spec.keys != KeyPlaces::NONE));
    let unknown = |flags| key_spec(flags, search("unknown", []), search("unknown", []));
    match movable {
        MovableKeys::Counted { at } => vec![key_spec(flags, index(at as i32), counted(1))],
        MovableKeys::CountedPairs => vec![key_spec(flags, index(1), counted(2))],
        // The names in `XREADGROUP GROUP group consumer` are skipped.
        MovableKeys::Streams => {
            vec![key_spec(flags, keyword("STREAMS", if spec.writes() { 4 } else { 1 }), range(-1, 1, 2))]
        }
        // The first stands for the keys that `BY` and `GET` derive from the elements.
        MovableKeys::SortStore => vec![unknown(spec.key_flags), unknown(flags)],
        MovableKeys::SortPatterns => vec![unknown(spec.key_flags)],
        MovableKeys::GeoStore { from } => {
            ["STORE", "STOREDIST"].map(|option| key_spec(flags, keyword(option, from as i32), range(0, 1, 0))).into()
        }
    }
}

/// The flags of the key with this number, counted from 0.
fn flags_of_key(spec: &Spec, number: usize) -> KeyFlags {
    if number == 0 || spec.other_key_flags.is_empty() { spec.key_flags } else { spec.other_key_flags }
}

fn key_spec(flags: KeyFlags, begin_search: Reply, find_keys: Reply) -> Reply {
    map([("flags", flag_set(flags.iter())), ("begin_search", begin_search), ("find_keys", find_keys)])
}

fn flag_set<'a>(flags: impl Iterator<Item = &'a &'static str>) -> Reply {
    Reply::Set(flags.map(|flag| Reply::Simple((*flag).into())).collect())
}

fn index(index: i32) -> Reply {
    search("index", [("index", number(index))])
}

fn keyword(keyword: &str, from: i32) -> Reply {
    search("keyword", [("keyword", Reply::text(keyword)), ("startfrom", number(from))])
}

fn range(last: i32, step: i32, limit: i32) -> Reply {
    search("range", [("lastkey", number(last)), ("keystep", number(step)), ("limit", number(limit))])
}

fn counted(step: i32) -> Reply {
    search("keynum", [("keynumidx", number(0)), ("firstkey", number(1)), ("keystep", number(step))])
}

fn search<const N: usize>(kind: &str, fields: [(&str, Reply); N]) -> Reply {
    map([("type", Reply::text(kind)), ("spec", map(fields))])
}

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.map(|(name, value)| (Reply::text(name), value)).into())
}

fn number(number: i32) -> Reply {
    Reply::Integer(number.into())
}

/// COMMAND GETKEYS command \[argument ...\]
pub(super) fn get_keys(command: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::Array(keys(with_keys(command)?, command).cloned().map(Reply::Bulk).collect()))
}

/// COMMAND GETKEYSANDFLAGS command \[argument ...\]
pub(super) fn get_keys_and_flags(command: &[Bytes]) -> Result<Reply, Reply> {
    let spec = with_keys(command)?;
    let narrowed = flags_by_options(spec, Args(&arg_list(command)));
    let with_flags = |(number, key): (usize, &Bytes)| {
        let flags = narrowed.unwrap_or_else(|| flags_of_key(spec, number));
        let flags = flags.iter().filter(|flag| **flag != "variable_flags");
        Reply::Array(vec![Reply::Bulk(key.clone()), flag_set(flags)])
    };
    Ok(Reply::Array(keys(spec, command).enumerate().map(with_flags).collect()))
}

/// The flags of a command's key, if its options rule out an access that the table lists.
fn flags_by_options(spec: &Spec, args: Args<'_>) -> Option<KeyFlags> {
    let has_any = |from: usize, names: &[&str]| (from..args.len()).any(|at| names.iter().any(|name| args.is(at, name)));
    match spec.name {
        "delex" if has_any(2, &["IFEQ", "IFNE", "IFDEQ", "IFDNE"]) => Some(&["RW", "delete"]),
        "delex" => Some(&["RM", "delete"]),
        "set" if !is_reading_set(args) && has_any(3, &["IFNE", "IFDEQ", "IFDNE"]) => Some(&["RW", "update"]),
        "set" if !is_reading_set(args) => Some(&["OW", "update"]),
        "bitfield" if is_reading_bitfield(args) => Some(&["RO", "access"]),
        _ => None,
    }
}

/// The table entry of a command whose keys can be found.
fn with_keys(command: &[Bytes]) -> Result<&'static Spec, Reply> {
    let spec = lookup(&command[0]).and_then(|spec| match command.get(1) {
        Some(name) if !spec.subcommands.is_empty() => spec.subcommand(name),
        _ => Some(spec),
    });
    let spec = spec.ok_or_else(|| Reply::error("ERR Invalid command specified"))?;
    let is_missing = |movable: MovableKeys| {
        !matches!(movable, MovableKeys::SortPatterns | MovableKeys::SortStore | MovableKeys::GeoStore { .. })
            && movable.places(command).len() == 0
    };
    if spec.keys == KeyPlaces::NONE && movable_keys(spec).is_none() || names_channels(spec) {
        Err(Reply::error("ERR The command has no key arguments"))
    } else if !spec.takes(command.len()) {
        Err(Reply::error("ERR Invalid number of arguments specified for command"))
    } else if !spec.flags.has(Flags::NO_MANDATORY_KEYS) && movable_keys(spec).is_some_and(is_missing) {
        Err(Reply::error("ERR Invalid arguments specified for command"))
    } else {
        Ok(spec)
    }
}
