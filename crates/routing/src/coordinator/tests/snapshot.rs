//! The model's client that reads the first two ranges without locks (guard T16 in docs/internals/protocol.md).
//!
//! Its requests arrive at any time after they were sent. It gives up as soon as a key changes that it has yet to read, because the age
//! in that reply would be too low, and may then try again. The two values that it accepts must have been current at one instant of the read.

use super::model::Value;

pub const RANGES: usize = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Snapshot {
    #[default]
    Idle,
    Reading {
        values: [Option<Value>; RANGES],
        /// One bit for each pair of values that the serial execution has had since the requests were sent.
        current: u64,
    },
    /// The client has accepted values that were never current together.
    Torn,
}

impl Snapshot {
    pub fn is_torn(self) -> bool {
        self == Self::Torn
    }

    /// None if a read is under way.
    pub fn send(&mut self) -> Option<()> {
        (*self == Self::Idle).then(|| *self = Self::Reading { values: [None; RANGES], current: 0 })
    }

    /// Takes the value of a range. None if the client does not wait for it.
    pub fn read(&mut self, range: usize, value: Value) -> Option<()> {
        let Self::Reading { values, current } = self else { return None };
        values[range].is_none().then(|| values[range] = Some(value))?;
        if let [Some(first), Some(second)] = *values {
            *self = if *current & bit(first, second) == 0 { Self::Torn } else { Self::Idle };
        }
        Some(())
    }

    /// Follows an event, given the serial execution after it and the ranges whose heads have noted a change.
    pub fn observe(&mut self, serial: &[Value], has_changed: impl Fn(usize) -> bool) {
        let Self::Reading { values, current } = self else { return };
        *current |= bit(serial[0], serial[1]);
        if (0..RANGES).any(|range| values[range].is_none() && has_changed(range)) {
            *self = Self::Idle;
        }
    }
}

/// A value has three bits.
fn bit(first: Value, second: Value) -> u64 {
    1 << (first << 3 | second)
}
