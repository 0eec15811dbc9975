//! Moves keys whose source and destination are both in this shard (guard K8 in docs/internals/protocol.md).
//!
//! Such a move is one write, so it needs neither locks nor a sync of the archives. A key that cannot move this way stays where it is,
//! and is left to a transaction.

use bytes::Bytes;
use keyval_engine::commands::groups::{LocalMoves, MoveOutcome, Place, for_each_named_key};
use keyval_engine::commands::{Args, ReplyWriter};
use keyval_messages::client::Reply;
use keyval_messages::request::BlockingStep;
use keyval_messages::response::Rejection;
use keyval_types::Database;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Executor;
use crate::chain::execution::execute::{Handled, Invocation, Operation, done, respond};
use crate::chain::execution::memory::refuse_growth;
use crate::chain::execution::request::{PendingRequest, RequestKind};
use keyval_replication::Replication;

impl Executor {
    /// Moves the keys that a client's request names, in a write of their own, so that the request need not be relocated.
    #[cold]
    pub(in crate::chain::execution) fn move_named_keys(
        &mut self,
        replication: &mut Replication,
        (pending, args): (&PendingRequest, Args<'_>),
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) {
        let names_keys = matches!(
            pending.kind,
            RequestKind::Data(_) | RequestKind::Exec(_) | RequestKind::Blocking(_, BlockingStep::Attempt(_))
        );
        // The change log of a script that has finished on its own thread is in use.
        let is_free = replication.is_head() && !ctx.shared.scripts.has_finished();
        if !names_keys || !is_free || !ctx.shared.groups.holds_zero(invocation.range) {
            return;
        }
        let invocation = Invocation { operation: Operation::Participant, writes: true, ..*invocation };
        let admission = self.admit(replication, &invocation, ctx).ok();
        let Some(admission) = admission.filter(|admission| admission.may_reply) else { return };
        let mut moves = LocalMoves::default();
        for_each_named_key(args, |key| {
            let place = place_of(key, ctx.shared);
            if self.move_key(&mut moves, key, place, ctx) == MoveOutcome::Absent
                && place.source.is_some()
                && self.ranges[place.range].keyspace.peek(key).is_none()
            {
                ctx.shared.cleared.insert(place.range, key);
            }
        });
        if moves.keys > 0 {
            ctx.shared.change_log().sort_by_range();
            self.commit(replication, &invocation, admission, ctx);
        }
    }

    /// The handler of a sweep's `Pull`. The count in its reply is negative if some keys are left. If it can move none of those, it escapes.
    pub(in crate::chain::execution) fn pull(
        &mut self,
        replication: &Replication,
        pending: &PendingRequest,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Handled {
        let range = pending.request.range();
        // A transaction knows for which keys the memory limit counts.
        let is_full = refuse_growth(replication, range, ctx).is_some();
        if is_full || ctx.shared.groups.differs_from(pending.request.groups, range) {
            return respond(reply, Rejection::Escaped.into());
        }
        let mut moves = LocalMoves::default();
        let is_left =
            |key: &&Bytes| self.move_key(&mut moves, key, place_of(key, ctx.shared), ctx) == MoveOutcome::Left;
        let left = pending.request.contents().iter().filter(is_left).count();
        match (moves.keys as i64, left) {
            (moved, 0) => done(reply, Reply::Integer(moved)),
            (0, _) => respond(reply, Rejection::Escaped.into()),
            (moved, _) => done(reply, Reply::Integer(-moved)),
        }
    }

    fn move_key(&mut self, moves: &mut LocalMoves, key: &[u8], place: Place, ctx: &mut Context) -> MoveOutcome {
        let Some(source) = place.source else { return MoveOutcome::Absent };
        let is_free = |range| self.ranges.get(range).is_some_and(|data| !data.is_lent) && !self.is_locked(range, key);
        if !is_free(source) || !is_free(place.range) {
            return MoveOutcome::Left;
        }
        // A key's idle time is relative to the clock of its keyspace.
        for range in [source, place.range] {
            self.ranges[range].keyspace.tick(ctx.instant().seconds());
        }
        let wall_ms = ctx.now.wall_ms;
        moves.add(key, (source, place.range), &mut self.ranges, ctx.shared.change_log(), wall_ms)
    }
}

fn place_of(key: &[u8], shared: &StoreContext) -> Place {
    shared.groups.locator(shared.groups.key_map(Database::ZERO)).place_of(key)
}
