//! Commands that read, write or compare parts of strings.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use keyval_messages::chain::DataRef;
use keyval_types::KeyspaceEvents;

use super::strings::{READ, STRING, WRITE, WRITE_FAST};
use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Route, Txn};
use crate::values::lcs::{self, Match};
use crate::values::string::{self, Str, StrMut};

/// The most pairs of prefixes that `LCS` compares. It is Valkey's limit, whose table has four bytes per pair and at most 512 MiB.
const MAX_LCS_CELLS: usize = 128 << 20;

/// The longest string that `LCS` takes, however short the other one is.
const MAX_LCS_BYTES: usize = 1 << 20;

/// APPEND key value
fn append(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, suffix, max_plain_bytes) = (args[1], args[2], string::max_plain_bytes(txn));
    let old = Str::peek(txn, key)?;
    let old_len = old.map_or(0, Str::len);
    let len = old_len + suffix.len();
    string::check_length(key, len)?;
    match old {
        None => txn.put(key, suffix, None),
        Some(old) if !old.has_blocks() && len <= max_plain_bytes => {
            let (value, expires_ms) = (Bytes::from([old.entry().data(), suffix].concat()), old.expires_ms());
            txn.put_owned(key, &value, expires_ms);
        }
        Some(_) => StrMut::edit(txn, key, |string| string.write(old_len, suffix))?,
    }
    txn.notify(KeyspaceEvents::STRING, "append", key);
    reply.count(len);
    Ok(())
}

/// STRLEN key
fn strlen(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(Str::read(txn, args[1])?.map_or(0, Str::len));
    Ok(())
}

/// The positions from `start` to `end` inclusive. Negative ones count from `len`, and stop at the first position.
pub(super) fn inclusive_range(start: i64, end: i64, len: u64) -> Range<u64> {
    let position = |index: i64| u64::try_from(index).unwrap_or_else(|_| len.saturating_add_signed(index));
    let end = len.min(position(end) + 1);
    end.min(position(start))..end
}

/// Like [`inclusive_range`], but negative positions in the wrong order give an empty range even if both lie before the first.
pub(super) fn ordered_range(start: i64, end: i64, len: u64) -> Range<u64> {
    if end < start && start < 0 { 0..0 } else { inclusive_range(start, end, len) }
}

/// GETRANGE key start end
fn getrange(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (start, end) = (args.integer(2)?, args.integer(3)?);
    let part = Str::read(txn, args[1])?.map(|string| {
        let range = ordered_range(start, end, string.len() as u64);
        string.slice(range.start as usize..range.end as usize)
    });
    match part.unwrap_or_default() {
        Cow::Borrowed(bytes) => reply.bulk(bytes),
        Cow::Owned(bytes) => reply.data(DataRef::Alone(&bytes.into())),
    }
    Ok(())
}

/// SETRANGE key offset value
fn setrange(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, value) = (args[1], args[3]);
    let offset = usize::try_from(args.integer(2)?).map_err(|_| CommandError::other("ERR offset is out of range"))?;
    let mut len = Str::peek(txn, key)?.map_or(0, Str::len);
    if !value.is_empty() {
        len = len.max(offset + value.len());
        string::check_length(key, len)?;
        StrMut::edit(txn, key, |string| string.write(offset, value))?;
        txn.notify(KeyspaceEvents::STRING, "setrange", key);
    }
    reply.count(len);
    Ok(())
}

#[derive(Default)]
struct LcsOptions {
    only_length: bool,
    lists_matches: bool,
    with_match_lengths: bool,
    min_match_length: i64,
}

impl LcsOptions {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let (mut options, mut index) = (Self::default(), 3);
        while index < args.len() {
            if args.is(index, "LEN") {
                options.only_length = true;
            } else if args.is(index, "IDX") {
                options.lists_matches = true;
            } else if args.is(index, "WITHMATCHLEN") {
                options.with_match_lengths = true;
            } else if args.is(index, "MINMATCHLEN") && index + 1 < args.len() {
                index += 1;
                options.min_match_length = args.integer(index)?;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        if options.only_length && options.lists_matches {
            return Err(CommandError::other("ERR If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }
}

/// LCS key1 key2 \[LEN\] \[IDX\] [MINMATCHLEN length] \[WITHMATCHLEN\]
fn lcs(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let strings = Str::read_all(txn, &args[1..3])
        .map_err(|_| CommandError::other("ERR The specified keys must contain string values"))?;
    let options = LcsOptions::parse(args)?;
    check_lcs_size([0, 1].map(|index| strings[index].map_or(0, Str::len)))?;
    let [first, second] = [0, 1].map(|index| strings[index].map(Str::to_bytes).unwrap_or_default());
    keyval_meter::reserve(first.len() * second.len() / 8)?;
    let matches = lcs::matches(&first, &second);
    let len = matches.iter().map(|found| found.len).sum();
    if options.lists_matches {
        reply.map(2);
        reply.bulk(b"matches");
        reply_matches(matches, &options, reply);
        reply.bulk(b"len");
        reply.count(len);
    } else if options.only_length {
        reply.count(len);
    } else {
        let parts: Vec<&[u8]> = matches.iter().rev().map(|found| &first[found.first..][..found.len]).collect();
        reply.bulk(&parts.concat());
    }
    Ok(())
}

fn check_lcs_size([first, second]: [usize; 2]) -> Result<(), CommandError> {
    if (first + 1).saturating_mul(second + 1) > MAX_LCS_CELLS {
        return Err(CommandError::other(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    if first.max(second) > MAX_LCS_BYTES {
        return Err(CommandError::other("ERR String too long for LCS: the limit is 1 MiB"));
    }
    Ok(())
}

fn reply_matches(mut matches: Vec<Match>, options: &LcsOptions, reply: &mut ReplyWriter<'_>) {
    matches.retain(|found| found.len as i64 >= options.min_match_length);
    reply.array(matches.len());
    for found in matches {
        reply.array(2 + usize::from(options.with_match_lengths));
        for start in [found.first, found.second] {
            reply.array(2);
            reply.count(start);
            reply.count(start + found.len - 1);
        }
        if options.with_match_lengths {
            reply.count(found.len);
        }
    }
}

const GETRANGE: DataCommand = DataCommand {
    name: "getrange",
    arity: 4,
    flags: Flags::READONLY,
    key_flags: &["RO", "access"],
    since: "2.4.0",
    summary: "Returns the bytes of a value between two offsets.",
    complexity: "O(N) in the returned bytes",
    work: DataWork::typed(getrange),
    ..STRING
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "append",
        arity: 3,
        flags: WRITE_FAST,
        key_flags: &["RW", "insert"],
        since: "2.0.0",
        summary: "Appends to the value of a key, creating the key if needed.",
        complexity: "O(N) in the appended bytes",
        work: DataWork::new(Route::Keys, append),
        ..STRING
    },
    DataCommand {
        name: "strlen",
        arity: 2,
        flags: READ,
        key_flags: &["RO"],
        since: "2.2.0",
        summary: "Returns the length of a value in bytes.",
        work: DataWork::new(Route::Keys, strlen),
        ..STRING
    },
    GETRANGE,
    DataCommand { name: "substr", since: "1.0.0", summary: "An older name of `GETRANGE`.", ..GETRANGE },
    DataCommand {
        name: "setrange",
        arity: 4,
        flags: WRITE,
        key_flags: &["RW", "update"],
        since: "2.2.0",
        summary: "Overwrites a value from an offset on, padding it with zeros if needed.",
        complexity: "O(N) in the written bytes",
        work: DataWork::typed(setrange),
        ..STRING
    },
    DataCommand {
        name: "lcs",
        arity: -3,
        flags: Flags::READONLY,
        keys: KeyPlaces { first: 1, last: 2, step: 1 },
        key_flags: &["RO", "access"],
        since: "7.0.0",
        summary: "Finds the longest common subsequence of two values.",
        complexity: "O(N*M) in the lengths of the values",
        work: DataWork::typed(lcs),
        ..STRING
    },
];
