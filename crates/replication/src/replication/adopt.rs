//! Epoch changes: what a replica keeps and resets when it adopts a new chain, and whether its node still needs the copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_dictionary::spans_take_over;
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Cause, Chain};
use keyval_types::{Generation, Instant, NodeId};

use super::Replication;
use crate::archive::Archiving;
use crate::context::{Context, Environment};
use crate::dataset::Dataset;
use crate::membership::Tenure;

impl Replication {
    /// Adopts a newer committed chain. Epochs may be skipped, but never go back (guard G3). Returns None if the chain is
    /// not newer.
    pub fn adopt(
        &mut self,
        dataset: &mut impl Dataset,
        chain: &Arc<Chain>,
        promises: &BTreeMap<NodeId, Instant>,
        ctx: &mut impl Context,
    ) -> Option<Tenure> {
        let before = self.membership.adopt(chain, ctx.env())?;
        self.begin_generation(dataset, &before.chain, ctx);
        self.resolve_inexact_copy(dataset, ctx);
        self.authority.begin_epoch(&self.membership, &before, promises, ctx);
        self.log.begin_epoch();
        self.connect_neighbours(dataset, before.chain.generation == chain.generation, ctx);
        if self.is_last_copy(ctx.env()) {
            let now = ctx.instant();
            ctx.resources_mut().archive.flush_now(now);
        }
        if planted::is(Bug::HeadIsClean) && self.is_head() {
            self.log.commit_unreplicated();
        }
        if self.membership.is_member() {
            self.copy.on_joined();
        }
        Some(before.tenure)
    }

    /// Handles a new generation, which means that the range was restarted after losing all replicas. Only the copy
    /// that it restarted from goes on (guard G23).
    fn begin_generation(&mut self, dataset: &mut impl Dataset, before: &Chain, ctx: &mut impl Context) {
        let has_leapt = spans_take_over(before.epoch, self.epoch());
        assert!(has_leapt || self.chain().generation >= before.generation, "{self}: the generation goes back");
        if self.chain().generation == before.generation || planted::is(Bug::OldCopyKept) && self.copy.is_whole() {
            return;
        }
        let revived = self.chain().revived == Some(ctx.env().me) && self.serves();
        if self.has_served_unaware(before, revived, ctx.env()) {
            self.copy.complete(None);
        }
        if revived {
            self.restore_old_copy(dataset, ctx);
        }
        self.schedule_flush(ctx);
        self.replies.clear(&mut ctx.resources_mut().replies);
        // After `MESH TAKEOVER`, the new commander knows no later generation than this copy's and relies on the copy, so it is kept.
        let counts = has_leapt && self.serves() && self.copy.is_whole();
        // The commander chose this node's copy to restart the range from, so starting empty would lose data. Crashing is safe: the
        // commander then searches for a copy again.
        assert!(self.copy.is_whole() || !revived, "{self}: restarts from a copy that is not here");
        // A copy loaded from the archive is kept, because its last write is compared with the predecessor's log before it is used
        // (guard G6).
        if revived
            || counts
            || self.copy.is_from_archive() && !self.serves() && self.copy.has_valid_writes(&self.membership, &self.log)
        {
            self.log.mark_all_dirty();
        } else if !self.serves()
            && (self.membership.is_former(ctx.env())
                || !self.chain().predates_reset(self.copy.last_complete_write(&self.log)))
        {
            self.retire_copy(dataset, ctx);
        } else {
            // After `MESH TAKEOVER`, the chain may list this replica as serving although it has dropped its copy. It must not serve
            // an empty range. Crashing is safe: the commander then asks other nodes for their copies.
            let begins = !self.serves() || !spans_take_over(self.chain().begun, self.epoch());
            assert!(begins, "{self}: is listed as serving, but has no copy");
            self.drop_copy(dataset, ctx);
            if self.serves() {
                self.copy.complete(None);
            }
        }
    }

    /// Whether this node was a serving replica only in epochs that it has skipped, as when it is paused while a range is created.
    /// It has acknowledged no write, so its complete copy is the empty one, and the commander may restart the range from that.
    ///
    /// After `MESH TAKEOVER`, a chain may instead list a replica that has dropped its copy.
    fn has_served_unaware(&self, before: &Chain, revived: bool, env: &Environment) -> bool {
        let chain = self.chain();
        let was_former = revived && matches!(chain.cause, Cause::BegunAnew { .. });
        let is_new = before.generation == Generation(0) && !self.copy.is_whole() && !self.copy.has_old();
        is_new && (was_former || self.membership.is_former(env)) && !spans_take_over(chain.begun, chain.epoch)
    }

    fn connect_neighbours(&mut self, dataset: &mut impl Dataset, is_same_generation: bool, ctx: &mut impl Context) {
        self.downstream.begin_epoch(&self.membership, is_same_generation, ctx);
        self.upstream.begin_epoch(&self.membership, self.copy.is_whole(), is_same_generation, ctx.env());
        if !self.copy.is_whole() {
            assert!(!self.serves(), "{self}: promoted without a complete copy");
            self.suspend_partial_copy(dataset, ctx);
        }
        // A `Hello` would have the writes on their way sent again. The predecessor's probe follows them.
        if !self.upstream.has_stream_since(self.epoch()) {
            self.send_hello(ctx);
        }
        let (downstream, mut source) = self.as_source();
        downstream.probe(&mut source, ctx);
    }

    /// Whether this node must keep its copy under the chain that it has just adopted.
    pub fn is_needed(&self, env: &Environment) -> bool {
        let Self { membership, copy, .. } = self;
        // A recovery searches all archives, so it also finds a joiner that has never served (guard G36).
        let may_be_found = env.limits.archiving != Archiving::Off && !planted::is(Bug::OldCopyDropped);
        let is_fallback = membership.is_former(env) || may_be_found && env.mesh.is_under_replicated(self.chain());
        membership.is_member()
            || is_fallback && (copy.is_whole() || copy.has_old())
            || copy.may_be_needed(membership, env)
    }

    /// Leaves a chain that no longer exists.
    pub fn abandon(&mut self, ctx: &mut impl Context) {
        self.membership.leave();
        self.downstream.cancel_transfer(ctx);
    }

    /// Destroys the log and its archived copy, once the node is not a member and the copy is no longer needed.
    pub fn free(mut self, ctx: &mut impl Context) {
        assert!(!self.membership.is_member(), "{self}: freed while in use");
        self.replies.clear(&mut ctx.resources_mut().replies);
        self.copy.drop_old(ctx);
        let now = ctx.instant();
        let archiving = ctx.env().limits.archiving;
        if archiving != Archiving::Off {
            for range in self.ranges() {
                ctx.resources_mut().archive.forget(*range, now, archiving);
            }
        }
    }
}
