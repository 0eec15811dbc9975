//! Whether a replica may reply to clients, accept writes and commit them, given that other replicas
//! may still act under earlier chains.
//!
//! `lease` says when the leases allow a reply, `handover` how a head gives its shard up, and
//! `replica_reads` what reads at other replicas require. Guards are those of docs/internals/protocol.md.
//!
//! # Invariants
//!
//! - A replica replies only after the leases of all earlier heads have expired or were released,
//!   and only while its own are valid (guards G11, G13, G14 and G21).
//! - Within an epoch, a handover only moves forward, and only the head has one (guard G20).
//! - The commit point stands still while a removed replica may serve reads (guard G26).

mod handover;
mod lease;
mod replica_reads;

use std::collections::BTreeMap;

use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::Cause;
use keyval_types::{Instant, NodeId};

use self::handover::{Handover, Releases};
pub use self::lease::HeldLeases;
use self::lease::LeaseState;
pub use self::replica_reads::ReplicaReads;
use crate::context::{Context, Environment};
use crate::membership::{EarlierEpoch, Membership};

/// A replica's leases, and its part in a handover.
#[derive(Clone, Debug, Default)]
pub struct Authority {
    leases: LeaseState,
    handover: Handover,
    /// The commit point stands still until this instant, because a removed replica may serve reads until then.
    clean_frozen_until: Instant,
    releases: Releases,
    /// See [`Authority::stale_reads_until`].
    stale_reads_until: Instant,
}

impl Authority {
    /// Starts the epoch that was just adopted. `promises` has the end of the last lease that this
    /// node has granted to each other.
    pub(crate) fn begin_epoch(
        &mut self,
        membership: &Membership,
        before: &EarlierEpoch,
        promises: &BTreeMap<NodeId, Instant>,
        ctx: &impl Context,
    ) {
        self.start_lease_wait(membership, before, promises, ctx);
        // An earlier head may go on returning older values until its leases have expired (guard T16).
        self.note_stale_reads(self.leases.wait_until().max(ctx.instant()));
        self.handover = Handover::default();
        self.leases.invalidate_cache();
    }

    /// Computes how long this replica must wait for earlier leases to expire before it may reply (guards G13, G14 and G21).
    fn start_lease_wait(
        &mut self,
        membership: &Membership,
        before: &EarlierEpoch,
        promises: &BTreeMap<NodeId, Instant>,
        ctx: &impl Context,
    ) {
        let follows = before.chain.epoch.next() == membership.epoch();
        let same_generation = before.chain.generation == membership.chain().generation;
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
        let has_unknown_grants = membership.serves()
            && !(served && follows && same_generation)
            && membership.chain().cause != Cause::Created;
        self.freeze_clean(membership, &before.chain, has_unknown_grants, promises, ctx);
        if has_unknown_grants && !planted::is(Bug::PromotedFreely) {
            let lease = ctx.env().mesh.timing().lease();
            self.leases.extend_wait(ctx.instant() + ctx.env().mesh.timing().for_grantor(lease));
        }
        // A previous head that has sent `Released` never replies again, and has already waited for the leases of earlier heads to
        // expire. The new head then need not wait (guard G21).
        let was_released = std::mem::take(&mut self.releases).is_received();
        if membership.is_head() && served && follows && same_generation {
            if was_released {
                self.leases.end_wait(ctx.instant());
            } else {
                self.releases.expect_from(before.chain.epoch, &before.chain.holders[0]);
            }
        }
    }

    /// Whether this replica may reply as the head now (guard G11). Call this after reading the value.
    #[inline]
    pub(crate) fn may_reply(&mut self, membership: &Membership, ctx: &impl Context) -> bool {
        membership.is_head() && !self.handover.is_released() && self.leases.is_valid(membership.chain(), true, ctx)
    }

    /// Like [`Authority::may_reply`], at `now` and without the cached lease expiry.
    pub(crate) fn may_reply_at(&self, now: Instant, membership: &Membership, env: &Environment) -> bool {
        membership.is_head()
            && !self.handover.is_released()
            && self.leases.is_valid_at(now, membership.chain(), true, env)
    }

    /// Whether a new head may execute commands while it waits for the old head's leases to expire, although it cannot reply yet.
    /// The writes then replicate in the meantime. A head without other serving replicas would gain nothing.
    ///
    /// After a handover the wait is short, and a command must not run ahead of the watched keys, which
    /// arrive just before `Released` (guard G34).
    pub(crate) fn may_execute_early(&self, membership: &Membership, now: Instant) -> bool {
        let chain = membership.chain();
        membership.is_head()
            && self.leases.is_waiting(now)
            && chain.serving().count() > 1
            && !self.awaits_release(chain)
    }

    /// The replica sends no replies before this instant, when an earlier head's leases have expired.
    #[inline]
    pub(crate) fn quiet_until(&self) -> Instant {
        self.leases.wait_until()
    }

    /// The state of a fragment, which keeps the waits and ends the handover.
    pub(crate) fn of_fragment(&self) -> Self {
        Self { handover: Handover::default(), releases: Releases::default(), ..*self }
    }

    /// Takes over the waits that a fragment still has to serve.
    pub(crate) fn inherit(&mut self, fragment: &Self) {
        self.leases.extend_wait(fragment.leases.wait_until());
        self.clean_frozen_until = self.clean_frozen_until.max(fragment.clean_frozen_until);
        self.note_stale_reads(fragment.stale_reads_until);
    }

    #[inline]
    pub(crate) fn check(&self, membership: &Membership) {
        // A replica that has left its chain without a new epoch keeps its handover.
        let may_hand_over = membership.is_head() || !membership.is_member();
        debug_assert!(may_hand_over || !self.is_parked(), "{membership}: hands over without being the head");
    }

    /// `ahead` turns an instant into its distance from now.
    #[cfg(feature = "test-util")]
    pub(crate) fn model_state<T: std::fmt::Debug>(
        &self,
        membership: &Membership,
        env: &Environment,
        ahead: impl Fn(Instant) -> T,
    ) -> String {
        // The model has no reads across ranges.
        let Self { leases, handover, clean_frozen_until, releases, stale_reads_until: _ } = self;
        assert!(
            leases.is_cache_fresh(membership.chain(), membership.is_head(), env),
            "the cached lease expiry is stale"
        );
        let waits = [leases.wait_until(), *clean_frozen_until].map(ahead);
        format!("{waits:?}{handover:?}{releases:?}")
    }
}
