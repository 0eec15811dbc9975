//! List commands.

use std::ops::Range;

use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, MovableKeys, ReplyWriter, Txn};
use crate::keyspace::{Collection, Elements, Kind};
use crate::values::list::{self, End, ListMut};

/// LPUSH, RPUSH, LPUSHX and RPUSHX: key element [element ...]
fn push(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    end: End,
    creates: bool,
) -> Result<(), CommandError> {
    let mut list = ListMut::edit(txn, args[1])?;
    if creates || !list.is_empty() {
        args[2..].iter().for_each(|value| list.push(end, value));
    }
    list.notify_if(!list.is_empty(), end.push_event());
    reply.count(list.len());
    list.save();
    Ok(())
}

/// LPOP and RPOP: key \[count\]
pub(super) fn pop(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    end: End,
    name: &'static str,
) -> Result<(), CommandError> {
    match args.len() {
        2 => {
            let write = |popped: Elements<'_>| popped.for_each(|element| reply.data(element.value));
            if list::pop(txn, args[1], end, 1, write)?.is_none() {
                reply.null();
            }
        }
        3 => {
            let count = at_least(0, args, 2).ok_or(CommandError::MustBePositive)?;
            if list::pop(txn, args[1], end, count, |popped| write_elements(reply, popped, end))?.is_none() {
                reply.null_array();
            }
        }
        _ => return Err(CommandError::WrongArity(name)),
    }
    Ok(())
}

/// The arguments of `LMPOP`.
pub(super) struct MultiPop<'a> {
    keys: &'a [&'a [u8]],
    end: End,
    count: usize,
}

impl<'a> MultiPop<'a> {
    /// Parses the arguments from `numkeys` on, which is at index `at`.
    pub fn parse(args: Args<'a>, at: usize) -> Result<Self, CommandError> {
        let keys = at_least(1, args, at).ok_or(CommandError::other("ERR numkeys should be greater than 0"))?;
        let (keys, options) = args.0[at + 1..].split_at_checked(keys).ok_or(CommandError::Syntax)?;
        let options = Args(options);
        let end = end(options, 0)?;
        let (count, parsed) = if options.len() >= 3 && options.is(1, "COUNT") {
            (at_least(1, options, 2).ok_or(CommandError::other("ERR count should be greater than 0"))?, 3)
        } else {
            (1, 1)
        };
        if options.len() > parsed { Err(CommandError::Syntax) } else { Ok(Self { keys, end, count }) }
    }

    /// Pops from the first list that exists. Returns false, without a reply, if none does.
    pub fn run(&self, txn: &mut Txn<'_>, reply: &mut ReplyWriter<'_>) -> Result<bool, CommandError> {
        for key in self.keys {
            let write = |popped: Elements<'_>| {
                reply.array(2);
                reply.bulk(key);
                write_elements(reply, popped, self.end);
            };
            if list::pop(txn, key, self.end, self.count, write)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// LMPOP numkeys key [key ...] LEFT | RIGHT [COUNT count]
fn lmpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if !MultiPop::parse(args, 1)?.run(txn, reply)? {
        reply.null_array();
    }
    Ok(())
}

/// LMOVE source destination LEFT | RIGHT LEFT | RIGHT, and RPOPLPUSH source destination
pub(super) fn move_element(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    from: End,
    to: End,
) -> Result<(), CommandError> {
    let (source, destination) = (args[1], args[2]);
    let Some(element) = txn.read(source, Kind::List)?.and_then(|list| from.walk(list.iter()).next()) else {
        reply.null();
        return Ok(());
    };
    reply.data(element.value);
    let value = element.value.to_bytes();
    // Pushing first keeps the key, and its expiry, when a list of one element is rotated.
    let mut list = ListMut::edit(txn, destination)?;
    if source != destination || from != to {
        list.push(to, &value);
        list.notify(to.push_event());
        list.save();
        list::pop(txn, source, from, 1, |_| ())?;
    } else {
        list.notify(to.push_event());
        list.notify(from.pop_event());
    }
    Ok(())
}

/// LLEN key
fn llen(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(txn.read(args[1], Kind::List)?.map_or(0, Collection::len));
    Ok(())
}

/// LINDEX key index
fn lindex(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let element = match txn.read(args[1], Kind::List)? {
        Some(list) => resolve_index(args.integer(2)?, list.len()).and_then(|index| list.nth(index)),
        None => None,
    };
    match element {
        Some(element) => reply.data(element.value),
        None => reply.null(),
    }
    Ok(())
}

/// LRANGE key start stop
fn lrange(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (start, stop) = (args.integer(2)?, args.integer(3)?);
    match txn.read(args[1], Kind::List)? {
        Some(list) => write_elements(reply, list.range(resolve_range(start, stop, list.len())), End::Front),
        None => reply.array(0),
    }
    Ok(())
}

/// The options of `LPOS`.
struct Search {
    from: End,
    skipped_matches: usize,
    /// With a count, the reply is an array.
    count: Option<usize>,
    max_compared: usize,
}

impl Search {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let mut search = Self { from: End::Front, skipped_matches: 0, count: None, max_compared: usize::MAX };
        for at in (3..args.len()).step_by(2) {
            let limit =
                |error: &'static str| at_least(0, args, at + 1).map(zero_is_all).ok_or(CommandError::other(error));
            if at + 1 == args.len() {
                return Err(CommandError::Syntax);
            } else if args.is(at, "RANK") {
                let (from, rank) = directed_count(args, at + 1)?;
                search.from = from;
                search.skipped_matches = rank.checked_sub(1).ok_or(CommandError::other(ZERO_RANK))?;
            } else if args.is(at, "COUNT") {
                search.count = Some(limit("ERR COUNT can't be negative")?);
            } else if args.is(at, "MAXLEN") {
                search.max_compared = limit("ERR MAXLEN can't be negative")?;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(search)
    }

    fn indexes(&self, list: Collection<'_>, value: &[u8]) -> Vec<usize> {
        let mut indexes = Vec::new();
        let wanted = self.skipped_matches.saturating_add(self.count.unwrap_or(1));
        list::find_equal(list, value, self.from, self.max_compared, wanted, |index| indexes.push(index));
        indexes.split_off(self.skipped_matches.min(indexes.len()))
    }
}

const ZERO_RANK: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                         or use negative to start from the end of the list";

/// LPOS key element [RANK rank] [COUNT count] [MAXLEN length]
fn lpos(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let search = Search::parse(args)?;
    let indexes = txn.read(args[1], Kind::List)?.map(|list| search.indexes(list, args[2])).unwrap_or_default();
    if search.count.is_some() {
        reply.array(indexes.len());
    } else if indexes.is_empty() {
        reply.null();
    }
    indexes.into_iter().for_each(|index| reply.count(index));
    Ok(())
}

/// LSET key index element
fn lset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut list = ListMut::edit(txn, args[1])?;
    if list.is_empty() {
        return Err(CommandError::NoSuchKey);
    }
    let index = resolve_index(args.integer(2)?, list.len()).ok_or(CommandError::other("ERR index out of range"))?;
    list.set(index, args[3]);
    list.notify("lset");
    list.save();
    reply.ok();
    Ok(())
}

/// LINSERT key BEFORE | AFTER pivot element
fn linsert(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let is_after = args.is(2, "AFTER");
    if !is_after && !args.is(2, "BEFORE") {
        return Err(CommandError::Syntax);
    }
    let mut list = ListMut::edit(txn, args[1])?;
    let mut pivot = None;
    list::find_equal(list.view(), args[3], End::Front, usize::MAX, 1, |index| pivot = Some(index));
    let Some(pivot) = pivot else {
        reply.integer(if list.is_empty() { 0 } else { -1 });
        return Ok(());
    };
    list.insert(pivot + usize::from(is_after), args[4]);
    list.notify("linsert");
    reply.count(list.len());
    list.save();
    Ok(())
}

/// LREM key count element
fn lrem(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (from, count) = directed_count(args, 2)?;
    let mut list = ListMut::edit(txn, args[1])?;
    let count = list.remove_equal(args[3], from, zero_is_all(count));
    reply.count(count);
    list.notify_if(count > 0, "lrem");
    list.save();
    Ok(())
}

/// LTRIM key start stop
fn ltrim(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (start, stop) = (args.integer(2)?, args.integer(3)?);
    list::trim(txn, args[1], Some("ltrim"), |list| resolve_range(start, stop, list.len()))?;
    reply.ok();
    Ok(())
}

fn write_elements(reply: &mut ReplyWriter<'_>, elements: Elements<'_>, from: End) {
    reply.array(elements.len());
    from.walk(elements).for_each(|element| reply.data(element.value));
}

/// Parses `LEFT` or `RIGHT`.
pub(super) fn end(args: Args<'_>, at: usize) -> Result<End, CommandError> {
    if args.is(at, "LEFT") {
        Ok(End::Front)
    } else if args.is(at, "RIGHT") {
        Ok(End::Back)
    } else {
        Err(CommandError::Syntax)
    }
}

/// Parses an integer that is not below `min`.
fn at_least(min: usize, args: Args<'_>, at: usize) -> Option<usize> {
    usize::try_from(args.integer(at).ok()?).ok().filter(|&number| number >= min)
}

/// Parses a count whose sign gives the end to start at.
fn directed_count(args: Args<'_>, at: usize) -> Result<(End, usize), CommandError> {
    match args.integer(at)? {
        i64::MIN => Err(CommandError::other(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        count => Ok((if count < 0 { End::Back } else { End::Front }, count.unsigned_abs() as usize)),
    }
}

fn zero_is_all(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

/// Resolves an index that counts from the back if it is negative. None if it is out of bounds.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    usize::try_from(from_front(index, len)).ok().filter(|&index| index < len)
}

/// Resolves an inclusive range of such indexes, and clamps it to the list.
fn resolve_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let clamp = |index: i64| index.clamp(0, len as i64) as usize;
    let start = clamp(from_front(start, len));
    start..clamp(from_front(stop, len).saturating_add(1)).max(start)
}

fn from_front(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

pub(super) const LIST: DataCommand =
    DataCommand { keys: KeyPlaces::ONE, categories: &["list"], group: "list", ..DataCommand::DEFAULTS };
pub(super) const SOURCE_AND_DESTINATION: KeyPlaces = KeyPlaces { first: 1, last: 2, step: 1 };

const GROW: Flags = Flags::WRITE.and(Flags::DENYOOM);
const GROW_FAST: Flags = GROW.and(Flags::FAST);

const READ: &[&str] = &["RO", "access"];
pub(super) const INSERT: &[&str] = &["RW", "insert"];
pub(super) const POP: &[&str] = &["RW", "access", "delete"];
const DELETE: &[&str] = &["RW", "delete"];

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "lpush",
        arity: -3,
        flags: GROW_FAST,
        key_flags: INSERT,
        summary: "Prepends elements to a list.",
        complexity: "O(log N) for each element",
        work: DataWork::typed(|txn, args, reply| push(txn, args, reply, End::Front, true)).referring(),
        ..LIST
    },
    DataCommand {
        name: "rpush",
        arity: -3,
        flags: GROW_FAST,
        key_flags: INSERT,
        summary: "Appends elements to a list.",
        complexity: "O(log N) for each element",
        work: DataWork::typed(|txn, args, reply| push(txn, args, reply, End::Back, true)).referring(),
        ..LIST
    },
    DataCommand {
        name: "lpushx",
        arity: -3,
        flags: GROW_FAST,
        key_flags: INSERT,
        since: "2.2.0",
        summary: "Prepends elements to a list that exists.",
        complexity: "O(log N) for each element",
        work: DataWork::typed(|txn, args, reply| push(txn, args, reply, End::Front, false)).referring(),
        ..LIST
    },
    DataCommand {
        name: "rpushx",
        arity: -3,
        flags: GROW_FAST,
        key_flags: INSERT,
        since: "2.2.0",
        summary: "Appends elements to a list that exists.",
        complexity: "O(log N) for each element",
        work: DataWork::typed(|txn, args, reply| push(txn, args, reply, End::Back, false)).referring(),
        ..LIST
    },
    DataCommand {
        name: "lpop",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST),
        key_flags: POP,
        summary: "Removes and returns the first elements of a list.",
        complexity: "O(log N) for each element",
        work: DataWork::typed(|txn, args, reply| pop(txn, args, reply, End::Front, "lpop")),
        ..LIST
    },
    DataCommand {
        name: "rpop",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST),
        key_flags: POP,
        summary: "Removes and returns the last elements of a list.",
        complexity: "O(log N) for each element",
        work: DataWork::typed(|txn, args, reply| pop(txn, args, reply, End::Back, "rpop")),
        ..LIST
    },
    DataCommand {
        name: "lmpop",
        arity: -4,
        flags: Flags::WRITE,
        keys: KeyPlaces::NONE,
        key_flags: POP,
        since: "7.0.0",
        summary: "Pops elements from the first of several lists that exists.",
        complexity: "O(K + M log N) for K keys and M popped elements",
        work: DataWork::typed(lmpop).with_keys(MovableKeys::Counted { at: 1 }),
        ..LIST
    },
    DataCommand {
        name: "lmove",
        arity: 5,
        flags: GROW,
        keys: SOURCE_AND_DESTINATION,
        key_flags: POP,
        other_key_flags: INSERT,
        since: "6.2.0",
        summary: "Moves an element from an end of one list to an end of another.",
        complexity: "O(log N)",
        work: DataWork::typed(|txn, args, reply| move_element(txn, args, reply, end(args, 3)?, end(args, 4)?))
            .referring(),
        ..LIST
    },
    DataCommand {
        name: "rpoplpush",
        arity: 3,
        flags: GROW,
        keys: SOURCE_AND_DESTINATION,
        key_flags: POP,
        other_key_flags: INSERT,
        since: "1.2.0",
        summary: "Moves the last element of one list to the front of another.",
        complexity: "O(log N)",
        work: DataWork::typed(|txn, args, reply| move_element(txn, args, reply, End::Back, End::Front)).referring(),
        ..LIST
    },
    DataCommand {
        name: "llen",
        arity: 2,
        flags: Flags::READONLY.and(Flags::FAST),
        key_flags: &["RO"],
        summary: "Returns the length of a list.",
        work: DataWork::typed(llen),
        ..LIST
    },
    DataCommand {
        name: "lindex",
        arity: 3,
        flags: Flags::READONLY,
        key_flags: READ,
        summary: "Returns the element at an index of a list.",
        complexity: "O(log N)",
        work: DataWork::typed(lindex),
        ..LIST
    },
    DataCommand {
        name: "lrange",
        arity: 4,
        flags: Flags::READONLY,
        key_flags: READ,
        summary: "Returns the elements in a range of indexes.",
        complexity: "O(log N + M) for M returned elements",
        work: DataWork::typed(lrange),
        ..LIST
    },
    DataCommand {
        name: "lpos",
        arity: -3,
        flags: Flags::READONLY,
        key_flags: READ,
        since: "6.0.6",
        summary: "Returns the indexes at which a list holds an element.",
        complexity: "O(N)",
        work: DataWork::typed(lpos),
        ..LIST
    },
    DataCommand {
        name: "lset",
        arity: 4,
        flags: GROW,
        key_flags: &["RW", "update"],
        summary: "Overwrites the element at an index of a list.",
        complexity: "O(log N)",
        work: DataWork::typed(lset),
        ..LIST
    },
    DataCommand {
        name: "linsert",
        arity: 5,
        flags: GROW,
        key_flags: INSERT,
        since: "2.2.0",
        summary: "Inserts an element before or after another.",
        complexity: "O(N) to find the other element",
        work: DataWork::typed(linsert).referring(),
        ..LIST
    },
    DataCommand {
        name: "lrem",
        arity: 4,
        flags: Flags::WRITE,
        key_flags: DELETE,
        summary: "Removes the elements of a list that equal a value.",
        complexity: "O(N + M log N) for M removed elements",
        work: DataWork::typed(lrem),
        ..LIST
    },
    DataCommand {
        name: "ltrim",
        arity: 4,
        flags: Flags::WRITE,
        key_flags: DELETE,
        summary: "Removes the elements outside a range of indexes.",
        complexity: "O(log N); many removed elements are freed in the background",
        work: DataWork::typed(ltrim),
        ..LIST
    },
];
