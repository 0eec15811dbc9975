//! What a consumer does with entries that it has processed, or failed to: deletes them, or releases them to other consumers.

use super::WRITER;
use super::parse::{self, has_option};
use super::replies::{no_key_or_group, quoted};
use crate::commands::{Args, CommandError, DataCommand, DataWork, ReplyWriter, Txn};
use crate::values::stream::{Pending, References, StreamId, StreamMut};

/// What `XDELEX` and `XACKDEL` reply for an ID.
#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Unknown = -1,
    Deleted = 1,
    /// With `ACKED`: a group still needs the entry.
    Kept = 2,
}

/// Parses `IDS count id [id ...]` at `index`, and returns the IDs. `errors` are those for a bad count and for too few IDs.
fn counted_ids<'a>(args: Args<'a>, index: usize, errors: [&'static str; 2]) -> Result<&'a [&'a [u8]], CommandError> {
    let Ok(count @ 1..) = args.integer(index + 1) else { return Err(CommandError::other(errors[0])) };
    args.0[index + 2..].get(..count as usize).ok_or_else(|| CommandError::other(errors[1]))
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id [id ...]` from `index` on, in either order.
fn parse_deletion(args: Args<'_>, mut index: usize) -> Result<(References, &[&[u8]]), CommandError> {
    let errors = [
        "ERR Number of IDs must be a positive integer",
        "ERR The `numids` parameter must match the number of arguments",
    ];
    let (mut references, mut ids) = (None, None);
    while index < args.len() {
        if has_option(args, index, "IDS") {
            let given = counted_ids(args, index, errors)?;
            (ids, index) = (Some(given), index + 2 + given.len());
        } else if let (None, Some(given)) = (references, parse::references(args, index)) {
            (references, index) = (Some(given), index + 1);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((references.unwrap_or(References::Keep), ids.ok_or(CommandError::Syntax)?))
}

fn delete(stream: &mut StreamMut<'_, '_>, id: StreamId, references: References) -> Outcome {
    match references {
        References::Respect if stream.view().is_referenced(id) => return Outcome::Kept,
        References::Delete => stream.remove_references(id),
        References::Respect | References::Keep => {}
    }
    if stream.delete(id) { Outcome::Deleted } else { Outcome::Unknown }
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS count id [id ...]`, and `XACKDEL`, which has a group after the key.
fn delete_entries(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    group: Option<&[u8]>,
) -> Result<(), CommandError> {
    let mut stream = StreamMut::edit(txn, args[1])?;
    let (references, ids) = parse_deletion(args, 2 + usize::from(group.is_some()))?;
    reply.array(ids.len());
    if !stream.existed() || group.is_some_and(|group| stream.view().group(group).is_none()) {
        ids.iter().for_each(|_| reply.integer(Outcome::Unknown as i64));
        return Ok(());
    }
    let mut has_deleted = false;
    for id in parse::ids(ids)? {
        if group.is_some_and(|group| !stream.remove_pending(group, id)) {
            reply.integer(Outcome::Unknown as i64);
            continue;
        }
        let outcome = delete(&mut stream, id, references);
        has_deleted |= outcome == Outcome::Deleted;
        // An acknowledged entry counts as deleted even if it was gone before.
        let outcome = if outcome == Outcome::Unknown && group.is_some() { Outcome::Deleted } else { outcome };
        reply.integer(outcome as i64);
    }
    stream.notify_if(has_deleted, "xdel");
    stream.save();
    Ok(())
}

/// What `XNACK` makes of an entry's delivery count.
#[derive(Clone, Copy)]
enum Recount {
    /// `SILENT`: the last delivery does not count.
    Decrement,
    /// `FAIL`
    Keep,
    /// `FATAL` or `RETRYCOUNT`
    Set(u64),
}

/// The arguments of `XNACK` after the group.
struct Release {
    recount: Recount,
    ids: Vec<StreamId>,
    /// Also releases an entry that is not pending.
    is_forced: bool,
}

impl Release {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let modes =
            [("SILENT", Recount::Decrement), ("FAIL", Recount::Keep), ("FATAL", Recount::Set(Pending::MAX_DELIVERIES))];
        let mode = modes.into_iter().find(|(name, _)| args.is(3, name));
        let (_, mut recount) = mode.ok_or_else(|| CommandError::other("ERR mode must be SILENT, FAIL, or FATAL"))?;
        let errors = ["ERR numids must be a positive integer", "ERR number of IDs doesn't match numids"];
        let (mut ids, mut is_forced, mut index) = (None, false, 4);
        while index < args.len() {
            if has_option(args, index, "IDS") {
                // Redis reads this count as a 32-bit number, unlike that of `XACKDEL` and `XDELEX`.
                if args.integer(index + 1).is_ok_and(|count| count > i64::from(i32::MAX)) {
                    return Err(CommandError::other(errors[0]));
                }
                let given = counted_ids(args, index, errors)?;
                (ids, index) = (Some(given), index + 2 + given.len());
            } else if has_option(args, index, "RETRYCOUNT") {
                let count = parse::unsigned(args, index + 1, "ERR Invalid RETRYCOUNT value, must be >= 0")?;
                (recount, index) = (Recount::Set(count), index + 2);
            } else if args.is(index, "FORCE") {
                (is_forced, index) = (true, index + 1);
            } else {
                return Err(CommandError::other(format!("ERR Unrecognized XNACK option '{}'", quoted(args[index]))));
            }
        }
        let ids = ids.ok_or_else(|| CommandError::other("ERR syntax error, expected IDS keyword"))?;
        Ok(Self { recount, ids: parse::ids(ids)?, is_forced })
    }

    /// Returns whether the entry was released.
    fn apply(&self, stream: &mut StreamMut<'_, '_>, group: &[u8], id: StreamId) -> bool {
        let view = stream.view();
        let earlier = match view.pending_entry(group, id) {
            Some(pending) => pending.deliveries,
            None if self.is_forced && view.entry(id).is_some() => 0,
            None => return false,
        };
        let deliveries = match self.recount {
            Recount::Decrement => earlier.saturating_sub(1),
            Recount::Keep => earlier,
            Recount::Set(count) => count,
        };
        stream.release(group, id, deliveries);
        true
    }
}

/// `XNACK key group SILENT | FAIL | FATAL IDS count id [id ...] [RETRYCOUNT count] [FORCE]`
fn xnack(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (mut stream, group) = (StreamMut::edit(txn, args[1])?, args[2]);
    stream.view().group(group).ok_or_else(|| no_key_or_group(args[1], group))?;
    let release = Release::parse(args)?;
    reply.count(release.ids.iter().filter(|&&id| release.apply(&mut stream, group, id)).count());
    stream.save();
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "xackdel",
        arity: -6,
        key_flags: &["RW", "update", "delete"],
        since: "8.2.0",
        summary: "Acknowledges entries for a group and deletes them, optionally only if no other group needs them.",
        complexity: "O(log N) for each ID, and with DELREF or ACKED for each group",
        work: DataWork::typed(|txn, args, reply| delete_entries(txn, args, reply, Some(args[2]))),
        ..WRITER
    },
    DataCommand {
        name: "xdelex",
        arity: -5,
        key_flags: &["RW", "delete"],
        since: "8.2.0",
        summary: "Deletes entries, optionally with their pending state or only if no group needs them.",
        complexity: "O(log N) for each ID, and with DELREF or ACKED for each group",
        work: DataWork::typed(|txn, args, reply| delete_entries(txn, args, reply, None)),
        ..WRITER
    },
    DataCommand {
        name: "xnack",
        arity: -7,
        since: "8.8.0",
        summary: "Releases pending entries from their consumers, so that others can claim them at once.",
        complexity: "O(log N) for each ID",
        work: DataWork::typed(xnack),
        ..WRITER
    },
];
