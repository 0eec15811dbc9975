//! Combines the deadlines of a state machine's parts.

use keyval_types::Instant;

/// The earliest of the deadlines that are set.
///
/// Every step calls this several times. A plain loop compiles to a few comparisons, where
/// `flatten().min()` copies the array and keeps an iterator's state in memory.
#[inline(always)]
pub fn earliest<const N: usize>(deadlines: [Option<Instant>; N]) -> Option<Instant> {
    const NEVER: Instant = Instant(u64::MAX);
    let mut first = NEVER;
    for deadline in &deadlines {
        first = first.min(deadline.unwrap_or(NEVER));
    }
    (first != NEVER).then_some(first)
}
