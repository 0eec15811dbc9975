//! Reads at replicas other than the head, if the mesh allows them (`replication.read_any`).
//!
//! Every serving replica has the clean value of a key, so any of them can return it. A read of a dirty key goes to the head, which knows the
//! outcome of the write. So replicas never contradict each other, and a read is as fresh as at the head. This follows CRAQ (Terrace and
//! Freedman, USENIX ATC 2009), which asks the tail instead.
//!
//! That holds only while the replica is in the chain, so it needs the same leases as a head. When it is removed, its grantors commit no
//! further writes until its leases have expired (G26).

use std::collections::BTreeMap;

use crate::chain::{Archiving, Around, Context, RangeReplica};
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Chain, Holder};
use keyval_types::{Instant, NodeId};

impl RangeReplica {
    /// Whether this replica, which is not the head, may serve reads now.
    pub(super) fn is_read(&mut self, ctx: &Context) -> bool {
        self.is_reader(ctx.around) && self.has_right(ctx)
    }

    /// The same check without the lease cache.
    pub fn would_be_read(&self, now: Instant, around: &Around) -> bool {
        self.is_reader(around) && self.would_have_right(now, around)
    }

    /// With a synchronous archive there are no replica reads: a replica knows that a write is durable after it in the chain, but not before.
    fn is_reader(&self, around: &Around) -> bool {
        around.read_any.is_some() && around.limits.archiving != Archiving::Through && self.serves() && !self.heads()
    }

    /// G26: freezes the commit point while a replica that has stopped serving may still serve reads under its lease. `owes` means that
    /// this replica did not serve in every epoch, so others may have granted leases that it does not know of.
    pub(super) fn hold_back(
        &mut self,
        before: &Chain,
        owes: bool,
        promises: &BTreeMap<NodeId, Instant>,
        ctx: &Context,
    ) {
        // Other nodes' grants depend on their own clocks and dictionaries. So a replica that cannot know them waits if replica reads were ever on.
        let may_be_read = ctx.around.reads_anywhere(ctx.instant()) || owes && ctx.around.read_any_until.is_some();
        if !may_be_read || planted::is(Bug::ReaderForgotten) {
            return;
        }
        let serves = |node, life| self.chain.holder(node, life).is_some_and(|holder| holder.state.serves());
        // G21: a head that has released the range sends no more replies in that epoch.
        let released = before.head().filter(|_| self.head_released).map(|head| head.node);
        let is_gone = |holder: &&Holder| !serves(holder.node, holder.incarnation) && released != Some(holder.node);
        let gone = before.serving().filter(is_gone);
        let promised = gone.filter_map(|holder| promises.get(&holder.node)).max().copied();
        let timing = &ctx.around.timing;
        let owed = owes.then(|| ctx.instant() + timing.giver(timing.lease()));
        self.held_back_until = promised.into_iter().chain(owed).fold(self.held_back_until, Instant::max);
    }

    /// Whether the commit point is frozen (G26).
    pub(super) fn is_held_back(&self, ctx: &Context) -> bool {
        ctx.instant() < self.held_back_until
    }
}
