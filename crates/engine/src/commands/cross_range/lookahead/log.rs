//! The steps that the head of one range has run for an attempt, with their results.

use std::collections::VecDeque;

use keyval_wire::codec;
use twox_hash::XxHash3_64;

use crate::commands::cross_range::protocol::{RangeStep, StepResult};

/// How far back the log looks for an earlier result of the same step.
const RECENT_STEPS: usize = 16;

/// A 128-bit hash of a step. The log keeps it instead of the step, whose arguments may be large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Digest([u64; 2]);

impl Digest {
    /// `buffer` is scratch space.
    pub fn of(step: &RangeStep, seed: u64, buffer: &mut Vec<u8>) -> Self {
        let hash = |seed: u64, bytes: &[u8]| [seed, !seed].map(|seed| XxHash3_64::oneshot_with_seed(seed, bytes));
        let put = |buffer: &mut Vec<u8>, bytes: &[u8]| {
            buffer.extend_from_slice(&bytes.len().to_le_bytes());
            match bytes.len() {
                ..256 => buffer.extend_from_slice(bytes),
                _ => buffer.extend_from_slice(hash(seed, bytes).map(u64::to_le_bytes).as_flattened()),
            }
        };
        buffer.clear();
        match step {
            // Nearly all steps are commands, which are spared the general encoding.
            RangeStep::Command { arguments, needs_memory, is_scripted } => {
                buffer.extend([0, u8::from(*needs_memory), u8::from(*is_scripted)]);
                arguments.iter().for_each(|argument| put(buffer, argument));
            }
            step => {
                buffer.push(1);
                codec::encode_into(step, &mut *buffer);
            }
        }
        Self(hash(seed, buffer))
    }
}

pub(super) type Entry = (Digest, StepResult);

/// The head's steps, in order: those of finished transactions, those that the running one has dropped, and the entries.
#[derive(Debug, Default)]
pub(super) struct RangeLog {
    /// The number of steps of finished transactions.
    settled: usize,
    /// The number of steps of the running transaction whose results it no longer needs.
    dropped: usize,
    entries: VecDeque<Entry>,
    /// How many of the entries the current run has used.
    cursor: usize,
    /// The last entries of finished transactions, as material for guesses.
    history: VecDeque<Entry>,
    /// How many steps the head has, including those that it has yet to undo.
    at_head: usize,
    pub draft_bytes: usize,
}

impl RangeLog {
    /// Whether the running transaction has used no step of this range yet.
    pub fn is_at_start(&self) -> bool {
        self.dropped + self.cursor == 0
    }

    /// The result of the head's next step, if that is this step. Without `keeps`, the run cannot be repeated afterwards.
    pub fn next(&mut self, digest: Digest, keeps: bool) -> Option<StepResult> {
        let (_, result) = self.entries.get(self.cursor).filter(|(next, _)| *next == digest)?;
        if keeps {
            self.cursor += 1;
            return Some(result.clone());
        }
        self.dropped += self.cursor + 1;
        self.entries.drain(..=std::mem::take(&mut self.cursor)).next_back().map(|(_, result)| result)
    }

    /// Removes the steps that the current run has not used, so that the head undoes them with the next request.
    pub fn cut(&mut self) -> impl Iterator<Item = Entry> {
        self.entries.drain(self.cursor..)
    }

    /// The latest result of the same step, if it has run recently.
    pub fn recent(&self, digest: Digest) -> Option<&StepResult> {
        let recent = self.history.iter().chain(&self.entries).rev().take(RECENT_STEPS);
        recent.into_iter().find(|(other, _)| *other == digest).map(|(_, result)| result)
    }

    /// How many of the head's steps are still wanted.
    pub fn kept(&self) -> usize {
        self.settled + self.dropped + self.entries.len()
    }

    /// Adds what the head has run after undoing the steps that are not kept.
    pub fn extend(&mut self, entries: impl Iterator<Item = Entry>) {
        self.entries.extend(entries);
        self.at_head = self.kept();
    }

    /// Makes the steps of the current run final.
    pub fn settle(&mut self) {
        self.settled += std::mem::take(&mut self.dropped) + self.cursor;
        let used = self.entries.drain(..std::mem::take(&mut self.cursor));
        let older = used.len().saturating_sub(RECENT_STEPS);
        self.history.extend(used.skip(older).filter(|(_, result)| matches!(result, StepResult::Reply(_))));
        self.history.drain(..self.history.len().saturating_sub(RECENT_STEPS));
    }

    /// Returns to the end of the last finished transaction.
    pub fn restart(&mut self) {
        if std::mem::take(&mut self.dropped) > 0 {
            self.entries.clear();
        }
        self.cursor = 0;
    }

    /// Whether no finished transaction has used the range.
    pub fn is_unused(&self) -> bool {
        self.settled == 0
    }

    /// Whether the head has steps that no finished transaction has used.
    pub fn has_surplus(&self) -> bool {
        self.at_head > self.settled
    }
}
