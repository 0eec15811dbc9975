//! Adds, lists, deletes and trims entries.

use super::parse::{self, has_option, syntax};
use super::producers::Producer;
use super::{NONDETERMINISTIC, READER, WRITER, replies};
use crate::commands::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Txn};
use crate::values::stream::{Meta, References, Stream, StreamId, StreamMut, Trim, TrimTarget};

/// The ID argument of `XADD`.
#[derive(Clone, Copy, PartialEq)]
enum NewId {
    /// `*`
    Automatic,
    /// `ms-*`
    Within(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, CommandError> {
        match text {
            b"*" => Ok(Self::Automatic),
            [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => Ok(Self::Within(parse::id(ms)?.ms)),
            _ => parse::id(text).map(Self::Exact),
        }
    }

    /// The ID for an entry that follows `last`.
    fn resolve(self, last: StreamId, wall_ms: u64) -> Result<StreamId, CommandError> {
        let exhausted = "ERR The stream has exhausted the last possible ID, unable to add more items";
        let next = last.next().ok_or(CommandError::other(exhausted))?;
        let id = match self {
            Self::Automatic => next.max(StreamId { ms: wall_ms, seq: 0 }),
            Self::Within(ms) if ms == next.ms => next,
            Self::Within(ms) => StreamId { ms, seq: 0 },
            Self::Exact(id) => id,
        };
        if id <= last {
            let text = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
            return Err(CommandError::other(text));
        }
        Ok(id)
    }
}

/// The trimming options of `XADD` and `XTRIM`.
#[derive(Default)]
struct TrimOptions {
    target: Option<TrimTarget>,
    is_approximate: bool,
    /// Zero means no limit.
    limit: Option<usize>,
    references: Option<References>,
}

impl TrimOptions {
    /// Parses the option at `index` and returns the index after it. None if there is no trimming option.
    fn parse(&mut self, args: Args<'_>, index: usize) -> Result<Option<usize>, CommandError> {
        if let (None, Some(references)) = (self.references, parse::references(args, index)) {
            self.references = Some(references);
            return Ok(Some(index + 1));
        }
        if has_option(args, index, "LIMIT") {
            self.limit = Some(parse::unsigned(args, index + 1, "ERR The LIMIT argument must be >= 0.")? as usize);
            return Ok(Some(index + 2));
        }
        let is_by_length = has_option(args, index, "MAXLEN");
        if !is_by_length && !has_option(args, index, "MINID") {
            return Ok(None);
        }
        if self.target.is_some() {
            return Err(syntax("MAXLEN and MINID options at the same time are not compatible"));
        }
        self.is_approximate = has_option(args, index + 1, "~");
        let value = index + 1 + usize::from(self.is_approximate || has_option(args, index + 1, "="));
        self.target = Some(if is_by_length {
            TrimTarget::MaxLength(parse::unsigned(args, value, "ERR The MAXLEN argument must be >= 0.")? as usize)
        } else {
            TrimTarget::MinId(parse::id(args[value])?)
        });
        Ok(Some(value + 1))
    }

    fn finish(self, is_required: bool, txn: &Txn<'_>) -> Result<Option<Trim>, CommandError> {
        let (Self { target, is_approximate, limit, references }, nodes) = (self, txn.stream_nodes());
        let references = references.unwrap_or(References::Keep);
        let limit = match (target, limit) {
            (None, Some(1..)) => return Err(syntax("LIMIT cannot be used without specifying a trimming strategy")),
            (None, _) if is_required => return Err(syntax("XTRIM must be called with a trimming strategy")),
            (_, Some(_)) if !is_approximate => return Err(syntax("LIMIT cannot be used without the special ~ option")),
            (_, None) if is_approximate => nodes.default_trim_limit(),
            (_, None | Some(0)) => usize::MAX,
            (_, Some(limit)) => limit,
        };
        // As in Redis, entries are examined one by one unless their references are kept.
        let whole_nodes = (is_approximate && references == References::Keep).then_some(nodes);
        Ok(target.map(|target| Trim { target, whole_nodes, limit, references }))
    }
}

/// The arguments of `XADD` after the key.
struct Addition<'a> {
    creates_stream: bool,
    trim: Option<Trim>,
    producer: Option<Producer<'a>>,
    id: NewId,
    fields: &'a [[&'a [u8]; 2]],
}

impl<'a> Addition<'a> {
    fn parse(args: Args<'a>, txn: &Txn<'_>) -> Result<Self, CommandError> {
        let (mut options, mut creates_stream, mut index) = (TrimOptions::default(), true, 2);
        let mut producer = None;
        // No option begins like an ID, so a plain addition compares none.
        while args.get(index).and_then(|word| word.first()).is_some_and(u8::is_ascii_alphabetic) {
            if args.is(index, "NOMKSTREAM") {
                (creates_stream, index) = (false, index + 1);
            } else if let Some(next) = options.parse(args, index)? {
                index = next;
            } else if let Some(next) = Producer::parse(&mut producer, args, index)? {
                index = next;
            } else {
                break;
            }
        }
        let id = args.get(index).map(|text| NewId::parse(text)).transpose()?;
        if producer.is_some() && id.is_some_and(|id| id != NewId::Automatic) {
            return Err(syntax("IDMP/IDMPAUTO can be used only with auto-generated IDs"));
        }
        let trim = options.finish(false, txn)?;
        let (Some(id), (fields @ [_, ..], [])) = (id, args.0.get(index + 1..).unwrap_or_default().as_chunks()) else {
            return Err(CommandError::WrongArity("xadd"));
        };
        if id == NewId::Exact(StreamId::MIN) {
            return Err(CommandError::other("ERR The ID specified in XADD must be greater than 0-0"));
        }
        Ok(Self { creates_stream, trim, producer, id, fields })
    }
}

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMP producer iid | IDMPAUTO producer]
/// [MAXLEN | MINID [= | ~] threshold [LIMIT count]] id field value [field value ...]`
fn xadd(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (addition, wall_ms) = (Addition::parse(args, txn)?, txn.wall_ms());
    let mut stream = StreamMut::edit(txn, args[1])?;
    if !stream.existed() && !addition.creates_stream {
        reply.null();
        return Ok(());
    }
    let production = addition.producer.map(|producer| (producer.name, producer.iid(addition.fields)));
    if let Some(id) = production.as_ref().and_then(|(name, iid)| stream.view().produced(name, iid, wall_ms)) {
        stream.count_duplicate();
        stream.save();
        replies::id(reply, id);
        return Ok(());
    }
    let meta = stream.meta();
    let id = addition.id.resolve(meta.last_id, wall_ms)?;
    stream.append(id, addition.fields.iter().map(|&[field, value]| (field, value)));
    if meta.idempotency.added > 0 {
        stream.sweep_producers();
    }
    if let Some((name, iid)) = production {
        stream.record_production(name, &iid, id);
    }
    stream.notify("xadd");
    if let Some(trim) = addition.trim {
        stream.trim(trim);
    }
    stream.save();
    replies::id(reply, id);
    Ok(())
}

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`
fn xtrim(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (mut options, mut index) = (TrimOptions::default(), 2);
    while index < args.len() {
        index = options.parse(args, index)?.ok_or(CommandError::Syntax)?;
    }
    let trim = options.finish(true, txn)?;
    let (Some(trim), Some(mut stream)) = (trim, StreamMut::existing(txn, args[1])?) else {
        reply.count(0);
        return Ok(());
    };
    reply.count(stream.trim(trim));
    stream.save();
    Ok(())
}

/// `XDEL key id [id ...]`
fn xdel(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let Some(mut stream) = StreamMut::existing(txn, args[1])? else {
        reply.count(0);
        return Ok(());
    };
    let count = parse::ids(&args.0[2..])?.into_iter().filter(|&id| stream.delete(id)).count();
    reply.count(count);
    stream.notify_if(count > 0, "xdel");
    stream.save();
    Ok(())
}

/// `XLEN key`
fn xlen(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(Stream::read(txn, args[1])?.map_or(0, Stream::length));
    Ok(())
}

/// `XRANGE key start end [COUNT count]` and `XREVRANGE key end start [COUNT count]`
fn range(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    is_reversed: bool,
) -> Result<(), CommandError> {
    let ids = if is_reversed { parse::interval(args[3], args[2])? } else { parse::interval(args[2], args[3])? };
    let mut count = usize::MAX;
    for index in (4..args.len()).step_by(2) {
        if !has_option(args, index, "COUNT") {
            return Err(CommandError::Syntax);
        }
        count = parse::at_least_zero(args, index + 1)?;
    }
    match Stream::read(txn, args[1])? {
        None => reply.array(0),
        Some(_) if count == 0 => reply.null_array(),
        Some(stream) if is_reversed => replies::entries(reply, stream.entries(ids).rev().take(count)),
        Some(stream) => replies::entries(reply, stream.entries(ids).take(count)),
    }
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
fn xsetid(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (last_id, mut entries_added, mut max_deleted_id) = (parse::id(args[2])?, None, None);
    let require_at_least = |id: StreamId, name: &str| match last_id < id {
        true => Err(CommandError::other(format!("ERR The ID specified in XSETID is smaller than {name}"))),
        false => Ok(()),
    };
    for index in (3..args.len()).step_by(2) {
        if has_option(args, index, "ENTRIESADDED") {
            entries_added = Some(parse::unsigned(args, index + 1, "ERR entries_added must be positive")?);
        } else if has_option(args, index, "MAXDELETEDID") {
            let id = parse::id(args[index + 1])?;
            require_at_least(id, "the provided max_deleted_entry_id")?;
            max_deleted_id = Some(id).filter(|&id| id != StreamId::MIN);
        } else {
            return Err(CommandError::Syntax);
        }
    }

    let mut stream = StreamMut::existing(txn, args[1])?.ok_or(CommandError::NoSuchKey)?;
    let view = stream.view();
    let old = view.meta();
    require_at_least(old.max_deleted_id, "current max_deleted_entry_id")?;
    if let Some(top) = view.entries(StreamId::ALL).next_back() {
        require_at_least(top.id, "the target stream top item")?;
    }
    if entries_added.is_some_and(|added| added < view.length() as u64) {
        let text = "ERR The entries_added specified in XSETID is smaller than the target stream length";
        return Err(CommandError::other(text));
    }
    stream.set_meta(Meta {
        last_id,
        max_deleted_id: max_deleted_id.unwrap_or(old.max_deleted_id),
        entries_added: entries_added.unwrap_or(old.entries_added),
        ..old
    });
    stream.notify("xsetid");
    stream.save();
    reply.ok();
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "xadd",
        arity: -5,
        flags: WRITER.flags.and(Flags::DENYOOM),
        tips: NONDETERMINISTIC,
        summary: "Appends an entry to a stream, optionally trims the stream, and returns the entry's ID.",
        complexity: "O(log N), and that of XTRIM if it trims",
        work: DataWork::typed(xadd).referring(),
        ..WRITER
    },
    DataCommand {
        name: "xdel",
        arity: -3,
        key_flags: &["RW", "delete"],
        summary: "Deletes entries from a stream by ID, and returns how many existed.",
        complexity: "O(log N) for each ID",
        work: DataWork::typed(xdel),
        ..WRITER
    },
    DataCommand {
        name: "xlen",
        arity: 2,
        flags: Flags::READONLY.and(Flags::FAST),
        key_flags: &["RO"],
        summary: "Returns the number of entries in a stream.",
        work: DataWork::typed(xlen),
        ..READER
    },
    DataCommand {
        name: "xrange",
        arity: -4,
        summary: "Returns the entries of a stream between two IDs, oldest first.",
        complexity: "O(log N + M) for M returned entries",
        work: DataWork::typed(|txn, args, reply| range(txn, args, reply, false)),
        ..READER
    },
    DataCommand {
        name: "xrevrange",
        arity: -4,
        summary: "Returns the entries of a stream between two IDs, newest first.",
        complexity: "O(log N + M) for M returned entries",
        work: DataWork::typed(|txn, args, reply| range(txn, args, reply, true)),
        ..READER
    },
    DataCommand {
        name: "xsetid",
        arity: -3,
        flags: WRITER.flags.and(Flags::DENYOOM),
        summary: "Sets the last ID of a stream, and optionally its count of added entries and its greatest deleted ID.",
        work: DataWork::typed(xsetid),
        ..WRITER
    },
    DataCommand {
        name: "xtrim",
        arity: -4,
        flags: Flags::WRITE,
        key_flags: &["RW", "delete"],
        tips: NONDETERMINISTIC,
        summary: "Removes the oldest entries of a stream, down to a length or up to an ID.",
        complexity: "O(log N), and O(M) for M entries whose references it checks or updates",
        work: DataWork::typed(xtrim),
        ..WRITER
    },
];
