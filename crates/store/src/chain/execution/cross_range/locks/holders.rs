//! The transaction attempts that hold locks in a shard, indexed by lock and by the end of their lease.
//!
//! A holder is *live* while its lease runs, and for one more failure timeout if the dictionary lists
//! its coordinator as up, because a busy worker may renew late. Then it *lapses*, and any request may
//! take its locks (guard T11 in docs/internals/protocol.md).

use std::collections::{BTreeMap, BTreeSet};

use keyval_engine::commands::cross_range::Draft;
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_types::{Instant, RangeId};

use super::claims::{ByAge, Claim, HolderId, Lock, Rank};
use super::is_up;
use super::lines::Lines;
use crate::chain::context::Context;
use keyval_routing::timers::Timers;

/// Locks are dropped this many failure timeouts after their lease has expired.
const KEPT_TIMEOUTS: u32 = 3;

/// What a transaction attempt has in one range.
#[derive(Clone, Debug)]
pub(in crate::chain::execution) struct LockHolder {
    /// The wall-clock time, in Unix milliseconds, that all of the attempt's commands see in this range.
    pub wall_ms: u64,
    pub draft: Draft,
    pub(super) token: LockToken,
    rank: Rank,
    /// After this instant the locks last only while the coordinator's node is up.
    lease_until: Instant,
    has_lapsed: bool,
    /// Its entries in `Holders::by_lock`.
    locks: BTreeSet<Lock>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    all: BTreeMap<HolderId, LockHolder>,
    by_lock: ByAge<Lock, AttemptId>,
    /// When each holder's lease is looked at next.
    checks: Timers<HolderId>,
}

/// When the locks that a request takes expire; `since` is when it arrived (guard T11). A request that
/// has waited long gets just enough time for its coordinator to renew the locks. Otherwise each
/// queued request of a dead coordinator would hold its key for a whole failure timeout.
fn lease(since: Instant, ctx: &Context) -> Instant {
    let timing = ctx.shared.env.mesh.timing();
    (since + timing.failure_timeout).max(ctx.instant() + 3 * timing.heartbeat_interval())
}

impl Holders {
    #[inline(always)]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn get(&self, id: HolderId) -> Option<&LockHolder> {
        self.all.get(&id)
    }

    pub fn ids(&self) -> impl Iterator<Item = HolderId> {
        self.all.keys().copied()
    }

    /// The holders of a lock, oldest first.
    pub fn of(&self, lock: Lock) -> impl Iterator<Item = (HolderId, &LockHolder)> {
        let ids = self.by_lock.get(lock).map(move |(_, attempt)| HolderId { attempt, range: lock.range });
        ids.map(|id| (id, &self.all[&id]))
    }

    #[inline]
    pub fn has(&self, lock: Lock) -> bool {
        self.by_lock.oldest(lock).is_some()
    }

    /// Whether a live holder that is older than `rank` has a lock.
    pub fn has_older(&self, lock: Lock, rank: Rank) -> bool {
        self.of(lock).take_while(|(_, holder)| holder.rank < rank).any(|(_, holder)| !holder.has_lapsed)
    }

    /// Whether an attempt's lease runs, or its coordinator was up at the last check.
    pub fn is_leased(&self, id: HolderId, now: Instant) -> bool {
        self.get(id).is_some_and(|holder| now < holder.lease_until || !holder.has_lapsed)
    }

    /// Takes locks that no other attempt has, under a new token. `since` is when the request arrived.
    pub fn grant(
        &mut self,
        (id, rank): (HolderId, Rank),
        claim: &Claim,
        (token, since): (LockToken, Instant),
        ctx: &Context,
    ) -> &mut LockHolder {
        let holder = self.all.entry(id).or_insert_with(|| LockHolder {
            wall_ms: ctx.now.wall_ms,
            draft: Draft::default(),
            token,
            rank,
            lease_until: Instant(0),
            has_lapsed: false,
            locks: BTreeSet::new(),
        });
        holder.token = token;
        for lock in claim.implied() {
            if holder.locks.insert(lock) {
                self.by_lock.insert(lock, (holder.rank, id.attempt));
            }
        }
        self.extend_lease(id, lease(since, ctx))
    }

    /// Extends an attempt's lease in all ranges. `since` is when the request arrived.
    pub fn renew(&mut self, attempt: AttemptId, since: Instant, ctx: &Context) {
        let ids = HolderId { attempt, range: RangeId(0) }..=HolderId { attempt, range: RangeId(u16::MAX) };
        for id in self.all.range(ids).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.extend_lease(id, lease(since, ctx));
        }
    }

    fn extend_lease(&mut self, id: HolderId, until: Instant) -> &mut LockHolder {
        let until = until.max(self.all[&id].lease_until);
        let holder = self.schedule(id, until, false);
        holder.lease_until = until;
        holder
    }

    fn schedule(&mut self, id: HolderId, check_at: Instant, has_lapsed: bool) -> &mut LockHolder {
        let holder = self.all.get_mut(&id).expect("the attempt has locks");
        self.checks.set(id, check_at);
        holder.has_lapsed = has_lapsed;
        holder
    }

    /// Drops a holder's locks, and wakes the next requests that wait for them.
    pub fn remove(&mut self, id: HolderId, lines: &mut Lines) {
        let Some(holder) = self.all.remove(&id) else { return };
        self.checks.cancel(id);
        for lock in &holder.locks {
            self.by_lock.remove(*lock, (holder.rank, id.attempt));
        }
        lines.wake(holder.locks);
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.checks.deadline()
    }

    /// Looks at the holders whose lease has expired: lets them lapse, at once if their coordinator is down, and drops them in the end.
    pub fn check_leases(&mut self, lines: &mut Lines, ctx: &Context) {
        let now = ctx.instant();
        while let Some((due, id)) = self.checks.first_due(now) {
            let timing = ctx.shared.env.mesh.timing();
            let lease_until = self.all[&id].lease_until;
            let lapses_at = lease_until + timing.failure_timeout;
            let dropped_at = lease_until + KEPT_TIMEOUTS * timing.failure_timeout;
            if due >= dropped_at {
                self.remove(id, lines);
            } else if !is_up(id.attempt, ctx) || due >= lapses_at {
                lines.wake(self.schedule(id, dropped_at, true).locks.iter().copied());
            } else if now < lapses_at {
                self.schedule(id, lapses_at.min(now + timing.heartbeat_interval()), false);
            } else {
                // This check is late, so this worker was busy itself, and a renewal may be waiting in its mailbox.
                self.schedule(id, now + timing.heartbeat_interval(), false);
            }
        }
    }
}
