//! Decides whether a replica may reply to clients.
//!
//! A head needs a lease from every other member, and from the commander if it is the only serving replica. A new head must also wait until
//! the leases of the previous one have expired. The store holds one set of leases. What they mean for a range is computed on demand, at most
//! once for each set and each epoch.

use std::sync::Arc;

use crate::context::{Context, Environment};
use keyval_dictionary::{Lease, Leases};
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Chain, ReplicaState};
use keyval_types::Instant;

/// The leases that this node holds, which all ranges of a store share.
#[derive(Clone, Debug, Default)]
pub struct HeldLeases {
    leases: Arc<Leases>,
    /// Incremented whenever the lease expiry that each range has cached becomes stale.
    round: u64,
    /// The instant of the store's previous step. Only a bug that the simulator injects uses it.
    #[cfg(feature = "planted")]
    previous_step: Instant,
}

impl HeldLeases {
    /// Takes the leases that the heartbeat state machine reports.
    pub fn replace(&mut self, leases: Arc<Leases>) {
        self.leases = leases;
        self.invalidate_caches();
    }

    /// Makes every range recompute its lease expiry, which also depends on the adopted dictionary.
    pub(crate) fn invalidate_caches(&mut self) {
        self.round += 1;
    }

    /// Records the time of the step that ends.
    #[cfg(feature = "planted")]
    pub fn finish_step(&mut self, now: Instant) {
        self.previous_step = now;
    }
}

/// The interval in which one replica's leases allow it to reply.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaseState {
    /// The value of `HeldLeases::round` for which `valid_until` was computed. None after a change of epoch.
    cached_round: Option<u64>,
    /// The earliest expiry among the required leases.
    valid_until: Instant,
    /// The end of the wait for an earlier head's leases to expire (guards G13 and G14 in docs/internals/protocol.md).
    wait_until: Instant,
}

impl LeaseState {
    /// Whether earlier heads' leases have expired and this replica holds every lease that it needs. `chain` is dereferenced only if
    /// the cache is stale.
    #[inline]
    pub fn is_valid(&mut self, chain: &Arc<Chain>, is_head: bool, ctx: &impl Context) -> bool {
        let round = Some(ctx.env().leases.round);
        if self.cached_round != round {
            self.valid_until = lease_expiry(chain, is_head, ctx.env());
            self.cached_round = round;
        }
        let now = lease_check_instant(ctx);
        now >= self.wait_until && now < self.valid_until
    }

    /// Like [`LeaseState::is_valid`], without the cache.
    pub fn is_valid_at(&self, now: Instant, chain: &Chain, is_head: bool, env: &Environment) -> bool {
        now >= self.wait_until && now < lease_expiry(chain, is_head, env)
    }

    /// Whether the cached expiry equals a freshly computed one.
    #[cfg(feature = "test-util")]
    pub fn is_cache_fresh(&self, chain: &Chain, is_head: bool, env: &Environment) -> bool {
        self.cached_round != Some(env.leases.round) || self.valid_until == lease_expiry(chain, is_head, env)
    }

    pub fn invalidate_cache(&mut self) {
        self.cached_round = None;
    }

    #[inline]
    pub fn wait_until(&self) -> Instant {
        self.wait_until
    }

    /// Whether an earlier head may still hold leases at `now`.
    pub fn is_waiting(&self, now: Instant) -> bool {
        now < self.wait_until
    }

    pub fn extend_wait(&mut self, until: Instant) {
        self.wait_until = self.wait_until.max(until);
    }

    /// Stops waiting for the previous head's leases to expire, because that head has promised to send no more replies (guard G21).
    pub fn end_wait(&mut self, now: Instant) {
        self.wait_until = now;
    }
}

/// The earliest expiry among the required leases.
#[inline(never)]
fn lease_expiry(chain: &Chain, is_head: bool, env: &Environment) -> Instant {
    let leases = &env.leases.leases;
    // After this instant the node has been out of touch with the commander for so long that it may be presumed dead (guard G24).
    let mut until = leases.silent_after.unwrap_or(Instant(u64::MAX));
    // A lease is needed from every other member of the chain, including loading and leaving ones (guard G12).
    let is_grantor = |state| state == ReplicaState::Serving || !planted::is(Bug::LoadingGivesNone);
    for holder in chain.holders.iter().filter(|holder| holder.node != env.me && is_grantor(holder.state)) {
        let granted = leases.members.get(&holder.node).into_iter().flatten();
        // A lease is void unless it comes from the incarnation of the node that the chain lists (guard G1).
        let granted = granted.filter(|lease| lease.giver == holder.incarnation);
        until = until.min(latest_valid(granted, chain, is_head, env));
    }
    // The only serving replica also needs a lease from the commander: nothing else would stop it when it is partitioned.
    let alone = chain.serving().all(|holder| holder.node == env.me);
    if alone && planted::is(Bug::SoleUnleased) {
        until = Instant(u64::MAX);
    } else if alone {
        until = until.min(latest_valid(leases.commander.iter(), chain, is_head, env));
    }
    until
}

/// The latest expiry among the valid leases. A lease is valid if it was granted at a dictionary version that has the current chain
/// and that this node has adopted. For a replica other than the head, that version must also allow replica reads.
fn latest_valid<'a>(
    leases: impl Iterator<Item = &'a Lease>,
    chain: &Chain,
    is_head: bool,
    env: &Environment,
) -> Instant {
    let known =
        env.replica_reads.enabled_since().filter(|_| !is_head).map_or(chain.changed, |any| any.max(chain.changed));
    leases
        .filter(|lease| known <= lease.version && lease.version <= env.mesh.version())
        .map(|lease| lease.until)
        .max()
        .unwrap_or_default()
}

/// The instant at which leases are checked: that of this step, which is no earlier than the read of the value (guard G11).
#[inline(always)]
fn lease_check_instant(ctx: &impl Context) -> Instant {
    #[cfg(feature = "planted")]
    if planted::is(Bug::LeaseSeenBefore) {
        return ctx.env().leases.previous_step;
    }
    ctx.instant()
}
