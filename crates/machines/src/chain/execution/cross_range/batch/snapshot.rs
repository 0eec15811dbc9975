//! Reads keys of a shard at one instant, and reports their age (guard T16 in docs/internals/protocol.md).

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use keyval_engine::commands::cross_range::batch::{ReadOptions, Share, Snapshot, Verdict};
use keyval_engine::commands::{ArgList, Args, Call, CallContext, ReplyWriter, Route, Txn};
use keyval_resp::Protocol;
use keyval_types::RangeId;

use super::{BatchRun, check_groups};
use crate::chain::context::Context;

/// Once the reply to a batch is this large, its further reads are left to transactions, which copy no large value.
const MAX_REPLY_BYTES: usize = 32 << 20;

impl BatchRun<'_> {
    pub(super) fn read(&mut self, item: &[u8], output: &mut BytesMut, ctx: &mut Context) -> Result<(), Verdict> {
        let Snapshot { groups, options, shares } = Snapshot::parse(item).ok_or(Verdict::Declined)?;
        self.open(shares.ranges())?;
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
                    Call::new(Args(&arguments)).filter(|call| reads_one_key(*call) && output.len() < MAX_REPLY_BYTES);
                age = age.min(self.read_key(range, call.ok_or(Verdict::Declined)?, options, output, ctx)?);
            }
        }
        if !options.is_first {
            ctx.shared.change_log().tally.roll_back_to(tally);
        }
        Verdict::set_age(&mut output[start..], age);
        Ok(())
    }

    /// Appends the value of one key to `output`, and returns its age.
    fn read_key(
        &mut self,
        range: RangeId,
        call: Call<'_>,
        ReadOptions { is_first, is_no_touch, waits }: ReadOptions,
        output: &mut BytesMut,
        ctx: &mut Context,
    ) -> Result<Duration, Verdict> {
        let key = call.args[1];
        let context = CallContext { is_no_touch, ..ctx.call_context(range) };
        let log = ctx.shared.change_log();
        log.enter_range(range);
        let mut reply = ReplyWriter::encoding_elements(output, Protocol::Resp2);
        Txn::begin(&mut self.executor.ranges[range].keyspace, log, context).execute(call, &mut reply);
        let is_encoded = reply.take_value().is_none();
        let data = &self.executor.ranges[range];
        let is_dirty = !self.replication.is_clean() && self.replication.is_dirty(key);
        self.saw_dirty |= is_dirty && waits;
        let is_changing = is_dirty && !waits || data.has_intent_on(key);
        let age = if is_changing { Duration::ZERO } else { data.age(self.replication, [key].into_iter(), ctx) };
        // The deletion of an expired key is a write (guard G9). The key then has no age, so the read is tried again.
        let is_kept = match ctx.shared.change_log().is_empty() {
            true => is_first && self.executor.announcements.has_room(ctx),
            false => !self.executor.is_locked(range, key) && self.replication.accepts_writes(ctx),
        };
        if is_kept {
            self.commit(ctx);
        } else {
            ctx.shared.change_log().roll_back(&mut self.executor.ranges);
        }
        if is_encoded { Ok(age) } else { Err(Verdict::Declined) }
    }
}

fn reads_one_key(call: Call<'_>) -> bool {
    matches!(call.command.work.route, Route::Split(_)) && !call.command.writes() && call.args.len() == 2
}
