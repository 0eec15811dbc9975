//! `XGROUP`: creates, moves and removes groups and consumers.

use super::parse::{self, has_option};
use super::{SUBCOMMAND_KEY, WRITER, replies};
use crate::commands::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Txn};
use crate::values::stream::{Group, StreamId, StreamMut};

/// The options of `CREATE` and `SETID`.
#[derive(Default)]
struct Options {
    creates_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: Args<'_>, allows_mkstream: bool) -> Result<Self, CommandError> {
        let (mut options, mut index) = (Self::default(), 5);
        while index < args.len() {
            if allows_mkstream && args.is(index, "MKSTREAM") {
                (options.creates_stream, index) = (true, index + 1);
            } else if has_option(args, index, "ENTRIESREAD") {
                let count = args.integer(index + 1)?;
                if count < -1 {
                    return Err(CommandError::other("ERR value for ENTRIESREAD must be positive or -1"));
                }
                (options.entries_read, index) = (u64::try_from(count).ok(), index + 2);
            } else {
                return Err(syntax(args));
            }
        }
        Ok(options)
    }
}

fn syntax(args: Args<'_>) -> CommandError {
    replies::subcommand_syntax("XGROUP", args[1])
}

fn open<'t, 'a>(txn: &'t mut Txn<'a>, args: Args<'t>) -> Result<StreamMut<'t, 'a>, CommandError> {
    StreamMut::existing(txn, args[2])?.ok_or(CommandError::other(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
         to create an empty stream automatically.",
    ))
}

/// Opens a stream that must have the group.
fn open_with_group<'t, 'a>(txn: &'t mut Txn<'a>, args: Args<'t>) -> Result<StreamMut<'t, 'a>, CommandError> {
    let mut stream = open(txn, args)?;
    stream.view().group(args[3]).ok_or_else(|| replies::no_group(args[2], args[3]))?;
    Ok(stream)
}

/// The last ID of the stream, if `text` is `$`.
fn last_id(stream: &StreamMut<'_, '_>, text: &[u8]) -> Option<StreamId> {
    (text == b"$").then(|| stream.meta().last_id)
}

/// A group cannot have read more entries than were ever added. Valkey lets it, and then reports a negative lag.
fn at_most_added(stream: &StreamMut<'_, '_>, entries_read: Option<u64>) -> Option<u64> {
    entries_read.map(|count| count.min(stream.meta().entries_added))
}

/// `XGROUP CREATE key group id | $ [MKSTREAM] [ENTRIESREAD count]`
fn create(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (Options { creates_stream, entries_read }, name) = (Options::parse(args, true)?, parse::name(args[3])?);
    let limits_count = txn.follows_redis_8();
    let mut stream = if creates_stream { StreamMut::edit(txn, args[2])? } else { open(txn, args)? };
    if args.len() > 8 {
        return Err(syntax(args));
    }
    let last_id = last_id(&stream, args[4]).map_or_else(|| parse::id(args[4]), Ok)?;
    if stream.view().group(name).is_some() {
        return Err(CommandError::other("BUSYGROUP Consumer Group name already exists"));
    }
    let entries_read = if limits_count { at_most_added(&stream, entries_read) } else { entries_read };
    stream.set_group(name, Group { last_id, entries_read });
    stream.notify("xgroup-create");
    stream.save();
    reply.ok();
    Ok(())
}

/// `XGROUP SETID key group id | $ [ENTRIESREAD count]`
fn set_id(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let entries_read = Options::parse(args, false)?.entries_read;
    let limits_count = txn.follows_redis_8();
    let mut stream = open_with_group(txn, args)?;
    if args.len() > 7 {
        return Err(syntax(args));
    }
    let last_id = last_id(&stream, args[4]).map_or_else(|| parse::bound(args[4], 0), Ok)?;
    let entries_read = if limits_count { at_most_added(&stream, entries_read) } else { entries_read };
    stream.set_group(args[3], Group { last_id, entries_read });
    stream.notify("xgroup-setid");
    stream.save();
    reply.ok();
    Ok(())
}

/// `XGROUP DESTROY key group`
fn destroy(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut stream = open(txn, args)?;
    let existed = stream.remove_group(args[3]);
    reply.integer(existed.into());
    stream.notify_if(existed, "xgroup-destroy");
    stream.save();
    Ok(())
}

/// `XGROUP CREATECONSUMER key group consumer`
fn create_consumer(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (mut stream, group, name) = (open_with_group(txn, args)?, args[3], parse::name(args[4])?);
    let is_new = stream.view().consumer(group, name).is_none();
    if is_new {
        stream.touch_consumer(group, name, false);
    }
    stream.save();
    reply.integer(is_new.into());
    Ok(())
}

/// `XGROUP DELCONSUMER key group consumer`
fn delete_consumer(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut stream = open_with_group(txn, args)?;
    reply.count(stream.remove_consumer(args[3], args[4]));
    stream.save();
    Ok(())
}

const XGROUP: DataCommand = DataCommand { flags: Flags::WRITE, keys: SUBCOMMAND_KEY, ..WRITER };

pub(in crate::commands) const SUBCOMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "xgroup|create",
        arity: -5,
        flags: Flags::WRITE.and(Flags::DENYOOM),
        key_flags: &["RW", "insert"],
        summary: "Creates a consumer group that reads the entries after an ID.",
        work: DataWork::typed(create),
        ..XGROUP
    },
    DataCommand {
        name: "xgroup|createconsumer",
        arity: 5,
        flags: Flags::WRITE.and(Flags::DENYOOM),
        key_flags: &["RW", "insert"],
        since: "6.2.0",
        summary: "Adds a consumer to a group, and returns whether it is new.",
        work: DataWork::typed(create_consumer),
        ..XGROUP
    },
    DataCommand {
        name: "xgroup|delconsumer",
        arity: 5,
        key_flags: &["RW", "delete"],
        summary: "Removes a consumer with its pending entries, and returns how many it had.",
        complexity: "O(log N) for each pending entry of the consumer",
        work: DataWork::typed(delete_consumer),
        ..XGROUP
    },
    DataCommand {
        name: "xgroup|destroy",
        arity: 4,
        key_flags: &["RW", "delete"],
        summary: "Removes a group with its consumers and pending entries.",
        complexity: "O(log N); many pending entries are freed in the background",
        work: DataWork::typed(destroy),
        ..XGROUP
    },
    DataCommand {
        name: "xgroup|setid",
        arity: -5,
        summary: "Moves a group, so that it reads the entries after an ID next.",
        work: DataWork::typed(set_id),
        ..XGROUP
    },
];
