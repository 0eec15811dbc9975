//! Serves `MESH FOLLOW range KEYS request`, with which `keyval mirror` reads a range ([`updates`]).
//!
//! No write ever waits for a mirror. The backlog keeps the writes that the mirror has not read, as far as there is room. Beyond that the
//! mirror copies the range again.

use bytes::Bytes;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::readers::{self, Unsupported};
use keyval_engine::keyspace::updates::{self, Changed, Cursor, Filters, Position, Reader, Request, Response, Update};
use keyval_messages::client::Reply;
use keyval_messages::follow::FollowPosition;
use keyval_types::{FeatureLevel, RangeId};
use keyval_wire::codec;

use crate::chain::context::Context;
use keyval_replication::{OlderFollower, Replication};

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
    let level = readers::level_at_head(&arguments[2]);
    let filters = match known.zip(request.copy.as_ref()) {
        _ if !readers::is_older(level) => Filters::Stored,
        Some((position, (_, until))) => {
            let follower =
                replication.followers().older(ctx.instant()).take(range, level, &copy_position(position, until));
            if follower.is_some() { Filters::Merged } else { Filters::MergedAnew }
        }
        None => Filters::Merged,
    };
    let mut response = mirror_response(replication, (range, keyspace), (&request, filters), known, has_intents, ctx);
    if let Err(unsupported) = check_types(&response, level) {
        return Reply::error(unsupported.to_string());
    }
    response.updates.iter_mut().for_each(|(key, update)| readers::unpack_update(key, update, level));
    if response.starts_over || !response.updates.is_empty() {
        replication.note_follower_behind(ctx.instant());
    }
    if let Some(until) = end_of_copy(&response).filter(|_| readers::is_older(level)) {
        let position = copy_position(&response.position, until);
        let follower = OlderFollower { level, position, last_seen: ctx.instant(), at_cut: None };
        replication.followers().older(ctx.instant()).add(range, follower);
    }
    Reply::bulk(codec::encode(&response))
}

/// The position by which the head knows an older mirror that has a copy in progress.
fn copy_position(position: &Position, until: &Bytes) -> FollowPosition {
    FollowPosition { applied: position.applied, after: Some(until.clone()), in_elements: true }
}

/// The last subkey of the copy that is in progress after this response.
fn end_of_copy(response: &Response) -> Option<&Bytes> {
    response.updates.iter().find_map(|(_, update)| match update {
        Update::Patch(patch) => patch.until.as_ref(),
        _ => None,
    })
}

fn check_types(response: &Response, level: FeatureLevel) -> Result<(), Unsupported> {
    response.updates.iter().try_for_each(|(_, update)| match update {
        Update::Packed(value) => readers::check_collection(&value.data, level),
        Update::Patch(patch) => readers::check_collection(&patch.header.data, level),
        Update::Absent | Update::Elsewhere | Update::String(_) | Update::Expiry(_) | Update::Deferred => Ok(()),
    })
}

fn mirror_response(
    replication: &Replication,
    (range, keyspace): (RangeId, &Keyspace),
    (request, filters): (&Request, Filters),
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
        Some(position) => {
            Reader::new(&changed, request, wall_ms, &is_home).with_filters(filters).read(&position.cursor)
        }
        None => {
            let unchanged = Changed::new(keyspace, replication.log().last_write_to(range).sequence);
            let request = Request { takes_page: request.takes_page, ..Request::default() };
            Reader::new(&unchanged, &request, wall_ms, &is_home).with_filters(filters).read(&Cursor::Start)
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
