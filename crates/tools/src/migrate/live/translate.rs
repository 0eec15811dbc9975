//! Decides what each command of a replication stream means for the mesh.
//!
//! The source sends only commands that took effect, mostly in a deterministic form with absolute times. So conditions such as `NX`
//! can be dropped, and a command on several independent keys can be split. A command whose result may
//! differ between the servers is not replayed: its keys are copied again.

use std::ops::RangeInclusive;

use bytes::Bytes;
use keyval_client::command;
use keyval_dispatch::Spec;

use super::deadlines::{Change, NEVER};
use crate::backup::aof::ambiguity::Ambiguity;
use crate::backup::aof::dialect::stream_commands;

#[derive(Debug, PartialEq)]
pub enum Action {
    Ignore,
    Select(u64),
    Write(Vec<Write>),
    /// A command that keyval does not know. The source is asked which keys it touches, and those are copied again.
    Unknown,
    /// Keys are deleted without being named, as by `FLUSHALL`. `None` stands for all databases, or all slots.
    Flush {
        database: Option<u64>,
        slots: Option<Vec<RangeInclusive<u64>>>,
    },
    Libraries,
    /// A change to a search index.
    Index,
    SwapDatabases,
}

#[derive(Debug, PartialEq)]
pub struct Write {
    /// The encoded command for the mesh, or None if the written keys must be copied again.
    pub command: Option<Vec<u8>>,
    /// The command's keys, each with its database, in the order of the arguments.
    pub keys: Vec<(u64, Bytes)>,
    /// The indices in `keys` of those that the command only reads.
    pub read_only: Vec<usize>,
    pub change: Change,
}

impl Write {
    pub fn recopy(keys: Vec<(u64, Bytes)>) -> Self {
        Self { command: None, keys, read_only: Vec::new(), change: Change::None }
    }

    fn on(database: u64, arguments: &[&[u8]], key: &Bytes, change: Change) -> Self {
        Self { command: Some(command(arguments)), change, ..Self::recopy(vec![(database, key.clone())]) }
    }

    pub fn written(&self) -> impl Iterator<Item = &(u64, Bytes)> {
        self.keys.iter().enumerate().filter(|(index, _)| !self.read_only.contains(index)).map(|(_, key)| key)
    }
}

pub fn translate(database: u64, arguments: &[Bytes]) -> Action {
    let name = arguments[0].to_ascii_lowercase();
    let recopy = |keys: &[(u64, &Bytes)]| {
        Action::Write(vec![Write::recopy(keys.iter().map(|(database, key)| (*database, (*key).clone())).collect())])
    };
    let action = match (&name[..], &arguments[1..]) {
        (b"ping" | b"replconf" | b"multi" | b"exec" | b"publish" | b"spublish" | b"script" | b"pfcount", _) => {
            Some(Action::Ignore)
        }
        (b"select", [index]) => number(index).map(Action::Select),
        (b"function", _) => Some(Action::Libraries),
        (name, rest) if changes_only_index(name, rest) => Some(Action::Index),
        (b"swapdb", _) => Some(Action::SwapDatabases),
        (b"flushdb", _) => Some(Action::Flush { database: Some(database), slots: None }),
        (b"flushall", _) => Some(Action::Flush { database: None, slots: None }),
        (b"cluster", [verb, slot, ..]) if is(verb, "flushslot") => flush_slots(&[slot.clone(), slot.clone()]),
        (b"cluster", _) => Some(Action::Ignore),
        (b"trimslots", [_, _, ranges @ ..]) => flush_slots(ranges),
        (b"move", [key, to]) => number(to).map(|to| recopy(&[(database, key), (to, key)])),
        (b"copy", [_, key, options @ ..]) if option(options, "db").is_some() => {
            option(options, "db").and_then(|to| number(to)).map(|to| recopy(&[(to, key)]))
        }
        (b"restore-asking", [key, ..]) => Some(recopy(&[(database, key)])),
        (name, rest) => split(database, name, rest).or_else(|| known(database, name, arguments)).map(Action::Write),
    };
    action.unwrap_or(Action::Unknown)
}

/// Whether a command of a search module leaves all keys alone. Redis replicates these under internal
/// names, such as `FT._CREATEIFNX`.
fn changes_only_index(name: &[u8], rest: &[Bytes]) -> bool {
    let name: Vec<u8> = name.iter().copied().filter(|byte| *byte != b'_').collect();
    let Some(verb) = name.strip_prefix(b"ft.") else { return false };
    let keeps_documents = verb.starts_with(b"dropindex") && !rest.iter().any(|option| is(option, "dd"));
    keeps_documents
        || ["create", "alter", "alias", "dict", "syn"].iter().any(|start| verb.starts_with(start.as_bytes()))
}

/// Translates a command such as `DEL` or `MSET` into one write for each of its keys. `None` for any other command.
fn split(database: u64, name: &[u8], rest: &[Bytes]) -> Option<Vec<Write>> {
    let set_all = |pairs: &[Bytes], options: &[Bytes]| {
        pairs.chunks_exact(2).map(|pair| set(database, &pair[0], &pair[1], options)).collect()
    };
    Some(match (name, rest) {
        (b"del" | b"unlink", keys) => {
            keys.iter().map(|key| Write::on(database, &[b"DEL", key], key, Change::Replace(NEVER))).collect()
        }
        (b"set", [key, value, options @ ..]) => vec![set(database, key, value, options)],
        (b"mset" | b"msetnx" | b"setnx" | b"getset", pairs) => set_all(pairs, &[]),
        (b"msetex", [count, rest @ ..]) => {
            let (pairs, options) = rest.split_at_checked(usize::try_from(number(count)?).ok()?.checked_mul(2)?)?;
            set_all(pairs, options)
        }
        (b"smove", [from, to, member]) => vec![
            Write::on(database, &[b"SREM", from, member], from, Change::None),
            Write::on(database, &[b"SADD", to, member], to, Change::None),
        ],
        _ => return None,
    })
}

/// Translates a `SET`. Of its options only the expiry is kept, because the source has already evaluated the conditions.
fn set(database: u64, key: &Bytes, value: &[u8], options: &[Bytes]) -> Write {
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match &option.to_ascii_lowercase()[..] {
            b"nx" | b"xx" | b"get" => {}
            b"ifeq" | b"ifne" | b"ifdeq" | b"ifdne" => drop(options.next()),
            b"keepttl" => return Write::on(database, &[b"SET", key, value, option], key, Change::None),
            name => {
                let time = options.next().filter(|_| name == b"pxat");
                return match time.and_then(|time| Some((time, number(time)?))) {
                    Some((time, ms)) => {
                        Write::on(database, &[b"SET", key, value, option, time], key, Change::Replace(ms))
                    }
                    None => Write::recopy(vec![(database, key.clone())]),
                };
            }
        }
    }
    Write::on(database, &[b"SET", key, value], key, Change::Replace(NEVER))
}

/// Translates a write command that keyval has. `None` for any other command, and for scripts, which may touch any key.
fn known(database: u64, name: &[u8], arguments: &[Bytes]) -> Option<Vec<Write>> {
    let spec = keyval_dispatch::resolve(arguments).ok().filter(|spec| spec.writes() && spec.group != "scripting")?;
    let keys: Vec<_> = keyval_dispatch::keys(spec, arguments).map(|key| (database, key.clone())).collect();
    let read_only = (0..keys.len()).filter(|index| is_read_only(spec, *index)).collect();
    let change = expiry_change(name, arguments).filter(|_| has_same_result(name, arguments));
    if change.is_some() && matches!(name, b"xadd" | b"xtrim") {
        let write = |parts: &Vec<Bytes>| Write { command: Some(command(&parts[..])), ..Write::recopy(keys.clone()) };
        return Some(stream_commands(arguments).iter().map(write).collect());
    }
    let command = change.map(|_| match name {
        b"bf.add" | b"bf.madd" | b"bf.insert" => without_creation(name, arguments),
        _ => command(arguments),
    });
    (!keys.is_empty()).then(|| vec![Write { command, keys, read_only, change: change.unwrap_or(Change::None) }])
}

/// Whether keyval certainly does with a command what the source did.
fn has_same_result(name: &[u8], arguments: &[Bytes]) -> bool {
    match name {
        // See `without_creation`.
        b"bf.add" | b"bf.madd" | b"bf.insert" => true,
        // The source decides the dimensions of a filter, and `SORT` may read keys that it does not name.
        b"bf.reserve" | b"sort" => false,
        // The JSON modules and their versions differ in too many details to trust any write.
        _ => !name.starts_with(b"json.") && Ambiguity::of(name, arguments).is_none(),
    }
}

/// Adds items to a Bloom filter only if the mesh has it. A new filter has the source's defaults, so
/// the mesh must refuse the command, which makes the migration copy the filter.
fn without_creation(name: &[u8], arguments: &[Bytes]) -> Vec<u8> {
    let mut kept: Vec<&[u8]> = vec![b"BF.INSERT", &arguments[1], b"NOCREATE"];
    if name != b"bf.insert" {
        kept.push(b"ITEMS");
    }
    kept.extend(arguments[2..].iter().map(|argument| &argument[..]));
    command(&kept)
}

fn is_read_only(spec: &Spec, index: usize) -> bool {
    (if index == 0 || spec.other_key_flags.is_empty() { spec.key_flags } else { spec.other_key_flags }).contains(&"RO")
}

/// How a command changes expiry times. `None` if it cannot be replayed safely, so that its keys must be copied again.
fn expiry_change(name: &[u8], arguments: &[Bytes]) -> Option<Change> {
    match name {
        b"pexpireat" => number(&arguments[2]).map(Change::Key),
        b"persist" => Some(Change::Key(NEVER)),
        b"hpexpireat" => number(&arguments[2]).map(Change::Fields),
        b"hsetex" => {
            let options = &arguments[2..arguments.iter().skip(2).position(|argument| is(argument, "fields"))? + 2];
            match option(options, "pxat") {
                Some(time) => number(time).map(Change::Fields),
                None => ["ex", "px", "exat"].iter().all(|unit| option(options, unit).is_none()).then_some(Change::None),
            }
        }
        b"hset" | b"hmset" | b"hdel" => Some(Change::BlindFields),
        b"rename" | b"renamenx" | b"copy" => Some(Change::Inherit),
        // These commands give expiry times that are relative, in seconds or inside a payload, and those are not tracked.
        b"expire" | b"pexpire" | b"expireat" | b"setex" | b"psetex" | b"getex" | b"increx" | b"restore" => None,
        b"hexpire" | b"hpexpire" | b"hexpireat" | b"hgetex" => None,
        _ => Some(Change::None),
    }
}

fn flush_slots(bounds: &[Bytes]) -> Option<Action> {
    let slots = bounds.chunks_exact(2).map(|pair| Some(number(&pair[0])?..=number(&pair[1])?));
    Some(Action::Flush { database: None, slots: Some(slots.collect::<Option<_>>()?) })
}

fn is(argument: &[u8], name: &str) -> bool {
    argument.eq_ignore_ascii_case(name.as_bytes())
}

/// The value of the last option of this name.
fn option<'a>(options: &'a [Bytes], name: &str) -> Option<&'a Bytes> {
    options.windows(2).rfind(|pair| is(&pair[0], name)).map(|pair| &pair[1])
}

fn number(argument: &[u8]) -> Option<u64> {
    str::from_utf8(argument).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Translates a command line, and describes the result: the commands for the mesh, or the keys to copy again, separated by
    /// semicolons.
    fn effect(line: &str) -> String {
        let arguments: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        let describe = |write: &Write| match &write.command {
            Some(command) => str::from_utf8(command).unwrap().lines().skip(2).step_by(2).collect::<Vec<_>>().join(" "),
            None => write.written().map(|(database, key)| format!("<{database} {}>", key.escape_ascii())).collect(),
        };
        match translate(0, &arguments) {
            Action::Write(writes) => writes.iter().map(describe).collect::<Vec<_>>().join("; "),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn commands_are_split_simplified_or_replaced_by_copies() {
        for (line, expected) in [
            ("set a 1 ifne keepttl nx", "SET a 1"),
            ("set a 1 PX 5", "<0 a>"),
            ("msetex 2 a 1 b 2 nx PXAT 7", "SET a 1 PXAT 7; SET b 2 PXAT 7"),
            ("unlink a b", "DEL a; DEL b"),
            (
                "xadd x keepref idmp p 1 maxlen = 5 limit 9 1-1 idmp v",
                "xadd x maxlen = 5 1-1 idmp v; XIDMPRECORD x p 1 1-1",
            ),
            ("xadd x idmp p 1 * a 1", ""),
            ("xtrim x minid = 5-0 limit 9 delref", "xtrim x minid = 5-0 delref"),
            ("xadd x acked maxlen = 4 7 a 1", "xadd x acked maxlen = 4 7 a 1"),
            ("xtrim x minid = 5-0 acked", "<0 x>"),
            ("xnack x g silent ids 1 1", "xnack x g silent ids 1 1"),
            ("sort a by w* store b", "<0 b>"),
            ("copy a b replace db 3", "<3 b>"),
            ("move a 2", "<0 a><2 a>"),
            ("hsetex h ex 5 fields 1 a 1", "<0 h>"),
            ("trimslots ranges 1 5 9", "Flush { database: None, slots: Some([5..=9]) }"),
            ("eval script 1 a", "Unknown"),
            ("FT.CREATE index SCHEMA a TEXT", "Index"),
            ("FT._DROPINDEXIFX index _FORCEKEEPDOCS", "Index"),
            ("FT.DROPINDEX index DD", "Unknown"),
            ("FT.SUGADD a word 1", "Unknown"),
            ("ts.add a 1 1", "Unknown"),
        ] {
            assert_eq!(effect(line), expected, "{line}");
        }
    }

    #[test]
    fn a_command_that_may_mean_something_else_in_keyval_is_not_replayed() {
        for line in [
            "JSON.CLEAR a $.*",
            "json.set a $ 1",
            "json.del a",
            "bf.reserve a 0.1 100",
            "geosearchstore a b FROMLONLAT 1 1 BYRADIUS 9 km COUNT 1 ANY",
            "zunionstore a 3 b c d",
            "zremrangebylex a - +",
            "incrbyfloat a 0.1",
            "spop a",
            "xadd a * f v",
            "xtrim a MAXLEN ~ 5",
        ] {
            assert_eq!(effect(line), "<0 a>", "{line}");
        }
        assert_eq!(effect("json.mset a $ 1 b $ 2"), "<0 a><0 b>");
        assert_eq!(effect("bf.add f a"), "BF.INSERT f NOCREATE ITEMS a");
        assert_eq!(effect("bf.insert f TIGHTENING 0.5 ITEMS a"), "BF.INSERT f NOCREATE TIGHTENING 0.5 ITEMS a");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn every_write_names_a_key_whatever_its_arguments(
            spec in prop::sample::select(keyval_dispatch::TABLE),
            rest in prop::collection::vec(prop::sample::select(&["k", "1", "2", "-1", "pxat", "fields", "maxlen", "db"][..]), 0..7),
        ) {
            let arguments: Vec<Bytes> = [spec.name].into_iter().chain(rest).map(Bytes::from).collect();
            if let Action::Write(writes) = translate(0, &arguments) {
                prop_assert!(writes.iter().all(|write| !write.keys.is_empty()));
            }
        }
    }
}
