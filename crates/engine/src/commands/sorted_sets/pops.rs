//! Sorted set commands that remove and return the members with the lowest or highest scores.

use super::{SORTED_SET, WRITE_FAST, write_scored};
use crate::commands::blocking::timeout_in_seconds;
use crate::commands::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, MovableKeys, ReplyWriter, Txn};
use crate::keyspace::Kind;
use crate::values::sorted_set::SortedSet;

#[derive(Clone, Copy, Debug)]
enum End {
    Min,
    Max,
}

/// How popped members are arranged in a reply.
#[derive(Clone, Copy, Debug)]
enum Layout {
    /// `[member, score]`.
    Flat,
    /// `[[member, score], ...]`, which RESP2 flattens.
    Pairs,
    /// `[key, [[member, score], ...]]`.
    Keyed,
    /// `[key, member, score]`, for one member.
    Triple,
}

impl Layout {
    fn begin(self, reply: &mut ReplyWriter<'_>, key: &[u8], members: usize) {
        match self {
            Self::Flat => reply.array(2 * members),
            Self::Pairs => reply.pairs(members),
            Self::Keyed => {
                reply.array(2);
                reply.bulk(key);
                reply.array(members);
            }
            Self::Triple => {
                reply.array(3);
                reply.bulk(key);
            }
        }
    }

    fn begin_member(self, reply: &mut ReplyWriter<'_>) {
        match self {
            Self::Flat | Self::Triple => {}
            Self::Pairs => reply.pair(),
            Self::Keyed => reply.array(2),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Pop {
    end: End,
    count: usize,
    layout: Layout,
}

impl Pop {
    /// Pops from a key and replies. Returns false, without a reply, if the key is missing.
    fn run(self, txn: &mut Txn<'_>, key: &[u8], reply: &mut ReplyWriter<'_>) -> Result<bool, CommandError> {
        let mut editor = txn.edit(key, Kind::SortedSet)?;
        if !editor.existed() {
            return Ok(false);
        }
        let (len, count) = (editor.len(), self.count.min(editor.len()));
        self.layout.begin(reply, key, count);
        let write = |member| {
            self.layout.begin_member(reply);
            write_scored(reply, member);
        };
        let ranks = match self.end {
            End::Min => 0..count,
            End::Max => len - count..len,
        };
        match self.end {
            End::Min => SortedSet(editor.view()).range(ranks.clone()).for_each(write),
            End::Max => SortedSet(editor.view()).range(ranks.clone()).rev().for_each(write),
        }
        editor.remove_range(ranks);
        editor.notify_if(count > 0, if matches!(self.end, End::Min) { "zpopmin" } else { "zpopmax" });
        editor.save();
        Ok(true)
    }
}

/// ZPOPMIN or ZPOPMAX key \[count\]
fn zpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, end: End) -> Result<(), CommandError> {
    let pop = match args.len() {
        2 => Pop { end, count: 1, layout: Layout::Flat },
        3 => Pop { end, count: at_least(0, args, 2).ok_or(CommandError::MustBePositive)?, layout: Layout::Pairs },
        _ => return Err(CommandError::Syntax),
    };
    if !pop.run(txn, args[1], reply)? {
        reply.array(0);
    }
    Ok(())
}

/// ZMPOP numkeys key [key ...] MIN | MAX [COUNT count]
fn zmpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (keys, options) = split_keys(args, 1)?;
    pop_first(txn, keys, parse_multi_pop(options)?, reply)
}

/// BZMPOP timeout numkeys key [key ...] MIN | MAX [COUNT count]
fn bzmpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (keys, options) = split_keys(args, 2)?;
    let pop = parse_multi_pop(options)?;
    timeout_in_seconds(args[1], txn.wall_ms())?;
    pop_first(txn, keys, pop, reply)
}

/// BZPOPMIN or BZPOPMAX key [key ...] timeout
fn bzpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, end: End) -> Result<(), CommandError> {
    timeout_in_seconds(args[args.len() - 1], txn.wall_ms())?;
    pop_first(txn, &args[1..args.len() - 1], Pop { end, count: 1, layout: Layout::Triple }, reply)
}

/// The keys after the `numkeys` at index `at`, and the options after those.
fn split_keys<'a>(args: Args<'a>, at: usize) -> Result<(&'a [&'a [u8]], Args<'a>), CommandError> {
    let key_count = at_least(1, args, at).ok_or_else(|| CommandError::other("ERR numkeys should be greater than 0"))?;
    let (keys, options) = args.0[at + 1..].split_at_checked(key_count).ok_or(CommandError::Syntax)?;
    Ok((keys, Args(options)))
}

/// Pops from the first key that exists, or replies with a null.
fn pop_first(txn: &mut Txn<'_>, keys: &[&[u8]], pop: Pop, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    for key in keys {
        if pop.run(txn, key, reply)? {
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

/// Parses `MIN | MAX [COUNT count]`.
fn parse_multi_pop(args: Args<'_>) -> Result<Pop, CommandError> {
    let end = [("MIN", End::Min), ("MAX", End::Max)].into_iter().find(|(name, _)| args.is(0, name));
    let (_, end) = end.ok_or(CommandError::Syntax)?;
    let (count, parsed) = if args.len() > 2 && args.is(1, "COUNT") {
        (at_least(1, args, 2).ok_or_else(|| CommandError::other("ERR count should be greater than 0"))?, 3)
    } else {
        (1, 1)
    };
    if args.len() == parsed { Ok(Pop { end, count, layout: Layout::Keyed }) } else { Err(CommandError::Syntax) }
}

/// The argument at `index`, if it is an integer of at least `min`.
fn at_least(min: usize, args: Args<'_>, index: usize) -> Option<usize> {
    usize::try_from(args.integer(index).ok()?).ok().filter(|&number| number >= min)
}

const POP: DataCommand = DataCommand {
    arity: -2,
    flags: WRITE_FAST,
    key_flags: &["RW", "access", "delete"],
    since: "5.0.0",
    complexity: "O(log N) per removed member, where N is the size of the set",
    ..SORTED_SET
};

const BLOCKING_POP: DataCommand =
    DataCommand { arity: -3, flags: WRITE_FAST.and(Flags::BLOCKING), keys: KeyPlaces::ALL_BUT_LAST, ..POP };

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "zpopmin",
        summary: "Removes and returns the members with the lowest scores.",
        work: DataWork::typed(|txn, args, reply| zpop(txn, args, reply, End::Min)),
        ..POP
    },
    DataCommand {
        name: "zpopmax",
        summary: "Removes and returns the members with the highest scores.",
        work: DataWork::typed(|txn, args, reply| zpop(txn, args, reply, End::Max)),
        ..POP
    },
    DataCommand {
        name: "zmpop",
        arity: -4,
        flags: Flags::WRITE,
        keys: KeyPlaces::NONE,
        since: "7.0.0",
        summary: "Pops members from the first of several sorted sets that exists.",
        work: DataWork::typed(zmpop).with_keys(MovableKeys::Counted { at: 1 }),
        ..POP
    },
    DataCommand {
        name: "bzpopmin",
        summary: "Pops the member with the lowest score from one of several sorted sets, and waits if all are empty.",
        work: DataWork::typed(|txn, args, reply| bzpop(txn, args, reply, End::Min)),
        ..BLOCKING_POP
    },
    DataCommand {
        name: "bzpopmax",
        summary: "Pops the member with the highest score from one of several sorted sets, and waits if all are empty.",
        work: DataWork::typed(|txn, args, reply| bzpop(txn, args, reply, End::Max)),
        ..BLOCKING_POP
    },
    DataCommand {
        name: "bzmpop",
        arity: -5,
        flags: Flags::WRITE.and(Flags::BLOCKING),
        keys: KeyPlaces::NONE,
        since: "7.0.0",
        summary: "Like ZMPOP, and waits if all sorted sets are empty.",
        work: DataWork::typed(bzmpop).with_keys(MovableKeys::Counted { at: 2 }),
        ..POP
    },
];
