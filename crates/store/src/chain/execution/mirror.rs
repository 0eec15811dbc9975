//! Serves `MESH FOLLOW range KEYS request`, with which `keyval mirror` reads a range ([`updates`]).
//!
//! No write waits until a mirror has read it. The backlog keeps the unread writes, as far as there is room. Beyond that the
//! mirror copies the range again.

use bytes::Bytes;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::updates::{self, Changed, Cursor, Position, Reader, Request, Response};
use keyval_messages::client::Reply;
use keyval_types::RangeId;
use keyval_wire::codec;

use crate::chain::context::Context;
use keyval_replication::Replication;

/// Whether these arguments of `MESH FOLLOW` are a mirror's.
pub(super) fn is_mirror_request(arguments: &[Bytes]) -> bool {
    matches!(arguments, [_, _, _, option, _] if option.eq_ignore_ascii_case(updates::OPTION))
}

/// The reply to a request for which [`is_mirror_request`] holds.
pub(super) fn mirror_reply(
    replication: &mut Replication,
    (range, keyspace): (RangeId, &mut Keyspace),
    has_intents: bool,
    arguments: &[Bytes],
    ctx: &mut Context,
) -> Reply {
    let Ok(request) = codec::decode::<Request>(&arguments[4]) else { return errors::syntax() };
    let begun = replication.membership().begun(range);
    let known = request
        .position
        .as_ref()
        .filter(|it| it.begun == begun && replication.log().has_writes_after(range, it.applied));
    // The writes of this reply stay too, because a mirror that restarts may ask for them again.
    let read = known.map_or(replication.log().last_write_to(range), |position| position.applied).sequence;
    replication.keep_for_mirror(read, ctx);
    // A keyspace that was loaded and not written since does not know yet how old its collections are.
    keyspace.note_write(replication.log().last_write_to(range).sequence);
    let response = mirror_response(replication, (range, keyspace), &request, known, has_intents, ctx);
    if response.starts_over || !response.updates.is_empty() {
        replication.note_follower_behind(ctx.instant());
    }
    Reply::bulk(codec::encode(&response))
}

fn mirror_response(
    replication: &Replication,
    (range, keyspace): (RangeId, &Keyspace),
    request: &Request,
    known: Option<&Position>,
    has_intents: bool,
    ctx: &Context,
) -> Response {
    let since = known.map_or(replication.log().last_write_to(range), |position| position.applied);
    let mut changed = Changed::new(keyspace, since.sequence);
    for (_, write) in replication.log().writes_after(range, since) {
        changed.add_write(write.changes());
    }
    let wall_ms = ctx.now.wall_ms;
    let fence = ctx.shared.groups.fence(range, ctx.shared.cleared.of(range), wall_ms);
    let is_home = |key: &[u8]| fence.is_none_or(|fence| fence.admits_key(key, keyspace));
    let known = known.filter(|_| !changed.is_flushed());
    let (updates, cursor) = match known {
        Some(position) => Reader::new(&changed, request, wall_ms, &is_home).read(&position.cursor),
        None => {
            let unchanged = Changed::new(keyspace, replication.log().last_write_to(range).sequence);
            let request = Request { takes_page: request.takes_page, ..Request::default() };
            Reader::new(&unchanged, &request, wall_ms, &is_home).read(&Cursor::Start)
        }
    };
    Response {
        starts_over: known.is_none(),
        updates,
        position: Position {
            begun: replication.membership().begun(range),
            applied: replication.log().last_write_to(range),
            cursor,
        },
        client_writes: changed.client_writes(),
        has_intents,
    }
}
