//! Epoch changes: what a replica keeps, what it resets, and which leases it must wait out when it adopts a new chain.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::chain::handover::Releases;
use crate::chain::reconcile::{Predecessor, Successor};
use crate::chain::{CatchUpGate, Context, Handover, RangeReplica};
use crate::dictionary::spans_take_over;
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Cause, Chain, ReplicaState};
use keyval_types::{Incarnation, Instant, NodeId, Sequence};

/// A node's position in a chain. None if the chain does not list this incarnation of the node (G1).
pub fn position_in(chain: &Chain, node: NodeId, incarnation: Incarnation) -> Option<usize> {
    let same = |listed| listed == incarnation || planted::is(Bug::OtherLife);
    chain.holders.iter().position(|holder| holder.node == node && same(holder.incarnation))
}

/// This replica's role in the previously adopted epoch.
struct Before {
    chain: Arc<Chain>,
    role: Option<(usize, ReplicaState)>,
    was_head: bool,
    /// The head of that epoch had released the range (G21).
    released: bool,
}

impl RangeReplica {
    /// Adopts a newer committed chain. Epochs may be skipped, but never go back (G3). Returns whether the copy is still needed.
    pub fn adopt(&mut self, chain: &Arc<Chain>, promises: &BTreeMap<NodeId, Instant>, ctx: &mut Context) -> bool {
        if chain.epoch <= self.epoch {
            return true;
        }
        let before = Before {
            chain: self.replace_chain(Arc::clone(chain)),
            role: self.role,
            was_head: self.is_head(),
            released: self.releases.is_received(),
        };
        let (me, incarnation) = (ctx.shared.me, ctx.shared.incarnation);
        self.role = position_in(chain, me, incarnation).map(|place| (place, chain.holders[place].state));
        self.serving = chain.serving().count();
        self.sole = self.is_sole();
        self.begin_generation(&before, ctx);
        self.start_lease_wait(&before, promises, ctx);
        self.reset_epoch_state();
        self.connect_neighbours(ctx);
        if planted::is(Bug::HeadIsClean) && self.is_head() {
            self.clean = self.applied.sequence;
        }
        self.end_client_requests(&before, ctx);
        let former = chain.former.iter().any(|former| former.node == me && former.incarnation == incarnation);
        self.is_from_archive &= self.role.is_none();
        self.role.is_some() || former && self.whole || self.may_be_needed(ctx)
    }

    /// G23: a higher generation means that the range was restarted. Older copies are discarded, except the one that it restarted from.
    fn begin_generation(&mut self, before: &Before, ctx: &mut Context) {
        let has_leapt = spans_take_over(before.chain.epoch, self.epoch);
        assert!(has_leapt || self.chain.generation >= before.chain.generation, "{}: {}", self.range, self.describe());
        if self.chain.generation == before.chain.generation || planted::is(Bug::OldCopyKept) && self.whole {
            return;
        }
        self.schedule_flush(ctx);
        // After a forced takeover, the new commander knows no later generation than this copy's, and relies on the copy.
        let counts = has_leapt && self.serves() && self.whole;
        let revived = self.chain.revived == Some(ctx.shared.me) && self.serves();
        // Starting empty would lose the data that the commander found here. After this process restarts, the commander searches again.
        assert!(self.whole || !revived, "{}: restarts from a copy that is not here; {}", self.range, self.describe());
        // A copy loaded from the archive is kept, because its stamp is compared with the chain's before it is used (G6).
        if revived || counts || self.is_from_archive && !self.serves() && self.has_valid_writes() {
            self.mark_all_dirty();
        } else {
            // A replica that has since dropped its copy must not start empty. After this process restarts, other nodes are asked.
            let begins = !self.serves() || !spans_take_over(self.chain.begun, self.epoch);
            assert!(begins, "{}: is listed as serving, but has no copy; {}", self.range, self.describe());
            self.drop_copy(ctx);
            self.whole = self.serves();
        }
    }

    /// Marks everything as dirty, because no other replica has this copy yet.
    fn mark_all_dirty(&mut self) {
        self.clean = Sequence(0);
        self.dirty.clear();
        self.dirty.note_all(self.applied.sequence);
    }

    /// G13, G14, G21: computes how long this replica must wait for earlier leases to expire before it may reply.
    fn start_lease_wait(&mut self, before: &Before, promises: &BTreeMap<NodeId, Instant>, ctx: &Context) {
        let follows = before.chain.epoch.next() == self.epoch;
        let same_generation = before.chain.generation == self.chain.generation;
        // G13: the lease granted to the previous epoch's head must expire first.
        if let Some((place, _)) = before.role
            && place > 0
            && !planted::is(Bug::PromiseForgotten)
            && let Some(until) = promises.get(&before.chain.holders[0].node)
        {
            self.leases.extend_wait(*until);
        }
        // G14: a replica that starts serving waits for a whole lease too. So does one that skipped epochs: it may have been out of the
        // chain in between, which comparing the first and last chain would not show.
        let served = before.role.is_some_and(|(_, state)| state.serves());
        // The first chain of a pinned range has no earlier head to wait for.
        let has_unknown_grants =
            self.serves() && !(served && follows && same_generation) && self.chain.cause != Cause::Created;
        self.freeze_clean(&before.chain, has_unknown_grants, promises, ctx);
        if has_unknown_grants && !planted::is(Bug::PromotedFreely) {
            let lease = ctx.shared.mesh.timing().lease();
            self.leases.extend_wait(ctx.instant() + ctx.shared.mesh.timing().for_grantor(lease));
        }
        // G21: if the previous head has released the range, it never replies again, and it has already waited out its own grants.
        self.releases = Releases::default();
        if self.is_head() && served && follows && same_generation {
            if before.released {
                self.leases.end_wait(ctx.instant());
            } else {
                self.releases.expect_from(before.chain.epoch, &before.chain.holders[0]);
            }
        }
    }

    /// Resets the state that is valid for one epoch only: the gate (G16), the handover (G20) and the cached lease expiry.
    fn reset_epoch_state(&mut self) {
        self.gate = CatchUpGate::default();
        self.handover = Handover::default();
        self.leases.invalidate_cache();
    }

    fn connect_neighbours(&mut self, ctx: &mut Context) {
        self.cancel_transfer(ctx);
        let place = self.role.map(|(place, _)| place);
        self.predecessor = self.neighbour(place.and_then(|place| place.checked_sub(1))).map(Predecessor::new);
        self.successor = self.neighbour(place.map(|place| place + 1)).map(Successor::new);
        // G18: a partly transferred copy is dropped, whichever node is the source now.
        if !self.whole {
            assert!(!self.serves(), "{}: promoted without a complete copy: {}", self.range, self.describe());
            self.drop_partial_copy(ctx);
        }
        self.send_hello(ctx);
        self.probe_successor(ctx);
    }

    /// Leaves a chain that no longer exists, and ends its held commands and waiting replies.
    pub(crate) fn abandon(&mut self, ctx: &mut Context) {
        self.role = None;
        self.cancel_transfer(ctx);
        ctx.shared.watches.forget(self.range);
        self.locks.release_all();
        self.locks.dismiss_waiters(self.epoch, ctx);
        self.dismiss_waiters(ctx);
        self.drop_announcements(ctx);
        self.queue.dismiss_all(self.epoch, ctx);
    }

    /// Ends the requests of a replica that is no longer the head, or whose generation has changed. Commands that have not run are
    /// redirected to the next head. Executed writes may survive on any copy, so their outcome is uncertain (G25).
    fn end_client_requests(&mut self, before: &Before, ctx: &mut Context) {
        if !before.was_head {
            return;
        }
        // Another node may have been the head in an epoch that was skipped.
        if !self.is_head()
            || before.chain.epoch.next() != self.epoch
            || before.chain.generation != self.chain.generation
        {
            ctx.shared.watches.forget(self.range);
            self.locks.release_all();
            self.dismiss_waiters(ctx);
            self.drop_announcements(ctx);
        }
        if !self.is_head() {
            self.locks.dismiss_waiters(self.epoch, ctx);
            self.queue.dismiss_all(self.epoch, ctx);
        } else if before.chain.generation != self.chain.generation {
            self.queue.dismiss_waiting(self.epoch, ctx);
        }
    }
}
