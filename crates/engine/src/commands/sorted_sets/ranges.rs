//! Sorted set commands on an interval of ranks, scores or members: reading, storing, counting and removing it.

use std::ops::{Bound, Range};

use super::{CopiedMembers, GROW, READ_FAST, SORTED_SET, read, write_members};
use crate::commands::args::integer;
use crate::commands::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Txn};
use crate::keyspace::{Collection, Kind};
use crate::values::sorted_set::{Interval, LexBound, SortedSet};

/// What the two ends of an interval are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

impl By {
    fn parse_interval<'a>(self, lower: &'a [u8], upper: &'a [u8]) -> Result<Interval<'a>, CommandError> {
        Ok(match self {
            Self::Rank => Interval::Ranks(integer(lower)?, integer(upper)?),
            Self::Score => Interval::Scores(parse_score_bound(lower)?, parse_score_bound(upper)?),
            Self::Lex => Interval::Members(parse_lex_bound(lower)?, parse_lex_bound(upper)?),
        })
    }
}

fn parse_score_bound(text: &[u8]) -> Result<Bound<f64>, CommandError> {
    let bound = match text {
        [b'(', number @ ..] => parse_limit(number).map(Bound::Excluded),
        number => parse_limit(number).map(Bound::Included),
    };
    bound.ok_or_else(|| CommandError::other("ERR min or max is not a float"))
}

/// Unlike a score, the limit of an interval may overflow or underflow, and is 0 if empty.
fn parse_limit(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    str::from_utf8(text).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

fn parse_lex_bound(text: &[u8]) -> Result<LexBound<'_>, CommandError> {
    match text {
        b"-" => Ok(LexBound::Lowest),
        b"+" => Ok(LexBound::Highest),
        [b'[', member @ ..] => Ok(LexBound::Included(member)),
        [b'(', member @ ..] => Ok(LexBound::Excluded(member)),
        _ => Err(CommandError::other("ERR min or max not valid string range item")),
    }
}

/// Which command of the `ZRANGE` group is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `ZRANGE`.
    General,
    /// `ZRANGESTORE`.
    Store,
    /// An older command whose name implies the kind of interval, in ascending order.
    Ascending(By),
    /// The same in descending order.
    Descending(By),
}

#[derive(Clone, Copy, Debug)]
struct Options {
    by: By,
    is_reversed: bool,
    with_scores: bool,
    /// The `LIMIT`. A negative offset selects nothing, and a negative count everything.
    offset: i64,
    count: i64,
}

impl Options {
    fn parse(args: Args<'_>, form: Form) -> Result<Self, CommandError> {
        let (by, is_general) = match form {
            Form::Ascending(by) | Form::Descending(by) => (by, false),
            Form::General | Form::Store => (By::Rank, true),
        };
        let is_reversed = matches!(form, Form::Descending(_));
        let (mut options, mut index) = (Self { by, is_reversed, with_scores: false, offset: 0, count: -1 }, 0);
        while index < args.len() {
            if args.is(index, "WITHSCORES") && form != Form::Store {
                options.with_scores = true;
            } else if args.is(index, "LIMIT") && index + 2 < args.len() {
                (options.offset, options.count) = (args.integer(index + 1)?, args.integer(index + 2)?);
                index += 2;
            } else if args.is(index, "REV") && is_general && !options.is_reversed {
                options.is_reversed = true;
            } else if args.is(index, "BYSCORE") && is_general && options.by == By::Rank {
                options.by = By::Score;
            } else if args.is(index, "BYLEX") && is_general && options.by == By::Rank {
                options.by = By::Lex;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        options.checked()
    }

    fn checked(self) -> Result<Self, CommandError> {
        match self.by {
            By::Rank if self.count != -1 => Err(CommandError::other(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            )),
            By::Rank => Ok(Self { offset: 0, ..self }),
            By::Lex if self.with_scores => {
                Err(CommandError::other("ERR syntax error, WITHSCORES not supported in combination with BYLEX"))
            }
            By::Score | By::Lex => Ok(self),
        }
    }

    /// Applies the `LIMIT`, which counts from the end of a reversed interval.
    fn limit(self, ranks: Range<usize>) -> Range<usize> {
        let [offset, count] = [self.offset, self.count].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let skipped = offset.min(ranks.len());
        let taken = count.min(ranks.len() - skipped);
        let start = if self.is_reversed { ranks.end - skipped - taken } else { ranks.start + skipped };
        start..start + taken
    }
}

#[derive(Clone, Copy, Debug)]
struct Query<'a> {
    interval: Interval<'a>,
    options: Options,
}

impl<'a> Query<'a> {
    /// Parses `start stop [option ...]`.
    fn parse(arguments: &'a [&'a [u8]], form: Form) -> Result<Self, CommandError> {
        let options = Options::parse(Args(&arguments[2..]), form)?;
        let (start, stop) = (arguments[0], arguments[1]);
        let interval = match options.by {
            by if !options.is_reversed => by.parse_interval(start, stop)?,
            // Rank `r` from the end is rank `-1 - r`, or `!r`, from the start.
            By::Rank => Interval::Ranks(!integer(stop)?, !integer(start)?),
            by => by.parse_interval(stop, start)?,
        };
        Ok(Self { interval, options })
    }

    /// The selected ranks, in ascending order.
    fn ranks(self, set: SortedSet<'_>) -> Range<usize> {
        self.options.limit(set.ranks(self.interval))
    }
}

/// ZRANGE key start stop [BYSCORE | BYLEX] \[REV\] [LIMIT offset count] \[WITHSCORES\], and its older forms
fn zrange(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, form: Form) -> Result<(), CommandError> {
    let query = Query::parse(&args[2..], form)?;
    let Options { is_reversed, with_scores, .. } = query.options;
    match read(txn, args[1])?.map(|set| set.range(query.ranks(set))) {
        Some(members) if is_reversed => write_members(reply, members.rev(), with_scores),
        Some(members) => write_members(reply, members, with_scores),
        None => reply.array(0),
    }
    Ok(())
}

/// ZRANGESTORE destination source start stop [BYSCORE | BYLEX] \[REV\] [LIMIT offset count]
fn zrangestore(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let query = Query::parse(&args[3..], Form::Store)?;
    let members: CopiedMembers = read(txn, args[2])?.into_iter().flat_map(|set| set.range(query.ranks(set))).collect();
    reply.count(members.store(txn, args[1], "zrangestore"));
    Ok(())
}

/// The ranks that a `ZRANGESTORE` selects. A wrong argument is reported ahead of the error of reading the source.
pub(in crate::commands) fn stored_ranks(
    args: Args<'_>,
    source: Result<Option<Collection<'_>>, CommandError>,
) -> Result<Range<usize>, CommandError> {
    let query = Query::parse(&args[3..], Form::Store)?;
    Ok(source?.map_or(0..0, |set| query.ranks(SortedSet(set))))
}

/// ZCOUNT or ZLEXCOUNT key min max
fn count(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, by: By) -> Result<(), CommandError> {
    let interval = by.parse_interval(args[2], args[3])?;
    reply.count(read(txn, args[1])?.map_or(0, |set| set.ranks(interval).len()));
    Ok(())
}

/// ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX key min max
fn remove(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, by: By) -> Result<(), CommandError> {
    let interval = by.parse_interval(args[2], args[3])?;
    let mut editor = txn.edit(args[1], Kind::SortedSet)?;
    let ranks = SortedSet(editor.view()).ranks(interval);
    reply.count(ranks.len());
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Lex => "zremrangebylex",
    };
    editor.notify_if(!ranks.is_empty(), event);
    editor.remove_range(ranks);
    editor.save();
    Ok(())
}

const RANGE: DataCommand =
    DataCommand { arity: -4, complexity: "O(log N + M) for M of the set's N members", ..SORTED_SET };
const REMOVE: DataCommand = DataCommand {
    arity: 4,
    flags: Flags::WRITE,
    key_flags: &["RW", "delete"],
    complexity: "O(log N); many removed members are freed in the background",
    ..SORTED_SET
};

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "zrange",
        since: "1.2.0",
        summary: "Returns the members between two ranks, scores or names.",
        work: DataWork::typed(|txn, args, reply| zrange(txn, args, reply, Form::General)),
        ..RANGE
    },
    DataCommand {
        name: "zrevrange",
        since: "1.2.0",
        summary: "Returns the members between two ranks, highest score first.",
        work: DataWork::typed(|txn, args, reply| zrange(txn, args, reply, Form::Descending(By::Rank))),
        ..RANGE
    },
    DataCommand {
        name: "zrangebyscore",
        since: "1.0.5",
        summary: "Returns the members between two scores.",
        work: DataWork::typed(|txn, args, reply| zrange(txn, args, reply, Form::Ascending(By::Score))),
        ..RANGE
    },
    DataCommand {
        name: "zrevrangebyscore",
        since: "2.2.0",
        summary: "Returns the members between two scores, highest first.",
        work: DataWork::typed(|txn, args, reply| zrange(txn, args, reply, Form::Descending(By::Score))),
        ..RANGE
    },
    DataCommand {
        name: "zrangebylex",
        since: "2.8.9",
        summary: "Returns the members between two names.",
        work: DataWork::typed(|txn, args, reply| zrange(txn, args, reply, Form::Ascending(By::Lex))),
        ..RANGE
    },
    DataCommand {
        name: "zrevrangebylex",
        since: "2.8.9",
        summary: "Returns the members between two names, last first.",
        work: DataWork::typed(|txn, args, reply| zrange(txn, args, reply, Form::Descending(By::Lex))),
        ..RANGE
    },
    DataCommand {
        name: "zrangestore",
        arity: -5,
        flags: GROW,
        keys: KeyPlaces { first: 1, last: 2, step: 1 },
        key_flags: &["OW", "update"],
        other_key_flags: &["RO", "access"],
        since: "6.2.0",
        summary: "Copies the members between two ranks, scores or names to a key.",
        complexity: REMOVE.complexity,
        work: DataWork::typed(zrangestore),
        ..SORTED_SET
    },
    DataCommand {
        name: "zcount",
        arity: 4,
        flags: READ_FAST,
        since: "2.0.0",
        summary: "Counts the members between two scores.",
        work: DataWork::typed(|txn, args, reply| count(txn, args, reply, By::Score)),
        ..SORTED_SET
    },
    DataCommand {
        name: "zlexcount",
        arity: 4,
        flags: READ_FAST,
        since: "2.8.9",
        summary: "Counts the members between two names.",
        work: DataWork::typed(|txn, args, reply| count(txn, args, reply, By::Lex)),
        ..SORTED_SET
    },
    DataCommand {
        name: "zremrangebyrank",
        since: "2.0.0",
        summary: "Removes the members between two ranks.",
        work: DataWork::typed(|txn, args, reply| remove(txn, args, reply, By::Rank)),
        ..REMOVE
    },
    DataCommand {
        name: "zremrangebyscore",
        since: "1.2.0",
        summary: "Removes the members between two scores.",
        work: DataWork::typed(|txn, args, reply| remove(txn, args, reply, By::Score)),
        ..REMOVE
    },
    DataCommand {
        name: "zremrangebylex",
        since: "2.8.9",
        summary: "Removes the members between two names.",
        work: DataWork::typed(|txn, args, reply| remove(txn, args, reply, By::Lex)),
        ..REMOVE
    },
];
