//! Acknowledges, lists and claims the pending entries of a group.

use std::ops::RangeInclusive;

use super::parse::{self, has_option};
use super::replies::{self, no_key_or_group, quoted};
use super::{NONDETERMINISTIC, READER, WRITER};
use crate::commands::{Args, CommandError, DataCommand, DataWork, ReplyWriter, Txn};
use crate::values::stream::{Group, Pending, Stream, StreamId, StreamMut};

const DEFAULT_AUTOCLAIM_COUNT: usize = 100;

/// Valkey's limit.
const MAX_AUTOCLAIM_COUNT: i64 = i64::MAX / 16;

/// `XAUTOCLAIM` examines at most this many times its count of pending entries.
const AUTOCLAIM_SCAN_FACTOR: usize = 10;

/// `XACK key group id [id ...]`
fn xack(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (mut stream, group) = (StreamMut::edit(txn, args[1])?, args[2]);
    if stream.view().group(group).is_none() {
        reply.count(0);
        return Ok(());
    }
    reply.count(parse::ids(&args.0[3..])?.into_iter().filter(|&id| stream.remove_pending(group, id)).count());
    stream.save();
    Ok(())
}

/// The arguments of the extended form of `XPENDING`.
struct Query<'a> {
    min_idle_ms: u64,
    ids: RangeInclusive<StreamId>,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Query<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        if !(6..=9).contains(&args.len()) {
            return Err(CommandError::Syntax);
        }
        let (min_idle_ms, start) = if args.is(3, "IDLE") { (parse::at_least_zero(args, 4)? as u64, 5) } else { (0, 3) };
        if args.len() < start + 3 {
            return Err(CommandError::Syntax);
        }
        let count = parse::at_least_zero(args, start + 2)?;
        let ids = parse::interval(args[start], args[start + 1])?;
        Ok(Self { min_idle_ms, ids, count, consumer: args.0.get(start + 3).copied() })
    }

    fn run<'s>(self, stream: Stream<'s>, group: &[u8], wall_ms: u64) -> Vec<Pending<'s>> {
        let is_idle = |pending: &Pending<'_>| pending.is_idle(self.min_idle_ms, wall_ms);
        match self.consumer {
            Some(consumer) => stream.owned(group, consumer, self.ids).filter(is_idle).take(self.count).collect(),
            None => stream.pending(group, self.ids).filter(is_idle).take(self.count).collect(),
        }
    }
}

/// `XPENDING key group [[IDLE min-idle-ms] start end count [consumer]]`
fn xpending(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, group, wall_ms) = (args[1], args[2], txn.wall_ms());
    let query = (args.len() > 3).then(|| Query::parse(args)).transpose()?;
    let stream = Stream::read(txn, key)?.filter(|stream| stream.group(group).is_some());
    let stream = stream.ok_or_else(|| no_key_or_group(key, group))?;
    let Some(query) = query else {
        summarize(reply, stream, group);
        return Ok(());
    };
    let found = query.run(stream, group, wall_ms);
    reply.array(found.len());
    for pending in found {
        reply.array(4);
        replies::id(reply, pending.id);
        reply.bulk(pending.consumer);
        reply.integer(if pending.released.is_some() { -1 } else { pending.idle_ms(wall_ms) as i64 });
        reply.integer(pending.deliveries as i64);
    }
    Ok(())
}

/// Replies with the number of pending entries, their least and greatest ID, and their number per consumer.
fn summarize(reply: &mut ReplyWriter<'_>, stream: Stream<'_>, group: &[u8]) {
    let mut pending = stream.pending(group, StreamId::ALL);
    reply.array(4);
    reply.count(pending.len());
    let Some(first) = pending.next() else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    replies::id(reply, first.id);
    replies::id(reply, pending.next_back().unwrap_or(first).id);
    let counts = stream.consumers(group).map(|(name, _)| (name, stream.owned_ids(group, name, StreamId::ALL).len()));
    let owners: Vec<_> = counts.filter(|&(_, count)| count > 0).collect();
    reply.array(owners.len());
    for (name, count) in owners {
        reply.array(2);
        reply.bulk(name);
        reply.bulk(count.to_string().as_bytes());
    }
}

/// How `XCLAIM` or `XAUTOCLAIM` transfers pending entries to a consumer.
struct Claim<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    min_idle_ms: u64,
    wall_ms: u64,
    /// The new delivery time.
    delivered_ms: u64,
    /// The new delivery count, if the client sets it.
    deliveries: Option<u64>,
    /// Also claims an entry that is not pending.
    is_forced: bool,
    /// Replies without fields, which does not count as a delivery.
    is_ids_only: bool,
}

#[derive(PartialEq)]
enum Outcome {
    Claimed,
    Skipped,
    /// The stream lacks the entry, so it is no longer pending either.
    Deleted,
}

impl<'a> Claim<'a> {
    /// Parses `key group consumer min-idle-ms`.
    fn parse(args: Args<'a>, command: &str, wall_ms: u64) -> Result<Self, CommandError> {
        let invalid = |_| CommandError::other(format!("ERR Invalid min-idle-time argument for {command}"));
        Ok(Self {
            group: args[2],
            consumer: parse::name(args[3])?,
            min_idle_ms: parse::at_least_zero(args, 4).map_err(invalid)? as u64,
            wall_ms,
            delivered_ms: wall_ms,
            deliveries: None,
            is_forced: false,
            is_ids_only: false,
        })
    }

    /// Parses the options of `XCLAIM` from `index` on. Returns the value of `LASTID`, or `0-0`.
    fn parse_options(&mut self, args: Args<'_>, mut index: usize) -> Result<StreamId, CommandError> {
        let (mut last_id, wall_ms) = (StreamId::MIN, self.wall_ms);
        let past_or_now = |ms: Option<u64>| ms.map_or(wall_ms, |ms| ms.min(wall_ms));
        while index < args.len() {
            let value = |option: &str| match args.integer(index + 1) {
                Ok(number) => Ok(u64::try_from(number).ok()),
                Err(_) => Err(CommandError::other(format!("ERR Invalid {option} option argument for XCLAIM"))),
            };
            let mut length = 2;
            if args.is(index, "FORCE") {
                (self.is_forced, length) = (true, 1);
            } else if args.is(index, "JUSTID") {
                (self.is_ids_only, length) = (true, 1);
            } else if has_option(args, index, "IDLE") {
                self.delivered_ms = past_or_now(value("IDLE")?.and_then(|idle_ms| wall_ms.checked_sub(idle_ms)));
            } else if has_option(args, index, "TIME") {
                self.delivered_ms = past_or_now(value("TIME")?);
            } else if has_option(args, index, "RETRYCOUNT") {
                self.deliveries = value("RETRYCOUNT")?;
            } else if has_option(args, index, "LASTID") {
                last_id = parse::id(args[index + 1])?;
            } else {
                return Err(CommandError::other(format!("ERR Unrecognized XCLAIM option '{}'", quoted(args[index]))));
            }
            index += length;
        }
        Ok(last_id)
    }

    fn apply(&self, stream: &mut StreamMut<'_, '_>, id: StreamId) -> Outcome {
        let view = stream.view();
        if view.entry(id).is_none() {
            stream.remove_pending(self.group, id);
            return Outcome::Deleted;
        }
        let earlier = match view.pending_entry(self.group, id) {
            Some(pending) if pending.is_idle(self.min_idle_ms, self.wall_ms) => pending.deliveries,
            None if self.is_forced => 1,
            _ => return Outcome::Skipped,
        };
        let deliveries =
            self.deliveries.unwrap_or(if self.is_ids_only { earlier } else { Pending::next_count(earlier) });
        stream.set_pending(self.group, Pending::owned(id, self.consumer, self.delivered_ms, deliveries));
        Outcome::Claimed
    }

    /// Replies with the claimed entries and saves the stream.
    fn finish(&self, mut stream: StreamMut<'_, '_>, claimed: &[StreamId], reply: &mut ReplyWriter<'_>) {
        if self.is_ids_only {
            replies::ids(reply, claimed);
        } else {
            replies::entries_by_id(reply, stream.view(), claimed);
        }
        stream.touch_consumer(self.group, self.consumer, !claimed.is_empty());
        stream.save();
    }
}

/// Opens the stream and finds the group that the first two arguments name.
fn open<'t, 'a>(txn: &'t mut Txn<'a>, args: Args<'t>) -> Result<(StreamMut<'t, 'a>, Group), CommandError> {
    let mut stream = StreamMut::edit(txn, args[1])?;
    let group = stream.view().group(args[2]).ok_or_else(|| no_key_or_group(args[1], args[2]))?;
    Ok((stream, group))
}

/// `XCLAIM key group consumer min-idle-ms id [id ...] [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]`
fn xclaim(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let wall_ms = txn.wall_ms();
    let (mut stream, group) = open(txn, args)?;
    let mut claim = Claim::parse(args, "XCLAIM", wall_ms)?;
    let mut ids: Vec<StreamId> = args.0[5..].iter().map_while(|text| parse::id(text).ok()).collect();
    let last_id = claim.parse_options(args, 5 + ids.len())?;
    parse::limit_repeats(&ids, "ID")?;
    if last_id > group.last_id {
        stream.set_group(claim.group, Group { last_id, ..group });
    }
    ids.retain(|&id| claim.apply(&mut stream, id) == Outcome::Claimed);
    claim.finish(stream, &ids, reply);
    Ok(())
}

/// `XAUTOCLAIM key group consumer min-idle-ms start [COUNT count] [JUSTID]`
fn xautoclaim(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut claim = Claim::parse(args, "XAUTOCLAIM", txn.wall_ms())?;
    let (start, mut count, mut index) = (parse::start(args[5])?, DEFAULT_AUTOCLAIM_COUNT, 6);
    while index < args.len() {
        if has_option(args, index, "COUNT") {
            let Ok(given @ 1..=MAX_AUTOCLAIM_COUNT) = args.integer(index + 1) else {
                return Err(CommandError::other("ERR COUNT must be > 0"));
            };
            (count, index) = (given as usize, index + 2);
        } else if args.is(index, "JUSTID") {
            (claim.is_ids_only, index) = (true, index + 1);
        } else {
            return Err(CommandError::Syntax);
        }
    }

    let (mut stream, _) = open(txn, args)?;
    let scan_limit = count * AUTOCLAIM_SCAN_FACTOR;
    let pending = stream.view().pending(claim.group, start..=StreamId::MAX);
    // One more than the limit, to have the cursor.
    let mut ids = pending.map(|pending| pending.id).take(scan_limit + 1).collect::<Vec<_>>().into_iter();
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    for id in ids.by_ref().take(scan_limit) {
        match claim.apply(&mut stream, id) {
            Outcome::Claimed => claimed.push(id),
            Outcome::Deleted => deleted.push(id),
            Outcome::Skipped => {}
        }
        if claimed.len() + deleted.len() == count {
            break;
        }
    }
    reply.array(3);
    replies::id(reply, ids.next().unwrap_or(StreamId::MIN));
    claim.finish(stream, &claimed, reply);
    replies::ids(reply, &deleted);
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "xack",
        arity: -4,
        summary: "Acknowledges entries for a group, and returns how many were pending.",
        complexity: "O(log N) for each ID",
        work: DataWork::typed(xack),
        ..WRITER
    },
    DataCommand {
        name: "xautoclaim",
        arity: -6,
        key_flags: &["RW", "delete"],
        tips: NONDETERMINISTIC,
        since: "6.2.0",
        summary: "Scans a group's pending entries from a cursor, and transfers the idle ones to a consumer.",
        complexity: "O(log N) for each examined entry, of which there are at most ten times the count",
        work: DataWork::typed(xautoclaim),
        ..WRITER
    },
    DataCommand {
        name: "xclaim",
        arity: -6,
        tips: NONDETERMINISTIC,
        summary: "Transfers the given pending entries to a consumer, if they have been idle long enough.",
        complexity: "O(log N) for each ID",
        work: DataWork::typed(xclaim),
        ..WRITER
    },
    DataCommand {
        name: "xpending",
        arity: -3,
        tips: NONDETERMINISTIC,
        summary: "Summarizes or lists the entries that a group has delivered and that are not acknowledged.",
        complexity: "O(log N) for each examined entry, or for each consumer in the summary",
        work: DataWork::typed(xpending),
        ..READER
    },
];
