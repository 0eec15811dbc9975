//! The head's part in the commit of a mesh below feature level 10, which prepares all ranges but one and then decides in that one.

use keyval_engine::commands::cross_range::{ParticipantReply, StoredIntent, put_locks};
use keyval_engine::keyspace::Ledger;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, Decision, Intent, LockToken};
use keyval_types::RangeId;
use keyval_wire::codec;

use super::Participant;
use super::locks::LockHolder;
use crate::chain::context::Context;
use crate::chain::replication::Replication;

impl Participant<'_> {
    /// Adds the attempt's locks and pending changes to the change log as a prepared record (an *intent*), so that they survive a
    /// failover (guard T6). Returns false if the locks were lost.
    pub fn prepare(&self, id: AttemptId, token: LockToken, primary: RangeId, ctx: &mut Context) -> bool {
        let Some(LockHolder { draft, .. }) = self.locks.holder(id, token) else { return false };
        let intent =
            Intent { primary, locks: draft.locks(), changes: draft.changes.clone(), messages: draft.messages.clone() };
        let log = ctx.shared.change_log();
        draft.count_script_calls(log);
        draft.protect_staged(log);
        put_locks(&intent.locks, log);
        log.put_ledger(Ledger::Intents, &id.to_name(), &codec::encode(&intent));
        true
    }

    /// Commits the transaction: adds its changes and its commit record to the change log (guard T7). Returns false if the locks
    /// were lost.
    pub fn decide(&mut self, id: AttemptId, token: LockToken, others: &[RangeId], ctx: &mut Context) -> bool {
        if !self.apply_draft(id, token, ctx) {
            return self.has_decision(id);
        }
        let decision = codec::encode(&Decision { others: others.to_vec() });
        ctx.shared.change_log().put_ledger(Ledger::Decisions, &id.to_name(), &decision);
        true
    }

    fn has_decision(&self, id: AttemptId) -> bool {
        self.keyspace.ledger_get(Ledger::Decisions, &id.to_name()).is_some()
    }

    /// Reports whether a transaction attempt has committed. If it has not and may be given up, makes sure that it never will (guard T9).
    pub fn status(
        &mut self,
        replication: &Replication,
        id: AttemptId,
        is_final: bool,
        ctx: &mut Context,
    ) -> Option<ParticipantReply> {
        if self.has_decision(id) {
            // The coordinator tells its client of the commit on this reply, so like any write it needs the minimum number of replicas.
            return (!is_final || replication.has_min_replicas(ctx)).then_some(ParticipantReply::Done);
        }
        // A node that has yet to learn of feature level 10 may ask about a transaction that only a batch can decide.
        let has_intent = self.keyspace.ledger_get(Ledger::Intents, &id.to_name()).is_some();
        if has_intent || !is_final && self.locks.is_leased(id, ctx.instant()) {
            return Some(ParticipantReply::Pending);
        }
        if !planted::is(Bug::CommitUnfenced) {
            self.locks.release(id);
        }
        // This write changes nothing. It makes this copy newer than that of an earlier head which applied the commit but never
        // replicated it, so that such a copy cannot win a recovery.
        ctx.shared.change_log().delete_ledger(Ledger::Decisions, &id.to_name());
        Some(ParticipantReply::Lost)
    }

    /// Removes a prepared transaction's record and locks, and applies its changes if it has committed (guard T10).
    pub fn resolve(&mut self, id: AttemptId, has_committed: bool, ctx: &mut Context) -> ParticipantReply {
        self.locks.release(id);
        let stored = self.keyspace.ledger_get(Ledger::Intents, &id.to_name());
        let Some(record) = stored.filter(|record| StoredIntent::is_legacy(record)) else {
            return ParticipantReply::Done;
        };
        let record = StoredIntent::upgrade(record).into_owned();
        let Some(intent) = StoredIntent::parse(&record) else {
            return ParticipantReply::Refused(Reply::error("ERR a damaged intent"));
        };
        intent.resolve(id, has_committed, self.keyspace, ctx.shared.change_log());
        ParticipantReply::Done
    }
}
