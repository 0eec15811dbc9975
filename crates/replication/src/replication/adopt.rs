//! Epoch changes: what a replica keeps, what it resets, and which leases it must wait out when it adopts a new chain.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::chain::context::{Context, StoreContext};
use crate::chain::replication::handover::{Handover, Releases};
use crate::chain::replication::transfer::CatchUpGate;
use crate::chain::replication::{Archiving, Dataset, Replication};
use keyval_control::dictionary::spans_take_over;
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Cause, Chain, ReplicaState};
use keyval_types::{Incarnation, Instant, NodeId, Sequence};

/// A node's position in a chain. None if the chain does not list this incarnation of the node (guard G1 in docs/internals/protocol.md).
pub fn position_in(chain: &Chain, node: NodeId, incarnation: Incarnation) -> Option<usize> {
    let same = |listed| listed == incarnation || planted::is(Bug::OtherLife);
    chain.holders.iter().position(|holder| holder.node == node && same(holder.incarnation))
}

/// This replica's chain and role in the previously adopted epoch.
struct Before {
    chain: Arc<Chain>,
    role: Option<(usize, ReplicaState)>,
    was_head: bool,
    /// Whether the head of that epoch had promised to send no more replies, as part of a handover (guard G21).
    released: bool,
}

/// What a new epoch means for the clients of a replica that was the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tenure {
    /// The replica was not the head in the previous epoch.
    WasNotHead,
    /// The replica has been the head without a break, with the same data.
    Continues,
    /// The replica is the head, but another may have been in a skipped epoch.
    Interrupted,
    /// The replica is the head of a new generation, which may lack the writes that are not clean.
    Restarted,
    /// The replica is no longer the head.
    Ended,
}

impl Replication {
    /// Adopts a newer committed chain. Epochs may be skipped, but never go back (guard G3). Returns None if the chain is
    /// not newer.
    pub fn adopt(
        &mut self,
        dataset: &mut impl Dataset,
        chain: &Arc<Chain>,
        promises: &BTreeMap<NodeId, Instant>,
        ctx: &mut Context,
    ) -> Option<Tenure> {
        if chain.epoch <= self.epoch {
            return None;
        }
        let before = Before {
            chain: self.replace_chain(Arc::clone(chain)),
            role: self.role,
            was_head: self.is_head(),
            released: self.releases.is_received(),
        };
        let StoreContext { me, incarnation, .. } = *ctx.shared;
        self.role = position_in(chain, me, incarnation).map(|place| (place, chain.holders[place].state));
        self.serving = chain.serving().count();
        self.sole = self.is_sole();
        self.begin_generation(dataset, &before, ctx);
        self.resolve_inexact_copy(dataset, ctx);
        let tenure = self.tenure_since(&before);
        // A new shard may be on another worker, which knows other low-water marks. So for numbered
        // commands it has another head.
        if self.is_head() && (tenure != Tenure::Continues || self.epoch == self.base.epoch) {
            self.head_since = chain.changed;
        }
        self.start_lease_wait(&before, promises, ctx);
        // An earlier head may go on returning older values until its leases have expired (guard T16).
        self.note_stale_reads(self.leases.wait_until().max(ctx.instant()));
        self.reset_epoch_state();
        self.reset_moves(dataset, ctx.shared);
        self.connect_neighbours(dataset, before.chain.generation == chain.generation, ctx);
        if planted::is(Bug::HeadIsClean) && self.is_head() {
            self.clean = self.applied.sequence;
        }
        self.is_from_archive &= self.role.is_none();
        Some(tenure)
    }

    /// Whether this node must keep its copy under the chain that it has just adopted.
    pub fn is_needed(&self, ctx: &Context) -> bool {
        let shared = &*ctx.shared;
        // A recovery searches all archives, so it also finds a joiner that has never served (guard G36).
        let may_be_found = shared.limits.archiving != Archiving::Off && !planted::is(Bug::OldCopyDropped);
        let is_fallback = self.is_former(shared) || may_be_found && shared.mesh.is_under_replicated(&self.chain);
        self.role.is_some() || is_fallback && (self.whole || self.old_copy.is_some()) || self.may_be_needed(ctx)
    }

    fn is_former(&self, shared: &StoreContext) -> bool {
        self.chain.former.iter().any(|former| (former.node, former.incarnation) == (shared.me, shared.incarnation))
    }

    fn tenure_since(&self, before: &Before) -> Tenure {
        if !before.was_head {
            Tenure::WasNotHead
        } else if !self.is_head() {
            Tenure::Ended
        } else if before.chain.generation != self.chain.generation {
            Tenure::Restarted
        } else if before.chain.epoch.next() == self.epoch {
            Tenure::Continues
        } else {
            Tenure::Interrupted
        }
    }

    /// Handles a new generation, which means that the range was restarted after losing all replicas. Only the copy
    /// that it restarted from goes on (guard G23).
    fn begin_generation(&mut self, dataset: &mut impl Dataset, before: &Before, ctx: &mut Context) {
        let has_leapt = spans_take_over(before.chain.epoch, self.epoch);
        assert!(has_leapt || self.chain.generation >= before.chain.generation, "{}: {}", self.id, self.describe());
        if self.chain.generation == before.chain.generation || planted::is(Bug::OldCopyKept) && self.whole {
            return;
        }
        let revived = self.chain.revived == Some(ctx.shared.me) && self.serves();
        if revived {
            self.restore_old_copy(dataset, ctx);
        }
        self.schedule_flush(ctx);
        self.clear_replies(&mut ctx.shared.replies);
        // After `MESH TAKEOVER`, the new commander knows no later generation than this copy's and relies on the copy, so it is kept.
        let counts = has_leapt && self.serves() && self.whole;
        // The commander chose this node's copy to restart the range from, so starting empty would lose data. Crashing is safe: the
        // commander then searches for a copy again.
        assert!(self.whole || !revived, "{}: restarts from a copy that is not here; {}", self.id, self.describe());
        // A copy loaded from the archive is kept, because its last write is compared with the predecessor's log before it is used
        // (guard G6).
        if revived || counts || self.is_from_archive && !self.serves() && self.has_valid_writes() {
            self.mark_all_dirty();
        } else if !self.serves()
            && (self.is_former(ctx.shared) || !self.chain.predates_reset(self.last_complete_write()))
        {
            self.retire_copy(dataset, ctx);
        } else {
            // After `MESH TAKEOVER`, the chain may list this replica as serving although it has dropped its copy. It must not serve
            // an empty range. Crashing is safe: the commander then asks other nodes for their copies.
            let begins = !self.serves() || !spans_take_over(self.chain.begun, self.epoch);
            assert!(begins, "{}: is listed as serving, but has no copy; {}", self.id, self.describe());
            self.drop_copy(dataset, ctx);
            self.whole = self.serves();
        }
    }

    /// Marks all keys as not yet replicated, because no other replica has this copy yet.
    pub(super) fn mark_all_dirty(&mut self) {
        self.clean = Sequence(0);
        self.dirty.clear();
        self.dirty.note_all(self.applied.sequence);
    }

    /// Computes how long this replica must wait for earlier leases to expire before it may reply (guards G13, G14 and G21).
    fn start_lease_wait(&mut self, before: &Before, promises: &BTreeMap<NodeId, Instant>, ctx: &Context) {
        let follows = before.chain.epoch.next() == self.epoch;
        let same_generation = before.chain.generation == self.chain.generation;
        // The lease that this replica granted to the previous epoch's head must expire first (guard G13).
        if let Some((place, _)) = before.role
            && place > 0
            && !planted::is(Bug::PromiseForgotten)
            && let Some(until) = promises.get(&before.chain.holders[0].node)
        {
            self.leases.extend_wait(*until);
        }
        // A replica that starts serving also waits for a whole lease period (guard G14). So does one that skipped epochs: it may
        // have been out of the chain in between, which comparing the first and last chain would not show.
        let served = before.role.is_some_and(|(_, state)| state.serves());
        // A newly created range (for a pinned database) has no earlier head to wait for.
        let has_unknown_grants =
            self.serves() && !(served && follows && same_generation) && self.chain.cause != Cause::Created;
        self.freeze_clean(&before.chain, has_unknown_grants, promises, ctx);
        if has_unknown_grants && !planted::is(Bug::PromotedFreely) {
            let lease = ctx.shared.mesh.timing().lease();
            self.leases.extend_wait(ctx.instant() + ctx.shared.mesh.timing().for_grantor(lease));
        }
        // A previous head that has sent `Released` never replies again, and has already waited for the leases of earlier heads to
        // expire. The new head then need not wait (guard G21).
        self.releases = Releases::default();
        if self.is_head() && served && follows && same_generation {
            if before.released {
                self.leases.end_wait(ctx.instant());
            } else {
                self.releases.expect_from(before.chain.epoch, &before.chain.holders[0]);
            }
        }
    }

    /// Resets the state that is valid for one epoch only: the wait for a joining replica's acknowledgements (guard G16), the
    /// handover (guard G20) and the cached lease expiry.
    fn reset_epoch_state(&mut self) {
        self.gate = CatchUpGate::default();
        self.handover = Handover::default();
        self.leases.invalidate_cache();
    }

    fn connect_neighbours(&mut self, dataset: &mut impl Dataset, is_same_generation: bool, ctx: &mut Context) {
        self.cancel_transfer(ctx);
        // A partial copy is resumed only between the same two replicas, in one generation (guard G18).
        let source = self.predecessor.take().filter(|_| is_same_generation);
        let joiner = self.take_joiner().filter(|_| is_same_generation);
        self.choose_neighbours(source, joiner, ctx);
        if !self.whole {
            assert!(!self.serves(), "{}: promoted without a complete copy: {}", self.id, self.describe());
            self.suspend_partial_copy(dataset, ctx);
        }
        self.send_hello(ctx);
        self.probe_successor(ctx);
    }

    /// Leaves a chain that no longer exists.
    pub fn abandon(&mut self, ctx: &mut Context) {
        self.role = None;
        self.cancel_transfer(ctx);
    }
}
