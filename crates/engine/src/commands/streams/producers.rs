//! Idempotent producers: their options of `XADD`, and the commands for a stream's settings and records.

use std::borrow::Cow;

use super::WRITER;
use super::parse::{self, has_option, syntax};
use crate::commands::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Txn};
use crate::values::stream::{Idempotency, StreamId, StreamMut, automatic_iid};

/// The option `IDMP producer iid` or `IDMPAUTO producer`.
#[derive(Clone, Copy)]
pub(super) struct Producer<'a> {
    pub name: &'a [u8],
    /// None if it follows from the entry's fields.
    iid: Option<&'a [u8]>,
}

impl<'a> Producer<'a> {
    /// Parses the option at `index` into `producer`, and returns the index after it. None if there is no such option.
    pub fn parse(producer: &mut Option<Self>, args: Args<'a>, index: usize) -> Result<Option<usize>, CommandError> {
        let (option, iid) = if has_option(args, index, "IDMPAUTO") {
            ("IDMPAUTO", None)
        } else if args.is(index, "IDMP") && index + 2 < args.len() {
            ("IDMP", Some(args.0[index + 2]))
        } else {
            return Ok(None);
        };
        let name = args.0[index + 1];
        if producer.replace(Self { name, iid }).is_some() {
            return Err(syntax("IDMP/IDMPAUTO specified multiple times"));
        }
        if name.is_empty() {
            return Err(syntax(&format!("{option} requires a non-empty producer ID")));
        }
        if iid.is_some_and(<[u8]>::is_empty) {
            return Err(syntax("IDMP requires a non-empty idempotent ID"));
        }
        Ok(Some(index + 2 + usize::from(iid.is_some())))
    }

    /// The idempotent ID of an entry with these fields.
    pub fn iid(self, fields: &[[&[u8]; 2]]) -> Cow<'a, [u8]> {
        match self.iid {
            Some(iid) => Cow::Borrowed(iid),
            None => Cow::Owned(automatic_iid(fields.iter().map(|&[field, value]| (field, value))).to_vec()),
        }
    }
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
fn xcfgset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut stream = StreamMut::existing(txn, args[1])?.ok_or(CommandError::NoSuchKey)?;
    let (mut duration, mut size) = (None::<u64>, None::<u64>);
    for index in (2..args.len()).step_by(2) {
        let (setting, name, max, unit) = if has_option(args, index, "IDMP-DURATION") {
            (&mut duration, "IDMP-DURATION", Idempotency::MAX_DURATION_SECONDS, "seconds")
        } else if has_option(args, index, "IDMP-MAXSIZE") {
            (&mut size, "IDMP-MAXSIZE", Idempotency::MAX_SIZE, "entries")
        } else {
            return Err(CommandError::Syntax);
        };
        if setting.is_some() {
            return Err(CommandError::other(format!("ERR {name} specified multiple times")));
        }
        *setting = u64::try_from(args.integer(index + 1)?).ok().filter(|value| (1..=max).contains(value));
        if setting.is_none() {
            return Err(CommandError::other(format!("ERR {name} must be between 1 and {max} {unit}")));
        }
    }
    if duration.or(size).is_none() {
        return Err(CommandError::other("ERR At least one parameter must be specified"));
    }
    let old = stream.meta().idempotency;
    let (duration_seconds, max_size) = (duration.unwrap_or(old.duration_seconds), size.unwrap_or(old.max_size));
    stream.configure_idempotency(Idempotency { duration_seconds, max_size, ..old });
    stream.save();
    reply.ok();
    Ok(())
}

/// `XIDMPRECORD key producer iid id`
///
/// Unlike in Redis, the entry need not be in the stream. An IID outlasts its entry, and a restore must be able to record it.
fn xidmprecord(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (producer, iid, id, wall_ms) = (args[2], args[3], parse::id(args[4])?, txn.wall_ms());
    for (name, value) in [("producer", producer), ("idempotent", iid)] {
        if value.is_empty() {
            return Err(CommandError::other(format!("ERR {name} ID must be non-empty")));
        }
    }
    let mut stream = StreamMut::existing(txn, args[1])?.ok_or(CommandError::NoSuchKey)?;
    if id == StreamId::MIN {
        return Err(CommandError::other("ERR No such message in stream"));
    }
    match stream.view().produced(producer, iid, wall_ms) {
        None => stream.record_production(producer, iid, id),
        Some(earlier) if earlier == id => {}
        Some(_) => {
            return Err(CommandError::other("ERR IID already exists for this producer with a different stream ID"));
        }
    }
    stream.save();
    reply.ok();
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "xcfgset",
        arity: -2,
        since: "8.6.0",
        summary: "Sets how long a stream remembers idempotent IDs, and how many of each producer. A change forgets them all.",
        complexity: "O(log N); many forgotten IDs are freed in the background",
        work: DataWork::typed(xcfgset),
        ..WRITER
    },
    DataCommand {
        name: "xidmprecord",
        arity: 5,
        flags: WRITER.flags.and(Flags::DENYOOM),
        since: "8.6.2",
        summary: "Records the entry of a producer's idempotent ID, for restores and migrations.",
        work: DataWork::typed(xidmprecord),
        ..WRITER
    },
];
