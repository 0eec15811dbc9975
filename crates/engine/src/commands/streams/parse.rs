//! Parses the arguments that several stream commands share, and enforces their limits.

use std::ops::RangeInclusive;

use crate::commands::{Args, CommandError};
use crate::values::stream::{MAX_NAME_BYTES, References, StreamId};

const MAX_ID_BYTES: usize = 127;

/// How often one command may name a key or an ID whose entries it returns. Each repetition multiplies the reply.
const MAX_REPEATS: usize = 16;

pub(super) fn invalid_id() -> CommandError {
    CommandError::other("ERR Invalid stream ID specified as stream command argument")
}

pub(super) fn syntax(reason: &str) -> CommandError {
    CommandError::other(format!("ERR syntax error, {reason}"))
}

/// The option `KEEPREF`, `DELREF` or `ACKED`, if the argument at `index` is one.
pub(super) fn references(args: Args<'_>, index: usize) -> Option<References> {
    let options = [("KEEPREF", References::Keep), ("DELREF", References::Delete), ("ACKED", References::Respect)];
    options.into_iter().find(|(name, _)| args.is(index, name)).map(|(_, references)| references)
}

/// `ms-seq`, or `ms` for `ms-0`.
pub(super) fn id(text: &[u8]) -> Result<StreamId, CommandError> {
    id_with_default(text, 0)
}

pub(super) fn ids(texts: &[&[u8]]) -> Result<Vec<StreamId>, CommandError> {
    texts.iter().map(|text| id(text)).collect()
}

/// An ID, `-` or `+`.
pub(super) fn bound(text: &[u8], default_seq: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => id_with_default(text, default_seq),
    }
}

/// The start of an interval: a bound, or `(` and an ID that is excluded.
pub(super) fn start(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, 0) };
    id(excluded)?.next().ok_or(CommandError::other("ERR invalid start ID for the interval"))
}

fn end(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    id_with_default(excluded, u64::MAX)?.previous().ok_or(CommandError::other("ERR invalid end ID for the interval"))
}

pub(super) fn interval(first: &[u8], last: &[u8]) -> Result<RangeInclusive<StreamId>, CommandError> {
    Ok(start(first)?..=end(last)?)
}

fn id_with_default(text: &[u8], default_seq: u64) -> Result<StreamId, CommandError> {
    let mut parts = text.splitn(2, |&byte| byte == b'-').map(id_part);
    match (parts.next(), parts.next().unwrap_or(Some(default_seq))) {
        (Some(Some(ms)), Some(seq)) if text.len() <= MAX_ID_BYTES => Ok(StreamId { ms, seq }),
        _ => Err(invalid_id()),
    }
}

/// Leading spaces, a plus sign and leading zeros are accepted, as in Valkey.
fn id_part(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

/// An integer, or zero if it is negative.
pub(super) fn at_least_zero(args: Args<'_>, index: usize) -> Result<usize, CommandError> {
    Ok(usize::try_from(args.integer(index)?).unwrap_or(0))
}

/// An integer that gets the error `negative` if it is.
pub(super) fn unsigned(args: Args<'_>, index: usize, negative: &'static str) -> Result<u64, CommandError> {
    u64::try_from(args.integer(index)?).map_err(|_| CommandError::other(negative))
}

/// Whether the argument at `index` is the option `name`, and another argument follows.
pub(super) fn has_option(args: Args<'_>, index: usize, name: &str) -> bool {
    args.is(index, name) && index + 1 < args.len()
}

/// The name of a group or consumer that the command may create.
pub(super) fn name(text: &[u8]) -> Result<&[u8], CommandError> {
    if text.len() > MAX_NAME_BYTES {
        return Err(CommandError::other(format!(
            "ERR a group or consumer name may have at most {MAX_NAME_BYTES} bytes"
        )));
    }
    Ok(text)
}

/// Refuses a list of keys or IDs that repeats one too often.
pub(super) fn limit_repeats<T: Ord + Clone>(items: &[T], noun: &str) -> Result<(), CommandError> {
    if items.len() <= MAX_REPEATS {
        return Ok(());
    }
    let mut sorted = items.to_vec();
    sorted.sort_unstable();
    if sorted.iter().zip(&sorted[MAX_REPEATS..]).any(|(first, last)| first == last) {
        return Err(CommandError::other(format!("ERR the same {noun} may be given at most {MAX_REPEATS} times")));
    }
    Ok(())
}
