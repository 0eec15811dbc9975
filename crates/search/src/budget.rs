//! How much work one slice may do.

/// The work that is left to a slice. It is counted, not timed, so that a simulation repeats itself.
/// A unit is roughly a nanosecond of an optimized build.
///
/// Every call that takes a budget makes some progress, even if the budget is spent.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    units: u64,
    spent: u64,
}

/// The work on one document that is not worth interrupting, since that takes a copy of it.
const DOCUMENT_UNITS: u64 = 100_000;

impl Budget {
    /// A budget of so many units.
    pub fn new(units: u64) -> Self {
        Self { units, spent: 0 }
    }

    /// About a millisecond.
    pub fn slice() -> Self {
        Self::new(1_000_000)
    }

    /// The budget for checking one document. The caller spends from this one what that has spent.
    pub(crate) fn for_document(&self) -> Self {
        Self::new(self.left().max(self.units.min(DOCUMENT_UNITS)))
    }

    /// Whether the caller should let other work run.
    pub fn is_spent(&self) -> bool {
        self.spent >= self.units
    }

    /// The units that are left.
    pub fn left(&self) -> u64 {
        self.units.saturating_sub(self.spent)
    }

    /// The work that has been done, which may be more than the budget allowed.
    pub fn spent(&self) -> usize {
        self.spent as usize
    }

    /// Counts work that has been done.
    pub fn spend(&mut self, units: usize) {
        self.spent = self.spent.saturating_add(units as u64);
    }
}
