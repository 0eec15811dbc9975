//! How much work one slice may do.

/// The work that is left to a slice. It is counted, not timed, so that a simulation repeats itself.
/// A unit is roughly a nanosecond of an optimized build.
///
/// Every call that takes a budget makes some progress, even if the budget is spent.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    left: u64,
}

impl Budget {
    /// A budget of so many units.
    pub fn new(units: u64) -> Self {
        Self { left: units }
    }

    /// About a millisecond.
    pub fn slice() -> Self {
        Self::new(1_000_000)
    }

    /// Whether the caller should let other work run.
    pub fn is_spent(&self) -> bool {
        self.left == 0
    }

    /// The units that are left.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Counts work that has been done.
    pub fn spend(&mut self, units: usize) {
        self.left = self.left.saturating_sub(units as u64);
    }
}
