//! `XREAD` and `XREADGROUP`.
//!
//! A read first makes a [`StreamSelection`] for each stream and records the deliveries. It then
//! replies with the selections, because the reply begins with their number.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use super::READER;
use super::parse::{self, has_option};
use super::replies::{self, quoted};
use crate::commands::blocking::{Condition, check_timeout};
use crate::commands::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, MovableKeys, ReplyWriter, Txn};
use crate::values::stream::{Delivery, Pending, Stream, StreamId, StreamMut};

/// Stands for the ID `>`. As in Valkey, the greatest ID means the same.
const UNDELIVERED: StreamId = StreamId::MAX;

struct Request<'a> {
    keys: &'a [&'a [u8]],
    /// One for each key.
    ids: &'a [&'a [u8]],
    /// The most entries from each stream.
    count: usize,
    /// The `BLOCK` option.
    timeout: Option<Duration>,
    /// None for `XREAD`.
    reader: Option<GroupReader<'a>>,
}

#[derive(Clone, Copy)]
struct GroupReader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    /// False with `NOACK`.
    tracks_pending: bool,
    /// With `CLAIM`, pending entries that have been idle for so long are delivered before the new ones.
    min_idle_ms: Option<u64>,
}

/// What one stream contributes to the reply.
enum StreamSelection {
    /// The first entries within this range, up to the request's count.
    Range(RangeInclusive<StreamId>),
    /// Pending entries of the consumer, which may have been deleted from the stream.
    History(Vec<StreamId>),
    /// The claimed entries, and then the new ones.
    Claimed(Vec<Delivery>),
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>, has_group: bool, wall_ms: u64) -> Result<Self, CommandError> {
        let (mut count, mut timeout, mut names, mut tracks_pending, mut index) = (0, None, None, true, 1);
        let mut min_idle_ms = None;
        let require_group = |option: &str| match has_group {
            true => Ok(()),
            false => Err(CommandError::other(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        while !has_option(args, index, "STREAMS") {
            if has_option(args, index, "BLOCK") {
                (timeout, index) = (Some(parse_timeout(args, index + 1, wall_ms)?), index + 2);
            } else if has_option(args, index, "COUNT") {
                (count, index) = (parse::at_least_zero(args, index + 1)?, index + 2);
            } else if args.is(index, "GROUP") && index + 2 < args.len() {
                require_group("GROUP")?;
                (names, index) = (Some((args[index + 1], parse::name(args[index + 2])?)), index + 3);
            } else if has_option(args, index, "CLAIM") {
                require_group("CLAIM")?;
                (min_idle_ms, index) = (Some(parse_min_idle(args, index + 1)?), index + 2);
            } else if args.is(index, "NOACK") {
                require_group("NOACK")?;
                (tracks_pending, index) = (false, index + 1);
            } else {
                return Err(CommandError::Syntax);
            }
        }

        let streams = &args.0[index + 1..];
        let (keys, ids) = streams.split_at(streams.len() / 2);
        if keys.len() != ids.len() {
            let (name, symbol) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(CommandError::other(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' must be specified."
            )));
        }
        if has_group && names.is_none() {
            return Err(CommandError::other("ERR Missing GROUP option for XREADGROUP"));
        }
        parse::limit_repeats(keys, "key")?;
        let reader = names.map(|(group, consumer)| GroupReader { group, consumer, tracks_pending, min_idle_ms });
        Ok(Self { keys, ids, count: if count == 0 { usize::MAX } else { count }, timeout, reader })
    }

    /// Checks each key and its ID. Returns the IDs after which to read.
    fn positions(&self, txn: &mut Txn<'_>) -> Result<Vec<StreamId>, CommandError> {
        let follows_redis_8 = txn.follows_redis_8();
        let check = |(key, id): (&&[u8], &&[u8])| {
            let stream = Stream::read(txn, key)?;
            match self.reader {
                None => position(stream, id, follows_redis_8),
                Some(reader) if stream.is_some_and(|stream| stream.group(reader.group).is_some()) => group_position(id),
                Some(reader) => Err(CommandError::other(format!(
                    "{} in XREADGROUP with GROUP option",
                    replies::no_key_or_group(key, reader.group)
                ))),
            }
        };
        self.keys.iter().zip(self.ids).map(check).collect()
    }

    fn select(&self, txn: &mut Txn<'_>, key: &[u8], after: StreamId) -> Result<Option<StreamSelection>, CommandError> {
        let Some(reader) = self.reader else {
            let ids = Stream::read(txn, key)?.and_then(|stream| unread(stream, after));
            return Ok(ids.map(StreamSelection::Range));
        };
        let wall_ms = txn.wall_ms();
        let Some(mut stream) = StreamMut::existing(txn, key)? else { return Ok(None) };
        if reader.min_idle_ms.is_some() {
            // A read of the history does this too, because that is all that a coordinator sends for a client that blocks.
            stream.extend_time_index(self.count);
        }
        let (batch, has_claimed) = match (after.next(), reader.min_idle_ms) {
            (Some(start), _) => (Some(reader.redeliver(&mut stream, start, self.count, wall_ms)), false),
            // Only `UNDELIVERED` has no successor.
            (None, None) => {
                let ids = reader.deliver(&mut stream, self.count, wall_ms);
                (ids.first().map(|&first| StreamSelection::Range(first..=StreamId::MAX)), false)
            }
            (None, Some(min_idle_ms)) => {
                let mut found = reader.claim(&mut stream, min_idle_ms, self.count, wall_ms);
                let has_claimed = !found.is_empty();
                let new = reader.deliver(&mut stream, self.count - found.len(), wall_ms);
                found.extend(new.into_iter().map(|id| Delivery { id, idle_ms: 0, deliveries: 0 }));
                ((!found.is_empty()).then_some(StreamSelection::Claimed(found)), has_claimed)
            }
        };
        let has_new = matches!(batch, Some(StreamSelection::Range(_) | StreamSelection::Claimed(_)));
        let is_active = has_claimed || (reader.tracks_pending && has_new);
        stream.touch_consumer(reader.group, reader.consumer, is_active);
        stream.save();
        Ok(batch)
    }
}

impl GroupReader<'_> {
    /// What a read of new entries waits for.
    fn condition(self) -> Condition {
        let group = Bytes::copy_from_slice(self.group);
        match self.min_idle_ms {
            None => Condition::Undelivered(group),
            Some(min_idle_ms) => Condition::Claimable(group, min_idle_ms),
        }
    }

    /// Moves the group past its next entries, and makes them pending for this consumer. Returns their IDs.
    fn deliver(self, stream: &mut StreamMut<'_, '_>, count: usize, wall_ms: u64) -> Vec<StreamId> {
        let view = stream.view();
        let Some(group) = view.group(self.group) else { return Vec::new() };
        let Some(unread) = unread(view, group.last_id) else { return Vec::new() };
        let ids: Vec<StreamId> = view.entries(unread).take(count).map(|entry| entry.id).collect();
        let extent = view.extent();
        stream.set_group(self.group, ids.iter().fold(group, |group, &id| extent.advance(group, id)));
        if self.tracks_pending {
            for &id in &ids {
                stream.set_pending(self.group, Pending::owned(id, self.consumer, wall_ms, 1));
            }
        }
        ids
    }

    /// Transfers the group's longest idle entries to this consumer. They stay pending even with `NOACK`.
    fn claim(self, stream: &mut StreamMut<'_, '_>, min_idle_ms: u64, count: usize, wall_ms: u64) -> Vec<Delivery> {
        let claimed = stream.claimable(self.group, min_idle_ms, count);
        for &Delivery { id, deliveries, .. } in &claimed {
            stream.set_pending(self.group, Pending::owned(id, self.consumer, wall_ms, Pending::next_count(deliveries)));
        }
        claimed
    }

    /// Delivers this consumer's pending entries again. One that was deleted from the stream does not count as delivered.
    fn redeliver(self, stream: &mut StreamMut<'_, '_>, start: StreamId, count: usize, wall_ms: u64) -> StreamSelection {
        let ids: Vec<_> =
            stream.view().owned_ids(self.group, self.consumer, start..=StreamId::MAX).take(count).collect();
        for &id in &ids {
            let view = stream.view();
            if let Some(old) = view.entry(id).and_then(|_| view.pending_entry(self.group, id)) {
                let deliveries = Pending::next_count(old.deliveries);
                stream.set_pending(self.group, Pending::owned(id, self.consumer, wall_ms, deliveries));
            }
        }
        StreamSelection::History(ids)
    }
}

/// The IDs after `after`, if the stream has an entry among them.
pub(in crate::commands) fn unread(stream: Stream<'_>, after: StreamId) -> Option<RangeInclusive<StreamId>> {
    Some(after.next()?..=StreamId::MAX).filter(|ids| stream.entries(ids.clone()).len() > 0)
}

fn parse_timeout(args: Args<'_>, index: usize, wall_ms: u64) -> Result<Duration, CommandError> {
    let ms = args.integer(index).map_err(|_| CommandError::other("ERR timeout is not an integer or out of range"))?;
    check_timeout(ms.into(), wall_ms)
}

fn parse_min_idle(args: Args<'_>, index: usize) -> Result<u64, CommandError> {
    let invalid = |_| CommandError::other("ERR min-idle-time is not an integer or out of range");
    let ms = args.integer(index).map_err(invalid)?;
    u64::try_from(ms).map_err(|_| CommandError::other("ERR min-idle-time must be a positive integer"))
}

/// The `BLOCK` option of a well-formed read.
pub(in crate::commands) fn timeout(args: Args<'_>, has_group: bool, wall_ms: u64) -> Option<Duration> {
    Request::parse(args, has_group, wall_ms).ok()?.timeout
}

/// The condition, the consumer and the count of a well-formed `XREADGROUP` that asks only for new entries.
pub(in crate::commands) fn new_entries_reader(args: Args<'_>) -> Option<(Condition, &[u8], usize)> {
    let request = Request::parse(args, true, 0).ok()?;
    let reader =
        request.reader.filter(|_| request.ids.iter().all(|id| group_position(id).ok() == Some(UNDELIVERED)))?;
    Some((reader.condition(), reader.consumer, request.count))
}

/// What a read waits for if it finds nothing. None if it will fail, or reads a consumer's history.
pub(in crate::commands) fn conditions<'a>(
    txn: &mut Txn<'_>,
    args: Args<'a>,
    has_group: bool,
) -> Option<Vec<(&'a [u8], Condition)>> {
    let request = Request::parse(args, has_group, txn.wall_ms()).ok()?;
    let of_group = request.reader.map(GroupReader::condition);
    let condition = |after| match &of_group {
        None => Some(Condition::EntryAfter(after)),
        Some(condition) => (after == UNDELIVERED).then(|| condition.clone()),
    };
    let positions = request.positions(txn).ok()?;
    request.keys.iter().zip(positions).map(|(key, after)| Some((*key, condition(after)?))).collect()
}

/// Parses an ID of `XREAD`.
fn position(stream: Option<Stream<'_>>, text: &[u8], follows_redis_8: bool) -> Result<StreamId, CommandError> {
    let last_id = || stream.map_or(StreamId::MIN, |stream| stream.meta().last_id);
    match text {
        b"$" => Ok(last_id()),
        b"+" => {
            // Valkey finds nothing once the entry that was added last is deleted.
            let last_entry = stream.filter(|_| follows_redis_8).and_then(|it| it.entries(StreamId::ALL).next_back());
            Ok(last_entry.map_or_else(last_id, |entry| entry.id).previous().unwrap_or(StreamId::MIN))
        }
        b">" => Err(CommandError::other(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => parse::id(text),
    }
}

/// Parses an ID of `XREADGROUP`.
fn group_position(text: &[u8]) -> Result<StreamId, CommandError> {
    match text {
        b">" => Ok(UNDELIVERED),
        b"$" | b"+" => Err(CommandError::other(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set.",
            quoted(text)
        ))),
        _ => parse::id(text),
    }
}

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key [key ...] id [id ...]`, and `XREADGROUP`, which adds
/// `GROUP group consumer [CLAIM min-idle-ms] [NOACK]`.
fn read(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, has_group: bool) -> Result<(), CommandError> {
    let request = Request::parse(args, has_group, txn.wall_ms())?;
    let mut batches = Vec::new();
    for (&key, after) in request.keys.iter().zip(request.positions(txn)?) {
        batches.extend(request.select(txn, key, after)?.map(|batch| (key, batch)));
    }
    match batches.len() {
        0 => reply.null_array(),
        streams => reply.nested_map(streams),
    }
    for (key, batch) in batches {
        let stream = Stream::read(txn, key)?.ok_or(CommandError::NoSuchKey)?;
        reply.nested_entry();
        reply.bulk(key);
        match batch {
            StreamSelection::Range(ids) => replies::entries(reply, stream.entries(ids).take(request.count)),
            StreamSelection::History(ids) => replies::entries_by_id(reply, stream, &ids),
            StreamSelection::Claimed(deliveries) => replies::deliveries(reply, stream, &deliveries),
        }
    }
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "xread",
        arity: -4,
        flags: Flags::READONLY.and(Flags::BLOCKING),
        keys: KeyPlaces::NONE,
        summary: "Returns the entries after a given ID from each of several streams.",
        complexity: "O(log N + M) for each stream with M returned entries",
        work: DataWork::typed(|txn, args, reply| read(txn, args, reply, false)).with_keys(MovableKeys::Streams),
        ..READER
    },
    DataCommand {
        name: "xreadgroup",
        arity: -7,
        flags: Flags::WRITE.and(Flags::BLOCKING),
        keys: KeyPlaces::NONE,
        summary: "Delivers a group's next entries to a consumer, or delivers that consumer's pending entries again.",
        complexity: "O(log N) for each stream and each returned entry",
        work: DataWork::typed(|txn, args, reply| read(txn, args, reply, true)).with_keys(MovableKeys::Streams),
        ..READER
    },
];
