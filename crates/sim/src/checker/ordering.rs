//! The writes of a pipeline become visible in the order that `client.ordering` promises (guard G31 in docs/internals/protocol.md).
//!
//! Each write has its own key, and stays visible once it is. So the order is broken if a read misses a write although it started after
//! a dependent write had been seen or acknowledged.

use keyval_pipeline::Ordering;

use crate::clock::Time;

/// What a write means to other clients. In causal mode it waits for the earlier writes of lower levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Value,
    Reference,
    Signal,
}

/// What the producer has learned about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Acknowledged,
    /// Refused with `TRYAGAIN` or `CLUSTERDOWN`, which stops the writes that wait for it.
    Unavailable,
    /// Refused for another reason, such as `OOM`, which stops no other write.
    Rejected,
    Unknown,
}

/// One write of a pipeline, and what reads have shown of it.
#[derive(Clone, Debug)]
pub(crate) struct OrderedWrite {
    pub command: String,
    pub level: Level,
    /// The key's hash tag. Writes with the same tag are in one slot.
    pub tag: u32,
    pub fate: Fate,
    /// When a client first knew that the write had taken effect.
    pub seen: Option<Time>,
    /// When the last read that missed the write was sent.
    pub missed: Option<Time>,
}

/// Checks the writes of one pipeline. `may_reject` says that an unknown outcome may hide a [`Fate::Rejected`].
pub(crate) fn check_order(writes: &[OrderedWrite], ordering: Ordering, may_reject: bool) -> Result<(), String> {
    for (position, later) in writes.iter().enumerate() {
        let Some(seen) = later.seen else { continue };
        if matches!(later.fate, Fate::Unavailable | Fate::Rejected) {
            return Err(format!("a refused write took effect: {later:?}"));
        }
        let is_missed = |write: &OrderedWrite| write.missed.is_some_and(|missed| missed > seen);
        if is_missed(later) {
            return Err(format!("a write vanished: {later:?}"));
        }
        for earlier in writes[..position].iter().filter(|earlier| precedes(earlier, later, ordering, may_reject)) {
            if earlier.fate == Fate::Unavailable || is_missed(earlier) {
                return Err(format!("{later:?} took effect without {earlier:?}"));
            }
        }
    }
    Ok(())
}

/// Whether `later` may take effect only after `earlier`.
fn precedes(earlier: &OrderedWrite, later: &OrderedWrite, ordering: Ordering, may_reject: bool) -> bool {
    let waits = match ordering {
        Ordering::Strict => true,
        Ordering::Causal => earlier.level < later.level,
        Ordering::Slot => false,
    };
    match earlier.fate {
        Fate::Acknowledged => waits || earlier.tag == later.tag,
        Fate::Unavailable => waits,
        Fate::Unknown => waits && !may_reject,
        Fate::Rejected => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODES: [Ordering; 3] = [Ordering::Strict, Ordering::Causal, Ordering::Slot];

    /// A value in slot 0 that a read missed at the time `missed`, and a second write that was seen at time 5.
    fn pair(fate: Fate, missed: u64, (level, tag): (Level, u32)) -> [OrderedWrite; 2] {
        let (command, missed) = (String::new(), Some(Time(missed)));
        let value = OrderedWrite { command, level: Level::Value, tag: 0, fate, seen: None, missed };
        let second =
            OrderedWrite { level, tag, fate: Fate::Acknowledged, seen: Some(Time(5)), missed: None, ..value.clone() };
        [value, second]
    }

    fn verdicts(writes: &[OrderedWrite]) -> [bool; 3] {
        MODES.map(|ordering| check_order(writes, ordering, false).is_ok())
    }

    #[test]
    fn a_value_may_be_missed_until_its_reference_is_seen() {
        assert_eq!(verdicts(&pair(Fate::Acknowledged, 4, (Level::Reference, 0))), [true; 3]);
    }

    #[test]
    fn each_mode_finds_the_overtaking_that_it_forbids() {
        assert_eq!(verdicts(&pair(Fate::Acknowledged, 6, (Level::Value, 1))), [false, true, true]);
        assert_eq!(verdicts(&pair(Fate::Acknowledged, 6, (Level::Reference, 1))), [false, false, true]);
        assert_eq!(verdicts(&pair(Fate::Acknowledged, 6, (Level::Value, 0))), [false; 3]);
    }

    #[test]
    fn a_reference_to_a_failed_value_is_found_unless_memory_was_full() {
        assert_eq!(verdicts(&pair(Fate::Unavailable, 0, (Level::Reference, 1))), [false, false, true]);
        assert_eq!(verdicts(&pair(Fate::Rejected, 6, (Level::Reference, 1))), [true; 3]);
        let unknown = pair(Fate::Unknown, 6, (Level::Signal, 1));
        assert_eq!(verdicts(&unknown), [false, false, true]);
        assert_eq!(check_order(&unknown, Ordering::Strict, true), Ok(()));
    }

    #[test]
    fn a_refused_write_that_is_seen_is_found() {
        let [_, seen] = pair(Fate::Acknowledged, 0, (Level::Value, 0));
        assert_eq!(verdicts(&[OrderedWrite { fate: Fate::Unavailable, ..seen }]), [false; 3]);
    }
}
