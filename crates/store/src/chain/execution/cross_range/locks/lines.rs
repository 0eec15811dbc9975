//! The claims of the requests that are blocked by locks, indexed so that a release wakes only the next of them.
//!
//! Each blocked request stands in the *line* of one obstacle, ordered by age, and reserves all the
//! keys that it claims. Whatever may remove an obstacle wakes the oldest read, write and lock request
//! of its line. A request that leaves a line wakes the next one. A request that is still blocked
//! wakes nobody, because the younger ones are blocked too.

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::Instant;

use super::claims::{Access, ByAge, Conflict, HolderId, Lock, Rank};
use crate::chain::execution::held::RequestNumber;
use keyval_routing::timers::Timers;

/// Reads, writes and lock requests wait for different things, so each kind has a line of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Read,
    Write,
    Lock,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    blocked: BTreeMap<RequestNumber, Box<Conflict>>,
    /// When each request's patience is looked at next.
    pub checks: Timers<RequestNumber>,
    lines: ByAge<(Lock, Kind), RequestNumber>,
    /// The requests whose claims make each lock an obstacle for younger transactions.
    reservations: ByAge<Lock, RequestNumber>,
    /// The blocked request of each attempt in each range.
    attempts: BTreeMap<HolderId, RequestNumber>,
    /// The requests whose obstacle may be gone.
    woken: BTreeSet<(Rank, RequestNumber)>,
}

fn line_of(conflict: &Conflict) -> (Lock, Kind) {
    match conflict.claim.access {
        Access::Read => (conflict.obstacle, Kind::Read),
        Access::Write => (conflict.obstacle, Kind::Write),
        Access::Lock(_) => (conflict.obstacle, Kind::Lock),
    }
}

impl Lines {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.blocked.is_empty()
    }

    pub fn get(&self, number: RequestNumber) -> Option<&Conflict> {
        self.blocked.get(&number).map(Box::as_ref)
    }

    pub fn of_attempt(&self, id: HolderId) -> Option<RequestNumber> {
        self.attempts.get(&id).copied()
    }

    /// The age of the oldest request that has reserved a lock (guard T2 in docs/internals/protocol.md).
    pub fn reserved_since(&self, lock: Lock) -> Option<Rank> {
        self.reservations.oldest(lock).map(|(rank, _)| rank)
    }

    pub fn insert(&mut self, number: RequestNumber, conflict: Box<Conflict>, check_at: Instant) {
        let place = (conflict.rank, number);
        conflict.claim.implied().for_each(|lock| self.reservations.insert(lock, place));
        self.lines.insert(line_of(&conflict), place);
        self.attempts.extend(conflict.claim.access.holder().map(|id| (id, number)));
        self.checks.set(number, check_at);
        self.blocked.insert(number, conflict);
    }

    /// Withdraws a request's claim, and wakes those that it held back.
    pub fn remove(&mut self, number: RequestNumber) -> Option<Box<Conflict>> {
        let conflict = self.blocked.remove(&number)?;
        let place = (conflict.rank, number);
        self.leave(line_of(&conflict), place);
        self.checks.cancel(number);
        for lock in conflict.claim.implied() {
            if self.reservations.remove(lock, place) {
                self.wake([lock]);
            }
        }
        if let Some(id) = conflict.claim.access.holder().filter(|id| self.of_attempt(*id) == Some(number)) {
            self.attempts.remove(&id);
        }
        Some(conflict)
    }

    /// Moves a request to the line of another obstacle.
    pub fn move_to(&mut self, number: RequestNumber, obstacle: Lock) {
        let conflict = self.blocked.get_mut(&number).expect("the request is blocked");
        let place = (conflict.rank, number);
        let left = line_of(conflict);
        conflict.obstacle = obstacle;
        self.lines.insert(line_of(conflict), place);
        self.leave(left, place);
    }

    fn leave(&mut self, line: (Lock, Kind), place: (Rank, RequestNumber)) {
        let was_first = self.lines.remove(line, place);
        if self.woken.remove(&place) || was_first {
            self.woken.extend(self.lines.oldest(line));
        }
    }

    /// Wakes the next requests that wait for these obstacles.
    pub fn wake(&mut self, obstacles: impl IntoIterator<Item = Lock>) {
        if self.is_empty() {
            return;
        }
        let lines = obstacles.into_iter().flat_map(|lock| [Kind::Read, Kind::Write, Kind::Lock].map(|it| (lock, it)));
        self.woken.extend(lines.filter_map(|line| self.lines.oldest(line)));
    }

    pub fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// The oldest woken request. It stays in its line.
    pub fn next_woken(&mut self) -> Option<RequestNumber> {
        self.woken.pop_first().map(|(_, number)| number)
    }
}
