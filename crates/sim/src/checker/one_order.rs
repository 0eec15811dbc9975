//! All commands of some pipelines have one order that agrees with real time, and with the order
//! of each pipeline (guard G31 in docs/internals/protocol.md). The check searches for that order.

use std::collections::BTreeSet;

use crate::clock::Time;

/// The number of keys that the commands share.
pub(crate) const KEYS: usize = 4;

/// The value of each key. Zero stands for a missing key.
type Values = [u32; KEYS];

/// The keys that a command concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The value of the key with this index.
    Key(usize),
    /// Which keys exist, as one bit for each.
    Names,
    /// How many keys exist.
    Count,
    /// All keys, which get the value that the command stores.
    All,
}

/// A command that has taken effect, or may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub subject: Subject,
    /// The value that the command has found, if its reply tells.
    pub found: Option<u32>,
    /// The value that it stores.
    pub stores: Option<u32>,
    /// Whether it stores that only if the key is missing.
    pub needs_absence: bool,
    /// When its pipeline was sent.
    pub start: Time,
    /// When its pipeline ended. None if it may take effect at any later time, or never.
    pub end: Option<Time>,
}

impl Step {
    /// None if the reply contradicts these values.
    fn apply(self, mut values: Values) -> Option<Values> {
        let existing = (0..KEYS).filter(|key| values[*key] != 0);
        let (present, changed) = match self.subject {
            Subject::Key(key) => (values[key], key..key + 1),
            Subject::Names => (existing.map(|key| 1 << key).sum(), 0..0),
            Subject::Count => (existing.count() as u32, 0..0),
            Subject::All => (0, 0..KEYS),
        };
        if self.found.is_some_and(|found| found != present) {
            return None;
        }
        if let Some(stored) = self.stores.filter(|_| !self.needs_absence || present == 0) {
            values[changed].fill(stored);
        }
        Some(values)
    }
}

/// Checks the steps of each pipeline. The keys are missing at first.
pub(crate) fn check_one_order(pipelines: &[Vec<Step>]) -> Result<(), String> {
    let mut open = vec![(vec![0; pipelines.len()], Values::default())];
    let mut seen = BTreeSet::new();
    while let Some((positions, values)) = open.pop() {
        let left = pipelines.iter().zip(&positions).flat_map(|(steps, position)| &steps[*position..]);
        let Some(first_end) = left.filter_map(|step| step.end).min() else { return Ok(()) };
        for (index, steps) in pipelines.iter().enumerate() {
            let Some(step) = steps.get(positions[index]).filter(|step| step.start <= first_end) else { continue };
            let skipped = step.end.is_none().then_some(values);
            for values in step.apply(values).into_iter().chain(skipped) {
                let mut positions = positions.clone();
                positions[index] += 1;
                if seen.insert((positions.clone(), values)) {
                    open.push((positions, values));
                }
            }
        }
    }
    Err(format!("no order explains these pipelines: {pipelines:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Step = Step {
        subject: Subject::All,
        found: None,
        stores: None,
        needs_absence: false,
        start: Time(0),
        end: Some(Time(9)),
    };

    fn set(key: usize) -> Step {
        Step { subject: Subject::Key(key), stores: Some(1), ..STEP }
    }

    fn get(key: usize, found: u32) -> Step {
        Step { subject: Subject::Key(key), found: Some(found), ..STEP }
    }

    #[test]
    fn a_new_version_with_old_data_is_found() {
        let holds =
            |version, data| check_one_order(&[vec![set(0), set(1)], vec![get(1, version), get(0, data)]]).is_ok();
        assert_eq!([holds(0, 0), holds(0, 1), holds(1, 1), holds(1, 0)], [true, true, true, false]);
    }

    #[test]
    fn a_listing_a_count_and_a_flush_concern_all_keys_at_one_instant() {
        let all = |subject, found| Step { subject, found: Some(found), ..STEP };
        let sees = |step| check_one_order(&[vec![set(0), set(1)], vec![step]]).is_ok();
        assert_eq!([0, 1, 2, 3].map(|names| sees(all(Subject::Names, names))), [true, true, false, true]);
        assert_eq!([2, 3].map(|count| sees(all(Subject::Count, count))), [true, false]);
        let flush = Step { stores: Some(0), ..STEP };
        let holds = |names| check_one_order(&[vec![set(0), set(1), all(Subject::Names, names)], vec![flush]]).is_ok();
        assert_eq!([0, 1, 2, 3].map(holds), [true, false, true, true]);
    }

    #[test]
    fn two_clients_that_miss_each_other_are_found() {
        let holds = |found| check_one_order(&[vec![set(0), get(1, 0)], vec![set(1), get(0, found)]]).is_ok();
        assert_eq!([holds(1), holds(0)], [true, false]);
    }

    #[test]
    fn only_a_write_with_an_unknown_outcome_may_be_missed_after_its_end() {
        let late_miss = Step { start: Time(10), end: Some(Time(11)), ..get(0, 0) };
        assert!(check_one_order(&[vec![set(0)], vec![late_miss]]).is_err());
        assert!(check_one_order(&[vec![Step { end: None, ..set(0) }], vec![late_miss]]).is_ok());
    }
}
