//! Stores the intents of one transaction in some ranges of a shard, as one write (guards T6 and T18 in docs/internals/protocol.md).

use bytes::{Bytes, BytesMut};
use keyval_engine::commands::cross_range::batch::{Commands, Prepare, Share, Verdict};
use keyval_engine::commands::cross_range::{IntentHeader, MAX_BYTES, StoredIntent, Trial, record_name};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_faults::planted::{self, Bug};
use keyval_types::RangeId;
use smallvec::SmallVec;

use super::{BatchRun, check_groups};
use crate::chain::context::Context;
use crate::chain::execution::Executor;
use crate::chain::execution::commit::MAX_REUSED_BYTES;
use crate::chain::execution::cross_range::conflicts::is_prepared;
use crate::chain::execution::cross_range::locks::HolderId;
use crate::chain::execution::memory::waits_for_memory;

/// Commands whose changes outgrow them by more than this are left to steps, which share a limit between all shards.
const MAX_GROWTH_BYTES: usize = 16 << 20;

/// The end of each range's intent in a buffer of them.
type Ends = SmallVec<[usize; 16]>;

impl BatchRun<'_> {
    pub(super) fn prepare(&mut self, item: &[u8], output: &mut BytesMut, ctx: &mut Context) -> Result<(), Verdict> {
        let prepare = Prepare::parse(item).ok_or(Verdict::Declined)?;
        self.open(prepare.shares.ranges())?;
        Verdict::Prepared(Bytes::new()).put(output);
        let mut records = std::mem::take(&mut ctx.shared.entry_buffer);
        records.clear();
        let ends = self.build_intents(prepare, (output, &mut records), ctx);
        if let Ok(ends) = &ends {
            self.stage_intents(prepare, &records, ends, ctx);
        }
        if records.capacity() <= MAX_REUSED_BYTES {
            ctx.shared.entry_buffer = records;
        }
        self.commit(ctx);
        ends.map(drop)
    }

    /// Encodes the intent of each range into `records`, and changes nothing.
    fn build_intents(
        &mut self,
        Prepare { id, groups, participants, primary, shares }: Prepare<'_>,
        (results, records): (&mut BytesMut, &mut Vec<u8>),
        ctx: &mut Context,
    ) -> Result<Ends, Verdict> {
        let anchor = shares.ranges().next().expect("an item has a share");
        let is_fenced = self.executor.ranges[anchor].keyspace.ledger_get(Ledger::Fences, &record_name(id)).is_some();
        if is_fenced && !planted::is(Bug::CommitUnfenced) {
            return Err(Verdict::Declined);
        }
        let max_record_bytes = MAX_BYTES.min(4 * shares.bytes() + MAX_GROWTH_BYTES);
        let mut ends = Ends::new();
        for (range, share) in shares.iter() {
            let header = match range == anchor {
                true => IntentHeader { parent: primary, participants },
                false => IntentHeader { parent: anchor, participants: &[] },
            };
            match share {
                Share::Draft(token) => {
                    let holder =
                        self.executor.locks.holder(HolderId { attempt: id, range }, token).ok_or(Verdict::Declined)?;
                    holder.draft.put_intent(header, records);
                }
                Share::Commands(commands) => {
                    check_groups(range, groups, ctx)?;
                    self.run_trial((range, commands), (header, max_record_bytes), (results, records), ctx)
                        .ok_or(Verdict::Declined)?;
                }
            }
            ends.push(records.len());
        }
        Ok(ends)
    }

    /// Runs a range's commands, unless one of their keys has a lock, an intent or a waiting request (guard T18).
    fn run_trial(
        &mut self,
        (range, commands): (RangeId, Commands<'_>),
        (header, max_record_bytes): (IntentHeader<'_>, usize),
        buffers: (&mut BytesMut, &mut Vec<u8>),
        ctx: &mut Context,
    ) -> Option<()> {
        let is_full = waits_for_memory(self.replication, range, true, || true, ctx);
        let trial = Trial { calls: ctx.call_context(range), is_full, header, max_record_bytes };
        let Executor { ranges, locks, .. } = &mut *self.executor;
        let is_contended = |keyspace: &Keyspace, key: &[u8]| {
            (locks.is_held(range, key) || locks.is_reserved(range, key) || is_prepared(keyspace, key))
                && !planted::is(Bug::PrepareOverLock)
        };
        trial.run(commands, (&mut ranges[range].keyspace, ctx.shared.change_log()), is_contended, buffers)
    }

    /// Adds the intents to the change log, in place of the locks in memory.
    fn stage_intents(
        &mut self,
        Prepare { id, shares, .. }: Prepare<'_>,
        records: &[u8],
        ends: &[usize],
        ctx: &mut Context,
    ) {
        let log = ctx.shared.change_log();
        let mut start = 0;
        for ((range, share), &end) in shares.iter().zip(ends) {
            log.enter_range(range);
            StoredIntent::parse(&records[start..end]).expect("the intent was just encoded").store(id, log);
            start = end;
            if let Share::Draft(token) = share {
                let holder = HolderId { attempt: id, range };
                let draft = &self.executor.locks.holder(holder, token).expect("the locks were just checked").draft;
                draft.count_script_calls(log);
                draft.protect_staged(log);
                self.executor.locks.release(holder);
            }
        }
    }
}
