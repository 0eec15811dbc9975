//! The slow, failed and pausing commands that the sessions have seen, until the detector of incidents takes them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyval_dictionary::incidents::{Reading, Sample};
use keyval_types::Instant;

use crate::actors::runtime::sync::lock;

/// A command that takes this long counts toward an incident.
pub const SLOW_NS: u64 = 100_000_000;

/// The most samples of each kind in one reading.
const MAX_SAMPLES: usize = 64;

/// A flush makes no event if the same client has made one within this time, or this many others have.
const FLUSH_EVENT_INTERVAL: Duration = Duration::from_secs(10);
const MAX_FLUSH_EVENTS: usize = 4;

#[derive(Default)]
pub struct Samples {
    /// The failures since the last reading. Only the first ones are sampled.
    failures: AtomicUsize,
    state: Mutex<State>,
    flushes: Mutex<Vec<(Instant, String)>>,
}

#[derive(Default)]
struct State {
    reading: Reading,
    /// Slow commands that take constant time, and so have waited for something else.
    delayed: Vec<Sample>,
}

impl Samples {
    /// Whether the failure that has just happened is to be added.
    pub fn wants_failure(&self) -> bool {
        self.failures.load(Ordering::Relaxed) < MAX_SAMPLES
            && self.failures.fetch_add(1, Ordering::Relaxed) < MAX_SAMPLES
    }

    pub fn add_failure(&self, sample: Sample, is_refusal: bool) {
        let reading = &mut lock(&self.state).reading;
        if is_refusal { reading.refused.push(sample) } else { reading.failed.push(sample) }
    }

    pub fn add_slow(&self, is_cheap: bool, sample: impl FnOnce() -> Sample) {
        let State { reading, delayed } = &mut *lock(&self.state);
        reading.slow_count += 1;
        let samples = if is_cheap { delayed } else { &mut reading.slow };
        samples.extend((samples.len() < MAX_SAMPLES).then(sample));
    }

    pub fn set_pauser(&self, sample: Sample) {
        lock(&self.state).reading.pauser = Some(sample);
    }

    /// Whether this flush is to become an event. `flush` describes it without the client's port.
    pub fn admits_flush(&self, now: Instant, flush: String) -> bool {
        let mut recent = lock(&self.flushes);
        recent.retain(|(at, _)| now.since(*at) < FLUSH_EVENT_INTERVAL);
        let is_new = recent.len() < MAX_FLUSH_EVENTS && recent.iter().all(|(_, other)| *other != flush);
        recent.extend(is_new.then_some((now, flush)));
        is_new
    }

    /// The samples since the last call. Commands that have only waited are left out if there are others.
    pub fn take(&self) -> Reading {
        let State { mut reading, delayed } = std::mem::take(&mut *lock(&self.state));
        self.failures.store(0, Ordering::Relaxed);
        if reading.slow.is_empty() {
            reading.slow = delayed;
        }
        reading
    }
}
