//! Limits how many keys the reads without locks may ask for at a time.
//!
//! A coordinator holds the values of a read until all its parts have arrived, and learns their size
//! only then. So it estimates the size of a value from the last reads, and lets further reads wait
//! while the running ones are expected to fill the window.

use std::collections::VecDeque;

use super::pipeline::Group;

const WINDOW_BYTES: usize = 4 << 20;

/// The estimate for a value before any has been read.
const FIRST_VALUE_BYTES: usize = 4 << 10;
/// The estimate stays above this, because large values may follow small ones at any time.
const LEAST_VALUE_BYTES: usize = 512;

#[derive(Debug)]
pub(super) struct ReadWindow {
    /// The number of keys of the running reads.
    keys: usize,
    value_bytes: usize,
    waiting: VecDeque<Group>,
}

impl Default for ReadWindow {
    fn default() -> Self {
        Self { keys: 0, value_bytes: FIRST_VALUE_BYTES, waiting: VecDeque::new() }
    }
}

fn key_count(reads: &Group) -> usize {
    reads.iter().map(|(_, request)| request.words.len().saturating_sub(1)).sum()
}

impl ReadWindow {
    fn is_full(&self) -> bool {
        self.keys.saturating_mul(self.value_bytes) >= WINDOW_BYTES
    }

    /// Returns the reads if they may start now, and otherwise queues them.
    pub fn admit(&mut self, reads: Group) -> Option<Group> {
        if self.waiting.is_empty() && !self.is_full() {
            return Some(reads);
        }
        self.waiting.push_back(reads);
        None
    }

    /// The first of the queued reads, if they may start now.
    pub fn next_admitted(&mut self) -> Option<Group> {
        if self.is_full() { None } else { self.waiting.pop_front() }
    }

    /// Empties the queue, whether or not the window has room.
    pub fn take_waiting(&mut self) -> VecDeque<Group> {
        std::mem::take(&mut self.waiting)
    }

    pub fn on_started(&mut self, reads: &Group) {
        self.keys += key_count(reads);
    }

    /// The estimate follows larger values at once, and smaller ones gradually.
    pub fn on_finished(&mut self, reads: &Group, bytes: usize) {
        let keys = key_count(reads);
        self.keys -= keys;
        let decayed = self.value_bytes - self.value_bytes / 8;
        self.value_bytes = decayed.max(bytes / keys.max(1)).max(LEAST_VALUE_BYTES);
    }
}
