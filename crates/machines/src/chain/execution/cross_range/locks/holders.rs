//! The transaction attempts that hold locks in a range, indexed by key, by age and by the end of their lease.
//!
//! A holder is *live* while its lease runs, and for one more failure timeout if the dictionary lists its coordinator as up, because a busy
//! worker may renew late. Then it *lapses*, and any request may take its locks (guard T11 in docs/internals/protocol.md).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_engine::commands::cross_range::Draft;
use keyval_messages::cross_range::{AttemptId, LockSet, LockToken};
use keyval_types::Instant;

use super::claims::{Obstacle, Rank};
use super::is_up;
use super::lines::Lines;
use crate::chain::context::Context;

/// Locks are dropped this many failure timeouts after their lease has expired.
const KEPT_TIMEOUTS: u32 = 3;

/// A transaction attempt that holds locks in this range.
#[derive(Clone, Debug)]
pub(in crate::chain::execution) struct LockHolder {
    rank: Rank,
    pub token: LockToken,
    /// After this instant the locks last only while the coordinator's node is up.
    pub lease_until: Instant,
    /// The wall-clock time, in Unix milliseconds, that all of the attempt's commands see in this range.
    pub wall_ms: u64,
    pub draft: Draft,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    tenures: BTreeMap<AttemptId, Tenure>,
    /// Who has locked each key.
    by_key: BTreeMap<Bytes, AttemptId>,
    /// Who has locked the whole range.
    whole_range: Option<AttemptId>,
    /// The live holders that have locked something, oldest first.
    live: BTreeSet<(Rank, AttemptId)>,
    /// When each holder's lease is looked at next.
    checks: BTreeSet<(Instant, AttemptId)>,
    /// The attempt whose commands run, and whose `LockHolder` is therefore not here.
    running: Option<AttemptId>,
}

#[derive(Clone, Debug)]
struct Tenure {
    rank: Rank,
    /// None while the attempt's commands run.
    holder: Option<LockHolder>,
    /// Its entries in `by_key`.
    keys: Vec<Bytes>,
    /// Its entry in `checks`.
    check_at: Instant,
    has_lapsed: bool,
}

impl LockHolder {
    pub fn new(rank: Rank, token: LockToken, wall_ms: u64) -> Self {
        Self { rank, token, lease_until: Instant(0), wall_ms, draft: Draft::default() }
    }

    /// Returns the expiry time of the locks that a request takes; `since` is when it arrived (guard T11 in docs/internals/protocol.md). A request
    /// that has waited long gets just enough time for its coordinator to renew the locks. Otherwise each queued request of a dead
    /// coordinator would hold its key for a whole failure timeout.
    pub fn lease(since: Instant, ctx: &Context) -> Instant {
        let timing = ctx.shared.mesh.timing();
        (since + timing.failure_timeout).max(ctx.instant() + 3 * timing.heartbeat_interval())
    }

    fn dropped_at(&self, ctx: &Context) -> Instant {
        self.lease_until + KEPT_TIMEOUTS * ctx.shared.mesh.timing().failure_timeout
    }
}

impl Holders {
    pub fn len(&self) -> usize {
        self.tenures.len()
    }

    pub fn is_empty(&self) -> bool {
        self.tenures.is_empty()
    }

    pub fn get(&self, id: AttemptId) -> Option<&LockHolder> {
        self.tenures.get(&id)?.holder.as_ref()
    }

    pub fn drafts(&self) -> impl Iterator<Item = &Draft> {
        self.tenures.values().filter_map(|tenure| Some(&tenure.holder.as_ref()?.draft))
    }

    pub fn is_live(&self, id: AttemptId) -> bool {
        self.tenures.get(&id).is_some_and(|tenure| !tenure.has_lapsed)
    }

    pub fn has_locked(&self, key: &[u8]) -> bool {
        self.whole_range.is_some() || self.by_key.contains_key(key)
    }

    /// Whether a live holder that is older than `rank` has a lock of this kind.
    pub fn has_older(&self, obstacle: &Obstacle, rank: Rank) -> bool {
        let id = match obstacle {
            Obstacle::Key(key) => self.by_key.get(key),
            Obstacle::WholeRange => self.whole_range.as_ref(),
            Obstacle::Any => self.live.first().map(|(_, id)| id),
        };
        id.map(|id| &self.tenures[id]).is_some_and(|tenure| tenure.rank < rank && !tenure.has_lapsed)
    }

    /// The attempts that have locked any of these keys. An attempt may appear more than once.
    pub fn overlapping(&self, wanted: &LockSet) -> impl Iterator<Item = AttemptId> {
        let (keys, tenures) = match wanted {
            LockSet::Keys(keys) => (Some(keys), None),
            LockSet::All => (None, Some(&self.tenures)),
        };
        let of_range = self.whole_range.filter(|_| keys.is_none_or(|keys| !keys.is_empty()));
        let of_keys = keys.into_iter().flatten().filter_map(|key| self.by_key.get(key));
        let of_any_key = tenures.into_iter().flatten().filter(|(_, tenure)| !tenure.keys.is_empty()).map(|(id, _)| id);
        of_range.into_iter().chain(of_keys.chain(of_any_key).copied())
    }

    /// Locks keys that no other attempt has locked. [`Holders::put_back`] must follow, or the attempt loses all its locks.
    pub fn grant(&mut self, id: AttemptId, rank: Rank, keys: &LockSet) {
        let new = || Tenure { rank, holder: None, keys: Vec::new(), check_at: Instant(0), has_lapsed: false };
        let tenure = self.tenures.entry(id).or_insert_with(new);
        match keys {
            LockSet::Keys(keys) => {
                tenure.keys.extend(keys.iter().filter(|key| self.by_key.insert((*key).clone(), id).is_none()).cloned());
            }
            LockSet::All => self.whole_range = Some(id),
        }
        self.running = Some(id);
    }

    pub fn take(&mut self, id: AttemptId) -> Option<LockHolder> {
        let holder = self.tenures.get_mut(&id)?.holder.take();
        self.running = Some(id);
        holder
    }

    pub fn put_back(&mut self, id: AttemptId, holder: LockHolder) {
        let tenure = self.tenures.get_mut(&id).expect("a holder has acquired its locks");
        debug_assert_eq!(tenure.rank, holder.rank);
        let lease_until = tenure.holder.insert(holder).lease_until;
        self.running = None;
        self.schedule(id, lease_until, false);
    }

    /// The attempt whose commands have started to run, and whose holder has not been put back.
    pub fn running(&self) -> Option<AttemptId> {
        self.running
    }

    /// Extends a lease. Returns false if the attempt has no locks here.
    pub fn renew(&mut self, id: AttemptId, until: Instant) -> bool {
        let Some(holder) = self.tenures.get_mut(&id).and_then(|tenure| tenure.holder.as_mut()) else { return false };
        holder.lease_until = holder.lease_until.max(until);
        let until = holder.lease_until;
        self.schedule(id, until, false);
        true
    }

    fn schedule(&mut self, id: AttemptId, check_at: Instant, has_lapsed: bool) {
        let tenure = self.tenures.get_mut(&id).expect("the attempt has locks");
        self.checks.remove(&(tenure.check_at, id));
        self.checks.insert((check_at, id));
        (tenure.check_at, tenure.has_lapsed) = (check_at, has_lapsed);
        if has_lapsed {
            self.live.remove(&(tenure.rank, id));
        } else if !tenure.keys.is_empty() || self.whole_range == Some(id) {
            self.live.insert((tenure.rank, id));
        }
    }

    /// Drops an attempt's locks, and wakes the next requests that wait for them.
    pub fn remove(&mut self, id: AttemptId, lines: &mut Lines) {
        self.wake_waiters(id, lines);
        let Some(tenure) = self.tenures.remove(&id) else { return };
        tenure.keys.iter().for_each(|key| _ = self.by_key.remove(key));
        self.live.remove(&(tenure.rank, id));
        self.checks.remove(&(tenure.check_at, id));
        self.whole_range.take_if(|holder| *holder == id);
        self.running.take_if(|running| *running == id);
    }

    fn wake_waiters(&self, id: AttemptId, lines: &mut Lines) {
        if let Some(tenure) = self.tenures.get(&id) {
            lines.wake_keys(&tenure.keys);
        }
        if self.whole_range == Some(id) {
            lines.wake(&Obstacle::WholeRange);
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.checks.first().map(|(at, _)| *at)
    }

    /// Looks at the holders whose lease has expired: lets them lapse, at once if their coordinator is down, and drops them in the end.
    pub fn check_leases(&mut self, lines: &mut Lines, ctx: &Context) {
        let (now, timing) = (ctx.instant(), ctx.shared.mesh.timing());
        let heartbeat = timing.heartbeat_interval();
        while let Some(&(due, id)) = self.checks.first().filter(|(due, _)| *due <= now) {
            let Some(holder) = self.get(id).filter(|holder| due < holder.dropped_at(ctx)) else {
                self.remove(id, lines);
                continue;
            };
            let (lapses_at, dropped_at) = (holder.lease_until + timing.failure_timeout, holder.dropped_at(ctx));
            if !is_up(id, ctx) || due >= lapses_at {
                self.schedule(id, dropped_at, true);
                self.wake_waiters(id, lines);
            } else if now < lapses_at {
                self.schedule(id, lapses_at.min(now + heartbeat), false);
            } else {
                // This check is late, so this worker was busy itself, and a renewal may be waiting in its mailbox.
                self.schedule(id, now + heartbeat, false);
            }
        }
    }
}
