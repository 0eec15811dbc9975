//! Remembers when a thread has recently run something long, so that a slow command can be explained afterwards.

use std::collections::VecDeque;
use std::sync::Mutex;

use keyval_store::inspection::MIN_DELAY;
use keyval_types::Instant;

use crate::actors::runtime::sync::lock;

const MAX_EXECUTIONS: usize = 256;

/// The start and the end of each, in the order of their ends.
#[derive(Debug, Default)]
pub struct Executions(Mutex<VecDeque<(Instant, Instant)>>);

impl Executions {
    /// A short execution costs one comparison.
    #[inline]
    pub fn note(&self, start: Instant, end: Instant) {
        if end >= start + MIN_DELAY {
            self.add(start, end);
        }
    }

    #[cold]
    fn add(&self, start: Instant, end: Instant) {
        let mut recent = lock(&self.0);
        if recent.len() == MAX_EXECUTIONS {
            recent.pop_front();
        }
        recent.push_back((start, end));
    }

    pub fn recent(&self) -> Vec<(Instant, Instant)> {
        lock(&self.0).iter().copied().collect()
    }
}
