//! Reads at replicas other than the head, if the mesh allows them (`replication.read_any`).
//!
//! Every serving replica has the clean value of a key, so any of them can return it. A read of a dirty key goes to the head, which knows the
//! outcome of the write. So replicas never contradict each other, and a read is as fresh as at the head. This follows CRAQ (Terrace and
//! Freedman, USENIX ATC 2009), which asks the tail instead.
//!
//! That holds only while the replica is in the chain, so it needs the same leases as a head. When it is removed, its grantors
//! commit no further writes until its leases have expired (guard G26 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Chain, MeshSettings, Replica};
use keyval_types::{Instant, NodeId, Version};

use super::Authority;
use crate::archive::Archiving;
use crate::context::{Context, Environment};
use crate::log::Log;
use crate::membership::Membership;

/// What a store knows about whether replicas other than heads serve reads.
#[derive(Clone, Debug, Default)]
pub struct ReplicaReads {
    /// The dictionary version since which any serving replica may serve reads. None if only heads do.
    enabled_since: Option<Version>,
    /// The dictionary version that last switched replica reads off.
    disabled_in: Option<Version>,
    /// Until this instant, a node that does not know that replica reads are off may still serve them.
    lingering_until: Instant,
}

impl ReplicaReads {
    /// Adopts the mesh's setting. When replica reads are switched off, other nodes may go on serving them for one more lease.
    pub(crate) fn adopt(&mut self, now: Instant, settings: &MeshSettings) {
        if self.disabled_in != settings.read_any_until {
            self.lingering_until = now + settings.timing.for_grantor(settings.timing.lease());
        }
        self.enabled_since = settings.read_any;
        self.disabled_in = settings.read_any_until;
    }

    pub(crate) fn enabled_since(&self) -> Option<Version> {
        self.enabled_since
    }

    /// Whether any node may be serving replica reads at this instant, even one with an outdated dictionary.
    #[inline]
    pub fn may_be_served(&self, now: Instant) -> bool {
        self.enabled_since.is_some() || now < self.lingering_until
    }
}

/// Whether settings and role allow reads at this replica. A write-through archive rules them out: a replica knows that a write
/// is durable on the replicas after it, but not on those before it. So does a table of key groups that is older than the head's,
/// by which a key that has moved away would seem absent.
#[inline]
fn allows_replica_reads(membership: &Membership, log: &Log, env: &Environment) -> bool {
    env.replica_reads.enabled_since().is_some()
        && env.limits.archiving != Archiving::Through
        && membership.serves()
        && !membership.is_head()
        && log.head_groups_version() <= env.mesh.groups_version()
}

impl Authority {
    /// Whether this replica, which is not the head, may serve reads now.
    #[inline]
    pub(crate) fn serves_replica_reads(&mut self, membership: &Membership, log: &Log, ctx: &impl Context) -> bool {
        allows_replica_reads(membership, log, ctx.env()) && self.leases.is_valid(membership.chain(), false, ctx)
    }

    /// Like [`Authority::serves_replica_reads`], at `now` and without the cached lease expiry.
    pub(crate) fn serves_replica_reads_at(
        &self,
        now: Instant,
        membership: &Membership,
        log: &Log,
        env: &Environment,
    ) -> bool {
        allows_replica_reads(membership, log, env) && self.leases.is_valid_at(now, membership.chain(), false, env)
    }

    /// Until this instant, another replica may have answered a read with a value that is older than this replica's (guard T16). It may
    /// lie in the future.
    pub fn stale_reads_until(&self) -> Instant {
        self.stale_reads_until
    }

    pub(crate) fn note_stale_reads(&mut self, until: Instant) {
        self.stale_reads_until = self.stale_reads_until.max(until);
    }

    /// Freezes the commit point while a replica that was removed may still serve reads under its lease (guard G26). With
    /// `has_unknown_grants`, this replica did not serve in every epoch, so others may have granted leases that it does not know of.
    pub(super) fn freeze_clean(
        &mut self,
        membership: &Membership,
        before: &Chain,
        has_unknown_grants: bool,
        promises: &BTreeMap<NodeId, Instant>,
        ctx: &impl Context,
    ) {
        // The leases that other nodes grant depend on their own clocks and dictionaries. So a replica that cannot know those leases
        // waits if replica reads were ever on.
        let may_be_read = ctx.env().replica_reads.may_be_served(ctx.instant())
            || has_unknown_grants && ctx.env().replica_reads.disabled_in.is_some();
        if !may_be_read || planted::is(Bug::ReaderForgotten) {
            return;
        }
        let serves = |node, incarnation| {
            membership.chain().replica(node, incarnation).is_some_and(|holder| holder.state.serves())
        };
        // A head that has sent `Released` in a handover sends no more replies in that epoch, so its lease need not be waited out
        // (guard G21).
        let released = before.head().filter(|_| self.releases.is_received()).map(|head| head.node);
        let is_gone = |holder: &&Replica| !serves(holder.node, holder.incarnation) && released != Some(holder.node);
        let gone = before.serving().filter(is_gone);
        let granted_until = gone.filter_map(|holder| promises.get(&holder.node)).max().copied();
        let timing = ctx.env().mesh.timing();
        let unknown_until = has_unknown_grants.then(|| ctx.instant() + timing.for_grantor(timing.lease()));
        self.clean_frozen_until =
            granted_until.into_iter().chain(unknown_until).fold(self.clean_frozen_until, Instant::max);
    }

    /// When the commit point may advance again. None unless a removed replica may still serve reads (guard G26).
    #[inline]
    pub(crate) fn clean_frozen_until(&self, now: Instant) -> Option<Instant> {
        self.is_clean_frozen(now).then_some(self.clean_frozen_until)
    }

    /// Whether the commit point must not advance, because a removed replica may still serve reads (guard G26).
    #[inline]
    pub fn is_clean_frozen(&self, now: Instant) -> bool {
        now < self.clean_frozen_until
    }
}
