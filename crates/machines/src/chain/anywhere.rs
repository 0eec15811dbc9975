//! Reads at members that do not head their range, where the mesh allows it (`replication.read_any`).
//!
//! What is clean is at every member, so each can tell it; what is dirty goes to the head, which knows what becomes of it. So
//! what one member has told no other contradicts, and a read is as new as at the head. After CRAQ (Terrace and Freedman,
//! USENIX ATC 2009), which has the tail asked instead.
//!
//! That holds as long as the member is one. So it needs the leases that a head needs, and who has given it one and goes on
//! without it keeps back what it lacks until that has ended (G26).

use std::collections::BTreeMap;

use crate::chain::{Archiving, Around, Context, RangeReplica};
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Chain, Holder};
use keyval_types::{Instant, NodeId};

impl RangeReplica {
    /// Whether this member may be read at this instant, though another heads the range.
    pub(super) fn is_read(&mut self, ctx: &Context) -> bool {
        self.is_reader(ctx.around) && self.has_right(ctx)
    }

    /// The same, worked out anew.
    pub fn would_be_read(&self, now: Instant, around: &Around) -> bool {
        self.is_reader(around) && self.would_have_right(now, around)
    }

    /// Where writes go through archives a member knows that those behind it have made them stable, but not that those before it have.
    fn is_reader(&self, around: &Around) -> bool {
        around.read_any.is_some() && around.limits.archiving != Archiving::Through && self.serves() && !self.heads()
    }

    /// G26: who served in the epoch before, and serves no more, may be read until its lease has ended. `owes`: this member was not in
    /// every epoch, so others may have given leases that it knows nothing of.
    pub(super) fn hold_back(
        &mut self,
        before: &Chain,
        owes: bool,
        promises: &BTreeMap<NodeId, Instant>,
        ctx: &Context,
    ) {
        // What others grant ends by their clocks and news, not by ours: who does not know of it waits as long as anybody was ever read.
        let may_be_read = ctx.around.reads_anywhere(ctx.instant()) || owes && ctx.around.read_any_until.is_some();
        if !may_be_read || planted::is(Bug::ReaderForgotten) {
            return;
        }
        let serves = |node, life| self.chain.holder(node, life).is_some_and(|holder| holder.state.serves());
        // G21: a head that has released the range answers nothing in that epoch.
        let released = before.head().filter(|_| self.head_released).map(|head| head.node);
        let is_gone = |holder: &&Holder| !serves(holder.node, holder.incarnation) && released != Some(holder.node);
        let gone = before.serving().filter(is_gone);
        let promised = gone.filter_map(|holder| promises.get(&holder.node)).max().copied();
        let timing = &ctx.around.timing;
        let owed = owes.then(|| ctx.instant() + timing.giver(timing.lease()));
        self.held_back_until = promised.into_iter().chain(owed).fold(self.held_back_until, Instant::max);
    }

    /// Whether nothing more becomes clean for now.
    pub(super) fn is_held_back(&self, ctx: &Context) -> bool {
        ctx.instant() < self.held_back_until
    }
}
