//! The simulator's event queue, ordered by true time. Simultaneous events run in a seeded random order, because a fixed order would
//! hide the bugs that need another one.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use rand::RngCore;
use rand_chacha::ChaCha8Rng;

use super::clock::Time;

/// The scheduled events of a run.
#[derive(Debug)]
pub struct Queue<E> {
    now: Time,
    count: u32,
    heap: BinaryHeap<Scheduled>,
    /// The events are large, so they are stored outside the heap. `free` lists the empty slots.
    events: Vec<Option<E>>,
    free: Vec<usize>,
}

/// An event's place in the heap. The earliest is the greatest.
#[derive(Debug, PartialEq, Eq)]
struct Scheduled {
    /// The event's time, random tie-breaker and insertion number, in one integer so that a comparison needs no branch.
    order: u128,
    /// The event's index in [`Queue::events`].
    place: usize,
}

impl Scheduled {
    fn at(&self) -> Time {
        Time((self.order >> 64) as u64)
    }
}

impl Ord for Scheduled {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        other.order.cmp(&self.order)
    }
}

impl PartialOrd for Scheduled {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self { now: Time(0), count: 0, heap: BinaryHeap::new(), events: Vec::new(), free: Vec::new() }
    }
}

impl<E> Queue<E> {
    /// The current simulation time, free of any node's clock drift.
    pub fn now(&self) -> Time {
        self.now
    }

    /// The number of scheduled events.
    pub fn len(&self) -> usize {
        self.heap.len()
    }

    /// Whether no event is scheduled.
    pub fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }

    /// Schedules an event for `at`, or for now if `at` has passed.
    pub fn push(&mut self, at: Time, random: &mut ChaCha8Rng, event: E) {
        self.count = self.count.wrapping_add(1);
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[place] = Some(event);
        let tie_breaker = (u64::from(random.next_u32()) << 32) | u64::from(self.count);
        self.heap.push(Scheduled { order: (u128::from(at.max(self.now).0) << 64) | u128::from(tie_breaker), place });
    }

    /// When the next event happens.
    pub fn next_at(&self) -> Option<Time> {
        self.heap.peek().map(Scheduled::at)
    }

    /// Takes the next event and advances the time to it.
    pub fn pop(&mut self) -> Option<E> {
        let next = self.heap.pop()?;
        self.now = next.at();
        self.free.push(next.place);
        self.events[next.place].take()
    }

    /// Advances the time to `at`. Panics if an event is scheduled before then.
    pub fn advance_to(&mut self, at: Time) {
        assert!(self.next_at().is_none_or(|next| next >= at), "the time must not skip a scheduled event");
        self.now = self.now.max(at);
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn order(seed: u64) -> Vec<u32> {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut queue = Queue::default();
        for event in 0..6 {
            queue.push(Time(u64::from(event / 3)), random, event);
        }
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn events_are_ordered_by_time_and_ties_by_the_seed() {
        let orders: std::collections::BTreeSet<_> = (0..20).map(order).collect();
        assert!(orders.len() > 1);
        for order in orders {
            assert!(order[..3].iter().all(|event| *event < 3), "{order:?}");
        }
        assert_eq!(order(7), order(7));
    }
}
