//! `MESH WATCH`: the events after a cursor.
//!
//! A cursor is normally the number of an event. Local observations have no number, so while a node shows any, the high bits of the
//! cursor say which of them the client has. A client that passes `last` back gets each once.

use super::{View, describe, json_reply};
use keyval_messages::client::Reply;
use keyval_messages::status::WatchReply;

/// The low bits of a cursor, which hold the number of an event.
const NUMBER_BITS: u32 = 36;

/// The rest stays below 2^53, which JavaScript reads exactly.
const MAX_OBSERVATION_TAG: u64 = (1 << (53 - NUMBER_BITS)) - 1;

/// Identifies a local observation in a cursor. Never 0.
fn tag(sequence: u64) -> u64 {
    sequence % MAX_OBSERVATION_TAG + 1
}

fn newest_cursor(view: &View<'_>) -> u64 {
    let newest = view.chronicle.unrecorded(view.now.instant).last();
    view.chronicle.last() | newest.map_or(0, |observation| tag(observation.sequence) << NUMBER_BITS)
}

fn events_after(view: &View<'_>, cursor: u64) -> WatchReply {
    let log = view.chronicle;
    let (seen_tag, number) = (cursor >> NUMBER_BITS, cursor & ((1 << NUMBER_BITS) - 1));
    // The number is from an earlier process, or from a node that is further ahead.
    let number = if number > log.last() { 0 } else { number };
    let local: Vec<_> = log.unrecorded(view.now.instant).collect();
    let seen = local.iter().position(|observation| tag(observation.sequence) == seen_tag).map_or(0, |index| index + 1);
    let events = log.after(number).chain(local[seen..].iter().map(|observation| &observation.entry));
    WatchReply {
        incarnation: view.me.incarnation.0,
        last: newest_cursor(view),
        missed: log.missed_after(number),
        events: events.map(|recorded| describe::event(view, recorded)).collect(),
    }
}

/// Whether a client with this cursor should get a reply without waiting.
pub fn has_new_events(view: &View<'_>, cursor: u64) -> bool {
    cursor != newest_cursor(view)
}

/// The reply with the events after a cursor.
pub fn watch_reply(view: &View<'_>, after: u64) -> Reply {
    json_reply(&events_after(view, after))
}
