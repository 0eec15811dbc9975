//! Reads keys without locks: for a snapshot at one instant and with their age, and for a fetch as
//! they are (guards T16 and T21 in docs/internals/protocol.md).

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use keyval_engine::commands::cross_range::Copies;
use keyval_engine::commands::cross_range::batch::{ReadOptions, Share, Snapshot, Verdict, fetched_keys, put_result};
use keyval_engine::commands::{ArgList, Args, Call, CallContext, ReplyWriter, Route, Txn};
use keyval_faults::planted::{self, Bug};

use keyval_messages::client::Reply;
use keyval_resp::Protocol;
use keyval_types::RangeId;

use super::{BatchRun, check_groups, check_intact};
use crate::chain::context::Context;

/// Once the reply to a batch is this large, its further reads are left to transactions, which copy no large value.
const MAX_REPLY_BYTES: usize = 32 << 20;

impl BatchRun<'_> {
    /// Declines a key that is locked, because the prepare would most likely find it changed.
    pub(super) fn fetch(&self, item: &[u8], output: &mut BytesMut, ctx: &Context) -> Result<(), Verdict> {
        Verdict::Fetched(Bytes::new()).put(output);
        for (range, key) in fetched_keys(item) {
            self.open([range].into_iter())?;
            check_intact([range].into_iter(), ctx)?;
            if self.executor.is_locked(range, key) || output.len() > MAX_REPLY_BYTES {
                return Err(Verdict::Declined);
            }
            Copies::put_copy(&self.executor.ranges[range].keyspace, key, output).ok_or(Verdict::Declined)?;
        }
        Ok(())
    }

    pub(super) fn read(&mut self, item: &[u8], output: &mut BytesMut, ctx: &mut Context) -> Result<(), Verdict> {
        let Snapshot { groups, options, shares } = Snapshot::parse(item).ok_or(Verdict::Declined)?;
        self.open(shares.ranges())?;
        check_intact(shares.ranges(), ctx)?;
        let start = output.len();
        let tally = ctx.shared.change_log().tally.mark();
        Verdict::Read(Duration::ZERO, Bytes::new()).put(output);
        let mut age = Duration::MAX;
        let mut arguments = ArgList::new();
        for (range, share) in shares.iter() {
            let Share::Commands(mut commands) = share else { return Err(Verdict::Declined) };
            check_groups(range, groups, ctx)?;
            while !commands.is_empty() {
                commands.read(&mut arguments).ok_or(Verdict::Declined)?;
                let call =
                    Call::new(Args(&arguments)).filter(|call| is_plain_read(*call) && output.len() < MAX_REPLY_BYTES);
                age = age.min(self.read_keys(range, call.ok_or(Verdict::Declined)?, options, output, ctx)?);
            }
        }
        if !options.is_first {
            ctx.shared.change_log().tally.roll_back_to(tally);
        } else if options.leaves_lookups {
            ctx.shared.change_log().tally.roll_back_lookups(tally);
        }
        Verdict::set_age(&mut output[start..], age);
        Ok(())
    }

    /// Appends the reply of one command to `output`, and returns the age of its keys.
    fn read_keys(
        &mut self,
        range: RangeId,
        call: Call<'_>,
        ReadOptions { is_first, is_no_touch, waits, .. }: ReadOptions,
        output: &mut BytesMut,
        ctx: &mut Context,
    ) -> Result<Duration, Verdict> {
        let context = CallContext { is_no_touch, ..ctx.call_context(range) };
        let log = ctx.shared.change_log();
        log.enter_range(range);
        let mut txn = Txn::begin(&mut self.executor.ranges[range].keyspace, log, context);
        let is_encoded = if matches!(call.command.work.route, Route::Split(_)) {
            let mut reply = ReplyWriter::encoding_elements(output, Protocol::Resp2);
            txn.execute(call, &mut reply);
            reply.take_value().is_none()
        } else {
            let reply = keyval_meter::run(|| txn.run(call)).unwrap_or_else(|error| Reply::error(error.to_string()));
            let fits = output.len() + reply.bulk_bytes() < MAX_REPLY_BYTES;
            if fits {
                put_result(&reply, output);
            }
            fits
        };
        let data = &self.executor.ranges[range];
        let mut age = Duration::MAX;
        for key in call.keys() {
            let is_dirty = !self.replication.is_clean() && self.replication.log().is_dirty(key);
            self.saw_dirty |= is_dirty && waits;
            let is_prepared = self.executor.locks.intents.has_locked(range, key) && !planted::is(Bug::IntentIgnored);
            let is_changing = is_dirty && !waits || is_prepared;
            age = age.min(if is_changing { Duration::ZERO } else { data.age(self.replication, key, ctx) });
        }
        // The deletion of an expired key is a write (guard G9). The key then has no age, so the read is tried again.
        let is_kept = match ctx.shared.change_log().is_empty() {
            true => is_first && self.executor.announcements.has_room(ctx),
            false => {
                !call.keys().any(|key| self.executor.is_locked(range, key)) && self.replication.accepts_writes(ctx)
            }
        };
        let log = ctx.shared.change_log();
        if !is_kept {
            log.roll_back(&mut self.executor.ranges);
        } else if !log.is_empty() || !log.outbox.is_empty() {
            self.commit(ctx);
        }
        if is_encoded { Ok(age) } else { Err(Verdict::Declined) }
    }
}

fn is_plain_read(call: Call<'_>) -> bool {
    let command = call.command;
    let is_one_piece = !matches!(command.work.route, Route::Split(_)) || call.args.len() == 2;
    call.is_plain() && !command.writes() && !command.reads_unnamed_keys() && is_one_piece
}
