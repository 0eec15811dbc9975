//! Executes the batches of a coordinator, whose items may use every range of the shard.
//!
//! - An item never waits. If it cannot be carried out now, it has no effect and its verdict says so.
//! - The changes of an item are never divided between writes. Those of consecutive items share one,
//!   so that a range has one entry for all of them.
//! - The reply waits until every write that it reflects is clean (guard G11 in docs/internals/protocol.md).
//!   A fetch does not, because its values are only guesses (guard T21).
//! - The verdicts that end a transaction or report on it also wait until every replica has synced the
//!   shard's intents, decisions and fences (guard D3).
//! - The reply to a numbered batch of prepares goes into the reply log. A batch that is resent after
//!   an unknown outcome gets that reply or `UNCERTAIN`, and never runs (guard T23).

mod prepare;
mod resolve;
mod snapshot;

use bytes::BytesMut;
use keyval_engine::commands::cross_range::batch::{Verdict, items, put_item};
use keyval_engine::commands::{ChangeLog, ReplyWriter};
use keyval_messages::client::Reply;
use keyval_messages::request::BatchKind;
use keyval_messages::write_id::Attempt;
use keyval_types::RangeId;

pub(crate) use resolve::CommitLeases;

use crate::chain::context::Context;
use crate::chain::execution::Executor;
use crate::chain::execution::disk_faults::refuses_writes;
use crate::chain::execution::execute::{
    Admission, Blocked, Invocation, Operation, Status, record_reply, require, take_reply,
};
use crate::chain::execution::groups::is_stale_coordinator;
use crate::chain::execution::replies::ReplyKind;
use keyval_replication::Replication;

/// A write takes no further items once it stores or applies this many bytes of intents.
const MAX_WRITE_BYTES: usize = 256 << 10;

/// A batch that is being executed.
struct BatchRun<'a> {
    executor: &'a mut Executor,
    replication: &'a mut Replication,
    invocation: Invocation<'a>,
    admission: Admission,
    /// Whether the reply reflects a write that may not be clean.
    saw_dirty: bool,
    /// The intents that have yet to be written. The store's change log must be empty for each trial.
    prepared: Option<ChangeLog>,
    /// The size of the intents that the next write stores or applies.
    unwritten_bytes: usize,
}

impl Executor {
    pub(in crate::chain::execution) fn execute_batch(
        &mut self,
        replication: &mut Replication,
        (kind, payload): (BatchKind, &[u8]),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Status, Blocked> {
        // While writes are paused, a prepare is refused at once. Transactions that have prepared may finish (guard T13).
        let is_paused = kind == BatchKind::Prepare
            && (ctx.shared.env.mesh.paused().is_some() || replication.followers().is_draining(ctx.instant()));
        let writes = kind == BatchKind::Prepare && !is_paused;
        let invocation = Invocation { operation: Operation::Participant, writes, replica_reads: false, ..*invocation };
        let admission = self.admit(replication, &invocation, ctx)?;
        if let Some(id) = invocation.id {
            if let Some(status) = self.repeat_reply(replication, id, &invocation, admission, reply, ctx)? {
                return Ok(status);
            }
            // A resent batch must not run, although the log has no reply to it. A large batch takes
            // several writes, and a failover may have lost only the last, which carries the reply.
            if matches!(id.attempt, Attempt::InDoubt(_)) {
                let unknown = Reply::error("UNCERTAIN the range has no reply to this prepare");
                if admission.may_reply {
                    reply.replace(unknown);
                    return Ok(Status::Replied);
                }
                require(self.has_reply_room(ctx))?;
                self.reply_later(replication, invocation.reply_to, unknown.into(), ReplyKind::of(writes), ctx);
                return Ok(Status::Waiting);
            }
        }
        require(self.has_reply_room(ctx) && (kind != BatchKind::Resolve || replication.accepts_writes(ctx)))?;
        let is_read = matches!(kind, BatchKind::Snapshot | BatchKind::Fetch);
        // The transaction then runs in steps, which report a fault of the disks.
        let refusal = match kind {
            _ if is_paused => Some(Verdict::Paused),
            BatchKind::Prepare if refuses_writes(replication, ctx) => Some(Verdict::Declined),
            _ => None,
        };
        let mut batch = BatchRun {
            executor: self,
            replication,
            invocation,
            admission,
            saw_dirty: !is_read,
            prepared: None,
            unwritten_bytes: 0,
        };
        let mut verdicts = BytesMut::with_capacity(if is_read { 4 * payload.len() } else { 256 });
        for item in items(payload) {
            if batch.unwritten_bytes >= MAX_WRITE_BYTES {
                batch.commit(ctx);
            }
            put_item(&mut verdicts, |output| batch.execute_item((kind, &refusal), item, output, ctx));
        }
        reply.replace(Reply::Bulk(verdicts.freeze()));
        if let Some(id) = invocation.id {
            let has_changes = batch.gather_changes(ctx.shared.change_log());
            record_reply(batch.replication, (id, &invocation), has_changes, reply, ctx);
        }
        batch.commit(ctx);
        let must_wait = batch.saw_dirty && !batch.replication.is_clean();
        if !is_read {
            self.audit.note_records(ctx);
        }
        if kind == BatchKind::Resolve && replication.synced(&ctx.shared.env) < replication.last_ledger_write() {
            self.reply_when_synced(replication, invocation.reply_to, take_reply(reply), ctx);
            return Ok(Status::Waiting);
        }
        if admission.may_reply && !must_wait {
            return Ok(Status::Replied);
        }
        self.reply_later(replication, invocation.reply_to, take_reply(reply), ReplyKind::of(writes), ctx);
        Ok(Status::Waiting)
    }
}

impl BatchRun<'_> {
    /// Appends the item's verdict to `output`.
    fn execute_item(
        &mut self,
        (kind, refusal): (BatchKind, &Option<Verdict>),
        item: &[u8],
        output: &mut BytesMut,
        ctx: &mut Context,
    ) {
        if let Some(refusal) = refusal {
            return refusal.put(output);
        }
        let start = output.len();
        let tally = ctx.shared.change_log().tally.mark();
        let result = match kind {
            BatchKind::Prepare => self.prepare(item, output, ctx),
            BatchKind::Resolve => self.resolve(item, ctx).map(|verdict| verdict.put(output)),
            BatchKind::Snapshot => self.read(item, output, ctx),
            BatchKind::Fetch => self.fetch(item, output, ctx),
        };
        if let Err(refusal) = result {
            ctx.shared.change_log().tally.roll_back_to(tally);
            output.truncate(start);
            refusal.put(output);
        }
    }

    /// Checks that the shard has these ranges at hand.
    fn open(&self, mut ranges: impl Iterator<Item = RangeId>) -> Result<(), Verdict> {
        let is_at_hand = |range| self.executor.range(range).is_some_and(|data| !data.is_lent);
        if ranges.all(is_at_hand) { Ok(()) } else { Err(Verdict::Elsewhere) }
    }

    /// Puts the changes of the items so far into the store's change log, sorted by range. Returns whether there are any.
    fn gather_changes(&mut self, log: &mut ChangeLog) -> bool {
        if let Some(prepared) = self.prepared.take() {
            assert!(log.is_empty(), "a trial has left changes");
            log.join(prepared);
        }
        let has_changes = !log.is_empty();
        if has_changes {
            log.sort_by_range();
        }
        has_changes
    }

    /// Makes the changes of the items so far one write, if there are any, and has its messages follow it.
    fn commit(&mut self, ctx: &mut Context) {
        let log = ctx.shared.change_log();
        let has_changes = self.gather_changes(log);
        self.unwritten_bytes = 0;
        let messages = log.outbox.take();
        if has_changes {
            self.executor.commit(self.replication, &self.invocation, self.admission, ctx);
            ctx.shared.transactions.writes += 1;
            self.executor.hold_messages(self.replication, self.invocation.range, messages, ctx);
        } else {
            self.executor.hold_unwritten_messages(self.replication, self.invocation.range, messages, ctx);
        }
    }
}

/// Checks that none of these ranges has lost its keys (guard D5).
fn check_intact(mut ranges: impl Iterator<Item = RangeId>, ctx: &Context) -> Result<(), Verdict> {
    let damaged = ctx.shared.env.mesh.damaged_ranges();
    if !damaged.is_empty() && ranges.any(|range| damaged.contains(&range)) { Err(Verdict::Declined) } else { Ok(()) }
}

/// Checks that the keys which a coordinator has assigned to a range by this version of the key groups belong there (guard K3).
fn check_groups(range: RangeId, version: u64, ctx: &Context) -> Result<(), Verdict> {
    let is_stale = is_stale_coordinator(range, version, ctx.shared) || ctx.shared.groups.was_left_unversioned(range);
    if is_stale { Err(Verdict::Declined) } else { Ok(()) }
}
