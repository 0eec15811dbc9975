//! How a running transaction reaches the heads of its ranges.

use keyval_types::RangeId;

use super::failure::Failure;
use super::protocol::{Plan, RangeStep, StepResult};

/// What the head of one range is asked to run.
#[derive(Debug)]
pub struct Work {
    /// The range.
    pub range: RangeId,
    /// The steps, in order.
    pub steps: Vec<RangeStep>,
    /// Filled in once the wave is complete.
    pub plan: Option<Plan>,
}

/// What a head has made of its [`Work`].
#[derive(Debug)]
pub struct Results {
    /// One result for each step that has run.
    pub results: Vec<StepResult>,
    /// The size of the transaction's uncommitted changes in the range.
    pub draft_bytes: usize,
    /// The [measured](keyval_meter::measure) memory of the results.
    pub allocated: i64,
}

/// The heads of the ranges, as a running transaction sees them. Both methods suspend the transaction.
pub trait Ranges {
    /// Runs steps in several ranges at once, which are in ascending order. Returns the results in the same order.
    ///
    /// # Errors
    /// When the attempt is over.
    fn run(&self, work: Vec<Work>) -> Result<Vec<Results>, Failure>;

    /// Lets the coordinator's thread do other work.
    ///
    /// # Errors
    /// When the attempt is over.
    fn pause(&self) -> Result<(), Failure>;
}
