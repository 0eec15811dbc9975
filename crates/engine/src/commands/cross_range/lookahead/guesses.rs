//! Guesses the result of a step that no head has run yet.

use std::collections::{BTreeMap, VecDeque};

use keyval_messages::client::Reply;
use keyval_types::Now;

use super::log::{Digest, Entry, RangeLog};
use crate::commands::cross_range::draft::{StepContext, run_step};
use crate::commands::cross_range::failure::MAX_BYTES;
use crate::commands::cross_range::pages::FIRST_PAGE_ELEMENTS;
use crate::commands::cross_range::protocol::{RangeStep, StepResult};
use crate::commands::{CallContext, ChangeLog};
use crate::keyspace::Keyspace;

/// The state of a run that goes on with guessed results.
#[derive(Debug, Default)]
pub(super) struct Guesses {
    /// The results of steps that will be undone. The same steps usually follow again, with the same results.
    undone: BTreeMap<Digest, VecDeque<StepResult>>,
    empty: Keyspace,
    log: ChangeLog,
    /// How many more steps may be guessed.
    pub steps_left: usize,
    /// How many more bytes the guessed steps and their results may take.
    pub bytes_left: usize,
}

impl Guesses {
    pub fn new(steps_left: usize, bytes_left: usize) -> Self {
        Self { steps_left, bytes_left, ..Self::default() }
    }

    pub fn remember(&mut self, undone: impl Iterator<Item = Entry>) {
        undone.for_each(|(digest, result)| self.undone.entry(digest).or_default().push_back(result));
    }

    /// What the same step gave before, which makes a loop go on, or else its result in an empty range. None if it fails there.
    pub fn guess(&mut self, (step, digest): (&RangeStep, Digest), range: &RangeLog, now: Now) -> Option<StepResult> {
        let undone = self.undone.get_mut(&digest);
        let undone = undone.and_then(|all| if all.len() > 1 { all.pop_front() } else { all.front().cloned() });
        let result = undone.or_else(|| range.recent(digest).cloned()).or_else(|| self.run_on_empty(step, now))?;
        self.bytes_left = self.bytes_left.saturating_sub(step.bytes() + result.bytes());
        Some(result)
    }

    fn run_on_empty(&mut self, step: &RangeStep, now: Now) -> Option<StepResult> {
        if matches!(step, RangeStep::Write { .. }) {
            return Some(StepResult::Reply(Reply::ok()));
        }
        let context = StepContext {
            calls: CallContext { now, ..CallContext::default() },
            out_of_memory: None,
            is_unchanged: &|_, _| true,
            page_elements: FIRST_PAGE_ELEMENTS,
        };
        let result = run_step(step, (&mut self.empty, &mut self.log), context, &mut { MAX_BYTES });
        self.log.roll_back(&mut self.empty);
        result.ok()
    }
}
