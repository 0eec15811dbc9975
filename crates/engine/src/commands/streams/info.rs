//! `XINFO`: describes a stream, its groups and their consumers.
//!
//! The fields that Redis 8 has added appear only where their feature is in use, so other replies are those of Valkey.

use super::{NONDETERMINISTIC, READER, SUBCOMMAND_KEY, replies};
use crate::commands::{Args, CommandError, DataCommand, DataWork, ReplyWriter, Txn};
use crate::values::stream::{Consumer, Extent, Group, Idempotency, Pending, Stream, StreamId};

/// How many entries and pending entries `XINFO STREAM FULL` lists without `COUNT`.
const DEFAULT_FULL_COUNT: usize = 10;

/// The entries per node that the `radix-tree` fields assume. They describe Valkey's storage, and clients expect them.
const NODE_ENTRIES: usize = 100;

/// Writes the name of a field in a map. The caller writes its value.
fn field<'r, 'a>(reply: &'r mut ReplyWriter<'a>, name: &str) -> &'r mut ReplyWriter<'a> {
    reply.bulk(name.as_bytes());
    reply
}

fn optional_integer(reply: &mut ReplyWriter<'_>, number: Option<i64>) {
    match number {
        Some(number) => reply.integer(number),
        None => reply.null(),
    }
}

fn open<'t>(txn: &'t mut Txn<'_>, args: Args<'_>) -> Result<Stream<'t>, CommandError> {
    Stream::read(txn, args[2])?.ok_or(CommandError::NoSuchKey)
}

/// `XINFO STREAM key [FULL [COUNT count]]`
fn stream(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let wall_ms = txn.wall_ms();
    let lag = lag_of(txn);
    let stream = open(txn, args)?;
    match args.len() {
        3 => summary(reply, stream, wall_ms),
        4 if args.is(3, "FULL") => full(reply, stream, DEFAULT_FULL_COUNT, wall_ms, lag),
        6 if args.is(3, "FULL") && args.is(4, "COUNT") => match args.integer(5)? {
            ..0 => full(reply, stream, DEFAULT_FULL_COUNT, wall_ms, lag),
            0 => full(reply, stream, usize::MAX, wall_ms, lag),
            count => full(reply, stream, count as usize, wall_ms, lag),
        },
        _ => return Err(replies::subcommand_syntax("XINFO", args[1])),
    }
    Ok(())
}

/// Begins the map of a stream with the fields that both forms share. `further_fields` more must follow.
fn begin_stream(reply: &mut ReplyWriter<'_>, stream: Stream<'_>, wall_ms: u64, further_fields: usize) {
    let Extent { meta, length, first_id } = stream.extent();
    let has_producers = meta.idempotency != Idempotency::UNUSED;
    let nodes = (length as usize).div_ceil(NODE_ENTRIES);
    reply.map(7 + 6 * usize::from(has_producers) + further_fields);
    field(reply, "length").integer(length as i64);
    field(reply, "radix-tree-keys").count(nodes);
    field(reply, "radix-tree-nodes").count(nodes + 1);
    replies::id(field(reply, "last-generated-id"), meta.last_id);
    replies::id(field(reply, "max-deleted-entry-id"), meta.max_deleted_id);
    field(reply, "entries-added").integer(meta.entries_added as i64);
    replies::id(field(reply, "recorded-first-entry-id"), first_id);
    if has_producers {
        let (producers, iids) = stream.tracked(wall_ms);
        field(reply, "idmp-duration").integer(meta.idempotency.duration_seconds as i64);
        field(reply, "idmp-maxsize").integer(meta.idempotency.max_size as i64);
        field(reply, "pids-tracked").count(producers);
        field(reply, "iids-tracked").count(iids);
        field(reply, "iids-added").integer(meta.idempotency.added as i64);
        field(reply, "iids-duplicates").integer(meta.idempotency.duplicates as i64);
    }
}

fn summary(reply: &mut ReplyWriter<'_>, stream: Stream<'_>, wall_ms: u64) {
    begin_stream(reply, stream, wall_ms, 3);
    field(reply, "groups").count(stream.groups().len());
    let entries = || stream.entries(StreamId::ALL);
    for (name, entry) in [("first-entry", entries().next()), ("last-entry", entries().next_back())] {
        match entry {
            Some(entry) => replies::entry(field(reply, name), entry),
            None => field(reply, name).null(),
        }
    }
}

fn full(reply: &mut ReplyWriter<'_>, stream: Stream<'_>, count: usize, wall_ms: u64, lag: Lag) {
    let (extent, groups) = (stream.extent(), stream.groups());
    begin_stream(reply, stream, wall_ms, 2);
    replies::entries(field(reply, "entries"), stream.entries(StreamId::ALL).take(count));
    field(reply, "groups").array(groups.len());
    for (name, group) in groups {
        let (pending, consumers) = (stream.pending(name, StreamId::ALL), stream.consumers(name));
        let released = stream.released_count(name);
        reply.map(7 + usize::from(released > 0));
        field(reply, "name").bulk(name);
        position(reply, extent, group, lag);
        field(reply, "pel-count").count(pending.len());
        if released > 0 {
            field(reply, "nacked-count").count(released);
        }
        deliveries(field(reply, "pending"), pending.take(count), true);
        field(reply, "consumers").array(consumers.len());
        consumers.for_each(|consumer| full_consumer(reply, stream, name, consumer, count));
    }
}

fn full_consumer(
    reply: &mut ReplyWriter<'_>,
    stream: Stream<'_>,
    group: &[u8],
    (name, consumer): (&[u8], Consumer),
    count: usize,
) {
    let pending: Vec<_> = stream.owned(group, name, StreamId::ALL).take(count).collect();
    reply.map(5);
    field(reply, "name").bulk(name);
    field(reply, "seen-time").integer(consumer.seen_ms as i64);
    field(reply, "active-time").integer(consumer.active_ms.map_or(-1, |ms| ms as i64));
    field(reply, "pel-count").count(stream.owned_ids(group, name, StreamId::ALL).len());
    deliveries(field(reply, "pending"), pending.into_iter(), false);
}

fn deliveries<'a>(reply: &mut ReplyWriter<'_>, pending: impl ExactSizeIterator<Item = Pending<'a>>, names_owner: bool) {
    reply.array(pending.len());
    for pending in pending {
        reply.array(3 + usize::from(names_owner));
        replies::id(reply, pending.id);
        if names_owner {
            reply.bulk(pending.consumer);
        }
        reply.integer(pending.delivered_ms as i64);
        reply.integer(pending.deliveries as i64);
    }
}

/// How the lag of a group is counted.
type Lag = fn(Extent, Group) -> Option<i64>;

fn lag_of(txn: &Txn<'_>) -> Lag {
    if txn.follows_redis_8() { Extent::lag_without_trimmed } else { Extent::lag }
}

/// Writes the three fields that say how far a group has read.
fn position(reply: &mut ReplyWriter<'_>, extent: Extent, group: Group, lag: Lag) {
    replies::id(field(reply, "last-delivered-id"), group.last_id);
    optional_integer(field(reply, "entries-read"), group.entries_read.map(|count| count as i64));
    optional_integer(field(reply, "lag"), lag(extent, group));
}

/// `XINFO GROUPS key`
fn groups(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let lag = lag_of(txn);
    let stream = open(txn, args)?;
    let (extent, groups) = (stream.extent(), stream.groups());
    reply.array(groups.len());
    for (name, group) in groups {
        reply.map(6);
        field(reply, "name").bulk(name);
        field(reply, "consumers").count(stream.consumers(name).len());
        field(reply, "pending").count(stream.pending(name, StreamId::ALL).len());
        position(reply, extent, group, lag);
    }
    Ok(())
}

/// `XINFO CONSUMERS key group`
fn consumers(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (group, wall_ms) = (args[3], txn.wall_ms());
    let stream = open(txn, args)?;
    stream.group(group).ok_or_else(|| replies::no_group(args[2], group))?;
    let since = |ms: u64| wall_ms.saturating_sub(ms) as i64;
    let consumers = stream.consumers(group);
    reply.array(consumers.len());
    for (name, consumer) in consumers {
        reply.map(4);
        field(reply, "name").bulk(name);
        field(reply, "pending").count(stream.owned_ids(group, name, StreamId::ALL).len());
        field(reply, "idle").integer(since(consumer.seen_ms));
        field(reply, "inactive").integer(consumer.active_ms.map_or(-1, since));
    }
    Ok(())
}

const XINFO: DataCommand = DataCommand { keys: SUBCOMMAND_KEY, ..READER };

pub(in crate::commands) const SUBCOMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "xinfo|consumers",
        arity: 4,
        tips: NONDETERMINISTIC,
        summary: "Lists the consumers of a group, with their numbers of pending entries and their idle times.",
        complexity: "O(log N) for each consumer",
        work: DataWork::typed(consumers),
        ..XINFO
    },
    DataCommand {
        name: "xinfo|groups",
        arity: 3,
        summary: "Lists the groups of a stream, with their positions and lag.",
        complexity: "O(log N) for each group",
        work: DataWork::typed(groups),
        ..XINFO
    },
    DataCommand {
        name: "xinfo|stream",
        arity: -3,
        summary: "Describes a stream, and with FULL also its entries, groups, consumers and pending entries.",
        complexity: "O(log N), and with FULL as much for each listed item",
        work: DataWork::typed(stream),
        ..XINFO
    },
];
