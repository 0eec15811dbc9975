//! Commands that treat a string as an array of bits.

use std::ops::Range;

use keyval_types::KeyspaceEvents;

use super::string_parts::{inclusive_range, ordered_range};
use super::strings::{READ, WRITE};
use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Txn};
use crate::keyspace::Kind;
use crate::values::bitmap::{self, Field, Operation, Overflow};
use crate::values::string::{self, Str, StrMut};
use keyval_resp as resp;

/// The most bytes that `BITOP` combines: the bytes of the result that it has to compute, times the number of sources.
const MAX_BITOP_BYTES: u64 = 1 << 30;

/// Parses a bit offset that counts in units of this many bits.
fn parse_offset(text: &[u8], unit: u32) -> Result<u64, CommandError> {
    let offset = resp::integer(text).and_then(|offset| u64::try_from(offset).ok()?.checked_mul(unit.into()));
    let offset = offset.filter(|offset| offset / 8 < string::MAX_BYTES as u64);
    offset.ok_or_else(|| CommandError::other("ERR bit offset is not an integer or out of range"))
}

/// SETBIT key offset value
fn setbit(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let field = Field::bit(parse_offset(args[2], 1)?);
    let Ok(bit @ (0 | 1)) = args.integer(3) else {
        return Err(CommandError::other("ERR bit is not an integer or out of range"));
    };
    edit(txn, args[1], |string| {
        reply.integer(field.update(string, |_| Some(bit)).0);
        true
    })
}

/// Edits a bitmap, and notifies if that has changed it. `change` returns whether any of its writes succeeded.
fn edit(txn: &mut Txn<'_>, key: &[u8], change: impl FnOnce(&mut StrMut<'_>) -> bool) -> Result<(), CommandError> {
    if StrMut::edit(txn, key, |string| change(string) && string.is_changed())? {
        txn.notify(KeyspaceEvents::STRING, "setbit", key);
    }
    Ok(())
}

/// GETBIT key offset
fn getbit(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let field = Field::bit(parse_offset(args[2], 1)?);
    reply.integer(field.get(Str::read(txn, args[1])?));
    Ok(())
}

/// The arguments [start [end [BYTE | BIT]]].
struct Span {
    start: i64,
    end: Option<i64>,
    /// The bits per position.
    unit: u64,
}

impl Span {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        if args.len() > 3 {
            return Err(CommandError::Syntax);
        }
        let position = |index| (index < args.len()).then(|| args.integer(index)).transpose();
        let start = position(0)?.unwrap_or(0);
        let unit = match args.len() {
            3 if args.is(2, "BIT") => 1,
            3 if !args.is(2, "BYTE") => return Err(CommandError::Syntax),
            _ => 8,
        };
        Ok(Self { start, end: position(1)?, unit })
    }

    /// The bits of a string that are selected, given how the command resolves positions.
    fn bits(&self, string: Str<'_>, resolve: fn(i64, i64, u64) -> Range<u64>) -> Range<u64> {
        let positions = resolve(self.start, self.end.unwrap_or(-1), string.len() as u64 * 8 / self.unit);
        positions.start * self.unit..positions.end * self.unit
    }
}

/// BITCOUNT key [start [end [BYTE | BIT]]]
fn bitcount(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let span = Span::parse(Args(&args[2..]))?;
    let count = Str::read(txn, args[1])?.map(|string| bitmap::count_ones(string, span.bits(string, ordered_range)));
    reply.integer(count.unwrap_or(0) as i64);
    Ok(())
}

/// BITPOS key bit [start [end [BYTE | BIT]]]
fn bitpos(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let bit = match args.integer(2)? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(CommandError::other("ERR The bit argument must be 1 or 0.")),
    };
    let span = Span::parse(Args(&args[3..]))?;
    let position = match Str::read(txn, args[1])? {
        None => (!bit).then_some(0),
        Some(string) => {
            let bits = span.bits(string, inclusive_range);
            // Without an end, the string counts as padded with zeros.
            let padding = (!bit && span.end.is_none() && !bits.is_empty()).then_some(bits.end);
            bitmap::find(string, bit, bits).or(padding)
        }
    };
    reply.integer(position.map_or(-1, |position| position as i64));
    Ok(())
}

/// BITOP <AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destination key [key ...]
fn bitop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(combine::<CommandError>(txn, args, |_| Ok(()))?);
    Ok(())
}

/// Runs `BITOP`, and returns the length of its result. Calls `pace` with the bytes that it has combined since the last call.
pub(super) fn combine<E: From<CommandError>>(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    mut pace: impl FnMut(usize) -> Result<(), E>,
) -> Result<usize, E> {
    let operation = parse_operation(args)?;
    let sources = Str::read_all(txn, &args[3..])?;
    let len = sources.iter().flatten().map(|source| source.len()).max().unwrap_or(0);
    let too_large = || CommandError::other("ERR BITOP would combine more than 1 GiB; use fewer keys at a time");
    let mut blocks = string::Blocks::new();
    for (number, block) in operation.apply(&sources, len, MAX_BITOP_BYTES).ok_or_else(too_large)? {
        pace(string::BLOCK_BYTES * sources.len())?;
        keyval_meter::check().map_err(CommandError::from)?;
        blocks.extend(block.iter().any(|byte| *byte != 0).then_some((number, block)));
    }
    if len == 0 {
        txn.delete_and_notify(args[2]);
    } else {
        txn.notify_before_overwriting(args[2], Kind::String);
        string::store(txn, args[2], len, blocks)?;
        txn.notify(KeyspaceEvents::STRING, "set", args[2]);
    }
    Ok(len)
}

/// Parses the operation of `BITOP`, and checks its number of sources.
fn parse_operation(args: Args<'_>) -> Result<Operation, CommandError> {
    let names = [
        ("AND", Operation::And),
        ("OR", Operation::Or),
        ("XOR", Operation::Xor),
        ("NOT", Operation::Not),
        ("DIFF", Operation::Diff),
        ("DIFF1", Operation::Diff1),
        ("ANDOR", Operation::AndOr),
        ("ONE", Operation::One),
    ];
    let (name, operation) = names.into_iter().find(|(name, _)| args.is(1, name)).ok_or(CommandError::Syntax)?;
    let refuse = |sources: &str| Err(CommandError::other(format!("ERR BITOP {name} must be called with {sources}.")));
    match (operation, args.len() - 3) {
        (Operation::Not, 2..) => refuse("a single source key"),
        (Operation::Diff | Operation::Diff1 | Operation::AndOr, 1) => refuse("at least two source keys"),
        (Operation::And | Operation::Or | Operation::Xor | Operation::Not, _) => Ok(operation),
        _ => Ok(operation),
    }
}

/// What `BITFIELD` does with one field.
#[derive(Clone, Copy, PartialEq)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

impl Action {
    /// Returns the reply, which is None after an overflow that fails.
    fn apply(self, field: Field, string: &mut StrMut<'_>) -> Option<i64> {
        match self {
            Self::Get => Some(field.update(string, |_| None).0),
            Self::Set(value, overflow) => {
                let (old, new) = field.update(string, |_| field.fit_set(value, overflow));
                new.and(Some(old))
            }
            Self::Increment(increment, overflow) => {
                field.update(string, |old| field.fit_sum(old, increment, overflow)).1
            }
        }
    }
}

fn parse_actions(args: Args<'_>) -> Result<Vec<(Field, Action)>, CommandError> {
    let (mut actions, mut overflow, mut index) = (Vec::new(), Overflow::Wrap, 2);
    while index < args.len() {
        let is = |name, values| args.is(index, name) && index + values < args.len();
        let field = || parse_field(args[index + 1], args[index + 2]);
        if is("GET", 2) {
            actions.push((field()?, Action::Get));
            index += 3;
        } else if is("SET", 3) || is("INCRBY", 3) {
            let action = if is("SET", 3) { Action::Set } else { Action::Increment };
            actions.push((field()?, action(args.integer(index + 3)?, overflow)));
            index += 4;
        } else if is("OVERFLOW", 1) {
            overflow = parse_overflow(args, index + 1)?;
            index += 2;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(actions)
}

fn parse_overflow(args: Args<'_>, index: usize) -> Result<Overflow, CommandError> {
    let names = [("WRAP", Overflow::Wrap), ("SAT", Overflow::Saturate), ("FAIL", Overflow::Fail)];
    let found = names.into_iter().find(|(name, _)| args.is(index, name));
    found.map(|(_, overflow)| overflow).ok_or_else(|| CommandError::other("ERR Invalid OVERFLOW type specified"))
}

/// Parses an encoding such as `u8`, and an offset in bits or, after `#`, in fields.
fn parse_field(encoding: &[u8], offset: &[u8]) -> Result<Field, CommandError> {
    const BAD_ENCODING: &str =
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
    let (is_signed, width) = match encoding.split_first().map(|(sign, width)| (sign, resp::integer(width))) {
        Some((b'i', Some(width @ 1..=64))) => (true, width as u32),
        Some((b'u', Some(width @ 1..=63))) => (false, width as u32),
        _ => return Err(CommandError::other(BAD_ENCODING)),
    };
    let (offset, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |fields| (fields, width));
    Ok(Field { offset: parse_offset(offset, unit)?, width, is_signed })
}

/// BITFIELD key [GET encoding offset | SET encoding offset value | INCRBY encoding offset increment | OVERFLOW mode] ...
fn bitfield(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let actions = parse_actions(args)?;
    let writes = actions.iter().filter(|(_, action)| *action != Action::Get);
    // The string grows even for a write that fails on overflow.
    let Some(len) = writes.map(|(field, _)| field.bytes().end).max() else {
        return get_fields(txn, args[1], &actions, reply);
    };
    edit(txn, args[1], |string| {
        string.grow(len);
        reply.array(actions.len());
        let mut has_written = false;
        for (field, action) in actions {
            let result = action.apply(field, string);
            has_written |= result.is_some() && action != Action::Get;
            match result {
                Some(value) => reply.integer(value),
                None => reply.null(),
            }
        }
        has_written
    })
}

/// BITFIELD_RO key [GET encoding offset] ...
fn bitfield_ro(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let actions = parse_actions(args)?;
    if actions.iter().any(|(_, action)| *action != Action::Get) {
        return Err(CommandError::other("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    get_fields(txn, args[1], &actions, reply)
}

fn get_fields(
    txn: &mut Txn<'_>,
    key: &[u8],
    actions: &[(Field, Action)],
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    let string = Str::read(txn, key)?;
    reply.array(actions.len());
    actions.iter().for_each(|(field, _)| reply.integer(field.get(string)));
    Ok(())
}

const BITMAP: DataCommand = DataCommand {
    group: "bitmap",
    keys: KeyPlaces::ONE,
    key_flags: &["RO", "access"],
    categories: &["bitmap"],
    ..DataCommand::DEFAULTS
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "setbit",
        arity: 4,
        flags: WRITE,
        key_flags: &["RW", "access", "update"],
        since: "2.2.0",
        summary: "Sets or clears a bit, and returns its previous value.",
        work: DataWork::typed(setbit),
        ..BITMAP
    },
    DataCommand {
        name: "getbit",
        arity: 3,
        flags: READ,
        since: "2.2.0",
        summary: "Returns a bit.",
        work: DataWork::typed(getbit),
        ..BITMAP
    },
    DataCommand {
        name: "bitcount",
        arity: -2,
        flags: Flags::READONLY,
        since: "2.6.0",
        summary: "Counts the set bits of a value, or of a range of it.",
        complexity: "O(N) in the bytes of the range",
        work: DataWork::typed(bitcount),
        ..BITMAP
    },
    DataCommand {
        name: "bitpos",
        arity: -3,
        flags: Flags::READONLY,
        since: "2.8.7",
        summary: "Returns the position of the first set or clear bit.",
        complexity: "O(N) in the bytes of the range",
        work: DataWork::typed(bitpos),
        ..BITMAP
    },
    DataCommand {
        name: "bitop",
        arity: -4,
        flags: WRITE,
        keys: KeyPlaces { first: 2, last: -1, step: 1 },
        key_flags: &["OW", "update"],
        other_key_flags: &["RO", "access"],
        since: "2.6.0",
        summary: "Stores the bitwise AND, OR, XOR or NOT of values.",
        complexity: "O(N) in the bytes of the values",
        work: DataWork::typed(bitop),
        ..BITMAP
    },
    DataCommand {
        name: "bitfield",
        arity: -2,
        flags: WRITE,
        key_flags: &["RW", "access", "update", "variable_flags"],
        since: "3.2.0",
        summary: "Reads, sets and increments integers of any width at bit offsets.",
        complexity: "O(1) for each field",
        work: DataWork::typed(bitfield),
        ..BITMAP
    },
    DataCommand {
        name: "bitfield_ro",
        arity: -2,
        flags: READ,
        since: "6.0.0",
        summary: "Reads integers of any width at bit offsets.",
        complexity: "O(1) for each field",
        work: DataWork::typed(bitfield_ro),
        ..BITMAP
    },
];
