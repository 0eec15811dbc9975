//! Moves keys whose source and destination are both in this shard (guard K8 in docs/internals/protocol.md).
//!
//! Such a move is one write, so it needs neither locks nor a sync of the archives. A key that cannot move this way stays where it is,
//! and is left to a transaction.

use bytes::Bytes;
use keyval_engine::commands::groups::{LocalMoves, Place, Progress, for_each_named_key};
use keyval_engine::commands::{Args, ReplyWriter};
use keyval_messages::client::Reply;
use keyval_messages::request::BlockingStep;
use keyval_messages::response::Rejection;
use keyval_types::Database;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Execution;
use crate::chain::execution::execute::{Handled, Invocation, Operation, Status, done, respond};
use crate::chain::execution::memory::refuse_growth;
use crate::chain::execution::queue::PendingRequest;
use crate::chain::execution::request::RequestKind;
use crate::chain::execution::shard::{AllRanges, Span};
use crate::chain::ranges::Siblings;
use crate::chain::replication::Replication;

impl Execution {
    /// Moves the keys that a client's request names, in a write of their own, so that the request need not be relocated.
    #[cold]
    pub(in crate::chain::execution) fn move_named_keys(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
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
        if !names_keys || !is_free || !ctx.shared.groups.holds_zero(self.range) {
            return;
        }
        let invocation = Invocation { operation: Operation::Participant, writes: true, ..*invocation };
        let admission = self.admit(replication, &invocation, ctx);
        let Some(admission) = admission.filter(|admission| admission.may_reply) else { return };
        let mut ranges = AllRanges { home: self, siblings };
        let mut moves = LocalMoves::default();
        for_each_named_key(args, |key| {
            let place = place_of(key, ctx.shared);
            if move_key(&mut moves, key, place, &mut ranges, ctx) == Progress::Absent
                && place.source.is_some()
                && ranges.opened(place.range).keyspace.peek(key).is_none()
            {
                ctx.shared.cleared.insert(place.range, key);
            }
        });
        if moves.keys > 0 {
            ctx.shared.change_log().sort_by_range();
            self.commit(replication, Some(&mut Span::new(siblings)), &invocation, admission, ctx);
        }
    }

    /// Executes a sweep's `Pull`. The count in its reply is negative if some keys are left. If it can move none of those, it escapes.
    pub(in crate::chain::execution) fn execute_pull(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        pending: &PendingRequest,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> (Status, Handled) {
        let span = &mut Span::new(siblings);
        self.execute_in(replication, Some(span), invocation, reply, ctx, |home, replication, span, reply, ctx| {
            // A transaction knows for which keys the memory limit counts.
            let is_full = refuse_growth(replication, home.range, ctx).is_some();
            if is_full || ctx.shared.groups.differs_from(pending.request.groups, home.range) {
                return respond(reply, Rejection::Escaped.into());
            }
            let mut ranges = AllRanges { home, siblings: span.expect("the pull runs on a shard").siblings };
            let mut moves = LocalMoves::default();
            let is_left =
                |key: &&Bytes| move_key(&mut moves, key, place_of(key, ctx.shared), &mut ranges, ctx) == Progress::Left;
            let left = pending.request.contents().iter().filter(is_left).count();
            ctx.shared.change_log().sort_by_range();
            match (moves.keys as i64, left) {
                (moved, 0) => done(reply, Reply::Integer(moved)),
                (0, _) => respond(reply, Rejection::Escaped.into()),
                (moved, _) => done(reply, Reply::Integer(-moved)),
            }
        })
    }
}

fn place_of(key: &[u8], shared: &StoreContext) -> Place {
    shared.groups.locator(shared.groups.key_map(Database::ZERO)).place_of(key)
}

fn move_key(
    moves: &mut LocalMoves,
    key: &[u8],
    place: Place,
    ranges: &mut AllRanges<'_, '_>,
    ctx: &mut Context,
) -> Progress {
    let Some(source) = place.source else { return Progress::Absent };
    let is_free =
        |range| ranges.get(range).is_some_and(|it| !it.is_lent() && !it.is_locked(key) && !it.has_intent_on(key));
    if !is_free(source) || !is_free(place.range) {
        return Progress::Left;
    }
    // A key's idle time is relative to the clock of its keyspace.
    for range in [source, place.range] {
        ranges.opened(range).keyspace.tick(ctx.instant().seconds());
    }
    let wall_ms = ctx.now.wall_ms;
    moves.add(key, (source, place.range), ranges, ctx.shared.change_log(), wall_ms)
}
