//! Ends a head's epoch on purpose, once the log is ready for that. `authority::handover` has the stages.

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::Write;
use keyval_messages::writes::{Ending, Target, WriteRef};

use super::Replication;
use crate::context::Context;

impl Replication {
    /// Starts a handover of this shard, at the commander's request.
    pub fn park(&mut self) {
        self.authority.request_handover(&self.membership);
    }

    /// Prepares a split or merge, at the commander's request. All members must be serving.
    pub fn request_seal(&mut self) {
        self.authority.request_seal(&self.membership);
    }

    /// Writes the seal, once it is requested and the other replicas are ready to acknowledge it.
    #[inline]
    pub fn seal_if_requested(&mut self, ctx: &mut impl Context) {
        if self.authority.owes_seal() && self.downstream.have_all_acked(self.clean()) && self.accepts_writes(ctx) {
            let seal = Write { changes: Vec::new(), recipe: None };
            self.append(Target { range: self.id().first_range(), ending: Ending::Seal }, WriteRef::Apart(&seal), ctx);
            self.authority.on_sealed();
            self.advance_clean(ctx);
        }
    }

    /// Tells the commander that the head is ready for a handover: it accepts no more writes, all are replicated, and their replies
    /// are sent (guard G20). Repeats every heartbeat until the epoch changes. `prepare_successor` sends the next head what it needs
    /// besides the log.
    #[inline]
    pub fn report_parked<C: Context>(
        &mut self,
        has_waiting_replies: bool,
        prepare_successor: fn(&Self, &mut C),
        ctx: &mut C,
    ) {
        if self.authority.owes_park() && self.downstream.have_all_acked(self.clean()) {
            self.authority.park();
        }
        if !self.authority.is_report_due(ctx) {
            return;
        }
        if self.authority.is_sealed() {
            if self.is_clean() || planted::is(Bug::SealNotClean) {
                self.authority.report_seal(&self.membership, self.applied(), ctx);
            }
        } else if self.is_clean() && !has_waiting_replies {
            if !self.authority.is_released() {
                prepare_successor(self, ctx);
            }
            self.authority.report_parked(&self.membership, ctx);
        }
    }
}
