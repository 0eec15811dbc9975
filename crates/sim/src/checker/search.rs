//! Searches for an order of operations that agrees with real time and explains every reply.
//!
//! This is the search of Wing and Gong (Testing and Verifying Concurrent Objects, 1993) in the form of Lowe (Testing for
//! Linearizability, 2017). Operations take effect as late as they can, just before a reply, and a configuration (the state, and which
//! open operations are done) is visited once. Each reply leaves a few possible configurations, so the search is exact and takes linear
//! time while few operations are open at once.
//!
//! An operation without a reply stays open forever: it may take effect at any later time, or never. Of two configurations that differ
//! only in such operations, the one that needs fewer stands for both.

use std::collections::BTreeMap;

use super::CallOutcome;
use crate::clock::Time;
use keyval_types::Generation;

/// The linearizability search gives up after visiting this many configurations (a state, and the operations that led to it).
const MAX_VISITS: usize = 100_000;

/// The most operations that may be in flight at once, because each takes one bit of a `u64`.
const MAX_OPEN: usize = 64;

/// An operation with a sequential specification.
pub(super) trait Modelled {
    type State: Clone + Ord;

    /// The state after running the operation in `state`. None if that would not give the reply that the client observed.
    fn explain(&self, state: &Self::State) -> Option<Self::State>;

    /// The state after the operation, whatever its reply.
    fn apply(&self, state: &Self::State) -> Self::State;
}

/// The interval in which an operation may take effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub start: Time,
    /// None if the operation may take effect at any later time, or never. Its reply is then ignored.
    pub end: Option<Time>,
}

impl Span {
    /// The interval in which an operation may take effect within one generation of its range (the time between two losses of
    /// data). None if it can have no effect in that generation.
    pub fn within(
        generation: Generation,
        came: &CallOutcome,
        start: (Time, Generation),
        end: (Time, Generation),
    ) -> Option<Self> {
        let end = match came {
            CallOutcome::Answer(_) if start.1 == generation && end.1 == generation => Some(end.0),
            CallOutcome::Answer(_) if (start.1..=end.1).contains(&generation) => None,
            CallOutcome::Unknown if start.1 <= generation => None,
            _ => return None,
        };
        Some(Self { start: start.0, end })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// No sequential order can produce the reply of the operation with this index.
    Unexplained(usize),
    /// There are too many possible orders to check.
    TooWide,
}

/// Searches for a linearization of a history that begins in one of the `initial` states. `spans` has one item for each operation.
pub(super) fn search<O: Modelled>(
    history: &[O],
    spans: impl Iterator<Item = Option<Span>>,
    initial: Vec<O::State>,
) -> Result<(), Failure> {
    let mut events = Vec::new();
    for (index, span) in spans.enumerate().filter_map(|(index, span)| Some((index, span?))) {
        events.push((span.start, Event::Request, Open { index, has_reply: span.end.is_some() }));
        events.extend(span.end.map(|end| (end, Event::Reply, Open { index, has_reply: true })));
    }
    events.sort_unstable();
    // What starts after the last reply cannot explain any reply.
    events.truncate(events.iter().rposition(|(_, event, _)| *event == Event::Reply).map_or(0, |last| last + 1));
    let configurations = initial.into_iter().map(|state| Configuration { state, done: 0, done_unknown: 0 }).collect();
    let mut search = Search { history, open: [None; MAX_OPEN], configurations, visits: 0 };
    events.into_iter().try_for_each(|(_, event, operation)| match event {
        Event::Request => search.request(operation),
        Event::Reply => search.reply(operation),
    })
}

/// The start or end of an operation. Starts sort first, so an operation that starts as another ends counts as concurrent with it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Request,
    Reply,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Open {
    index: usize,
    has_reply: bool,
}

#[derive(Clone)]
struct Configuration<S> {
    state: S,
    /// A bit mask of the in-flight operations that have already taken effect, among those that get a reply later.
    done: u64,
    /// A bit mask of the operations that have taken effect, among those that never get a reply.
    done_unknown: u64,
}

struct Search<'a, O: Modelled> {
    history: &'a [O],
    open: [Option<Open>; MAX_OPEN],
    configurations: Vec<Configuration<O::State>>,
    visits: usize,
}

impl<O: Modelled> Search<'_, O> {
    fn request(&mut self, operation: Open) -> Result<(), Failure> {
        let free = self.open.iter_mut().find(|slot| slot.is_none()).ok_or(Failure::TooWide)?;
        *free = Some(operation);
        Ok(())
    }

    /// Handles an operation's reply: keeps only the candidate orders (configurations) in which it has taken effect by now.
    fn reply(&mut self, operation: Open) -> Result<(), Failure> {
        let slot = self.open.iter().position(|open| *open == Some(operation)).expect("a reply follows its request");
        let bit = 1 << slot;
        let (mut visited, mut after) = (Minimal(BTreeMap::new()), Minimal(BTreeMap::new()));
        // Search breadth first, so that the orders that apply the fewest operations are found first.
        let mut level = std::mem::take(&mut self.configurations);
        while !level.is_empty() {
            let mut next = Vec::new();
            for configuration in level {
                if configuration.done & bit != 0 {
                    after.insert(Configuration { done: configuration.done & !bit, ..configuration });
                } else if visited.insert(configuration.clone()) {
                    self.visits += 1;
                    self.push_successors(&configuration, &mut next);
                }
            }
            if self.visits > MAX_VISITS {
                return Err(Failure::TooWide);
            }
            level = next;
        }
        self.open[slot] = None;
        self.configurations = after.into_sorted();
        if self.configurations.is_empty() { Err(Failure::Unexplained(operation.index)) } else { Ok(()) }
    }

    fn push_successors(&self, from: &Configuration<O::State>, next: &mut Vec<Configuration<O::State>>) {
        let Configuration { done, done_unknown, .. } = *from;
        for (bit, open) in self.open.iter().enumerate().filter_map(|(slot, open)| Some((1 << slot, (*open)?))) {
            let operation = &self.history[open.index];
            if open.has_reply && done & bit == 0 {
                let state = operation.explain(&from.state);
                next.extend(state.map(|state| Configuration { state, done: done | bit, done_unknown }));
            } else if !open.has_reply && done_unknown & bit == 0 {
                // Skip an operation without a reply if it would change nothing: leaving it pending keeps more orders possible.
                let state = Some(operation.apply(&from.state)).filter(|state| *state != from.state);
                next.extend(state.map(|state| Configuration { state, done, done_unknown: done_unknown | bit }));
            }
        }
    }
}

/// A set of search configurations that omits one if another is equal but has applied only a subset of its unanswered operations.
struct Minimal<S>(BTreeMap<(u64, S), Vec<u64>>);

impl<S: Clone + Ord> Minimal<S> {
    /// Adds a configuration and returns true, unless the set has an equal one that applied only a subset of its unanswered operations.
    fn insert(&mut self, Configuration { state, done, done_unknown }: Configuration<S>) -> bool {
        let minimal = self.0.entry((done, state)).or_default();
        let is_new = minimal.iter().all(|known| known & !done_unknown != 0);
        if is_new {
            minimal.retain(|known| done_unknown & !known != 0);
            minimal.push(done_unknown);
        }
        is_new
    }

    fn into_sorted(self) -> Vec<Configuration<S>> {
        let all = self.0.into_iter().flat_map(|((done, state), minimal)| {
            minimal.into_iter().map(move |done_unknown| Configuration { state: state.clone(), done, done_unknown })
        });
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|it| it.done.count_ones() + it.done_unknown.count_ones());
        all
    }
}
