//! Keeps a target at one instant of the source. Edits are held back until a cut completes them, and then go in one transaction.
//!
//! If they outgrow a transaction, they are written all the same. The checkpoint then says that the target is not consistent, until
//! the next cut.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use keyval_types::RangeId;

use super::checkpoint::Keys;
use super::edit::Edit;
use super::target::{MAX_BATCH_BYTES, MAX_BATCH_COMMANDS};

/// The pause after a cut is this many times as long as the cut has held up the source's writes.
const PAUSE_FACTOR: u32 = 25;
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// After this many cuts in a row have failed, the mirror reports it.
const MAX_SILENT_FAILURES: u32 = 3;

/// The edits that were read and are not written yet.
#[derive(Default)]
pub struct Unwritten {
    pub edits: Vec<Edit>,
    /// The keys that were wanted at any time since the last write. The checkpoint's positions rely on those.
    pub unconfirmed: Keys,
    ranges: BTreeSet<RangeId>,
    commands: usize,
    bytes: usize,
    /// Whether a range has started over after edits of its own. A sweep can find those keys only in the target.
    needs_sweep: bool,
}

impl Unwritten {
    pub fn extend(&mut self, edits: Vec<Edit>) {
        for edit in &edits {
            self.ranges.insert(edit.range);
            self.commands += edit.commands.len();
            self.bytes += edit.commands.iter().map(|command| command.bytes.len()).sum::<usize>();
        }
        self.edits.extend(edits);
    }

    pub fn note_start_over(&mut self, range: RangeId) {
        self.needs_sweep |= self.ranges.contains(&range);
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the edits fill half a transaction.
    pub fn is_large(&self) -> bool {
        self.commands >= MAX_BATCH_COMMANDS / 2 || self.bytes >= MAX_BATCH_BYTES / 2
    }

    /// Whether the edits can still be written together with those of a later cut.
    pub fn may_wait(&self) -> bool {
        self.commands < MAX_BATCH_COMMANDS && self.bytes < MAX_BATCH_BYTES && !self.needs_sweep
    }
}

/// When to ask the source for a cut.
pub struct CutSchedule {
    next: Instant,
    failures: u32,
    /// Whether the source has refused the last request, as it does before its upgrade or to a user without `MESH LOG`.
    pub is_refused: bool,
}

impl CutSchedule {
    pub fn new() -> Self {
        Self { next: Instant::now(), failures: 0, is_refused: false }
    }

    pub fn is_due(&self) -> bool {
        Instant::now() >= self.next
    }

    /// Records an attempt. Returns whether cuts keep failing.
    pub fn record(&mut self, has_succeeded: bool, duration: Duration) -> bool {
        self.next = Instant::now() + MAX_PAUSE.min(duration.saturating_mul(PAUSE_FACTOR));
        self.failures = if has_succeeded { 0 } else { self.failures + 1 };
        self.is_refused = false;
        self.failures >= MAX_SILENT_FAILURES
    }

    /// Records a refusal. Returns whether it is the first.
    pub fn record_refusal(&mut self) -> bool {
        self.next = Instant::now() + MAX_PAUSE;
        !std::mem::replace(&mut self.is_refused, true)
    }
}
