//! Stores the intent of one transaction for some ranges of a shard (guards T6, T18, T21 and T22 in docs/internals/protocol.md).

use bytes::{Bytes, BytesMut};
use keyval_engine::commands::ChangeLog;
use keyval_engine::commands::cross_range::batch::{Commands, Prepare, Share, Verdict};
use keyval_engine::commands::cross_range::{IntentHeader, MAX_BYTES, StoredIntent, Trial, record_name};
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_types::RangeId;

use super::{BatchRun, check_groups, check_intact};
use crate::chain::context::Context;
use crate::chain::execution::Executor;
use crate::chain::execution::commit::MAX_REUSED_BYTES;
use crate::chain::execution::cross_range::locks::HolderId;
use crate::chain::execution::execute::{Admission, Invocation, Operation};
use crate::chain::execution::memory::waits_for_memory;
use crate::chain::execution::request::ReplyTo;
use keyval_replication::Replication;

/// Commands whose changes or results outgrow them by more than this are left to steps, which share a limit between all shards.
const MAX_GROWTH_BYTES: usize = 1 << 20;

impl BatchRun<'_> {
    pub(super) fn prepare(&mut self, item: &[u8], output: &mut BytesMut, ctx: &mut Context) -> Result<(), Verdict> {
        let prepare = Prepare::parse(item).ok_or(Verdict::Declined)?;
        Verdict::Prepared(Bytes::new()).put(output);
        let mut record = std::mem::take(&mut ctx.shared.entry_buffer);
        record.clear();
        let result = self.build_intent(prepare, (output, &mut record), ctx);
        if result.is_ok() {
            self.stage_intent(prepare, &record, ctx);
        }
        if record.capacity() <= MAX_REUSED_BYTES {
            ctx.shared.entry_buffer = record;
        }
        result
    }

    /// Encodes the intent into `record`, and changes nothing.
    fn build_intent(
        &mut self,
        Prepare { id, groups, participants, primary, shares }: Prepare<'_>,
        (results, record): (&mut BytesMut, &mut Vec<u8>),
        ctx: &mut Context,
    ) -> Result<(), Verdict> {
        let anchor = shares.ranges().next().expect("an item has a share");
        let max_record_bytes = MAX_BYTES.min(4 * shares.bytes() + MAX_GROWTH_BYTES);
        let max_lengths = [max_record_bytes, results.len() + max_record_bytes];
        for (range, share) in shares.iter() {
            let data = self.executor.range(range).ok_or(Verdict::Elsewhere)?;
            let is_fenced = range == anchor && data.keyspace.ledger_get(Ledger::Fences, &record_name(id)).is_some();
            let is_repeated = range == anchor && self.executor.locks.intents.find(id, |it| it == anchor).is_some();
            if data.is_lent || is_repeated || is_fenced && !planted::is(Bug::CommitUnfenced) {
                return Err(Verdict::Declined);
            }
            let header = match range == anchor {
                true => IntentHeader { parent: primary, participants },
                false => IntentHeader { parent: anchor, participants: &[] },
            };
            if matches!(share, Share::Commands(commands) if !commands.is_empty()) {
                check_groups(range, groups, ctx)?;
                check_intact([range].into_iter(), ctx)?;
            }
            let built = StoredIntent::put_share(range, record, |record| match share {
                Share::Draft(token) => {
                    let holder = self.executor.locks.holder(HolderId { attempt: id, range }, token);
                    holder.map(|holder| holder.draft.put_intent(header, record))
                }
                Share::Commands(commands) => {
                    self.run_trial((range, commands), (header, max_lengths), (&mut *results, record), ctx)
                }
            });
            built.ok_or(Verdict::Declined)?;
        }
        Ok(())
    }

    /// Runs a range's commands, unless one of their keys has a lock, an intent or a waiting request (guard T18).
    fn run_trial(
        &mut self,
        (range, commands): (RangeId, Commands<'_>),
        (header, [max_record_bytes, max_results_len]): (IntentHeader<'_>, [usize; 2]),
        buffers: (&mut BytesMut, &mut Vec<u8>),
        ctx: &mut Context,
    ) -> Option<()> {
        let Executor { ranges, locks, .. } = &mut *self.executor;
        if locks.is_reserved(range, None) {
            return None;
        }
        let is_full = waits_for_memory(self.replication, range, true, || true, ctx);
        let trial = Trial { calls: ctx.call_context(range), is_full, header, max_record_bytes, max_results_len };
        let is_contended = |key: &[u8]| {
            (locks.is_locked(range, key) || locks.is_reserved(range, Some(key))) && !planted::is(Bug::PrepareOverLock)
        };
        trial.run(commands, (&mut ranges[range].keyspace, ctx.shared.change_log()), is_contended, buffers)
    }

    /// Adds the intent to the next write, and has its locks replace those of the attempt's steps.
    fn stage_intent(&mut self, Prepare { id, shares, .. }: Prepare<'_>, record: &[u8], ctx: &mut Context) {
        let anchor = shares.ranges().next().expect("an item has a share");
        let log = self.prepared.get_or_insert_with(|| ctx.shared.change_log().fork(anchor));
        for (range, share) in shares.iter() {
            let Share::Draft(token) = share else { continue };
            let holder = HolderId { attempt: id, range };
            let draft = &self.executor.locks.holder(holder, token).expect("the locks were just checked").draft;
            log.enter_range(range);
            draft.count_script_calls(log);
            draft.protect_staged(log);
            self.executor.locks.release(holder);
        }
        let intent = StoredIntent::parse(anchor, record).expect("the intent was just encoded");
        let mut store = |intent: &StoredIntent<'_>| {
            intent.store(id, log);
            self.executor.locks.add_intent(id, intent, ctx.instant());
        };
        if self.replication.authority().owes_seal() {
            intent.divide().for_each(|share| store(&share));
        } else {
            store(&intent);
        }
        self.unwritten_bytes += record.len();
    }
}

impl Executor {
    /// Stores each share of the intents in its own range, because the shard is about to be split (guard T22).
    #[cold]
    pub(in crate::chain::execution) fn divide_intents(&mut self, replication: &mut Replication, ctx: &mut Context) {
        if !replication.accepts_writes(ctx) || planted::is(Bug::IntentUndivided) {
            return;
        }
        let wide = self.locks.intents.iter().filter(|(_, ranges)| ranges.len() > 1);
        for id in wide.map(|(attempt, ranges)| HolderId { attempt, range: ranges[0] }).collect::<Vec<_>>() {
            let record = self.intent_record(id).to_vec();
            let mut log = ChangeLog::default();
            self.locks.remove_intent(id);
            for share in self.own_shares(id, &record).divide() {
                share.store(id.attempt, &mut log);
                self.locks.add_intent(id.attempt, &share, ctx.instant());
            }
            log.sort_by_range();
            ctx.shared.change_log().join(log);
            let invocation = Invocation {
                operation: Operation::Participant,
                range: id.range,
                spans_shard: false,
                following: 0,
                writes: true,
                request: None,
                id: None,
                replica_reads: false,
                reply_to: ReplyTo { ticket: 0, place: 0, since: ctx.instant() },
            };
            self.commit(replication, &invocation, Admission { may_reply: false, is_unreplicated: false }, ctx);
        }
    }

    /// Parses an intact intent. A shard that has restarted from a copy made before a split may lack
    /// some of its ranges, whose shares are lost with the other writes that this copy lacks.
    pub(super) fn own_shares<'r>(&self, id: HolderId, record: &'r [u8]) -> StoredIntent<'r> {
        let mut intent = StoredIntent::parse(id.range, record).expect("the record was checked when it was loaded");
        intent.shares.retain(|share| self.range(share.range).is_some());
        intent
    }
}
