//! The claims of the requests that are blocked by locks, indexed so that a release wakes only the next of them.
//!
//! Each blocked request stands in the *line* of one obstacle, ordered by age, and reserves all the
//! keys that it claims. Whatever may remove an obstacle wakes the oldest read, write and lock request
//! of its line. A request that leaves a line wakes the next one. A request that is still blocked
//! wakes nobody, because the younger ones are blocked too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_types::{Instant, RangeId};

use super::claims::{Access, Conflict, Extent, HolderId, Obstacle, Rank};
use crate::chain::execution::held::RequestNumber;

type Place = (Rank, RequestNumber);

/// The reads, the writes and the lock requests that wait for one obstacle.
type Line = [BTreeSet<Place>; 3];

#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    /// Each request's conflict, and when its patience is looked at next.
    blocked: BTreeMap<RequestNumber, (Box<Conflict>, Instant)>,
    checks: BTreeSet<(Instant, RequestNumber)>,
    /// No line is empty.
    lines: BTreeMap<Obstacle, Line>,
    /// For each obstacle, the requests whose claims make it one for younger transactions. No set is empty.
    reservations: BTreeMap<Obstacle, BTreeSet<Place>>,
    /// The blocked request of each attempt in each range.
    attempts: BTreeMap<HolderId, RequestNumber>,
    /// The requests whose obstacle may be gone.
    woken: BTreeSet<Place>,
}

fn kind(access: Access) -> usize {
    match access {
        Access::Read => 0,
        Access::Write => 1,
        Access::Lock(_) => 2,
    }
}

impl Lines {
    pub fn get(&self, number: RequestNumber) -> Option<&Conflict> {
        self.blocked.get(&number).map(|(conflict, _)| &**conflict)
    }

    pub fn of_attempt(&self, id: HolderId) -> Option<RequestNumber> {
        self.attempts.get(&id).copied()
    }

    /// Whether a request that is older than `rank` has made a reservation of this kind (guard T2 in docs/internals/protocol.md).
    pub fn has_older(&self, obstacle: &Obstacle, rank: Rank) -> bool {
        self.reservations.get(obstacle).and_then(BTreeSet::first).is_some_and(|(oldest, _)| *oldest < rank)
    }

    /// Whether any request that waits has reserved this key.
    pub fn has_reserved(&self, range: RangeId, key: &[u8]) -> bool {
        let is_reserved = |extent| self.reservations.contains_key(&Obstacle { range, extent });
        !self.reservations.is_empty()
            && is_reserved(Extent::Any)
            && (is_reserved(Extent::WholeRange) || is_reserved(Extent::Key(Bytes::copy_from_slice(key))))
    }

    pub fn insert(&mut self, number: RequestNumber, conflict: Box<Conflict>, check_at: Instant) {
        let place = (conflict.rank, number);
        for obstacle in conflict.claim.reservations() {
            self.reservations.entry(obstacle).or_default().insert(place);
        }
        self.attempts.extend(conflict.claim.access.holder().map(|id| (id, number)));
        self.checks.insert((check_at, number));
        self.blocked.insert(number, (conflict, check_at));
        self.join_line(number);
    }

    /// Withdraws a request's claim, and wakes those that it held back.
    pub fn remove(&mut self, number: RequestNumber) -> Option<Box<Conflict>> {
        self.get(number)?;
        self.leave_line(number);
        let (conflict, check_at) = self.blocked.remove(&number)?;
        self.checks.remove(&(check_at, number));
        let place = (conflict.rank, number);
        for obstacle in conflict.claim.reservations() {
            let places = self.reservations.get_mut(&obstacle).expect("a blocked request has reserved its keys");
            let was_oldest = places.first() == Some(&place);
            places.remove(&place);
            if places.is_empty() {
                self.reservations.remove(&obstacle);
            }
            if was_oldest {
                self.wake(obstacle.range, obstacle.extent);
            }
        }
        if let Some(id) = conflict.claim.access.holder().filter(|id| self.of_attempt(*id) == Some(number)) {
            self.attempts.remove(&id);
        }
        Some(conflict)
    }

    /// Moves a request to the line of another obstacle.
    pub fn move_to(&mut self, number: RequestNumber, obstacle: Obstacle) {
        self.leave_line(number);
        self.blocked.get_mut(&number).expect("the request is blocked").0.obstacle = obstacle;
        self.join_line(number);
    }

    fn join_line(&mut self, number: RequestNumber) {
        let (conflict, _) = &self.blocked[&number];
        let line = self.lines.entry(conflict.obstacle.clone()).or_default();
        line[kind(conflict.claim.access)].insert((conflict.rank, number));
    }

    fn leave_line(&mut self, number: RequestNumber) {
        let (conflict, _) = &self.blocked[&number];
        let place = (conflict.rank, number);
        let line = self.lines.get_mut(&conflict.obstacle).expect("a blocked request stands in a line");
        let places = &mut line[kind(conflict.claim.access)];
        let was_first = places.first() == Some(&place);
        places.remove(&place);
        if self.woken.remove(&place) || was_first {
            self.woken.extend(places.first());
        }
        if line.iter().all(BTreeSet::is_empty) {
            self.lines.remove(&conflict.obstacle);
        }
    }

    pub fn wake(&mut self, range: RangeId, extent: Extent) {
        let line = self.lines.get(&Obstacle { range, extent });
        self.woken.extend(line.into_iter().flatten().filter_map(BTreeSet::first));
    }

    /// Wakes the next requests that wait for any of these keys, or for all keys of their range.
    pub fn wake_keys<'k>(&mut self, range: RangeId, keys: impl IntoIterator<Item = &'k Bytes>) {
        if !self.lines.is_empty() {
            keys.into_iter().for_each(|key| self.wake(range, Extent::Key(key.clone())));
            self.wake(range, Extent::Any);
        }
    }

    pub fn wake_all(&mut self) {
        self.woken.extend(self.lines.values().flatten().filter_map(BTreeSet::first));
    }

    pub fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// The oldest woken request. It stays in its line.
    pub fn next_woken(&mut self) -> Option<RequestNumber> {
        self.woken.pop_first().map(|(_, number)| number)
    }

    /// The next check of a request's patience.
    pub fn next_check(&self) -> Option<(Instant, RequestNumber)> {
        self.checks.first().copied()
    }

    pub fn postpone_check(&mut self, number: RequestNumber, until: Instant) {
        let (_, check_at) = self.blocked.get_mut(&number).expect("the request is blocked");
        self.checks.remove(&(std::mem::replace(check_at, until), number));
        self.checks.insert((until, number));
    }
}
