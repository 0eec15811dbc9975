//! The units in which commands take and report an expiry.

use super::CommandError;
use crate::keyspace::Entry;

/// The unit of an expiry argument or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unit {
    /// Milliseconds rather than seconds.
    millis: bool,
    /// A Unix time rather than a time to live.
    absolute: bool,
}

impl Unit {
    pub(crate) const EX: Self = Self { millis: false, absolute: false };
    pub(crate) const PX: Self = Self { millis: true, absolute: false };
    pub(super) const EXAT: Self = Self { millis: false, absolute: true };
    pub(super) const PXAT: Self = Self { millis: true, absolute: true };

    /// The unit that an option of `SET` or `GETEX` names.
    pub(crate) fn of_option(option: &[u8]) -> Option<Self> {
        let units = [("EX", Self::EX), ("PX", Self::PX), ("EXAT", Self::EXAT), ("PXAT", Self::PXAT)];
        units.into_iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(option)).map(|(_, unit)| unit)
    }

    /// Converts `time` to Unix milliseconds, which may be negative. Fails on overflow.
    pub(super) fn to_unix_ms(self, time: i64, wall_ms: u64, command: &'static str) -> Result<i64, CommandError> {
        let time = if self.millis { Some(time) } else { time.checked_mul(1000) };
        let base = if self.absolute { 0 } else { wall_ms as i64 };
        time.and_then(|time| time.checked_add(base)).ok_or(CommandError::InvalidExpiry(command))
    }

    /// Like [`Unit::to_unix_ms`], for a `time` that must be positive.
    pub(crate) fn positive(self, time: i64, wall_ms: u64, command: &'static str) -> Result<u64, CommandError> {
        if time <= 0 {
            return Err(CommandError::InvalidExpiry(command));
        }
        self.to_unix_ms(time, wall_ms, command).map(|expiry| expiry as u64)
    }

    /// The expiry of a key that has not expired, in this unit: -1 without one, -2 for a missing key.
    pub(crate) fn expiry_of(self, entry: Option<Entry<'_>>, wall_ms: u64) -> i64 {
        let Some(entry) = entry else { return -2 };
        entry.expires_ms.map_or(-1, |expiry| self.convert(expiry, wall_ms))
    }

    /// Converts an expiry in Unix milliseconds, which must not have passed, to this unit.
    pub(super) fn convert(self, expiry: u64, wall_ms: u64) -> i64 {
        let time = if self.absolute { expiry } else { expiry - wall_ms };
        (if self.millis { time } else { time.saturating_add(500) / 1000 }) as i64
    }

    /// Like [`Unit::convert`], but a part of a second counts as a whole one.
    pub(super) fn convert_rounding_up(self, expiry: u64, wall_ms: u64) -> i64 {
        self.convert(if self.millis { expiry } else { expiry.saturating_add(499) }, wall_ms)
    }
}
