//! Serves `MESH FOLLOW any:N KEYS request`, with which `keyval mirror` reads a range ([`updates`]).
//!
//! No write ever waits for a mirror. The backlog keeps the writes that the mirror has not read, as far as there is room. Beyond that the
//! mirror copies the range again.

use bytes::Bytes;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::updates::{self, Changed, Cursor, Position, Reader, Request, Response};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::client::Reply;
use keyval_wire::codec;

use crate::chain::context::Context;
use crate::chain::replication::Replication;

/// Whether these arguments of `MESH FOLLOW` are a mirror's.
pub(super) fn is_mirror_request(arguments: &[Bytes]) -> bool {
    matches!(arguments, [_, _, _, option, _] if option.eq_ignore_ascii_case(updates::OPTION))
}

/// The reply to a request for which [`is_mirror_request`] holds.
pub(super) fn mirror_reply(
    replication: &mut Replication,
    keyspace: &mut Keyspace,
    arguments: &[Bytes],
    ctx: &mut Context,
) -> Reply {
    let Ok(request) = codec::decode::<Request>(&arguments[4]) else { return errors::syntax() };
    let begun = replication.chain().begun;
    let known = request.position.as_ref().filter(|it| it.begun == begun && replication.has_writes_after(it.applied));
    // The writes of this reply stay too, because a mirror that restarts may ask for them again.
    let read = known.map_or(replication.applied(), |position| position.applied).sequence;
    replication.keep_for_mirror(read, ctx);
    // A keyspace that was loaded and not written since does not know yet how old its collections are.
    keyspace.note_write(replication.applied().sequence);
    Reply::bulk(codec::encode(&mirror_response(replication, keyspace, &request, known, ctx)))
}

fn mirror_response(
    replication: &Replication,
    keyspace: &Keyspace,
    request: &Request,
    known: Option<&Position>,
    ctx: &Context,
) -> Response {
    let since = known.map_or(replication.applied(), |position| position.applied);
    let writes = known.map(|_| replication.writes_after(since, usize::MAX));
    let mut changed = Changed::new(keyspace, since.sequence);
    for (_, write) in writes.iter().flat_map(|writes| writes.iter_after(since)) {
        changed.add_write(write.changes());
    }
    let wall_ms = ctx.now.wall_ms;
    let fence = ctx.shared.groups.fence(replication.range(), ctx.shared.cleared.of(replication.range()), wall_ms);
    let is_home = |key: &[u8]| fence.is_none_or(|fence| fence.admits_key(key, keyspace));
    let known = known.filter(|_| !changed.is_flushed());
    let (updates, cursor) = match known {
        Some(position) => Reader::new(&changed, request, wall_ms, &is_home).read(&position.cursor),
        None => {
            let unchanged = Changed::new(keyspace, replication.applied().sequence);
            let request = Request { takes_page: request.takes_page, ..Request::default() };
            Reader::new(&unchanged, &request, wall_ms, &is_home).read(&Cursor::Start)
        }
    };
    Response {
        starts_over: known.is_none(),
        updates,
        position: Position { begun: replication.chain().begun, applied: replication.applied(), cursor },
        client_writes: changed.client_writes(),
        has_intents: keyspace.has_ledger(Ledger::Intents),
    }
}
