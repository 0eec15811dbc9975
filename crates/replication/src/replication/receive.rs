//! Applies the writes that the predecessor forwards, if they follow this replica's last.

use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::writes::{Ending, Target, WriteRef, Writes};
use keyval_types::Stamp;

use super::Replication;
use crate::context::Context;
use crate::dataset::StateMachine;
use crate::upstream::Reception;

impl Replication {
    /// Reports this replica's last write to the predecessor (`Hello`).
    pub(super) fn send_hello(&mut self, ctx: &mut impl Context) {
        // Writes from the start of the log would replace all ranges of an old copy at once, so it
        // is reported by a stamp that no log has.
        let applied = if self.copy.has_old() { self.membership.incomplete_stamp() } else { self.applied() };
        self.upstream.send_hello(&self.membership, applied, ctx);
    }

    /// Handles writes from the predecessor, which must directly follow `previous`.
    pub(super) fn on_forward<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        previous: Stamp,
        writes: Writes,
        ctx: &mut C,
    ) {
        if !self.log.has_ranges_of(&writes) {
            return;
        }
        // `previous` must be this replica's last write, in both epoch and sequence number (guard G6). An incomplete copy has no
        // last write yet.
        let is_next = match () {
            () if planted::is(Bug::GapApplied) => true,
            () if planted::is(Bug::StampBySequence) => previous.sequence == self.applied().sequence,
            () => previous == self.applied(),
        };
        match self.upstream.on_forward(
            is_next && !self.copy.has_old(),
            writes.is_empty(),
            self.membership.epoch(),
            ctx.instant(),
        ) {
            Reception::Apply => {}
            Reception::Ignore => return,
            Reception::SendHello => return self.send_hello(ctx),
        }
        if !self.copy.is_whole() {
            // The backlog reaches back to the empty shard, so the writes replace a partial copy.
            if self.upstream.has_kept_ranges() {
                self.drop_copy(dataset, ctx);
            }
            self.copy.complete(None);
            self.schedule_flush(ctx);
        }
        self.accept_forward(dataset, previous, &writes, ctx);
    }

    /// Handles writes that were on their way when the epoch changed (guard G38). They are acknowledged only after the
    /// predecessor's probe of this epoch, which follows them.
    pub(super) fn on_earlier_forward<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        previous: Stamp,
        writes: &Writes,
        ctx: &mut C,
    ) {
        if previous == self.applied() && !writes.is_empty() && self.log.has_ranges_of(writes) {
            self.accept_forward(dataset, previous, writes, ctx);
        }
    }

    #[inline]
    fn accept_forward<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        previous: Stamp,
        writes: &Writes,
        ctx: &mut C,
    ) {
        self.log.note_groups_version(writes.groups_version());
        let is_complete = self.apply_forwarded(dataset, previous, writes, ctx);
        let in_flight = self.log.in_flight(&self.membership);
        self.replies.on_forward(previous.sequence, writes, in_flight, &mut ctx.resources_mut().replies);
        if !is_complete || sites::fires(Site::HelloAgain) {
            self.send_hello(ctx);
        }
    }

    /// Applies forwarded writes. Returns false if it stopped at a replicated command that gave a different result here.
    fn apply_forwarded<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        previous: Stamp,
        writes: &Writes,
        ctx: &mut C,
    ) -> bool {
        for (stamp, target, write) in writes.entries_after(previous, self.id().first_range()) {
            let Some(recipe) = write.recipe() else {
                self.receive_write(dataset, stamp, target, write, ctx);
                continue;
            };
            // A joiner may lack the command's keys (guard G9).
            let may_replay = !sites::fires(Site::RecipeRefused) && self.serves();
            if may_replay && let Some(records) = dataset.replay_clone(self, target.range, recipe, ctx) {
                self.record(stamp, target, WriteRef::Packed(&records), ctx);
                self.log.attach_command(recipe.clone());
                continue;
            }
            let Some(replayed) = may_replay.then(|| dataset.replay(target.range, recipe, ctx)).flatten() else {
                ctx.resources_mut().transfers.recipes_refused += 1;
                return false;
            };
            self.receive_write(dataset, stamp, target, WriteRef::Apart(&replayed), ctx);
        }
        true
    }

    /// Applies a write of the predecessor that follows the last one applied.
    pub(super) fn receive_write<C: Context>(
        &mut self,
        dataset: &mut impl StateMachine<C>,
        stamp: Stamp,
        target: Target,
        write: WriteRef<'_>,
        ctx: &mut C,
    ) {
        if target.ending != Ending::Seal {
            dataset.apply(self, target.range, write, ctx);
        }
        self.record(stamp, target, write, ctx);
    }
}
