//! The transaction attempts that hold locks in a shard, indexed by key, by age and by the end of their lease.
//!
//! A holder is *live* while its lease runs, and for one more failure timeout if the dictionary lists
//! its coordinator as up, because a busy worker may renew late. Then it *lapses*, and any request may
//! take its locks (guard T11 in docs/internals/protocol.md).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_engine::commands::cross_range::Draft;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::cross_range::{AttemptId, LockSet, LockToken};
use keyval_types::{Instant, RangeId};

use super::claims::{Extent, HolderId, Obstacle, Rank};
use super::is_up;
use super::lines::Lines;
use crate::chain::context::Context;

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
    /// Its entries in `RangeLocks::by_key`.
    keys: Vec<Bytes>,
    /// Its entry in `Holders::checks`.
    check_at: Instant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    all: BTreeMap<HolderId, LockHolder>,
    /// Has exactly the ranges with a holder.
    by_range: BTreeMap<RangeId, RangeLocks>,
    /// When each holder's lease is looked at next.
    checks: BTreeSet<(Instant, HolderId)>,
}

#[derive(Clone, Debug, Default)]
struct RangeLocks {
    attempts: BTreeSet<AttemptId>,
    /// Who has locked each key.
    by_key: BTreeMap<Bytes, AttemptId>,
    /// Who has locked the whole range.
    whole_range: Option<AttemptId>,
    /// The live holders that have locked something, oldest first.
    live: BTreeSet<(Rank, AttemptId)>,
}

/// When the locks that a request takes expire; `since` is when it arrived (guard T11). A request that
/// has waited long gets just enough time for its coordinator to renew the locks. Otherwise each
/// queued request of a dead coordinator would hold its key for a whole failure timeout.
fn lease(since: Instant, ctx: &Context) -> Instant {
    let timing = ctx.shared.mesh.timing();
    (since + timing.failure_timeout).max(ctx.instant() + 3 * timing.heartbeat_interval())
}

impl Holders {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    #[inline(always)]
    pub fn any_in(&self, range: RangeId) -> bool {
        !self.by_range.is_empty() && self.by_range.contains_key(&range)
    }

    pub fn get(&self, id: HolderId) -> Option<&LockHolder> {
        self.all.get(&id)
    }

    pub fn ids(&self) -> impl Iterator<Item = HolderId> {
        self.all.keys().copied()
    }

    pub fn drafts(&self, range: RangeId) -> impl Iterator<Item = &Draft> {
        let attempts = self.by_range.get(&range).into_iter().flat_map(|locks| &locks.attempts);
        attempts.map(move |&attempt| &self.all[&HolderId { attempt, range }].draft)
    }

    /// Whether an attempt's lease runs, or its coordinator was up at the last check.
    pub fn is_leased(&self, id: HolderId, now: Instant) -> bool {
        self.get(id).is_some_and(|holder| now < holder.lease_until || !holder.has_lapsed)
    }

    pub fn has_locked(&self, range: RangeId, key: &[u8]) -> bool {
        self.by_range.get(&range).is_some_and(|locks| locks.whole_range.is_some() || locks.by_key.contains_key(key))
    }

    /// Whether a live holder that is older than `rank` has a lock of this kind.
    pub fn has_older(&self, &Obstacle { range, ref extent }: &Obstacle, rank: Rank) -> bool {
        let Some(locks) = self.by_range.get(&range) else { return false };
        let attempt = match extent {
            Extent::Key(key) => locks.by_key.get(key),
            Extent::WholeRange => locks.whole_range.as_ref(),
            Extent::Any => locks.live.first().map(|(_, attempt)| attempt),
        };
        let Some(&attempt) = attempt else { return false };
        let holder = &self.all[&HolderId { attempt, range }];
        holder.rank < rank && !holder.has_lapsed
    }

    /// The holders of any of these keys. One may appear more than once.
    pub fn overlapping(&self, range: RangeId, wanted: &LockSet) -> Vec<HolderId> {
        let Some(locks) = self.by_range.get(&range) else { return Vec::new() };
        let id = |attempt: &AttemptId| HolderId { attempt: *attempt, range };
        let of_range = locks.whole_range.iter().map(id);
        match wanted {
            LockSet::Keys(keys) if keys.is_empty() => Vec::new(),
            LockSet::Keys(keys) => {
                of_range.chain(keys.iter().filter_map(|key| locks.by_key.get(key)).map(id)).collect()
            }
            LockSet::All => {
                of_range.chain(locks.attempts.iter().map(id).filter(|id| !self.all[id].keys.is_empty())).collect()
            }
        }
    }

    /// Locks keys that no other attempt has locked, under a new token. `since` is when the request arrived.
    pub fn grant(
        &mut self,
        (id, rank): (HolderId, Rank),
        keys: LockSet,
        (token, since): (LockToken, Instant),
        keyspace: &Keyspace,
        ctx: &Context,
    ) -> &mut LockHolder {
        let holder = self.all.entry(id).or_insert_with(|| LockHolder {
            wall_ms: ctx.now.wall_ms,
            draft: Draft::default(),
            token,
            rank,
            lease_until: Instant(0),
            has_lapsed: false,
            keys: Vec::new(),
            check_at: Instant(0),
        });
        let locks = self.by_range.entry(id.range).or_default();
        locks.attempts.insert(id.attempt);
        match &keys {
            LockSet::Keys(keys) => {
                let is_new = |key: &&Bytes| locks.by_key.insert((*key).clone(), id.attempt).is_none();
                holder.keys.extend(keys.iter().filter(is_new).cloned());
            }
            LockSet::All => locks.whole_range = Some(id.attempt),
        }
        holder.token = token;
        holder.draft.lock(keys, keyspace);
        self.extend_lease(id, lease(since, ctx));
        self.all.get_mut(&id).expect("it was just inserted")
    }

    /// Extends an attempt's lease in all ranges. `since` is when the request arrived.
    pub fn renew(&mut self, attempt: AttemptId, since: Instant, ctx: &Context) {
        let ids = HolderId { attempt, range: RangeId(0) }..=HolderId { attempt, range: RangeId(u16::MAX) };
        for id in self.all.range(ids).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.extend_lease(id, lease(since, ctx));
        }
    }

    fn extend_lease(&mut self, id: HolderId, until: Instant) {
        let holder = self.all.get_mut(&id).expect("the attempt has locks");
        holder.lease_until = holder.lease_until.max(until);
        let until = holder.lease_until;
        self.schedule(id, until, false);
    }

    fn schedule(&mut self, id: HolderId, check_at: Instant, has_lapsed: bool) {
        let holder = self.all.get_mut(&id).expect("the attempt has locks");
        let locks = self.by_range.get_mut(&id.range).expect("the range has a holder");
        self.checks.remove(&(holder.check_at, id));
        self.checks.insert((check_at, id));
        holder.check_at = check_at;
        holder.has_lapsed = has_lapsed;
        if has_lapsed {
            locks.live.remove(&(holder.rank, id.attempt));
        } else if !holder.keys.is_empty() || locks.whole_range == Some(id.attempt) {
            locks.live.insert((holder.rank, id.attempt));
        }
    }

    /// Drops a holder's locks, and wakes the next requests that wait for them.
    pub fn remove(&mut self, id: HolderId, lines: &mut Lines) {
        self.wake_waiters(id, lines);
        let Some(holder) = self.all.remove(&id) else { return };
        self.checks.remove(&(holder.check_at, id));
        let locks = self.by_range.get_mut(&id.range).expect("the range has a holder");
        locks.attempts.remove(&id.attempt);
        holder.keys.iter().for_each(|key| _ = locks.by_key.remove(key));
        locks.live.remove(&(holder.rank, id.attempt));
        locks.whole_range.take_if(|attempt| *attempt == id.attempt);
        if locks.attempts.is_empty() {
            self.by_range.remove(&id.range);
        }
    }

    fn wake_waiters(&self, id: HolderId, lines: &mut Lines) {
        let Some(holder) = self.get(id) else { return };
        lines.wake_keys(id.range, &holder.keys);
        if self.by_range[&id.range].whole_range == Some(id.attempt) {
            lines.wake(id.range, Extent::WholeRange);
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.checks.first().map(|(at, _)| *at)
    }

    /// Looks at the holders whose lease has expired: lets them lapse, at once if their coordinator is down, and drops them in the end.
    pub fn check_leases(&mut self, lines: &mut Lines, ctx: &Context) {
        let now = ctx.instant();
        while let Some(&(due, id)) = self.checks.first().filter(|(due, _)| *due <= now) {
            let timing = ctx.shared.mesh.timing();
            let lease_until = self.all[&id].lease_until;
            let lapses_at = lease_until + timing.failure_timeout;
            let dropped_at = lease_until + KEPT_TIMEOUTS * timing.failure_timeout;
            if due >= dropped_at {
                self.remove(id, lines);
            } else if !is_up(id.attempt, ctx) || due >= lapses_at {
                self.schedule(id, dropped_at, true);
                self.wake_waiters(id, lines);
            } else if now < lapses_at {
                self.schedule(id, lapses_at.min(now + timing.heartbeat_interval()), false);
            } else {
                // This check is late, so this worker was busy itself, and a renewal may be waiting in its mailbox.
                self.schedule(id, now + timing.heartbeat_interval(), false);
            }
        }
    }
}
