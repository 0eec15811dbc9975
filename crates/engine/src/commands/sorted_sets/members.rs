//! Sorted set commands on individual members: adding, removing, looking up, sampling and scanning.

use smallvec::SmallVec;

use super::{GROW, READ_FAST, SORTED_SET, WRITE_FAST, read, write_members, write_score};
use crate::commands::element_scan::ElementScan;
use crate::commands::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Txn, random};
use crate::keyspace::Kind;
use crate::values::score;
use crate::values::sorted_set::{Scored, SortedSet, scored};
use keyval_resp::format_double;

/// The options of `ZADD`. `GEOADD` has some of them.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::commands) struct AddOptions {
    pub only_new: bool,
    pub only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changed: bool,
    increments: bool,
}

impl AddOptions {
    /// Sets the option of this name, if it is `NX`, `XX` or `CH`.
    pub fn accept_basic(&mut self, name: &[u8]) -> bool {
        set_named(name, [("NX", &mut self.only_new), ("XX", &mut self.only_existing), ("CH", &mut self.counts_changed)])
    }

    fn accept(&mut self, name: &[u8]) -> bool {
        self.accept_basic(name)
            || set_named(
                name,
                [("GT", &mut self.only_greater), ("LT", &mut self.only_less), ("INCR", &mut self.increments)],
            )
    }

    fn check(self, members: usize) -> Result<(), CommandError> {
        let conflict = if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if u8::from(self.only_new) + u8::from(self.only_greater) + u8::from(self.only_less) > 1 {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && members > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        };
        Err(CommandError::other(conflict))
    }

    /// The score that a member gets, or None if a condition leaves it as it is.
    fn new_score(self, old: Option<f64>, given: f64) -> Result<Option<f64>, CommandError> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.increments { old + given } else { given };
        if new.is_nan() {
            return Err(CommandError::other("ERR resulting score is not a number (NaN)"));
        }
        let is_refused = self.only_greater && new <= old || self.only_less && new >= old;
        Ok((!is_refused).then_some(new))
    }
}

#[inline]
fn set_named(name: &[u8], flags: [(&str, &mut bool); 3]) -> bool {
    let found = flags.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    found.map(|(_, flag)| *flag = true).is_some()
}

/// ZADD key [NX | XX] [GT | LT] \[CH\] \[INCR\] score member [score member ...]
fn zadd(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    parse_and_add(txn, args, reply, AddOptions::default())
}

/// ZINCRBY key increment member
fn zincrby(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    parse_and_add(txn, args, reply, AddOptions { increments: true, ..AddOptions::default() })
}

fn parse_and_add(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    mut options: AddOptions,
) -> Result<(), CommandError> {
    let first = 2 + args[2..].iter().take_while(|name| options.accept(name)).count();
    let rest = args.len() - first;
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    options.check(rest / 2)?;
    let mut members = SmallVec::<[Scored<'_>; 8]>::new();
    for index in (first..args.len()).step_by(2) {
        members.push((args[index + 1], args.double(index)?));
    }
    add(txn, args[1], &members, options, reply)
}

/// Adds or updates members, and writes the reply of `ZADD`.
pub(in crate::commands) fn add(
    txn: &mut Txn<'_>,
    key: &[u8],
    members: &[Scored<'_>],
    options: AddOptions,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    let mut editor = txn.edit(key, Kind::SortedSet)?;
    let (mut count, mut last_score, mut is_changed) = (0, None, false);
    for &(member, given) in members {
        let old = SortedSet(editor.view()).score(member);
        last_score = options.new_score(old, given)?;
        let Some(new) = last_score.filter(|&new| old != Some(new)) else { continue };
        if old.is_some() {
            editor.put(member, &score::encode(new));
        } else {
            editor.put_new(member, &score::encode(new));
        }
        count += usize::from(old.is_none() || options.counts_changed);
        is_changed = true;
    }
    editor.notify_if(is_changed, if options.increments { "zincr" } else { "zadd" });
    editor.save();
    if options.increments {
        write_score(reply, last_score);
    } else {
        reply.count(count);
    }
    Ok(())
}

/// ZREM key member [member ...]
fn zrem(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut editor = txn.edit(args[1], Kind::SortedSet)?;
    let count = args[2..].iter().filter(|member| editor.remove(member)).count();
    reply.count(count);
    editor.notify_if(count > 0, "zrem");
    editor.save();
    Ok(())
}

/// ZCARD key
fn zcard(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(read(txn, args[1])?.map_or(0, |set| set.0.len()));
    Ok(())
}

/// ZSCORE key member
fn zscore(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    write_score(reply, read(txn, args[1])?.and_then(|set| set.score(args[2])));
    Ok(())
}

/// ZMSCORE key member [member ...]
fn zmscore(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let set = read(txn, args[1])?;
    reply.array(args.len() - 2);
    args[2..].iter().for_each(|member| write_score(reply, set.and_then(|set| set.score(member))));
    Ok(())
}

/// ZRANK or ZREVRANK key member \[WITHSCORE\]
fn zrank(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    is_reversed: bool,
) -> Result<(), CommandError> {
    let with_score = match args.len() {
        3 => false,
        4 if args.is(3, "WITHSCORE") => true,
        4 => return Err(CommandError::Syntax),
        _ => return Err(CommandError::WrongArity(if is_reversed { "zrevrank" } else { "zrank" })),
    };
    let found = read(txn, args[1])?.and_then(|set| {
        let (rank, score) = set.rank(args[2])?;
        Some((if is_reversed { set.0.len() - 1 - rank } else { rank }, score))
    });
    match found {
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.count(rank);
            reply.double(score);
        }
        Some((rank, _)) => reply.count(rank),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}

/// ZRANDMEMBER key [count \[WITHSCORES\]]
fn zrandmember(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args.len() == 2 {
        return random::write_one(txn, args[1], Kind::SortedSet, reply);
    }
    let ((count, with_scores), seed) = (random::parse_count_and_option(args, "WITHSCORES")?, txn.random());
    let chosen = read(txn, args[1])?.map_or(Ok(Vec::new()), |set| random::sample(set.0, count, seed))?;
    write_members(reply, chosen.into_iter().map(scored), with_scores);
    Ok(())
}

/// ZSCAN key cursor [MATCH pattern] [COUNT count] \[NOSCORES\]
///
/// Scores are strings in RESP3 too.
fn zscan(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let scan = ElementScan::run(txn, args, Kind::SortedSet)?;
    scan.write(reply, |reply, element| reply.bulk(format_double(scored(element).1).as_bytes()));
    Ok(())
}

const PER_MEMBER: &str = "O(log N) per given member, where N is the size of the set";

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "zadd",
        arity: -4,
        flags: GROW.and(Flags::FAST),
        key_flags: &["RW", "update"],
        since: "1.2.0",
        summary: "Adds members to a sorted set, or changes their scores.",
        complexity: PER_MEMBER,
        work: DataWork::typed(zadd).referring(),
        ..SORTED_SET
    },
    DataCommand {
        name: "zincrby",
        arity: 4,
        flags: GROW.and(Flags::FAST),
        key_flags: &["RW", "access", "update"],
        since: "1.2.0",
        summary: "Adds a number to a member's score.",
        work: DataWork::typed(zincrby),
        ..SORTED_SET
    },
    DataCommand {
        name: "zrem",
        arity: -3,
        flags: WRITE_FAST,
        key_flags: &["RW", "delete"],
        since: "1.2.0",
        summary: "Removes members from a sorted set.",
        complexity: PER_MEMBER,
        work: DataWork::typed(zrem).referring(),
        ..SORTED_SET
    },
    DataCommand {
        name: "zcard",
        arity: 2,
        flags: READ_FAST,
        key_flags: &["RO"],
        since: "1.2.0",
        summary: "Returns the size of a sorted set.",
        complexity: "O(1)",
        work: DataWork::typed(zcard),
        ..SORTED_SET
    },
    DataCommand {
        name: "zscore",
        arity: 3,
        flags: READ_FAST,
        since: "1.2.0",
        summary: "Returns a member's score.",
        work: DataWork::typed(zscore),
        ..SORTED_SET
    },
    DataCommand {
        name: "zmscore",
        arity: -3,
        flags: READ_FAST,
        since: "6.2.0",
        summary: "Returns the scores of several members.",
        complexity: PER_MEMBER,
        work: DataWork::typed(zmscore),
        ..SORTED_SET
    },
    DataCommand {
        name: "zrank",
        arity: -3,
        flags: READ_FAST,
        since: "2.0.0",
        summary: "Returns a member's rank, counted from the lowest score.",
        work: DataWork::typed(|txn, args, reply| zrank(txn, args, reply, false)),
        ..SORTED_SET
    },
    DataCommand {
        name: "zrevrank",
        arity: -3,
        flags: READ_FAST,
        since: "2.0.0",
        summary: "Returns a member's rank, counted from the highest score.",
        work: DataWork::typed(|txn, args, reply| zrank(txn, args, reply, true)),
        ..SORTED_SET
    },
    DataCommand {
        name: "zrandmember",
        arity: -2,
        tips: &["nondeterministic_output"],
        since: "6.2.0",
        summary: "Picks members of a sorted set at random.",
        complexity: "O(log N) per returned member, where N is the size of the set",
        work: DataWork::typed(zrandmember),
        ..SORTED_SET
    },
    DataCommand {
        name: "zscan",
        arity: -3,
        tips: &["nondeterministic_output"],
        since: "2.8.0",
        summary: "Iterates over a sorted set with a cursor.",
        complexity: "O(log N) per call, where N is the size of the set",
        work: DataWork::typed(zscan),
        ..SORTED_SET
    },
];
