//! What an attempt at a group of transactions is given, and what it returns.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::{Now, RangeId};

use super::evidence::JoinedKeys;
use super::layout::Layout;
use crate::commands::scripting::{Clock, ScriptLimits, Scripting};

/// What one attempt at a group of transactions runs with.
pub struct Job<'a> {
    /// What the coordinator knows of the mesh.
    pub layout: Layout<'a>,
    /// When the attempt began.
    pub now: Now,
    /// Gives each attempt its own random numbers.
    pub seed: u32,
    /// The limits of scripts.
    pub limits: ScriptLimits,
    /// Measures the running time of scripts. Without a clock, that time is estimated from their work.
    pub clock: Option<Clock>,
    /// Creates the environment for one run of a script.
    pub scripting: &'a dyn Fn() -> Scripting,
}

impl Job<'_> {
    /// Seeds the random numbers of the transaction at this position in the group.
    pub(super) fn seed_of(&self, index: usize) -> u32 {
        self.seed.wrapping_mul(0x9e37_79b9).wrapping_add((index as u32) << 16)
    }
}

/// The result of one transaction, which holds once its group has committed.
#[derive(Debug, PartialEq)]
pub struct Finished {
    /// The reply for the client.
    pub reply: Reply,
    /// Whether the transaction was rolled back.
    pub is_refused: bool,
    /// The number of ranges that it used.
    pub ranges: u32,
    /// Present if a key group could have kept the transaction in fewer ranges.
    pub joined: Option<JoinedKeys>,
    /// For the last transaction of a group: the moving keys that the group has read and left at their sources.
    pub unmoved: Vec<Bytes>,
}

/// The result of a group of transactions.
#[derive(Debug, PartialEq)]
pub struct Executed {
    /// One result for each transaction.
    pub transactions: Vec<Finished>,
    /// The ranges that have run only wrong guesses, steps of refused transactions, or searches for moving keys that they do not
    /// have. They must be aborted instead of committed.
    pub unused: Vec<RangeId>,
}
