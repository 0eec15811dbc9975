//! The replies and errors that several stream commands share.

use crate::commands::{CommandError, ReplyWriter};
use crate::values::stream::{Delivery, Stream, StreamEntry, StreamId};

pub(super) fn id(reply: &mut ReplyWriter<'_>, id: StreamId) {
    // Two numbers of up to 20 digits, and a hyphen.
    let mut text = [b'-'; 41];
    let hyphen = put_digits(&mut text, id.seq) - 1;
    let start = put_digits(&mut text[..hyphen], id.ms);
    reply.bulk(&text[start..]);
}

/// Writes a number at the end of `text`, and returns where it starts.
fn put_digits(text: &mut [u8], mut number: u64) -> usize {
    let mut start = text.len();
    loop {
        start -= 1;
        text[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return start;
        }
    }
}

pub(super) fn ids(reply: &mut ReplyWriter<'_>, ids: &[StreamId]) {
    reply.array(ids.len());
    ids.iter().for_each(|&each| id(reply, each));
}

pub(super) fn entry(reply: &mut ReplyWriter<'_>, entry: StreamEntry<'_>) {
    reply.array(2);
    id_and_fields(reply, entry);
}

fn id_and_fields(reply: &mut ReplyWriter<'_>, entry: StreamEntry<'_>) {
    id(reply, entry.id);
    reply.array(2 * entry.fields.clone().count());
    for (field, value) in entry.fields {
        reply.bulk(field);
        reply.bulk(value);
    }
}

pub(super) fn entries<'a>(reply: &mut ReplyWriter<'_>, entries: impl ExactSizeIterator<Item = StreamEntry<'a>>) {
    reply.array(entries.len());
    entries.for_each(|each| entry(reply, each));
}

/// The entries with these IDs. One that was deleted has null for its fields.
pub(super) fn entries_by_id(reply: &mut ReplyWriter<'_>, stream: Stream<'_>, ids: &[StreamId]) {
    reply.array(ids.len());
    for &each in ids {
        if let Some(found) = stream.entry(each) {
            entry(reply, found);
        } else {
            reply.array(2);
            id(reply, each);
            reply.null_array();
        }
    }
}

/// The entries of an `XREADGROUP` with `CLAIM`, each with its idle time and its delivery count.
pub(super) fn deliveries(reply: &mut ReplyWriter<'_>, stream: Stream<'_>, deliveries: &[Delivery]) {
    let found: Vec<_> = deliveries.iter().filter_map(|one| Some((stream.entry(one.id)?, one))).collect();
    reply.array(found.len());
    for (entry, delivery) in found {
        reply.array(4);
        id_and_fields(reply, entry);
        reply.integer(delivery.idle_ms as i64);
        reply.integer(delivery.deliveries as i64);
    }
}

/// An argument as an error quotes it.
pub(super) fn quoted(argument: &[u8]) -> String {
    String::from_utf8_lossy(argument).replace(['\r', '\n'], " ")
}

pub(super) fn no_key_or_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::other(format!("NOGROUP No such key '{}' or consumer group '{}'", quoted(key), quoted(group)))
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::other(format!("NOGROUP No such consumer group '{}' for key name '{}'", quoted(group), quoted(key)))
}

/// The error for invalid options of a subcommand.
pub(super) fn subcommand_syntax(parent: &str, subcommand: &[u8]) -> CommandError {
    let name = quoted(subcommand);
    CommandError::other(format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {parent} HELP."))
}
