//! Stores the intents of one transaction in some ranges of a shard, as one write (guards T6 and T18 in docs/internals/protocol.md).

use bytes::{Bytes, BytesMut};
use keyval_engine::commands::cross_range::batch::{Commands, Prepare, Share, Verdict};
use keyval_engine::commands::cross_range::{IntentHeader, MAX_BYTES, StoredIntent, Trial, record_name};
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_types::RangeId;
use smallvec::SmallVec;

use super::Batch;
use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::memory::waits_for_memory;

/// Commands whose changes outgrow them by more than this are left to steps, which share a limit between all shards.
const MAX_GROWTH_BYTES: usize = 16 << 20;

/// A larger buffer for intents is freed instead of reused.
const MAX_REUSED_BYTES: usize = 64 << 10;

/// The end of each range's intent in a buffer of them.
type Ends = SmallVec<[usize; 16]>;

impl Batch<'_, '_> {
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
        let is_fenced = self.ranges.opened(anchor).keyspace.ledger_get(Ledger::Fences, &record_name(id)).is_some();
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
                    let holder = self.ranges.opened(range).locks.holder(id, token).ok_or(Verdict::Declined)?;
                    holder.draft.put_intent(header, records);
                }
                Share::Commands(commands) => {
                    self.check_groups(range, groups, ctx)?;
                    let trial = self.trial(range, header, max_record_bytes, ctx);
                    self.run_trial(trial, (range, commands), (results, records), ctx).ok_or(Verdict::Declined)?;
                }
            }
            ends.push(records.len());
        }
        Ok(ends)
    }

    fn trial<'h>(
        &self,
        range: RangeId,
        header: IntentHeader<'h>,
        max_record_bytes: usize,
        ctx: &mut Context,
    ) -> Trial<'h> {
        Trial {
            now: ctx.now,
            options: ctx.shared.options(range),
            counts_reads: ctx.shared.memory.evicts(),
            is_full: waits_for_memory(self.replication, range, true, || true, ctx),
            header,
            max_record_bytes,
        }
    }

    fn run_trial(
        &mut self,
        trial: Trial<'_>,
        (range, commands): (RangeId, Commands<'_>),
        buffers: (&mut BytesMut, &mut Vec<u8>),
        ctx: &mut Context,
    ) -> Option<()> {
        let Execution { keyspace, locks, .. } = self.ranges.opened(range);
        trial.run(
            commands,
            (keyspace, ctx.shared.change_log()),
            |keyspace, key| locks.is_contended(key, keyspace),
            buffers,
        )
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
                let locks = &mut self.ranges.opened(range).locks;
                let draft = &locks.holder(id, token).expect("the locks were just checked").draft;
                draft.count_script_calls(log);
                draft.protect_staged(log);
                locks.release(id);
            }
            // That starts the search for overdue intents.
            self.ranges.siblings.touch(range);
        }
    }
}
