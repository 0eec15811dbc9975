//! Serves `MESH FOLLOW any:N KEYS request`, with which `keyval mirror` reads a range ([`updates`]).
//!
//! No write ever waits for a mirror. The backlog keeps the writes that the mirror has not read, as far as there is room. Beyond that the
//! mirror copies the range again.

use bytes::Bytes;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::Ledger;
use keyval_engine::keyspace::updates::{self, Changed, Cursor, Position, Reader, Request, Response};
use keyval_messages::client::Reply;
use keyval_messages::pool::Pool;
use keyval_types::{Instant, RangeId, Sequence};
use keyval_wire::codec;

use crate::chain::{Context, RangeReplica};

/// How many ranges of a store may exceed their share of the backlog memory at a time. A share is small, and a hot key needs more.
const MAX_EXTENDED_RANGES: usize = 8;

/// The most unread writes that such a range keeps.
const MAX_EXTENDED_BYTES: usize = 8 << 20;

/// The ranges of a store whose backlogs exceed their share for a mirror, each with the time at which that ends.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExtendedBacklogs(Vec<(RangeId, Instant)>);

impl ExtendedBacklogs {
    fn admit(&mut self, range: RangeId, now: Instant, until: Instant) -> bool {
        self.0.retain(|(other, end)| *other != range && *end > now);
        let has_room = self.0.len() < MAX_EXTENDED_RANGES;
        self.0.extend(has_room.then_some((range, until)));
        has_room
    }

    fn release(&mut self, range: RangeId) {
        self.0.retain(|(other, _)| *other != range);
    }
}

/// Whether these arguments of `MESH FOLLOW` are a mirror's.
pub(super) fn is_mirror_request(arguments: &[Bytes]) -> bool {
    matches!(arguments, [_, _, _, option, _] if option.eq_ignore_ascii_case(updates::OPTION))
}

impl RangeReplica {
    /// The reply to a request for which [`is_mirror_request`] holds.
    pub(super) fn mirror_reply(&mut self, arguments: &[Bytes], ctx: &mut Context) -> Reply {
        let Ok(request) = codec::decode::<Request>(&arguments[4]) else { return errors::syntax() };
        let begun = self.chain.begun;
        let known = request.position.as_ref().filter(|it| it.begun == begun && self.backlog.knows(it.applied));
        self.remember_for_follower(ctx);
        // The writes of this reply stay too, because a mirror that restarts may ask for them again.
        self.mirrored = Some(known.map_or(self.applied, |position| position.applied).sequence);
        ctx.shared.extended_backlogs.release(self.range);
        // A keyspace that was loaded and not written since does not know yet how old its collections are.
        self.keyspace.note_write(self.applied.sequence);
        Reply::bulk(codec::encode(&self.mirror_response(&request, known, ctx)))
    }

    fn mirror_response(&self, request: &Request, known: Option<&Position>, ctx: &Context) -> Response {
        let since = known.map_or(self.applied, |position| position.applied);
        let batch = known.map(|_| self.backlog.batch_after(since, usize::MAX, &mut Pool::new(0)));
        let mut changed = Changed::new(&self.keyspace, since.sequence);
        for (_, write) in batch.iter().flat_map(|batch| batch.writes.iter_after(since)) {
            changed.add_write(write.changes());
        }
        let wall_ms = ctx.now.wall_ms;
        let fence = ctx.shared.groups.fence(self.range, ctx.shared.cleared.of(self.range), wall_ms);
        let is_home = |key: &[u8]| fence.is_none_or(|fence| fence.admits_key(key, &self.keyspace));
        let known = known.filter(|_| !changed.is_flushed());
        let (updates, cursor) = match known {
            Some(position) => Reader::new(&changed, request, wall_ms, &is_home).read(&position.cursor),
            None => {
                let unchanged = Changed::new(&self.keyspace, self.applied.sequence);
                let request = Request { takes_page: request.takes_page, ..Request::default() };
                Reader::new(&unchanged, &request, wall_ms, &is_home).read(&Cursor::Start)
            }
        };
        Response {
            starts_over: known.is_none(),
            updates,
            position: Position { begun: self.chain.begun, applied: self.applied, cursor },
            client_writes: changed.client_writes(),
            has_intents: self.keyspace.has_ledger(Ledger::Intents),
        }
    }

    /// The last write that a mirror has read, if the backlog has room for all later ones. `share` is its usual size.
    pub(super) fn mirror_floor(&self, share: usize, ctx: &mut Context) -> Option<Sequence> {
        let read = self.mirrored.filter(|read| *read >= self.backlog.base().sequence)?;
        let (unread, now, until) = (self.backlog.bytes_after(read), ctx.instant(), self.followed_until?);
        // All extensions together take at most an eighth of the store's memory.
        let most = MAX_EXTENDED_BYTES.min(ctx.shared.limits.memory / 8 / MAX_EXTENDED_RANGES);
        let fits = unread <= share || unread <= most && ctx.shared.extended_backlogs.admit(self.range, now, until);
        fits.then_some(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_backlogs_are_extended_at_a_time() {
        let (mut extended, until) = (ExtendedBacklogs::default(), Instant(10));
        let late = RangeId(MAX_EXTENDED_RANGES as u16);
        assert!((0..late.0).all(|range| extended.admit(RangeId(range), Instant(0), until)));
        assert!(extended.admit(RangeId(0), Instant(1), until) && !extended.admit(late, Instant(1), until));
        extended.release(RangeId(0));
        assert!(extended.admit(late, Instant(1), until) && !extended.admit(RangeId(0), Instant(1), until));
        assert!(extended.admit(RangeId(0), until, Instant(20)));
    }
}
