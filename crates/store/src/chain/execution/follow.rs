//! Serves `MESH FOLLOW`, with which a backup client (the *follower*) copies a range while other clients keep writing.
//!
//! As for a joiner, the keys are sent a chunk at a time in keyspace order, each chunk preceded by the writes since the previous one. After
//! each reply, the follower's copy is exact at one stamp for all keys up to some key. The head keeps its backlog for the
//! follower. The follower sends its own position, so a new head can continue. If the backlog does not reach back that far, the copy restarts.
//! That is likelier after a change of head, because only a head that is being followed keeps a longer backlog.
//!
//! These replies are reads: they need the head's leases, and wait until every write that they reflect is clean.

use bytes::Bytes;

use crate::chain::context::Context;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::{Keyspace, RecordKey};
use keyval_messages::client::Reply;
use keyval_messages::follow::{FollowPosition, FollowReply, HeadPosition};
use keyval_replication::Replication;
use keyval_resp::integer;
use keyval_types::{Epoch, RangeId, Sequence, Stamp};
use keyval_wire::codec;

/// The approximate size of a change in a reply, on top of its key and value.
const CHANGE_BYTES: usize = 10;

/// The reply to `MESH STAMPS`.
pub(super) fn stamps_reply(replication: &Replication, range: RangeId, ctx: &Context) -> Reply {
    let paused = ctx.shared.env.mesh.paused().map(|pause| (pause.since_ms, pause.by.0));
    let applied = replication.log().last_write_to(range);
    Reply::bulk(codec::encode(&HeadPosition { applied, paused }))
}

/// The reply to `MESH FOLLOW range options...`.
pub(super) fn follow_reply(
    replication: &mut Replication,
    (range, keyspace): (RangeId, &Keyspace),
    words: &[Bytes],
    ctx: &Context,
) -> Reply {
    let (place, last) = match parse_options(&words[3..]) {
        Ok(options) => options,
        Err(refusal) => return refusal,
    };
    replication.followers().keep_writes(ctx.instant());
    replication.note_follower_behind(ctx.instant());
    let limit = ctx.shared.env.limits.chunk_bytes;
    let mut reply = match place.filter(|place| replication.log().has_writes_after(range, place.applied)) {
        Some(place) => next_writes(replication, range, place, last, limit),
        None => {
            let applied = replication.log().last_write_to(range);
            let place = FollowPosition { applied, after: None, in_elements: false };
            FollowReply { anew: true, changes: Vec::new(), place, behind: 0 }
        }
    };
    // Keys are read as of the last write, so all earlier writes must be sent first.
    if reply.anew || reply.place.after.is_some() && reply.behind == 0 {
        add_keys(&mut reply, keyspace, limit);
    }
    Reply::bulk(codec::encode(&reply))
}

/// The writes after `place`, which the backlog must reach, up to `last` and to about `limit` bytes.
fn next_writes(
    replication: &Replication,
    range: RangeId,
    place: FollowPosition,
    last: Sequence,
    limit: usize,
) -> FollowReply {
    let newest = replication.log().last_write_to(range);
    let mut writes = replication.log().writes_after(range, place.applied).peekable();
    let mut applied = place.applied;
    let mut changes = Vec::new();
    let mut bytes = 0;
    while let Some((stamp, write)) = writes.next_if(|(stamp, _)| stamp.sequence <= last && bytes < limit) {
        applied = stamp;
        for change in write.changes() {
            bytes += CHANGE_BYTES + change.data_bytes();
            changes.push(change.to_change());
        }
    }
    // Two heads may know the same state of a range by different stamps, if one of them has loaded it.
    if writes.peek().is_none() && newest.sequence <= last {
        applied = newest;
    }
    let behind = newest.sequence.0.saturating_sub(applied.sequence.0);
    FollowReply { anew: false, changes, place: FollowPosition { applied, ..place }, behind }
}

/// Adds the next chunk of keys or collection elements to a reply, and advances its position.
fn add_keys(reply: &mut FollowReply, keyspace: &Keyspace, limit: usize) {
    let after = reply.place.after.take().map(|key| RecordKey { key, is_element: reply.place.in_elements });
    let records = keyspace.records(after.as_ref(), limit);
    let end = records.last_key().filter(|_| !records.is_last);
    reply.place.in_elements = end.as_ref().is_some_and(|end| end.is_element);
    reply.place.after = end.map(|end| end.key);
    reply.changes.extend(records.changes);
}

/// Parses the arguments of `MESH FOLLOW` after the range: the backup's position if its copy has started, and the last write it wants.
fn parse_options(words: &[Bytes]) -> Result<(Option<FollowPosition>, Sequence), Reply> {
    let number = |word: &[u8]| integer(word).and_then(|number| u64::try_from(number).ok());
    let number = |word: &[u8]| number(word).ok_or_else(errors::not_an_integer);
    let every = Sequence(u64::MAX);
    let [epoch, sequence, rest @ ..] = words else {
        return if words.is_empty() { Ok((None, every)) } else { Err(errors::syntax()) };
    };
    let applied = Stamp { epoch: Epoch(number(epoch)?), sequence: Sequence(number(sequence)?) };
    let in_elements = rest.first().is_some_and(|option| option.eq_ignore_ascii_case(b"afterelement"));
    let (after, last) = match rest {
        [] => (None, every),
        [word, key] if in_elements || word.eq_ignore_ascii_case(b"after") => (Some(key.clone()), every),
        [word, last] if word.eq_ignore_ascii_case(b"until") => (None, Sequence(number(last)?)),
        _ => return Err(errors::syntax()),
    };
    Ok((Some(FollowPosition { applied, after, in_elements }), last))
}
