//! The claims of the requests that are blocked by locks, indexed so that a release wakes only the next of them.
//!
//! Each blocked request stands in the *line* of one obstacle, ordered by age, and reserves all the keys that it claims. Whatever may
//! remove an obstacle wakes the oldest read, write and lock request of its line. A request that leaves a line wakes the next one. A
//! request that is still blocked wakes nobody, because the younger ones are blocked too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::cross_range::{AttemptId, LockSet};

use super::claims::{Access, Blocked, Obstacle, Rank};
use super::waiters::WaiterNumber;

type Place = (Rank, WaiterNumber);

/// The reads, the writes and the lock requests that wait for one obstacle.
type Line = [BTreeSet<Place>; 3];

#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    blocked: BTreeMap<WaiterNumber, Blocked>,
    /// No line is empty.
    lines: BTreeMap<Obstacle, Line>,
    /// For each obstacle, the requests whose claims make it one for younger transactions. No set is empty.
    reservations: BTreeMap<Obstacle, BTreeSet<Place>>,
    /// The blocked request of each transaction attempt.
    attempts: BTreeMap<AttemptId, WaiterNumber>,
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

/// The obstacles that a reservation of these keys is part of.
fn reserved(keys: &LockSet) -> impl Iterator<Item = Obstacle> {
    let named = if let LockSet::Keys(keys) = keys { Some(keys) } else { None };
    let whole_range = named.is_none().then_some(Obstacle::WholeRange);
    named.into_iter().flatten().cloned().map(Obstacle::Key).chain(whole_range).chain([Obstacle::Any])
}

impl Lines {
    pub fn get(&self, number: WaiterNumber) -> Option<&Blocked> {
        self.blocked.get(&number)
    }

    pub fn of_attempt(&self, id: AttemptId) -> Option<WaiterNumber> {
        self.attempts.get(&id).copied()
    }

    /// Whether a request that is older than `rank` has made a reservation of this kind (guard T2 in docs/internals/protocol.md).
    pub fn has_older(&self, obstacle: &Obstacle, rank: Rank) -> bool {
        self.reservations.get(obstacle).and_then(BTreeSet::first).is_some_and(|(oldest, _)| *oldest < rank)
    }

    /// Whether any request that waits has reserved this key.
    pub fn has_reserved(&self, key: &[u8]) -> bool {
        !self.reservations.is_empty()
            && (self.reservations.contains_key(&Obstacle::WholeRange)
                || self.reservations.contains_key(&Obstacle::Key(Bytes::copy_from_slice(key))))
    }

    pub fn insert(&mut self, number: WaiterNumber, blocked: Blocked) {
        let place = (blocked.rank, number);
        for obstacle in reserved(&blocked.claim.keys) {
            self.reservations.entry(obstacle).or_default().insert(place);
        }
        self.attempts.extend(blocked.claim.access.attempt().map(|id| (id, number)));
        self.join_line(number, blocked);
    }

    /// Withdraws a request's claim, and wakes those that it held back. Returns the request's age.
    pub fn remove(&mut self, number: WaiterNumber) -> Option<Rank> {
        let Blocked { rank, claim, .. } = self.leave_line(number)?;
        for obstacle in reserved(&claim.keys) {
            let places = self.reservations.get_mut(&obstacle).expect("a blocked request has reserved its keys");
            let was_oldest = places.first() == Some(&(rank, number));
            places.remove(&(rank, number));
            if places.is_empty() {
                self.reservations.remove(&obstacle);
            }
            if was_oldest {
                self.wake(&obstacle);
            }
        }
        if let Some(id) = claim.access.attempt() {
            self.attempts.remove(&id);
        }
        Some(rank)
    }

    /// Moves a request to the line of another obstacle.
    pub fn move_to(&mut self, number: WaiterNumber, obstacle: Obstacle) {
        let blocked = self.leave_line(number).expect("the request is blocked");
        self.join_line(number, Blocked { obstacle, ..blocked });
    }

    fn join_line(&mut self, number: WaiterNumber, blocked: Blocked) {
        let line = self.lines.entry(blocked.obstacle.clone()).or_default();
        line[kind(blocked.claim.access)].insert((blocked.rank, number));
        self.blocked.insert(number, blocked);
    }

    fn leave_line(&mut self, number: WaiterNumber) -> Option<Blocked> {
        let blocked = self.blocked.remove(&number)?;
        let place = (blocked.rank, number);
        let line = self.lines.get_mut(&blocked.obstacle).expect("a blocked request stands in a line");
        let places = &mut line[kind(blocked.claim.access)];
        let was_first = places.first() == Some(&place);
        places.remove(&place);
        if self.woken.remove(&place) || was_first {
            self.woken.extend(places.first());
        }
        if line.iter().all(BTreeSet::is_empty) {
            self.lines.remove(&blocked.obstacle);
        }
        Some(blocked)
    }

    pub fn wake(&mut self, obstacle: &Obstacle) {
        self.woken.extend(self.lines.get(obstacle).into_iter().flatten().filter_map(BTreeSet::first));
    }

    /// Wakes the next requests that wait for any of these keys, or for all keys.
    pub fn wake_keys<'k>(&mut self, keys: impl IntoIterator<Item = &'k Bytes>) {
        if !self.lines.is_empty() {
            keys.into_iter().for_each(|key| self.wake(&Obstacle::Key(key.clone())));
            self.wake(&Obstacle::Any);
        }
    }

    pub fn wake_all(&mut self) {
        self.woken.extend(self.lines.values().flatten().filter_map(BTreeSet::first));
    }

    /// The oldest woken request. It stays in its line.
    pub fn next_woken(&mut self) -> Option<WaiterNumber> {
        self.woken.pop_first().map(|(_, number)| number)
    }
}
