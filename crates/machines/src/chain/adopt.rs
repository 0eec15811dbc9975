//! From one epoch to the next: what a member keeps, what it forgets, what it owes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::chain::lease::Right;
use crate::chain::reconcile::{Predecessor, Successor};
use crate::chain::{Context, Parking, RangeReplica};
use crate::dictionary::is_leap;
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Cause, Chain, HolderState};
use keyval_types::{Epoch, Incarnation, Instant, NodeId, Sequence};

/// Where a node stands in a chain in this life; with another incarnation it is no member (G1).
pub fn place_in(chain: &Chain, node: NodeId, incarnation: Incarnation) -> Option<usize> {
    let same = |life| life == incarnation || planted::is(Bug::OtherLife);
    chain.holders.iter().position(|holder| holder.node == node && same(holder.incarnation))
}

/// What this member was in the epoch adopted before.
struct Before {
    chain: Arc<Chain>,
    role: Option<(usize, HolderState)>,
    headed: bool,
    /// The head of that epoch had released the range (G21).
    released: bool,
}

impl RangeReplica {
    /// Takes a newer chain as agreed. Epochs may be skipped, never taken back (G3). Says whether the copy is still wanted.
    pub fn adopt(&mut self, chain: &Arc<Chain>, promises: &BTreeMap<NodeId, Instant>, ctx: &mut Context) -> bool {
        if chain.epoch <= self.epoch {
            return true;
        }
        let before = Before {
            chain: self.replace_chain(Arc::clone(chain)),
            role: self.role,
            headed: self.heads(),
            released: self.head_released,
        };
        let (me, incarnation) = (ctx.around.me, ctx.around.incarnation);
        self.role = place_in(chain, me, incarnation).map(|place| (place, chain.holders[place].state));
        self.serving = chain.serving().count();
        self.sole = self.is_sole();
        self.begin_generation(&before, ctx);
        self.fall_quiet(&before, promises, ctx);
        self.forget_epoch();
        self.take_place(ctx);
        if planted::is(Bug::HeadIsClean) && self.heads() {
            self.clean = self.applied.sequence;
        }
        self.keep_promises_to_clients(&before, ctx);
        let former = chain.former.iter().any(|former| former.node == me && former.incarnation == incarnation);
        self.is_recalled &= self.role.is_none();
        self.role.is_some() || former && self.whole || self.is_missed(ctx)
    }

    /// G23: in a higher generation everything older is worth nothing, but to the one whose copy it began with.
    fn begin_generation(&mut self, before: &Before, ctx: &mut Context) {
        let has_leapt = is_leap(before.chain.epoch, self.epoch);
        assert!(has_leapt || self.chain.generation >= before.chain.generation, "{}: {}", self.range, self.words());
        if self.chain.generation == before.chain.generation || planted::is(Bug::OldCopyKept) && self.whole {
            return;
        }
        self.note(ctx);
        // Who took over knows no later generation than this copy is of, and counts on it.
        let counts = has_leapt && self.serves() && self.whole;
        let revived = self.chain.revived == Some(ctx.around.me) && self.serves();
        // To begin with nothing would lose what the commander has found here. Once this process has started anew, it is looked for again.
        assert!(self.whole || !revived, "{}: goes on with a copy that is not here; {}", self.range, self.words());
        // A copy of an earlier life is compared with the chain before it is worth anything (G6).
        if revived || counts || self.is_recalled && !self.serves() && self.counts() {
            self.forget_clean();
        } else {
            // One that has given its copy up since cannot begin with nothing. Once this process has started anew, others are asked.
            let begins = !self.serves() || !is_leap(self.chain.begun, self.epoch);
            assert!(begins, "{}: was taken for a holder, and has nothing; {}", self.range, self.words());
            self.drop_copy(ctx);
            self.whole = self.serves();
        }
    }

    /// Nobody else has the copy yet: what is clean must be found out anew.
    fn forget_clean(&mut self) {
        self.clean = Sequence(0);
        self.dirty.clear();
        self.dirty.note_all(self.applied.sequence);
    }

    /// G13, G14, G21: until when this node does not lead.
    fn fall_quiet(&mut self, before: &Before, promises: &BTreeMap<NodeId, Instant>, ctx: &Context) {
        let follows = before.chain.epoch.next() == self.epoch;
        let same_generation = before.chain.generation == self.chain.generation;
        // G13: what was promised to the head of the epoch adopted before is waited out.
        if let Some((place, _)) = before.role
            && place > 0
            && !planted::is(Bug::PromiseForgotten)
            && let Some(until) = promises.get(&before.chain.holders[0].node)
        {
            self.quiet_until = self.quiet_until.max(*until);
        }
        // G14: who becomes Serving makes the same promise. Epochs that were skipped may have been without us: the worst
        // is assumed, for comparing the two ends alone would miss it.
        let served = before.role.is_some_and(|(_, state)| state.serves());
        // The first chain of a pinned range has no earlier head to wait for.
        let owes = self.serves() && !(served && follows && same_generation) && self.chain.cause != Cause::Created;
        self.hold_back(&before.chain, owes, promises, ctx);
        if owes && !planted::is(Bug::PromotedFreely) {
            let lease = ctx.around.timing.lease();
            self.quiet_until = self.quiet_until.max(ctx.instant() + ctx.around.timing.giver(lease));
        }
        // G21: the head before never answers again, and whoever it had promised anything has ended too.
        self.awaited = None;
        if self.heads() && served && follows && same_generation {
            let head = before.chain.holders[0];
            self.awaited = Some((before.chain.epoch, head.node, head.incarnation));
            if before.released {
                self.begin_at_once(ctx);
            }
        }
    }

    /// The head before has released the range.
    fn begin_at_once(&mut self, ctx: &Context) {
        self.quiet_until = ctx.instant();
        self.awaited = None;
    }

    /// The word of the head before that it has released: the dictionary may be here first, for they come by different ways.
    pub(super) fn on_late_release(&mut self, epoch: Epoch, node: NodeId, incarnation: Incarnation, ctx: &Context) {
        if self.awaited == Some((epoch, node, incarnation)) {
            self.begin_at_once(ctx);
        }
    }

    /// What counts for one epoch only: acknowledgements, steps, gate (G16), parking (G20), and all that was known of leases.
    fn forget_epoch(&mut self) {
        self.gate = None;
        self.parking = Parking::No;
        self.head_released = false;
        self.right = Right::default();
    }

    fn take_place(&mut self, ctx: &mut Context) {
        self.drop_stream(ctx);
        let place = self.role.map(|(place, _)| place);
        self.predecessor = self.neighbour(place.and_then(|place| place.checked_sub(1))).map(Predecessor::new);
        self.successor = self.neighbour(place.map(|place| place + 1)).map(Successor::new);
        // G18: what was only half streamed is dropped, whoever the source is now.
        if !self.whole {
            assert!(!self.serves(), "{}: made to serve without a whole copy: {}", self.range, self.words());
            self.drop_half_copy(ctx);
        }
        self.say_hello(ctx);
        self.ask_successor(ctx);
    }

    /// Leaves a chain that no longer exists, and ends its held commands and waiting replies.
    pub(crate) fn abandon(&mut self, ctx: &mut Context) {
        self.role = None;
        self.drop_stream(ctx);
        ctx.around.watches.forget(self.range);
        self.forget_locks();
        self.dismiss_lock_waiters(ctx);
        self.dismiss_waiters(ctx);
        self.drop_announcements(ctx);
        self.queue.dismiss_all(self.epoch, ctx);
    }

    /// Who is no head any more, or not of this copy, lets its clients go: to the next head with what was not numbered;
    /// what was numbered may be revived from any copy, so nobody knows what becomes of it (G25).
    fn keep_promises_to_clients(&mut self, before: &Before, ctx: &mut Context) {
        if !before.headed {
            return;
        }
        // Another node may have been the head in an epoch that was skipped.
        if !self.heads() || before.chain.epoch.next() != self.epoch || before.chain.generation != self.chain.generation
        {
            ctx.around.watches.forget(self.range);
            self.forget_locks();
            self.dismiss_waiters(ctx);
            self.drop_announcements(ctx);
        }
        if !self.heads() {
            self.dismiss_lock_waiters(ctx);
            self.queue.dismiss_all(self.epoch, ctx);
        } else if before.chain.generation != self.chain.generation {
            self.queue.dismiss_waiting(self.epoch, ctx);
        }
    }
}
