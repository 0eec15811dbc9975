//! A breadth-first search of all states of a model.

use std::collections::BTreeSet;

/// The description of an invariant that a state violates.
pub type Violation = &'static str;

/// Returns the number of states, or a violation with the shortest run that leads to it. `after` is None if an event is not possible.
pub fn search<State: Copy + Default + Ord, Event: Copy>(
    events: &[Event],
    after: impl Fn(State, Event) -> Option<State>,
    check: impl Fn(&State) -> Result<(), Violation>,
) -> Result<usize, (Violation, Vec<Event>)> {
    let mut seen = BTreeSet::from([State::default()]);
    // Each state with its predecessor's index and the event between them.
    let mut found = vec![(State::default(), None::<(usize, Event)>)];
    let mut index = 0;
    while let Some(&(state, origin)) = found.get(index) {
        if let Err(violation) = check(&state) {
            let mut run: Vec<Event> = std::iter::successors(origin, |(at, _)| found[*at].1).map(|it| it.1).collect();
            run.reverse();
            return Err((violation, run));
        }
        for event in events {
            let next = after(state, *event).filter(|next| *next != state && seen.insert(*next));
            found.extend(next.map(|next| (next, Some((index, *event)))));
        }
        index += 1;
    }
    Ok(found.len())
}

pub fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
