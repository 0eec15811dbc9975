//! Measures the stalls of the machine itself, so that tests can discount them. A virtual machine, a core or a disk may pause.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::support::background_threads::{BackgroundThreads, StopSignal};

/// How long each probe thread sleeps.
const PROBE_SLEEP: Duration = Duration::from_millis(1);

/// The interval between two writes of the disk probe.
const DISK_INTERVAL: Duration = Duration::from_millis(50);

/// Probe threads that repeat a short operation and record when it is slow.
pub struct StallMeter {
    /// The start and end of each operation that took longer than twice [`PROBE_SLEEP`].
    stalls: Arc<Mutex<Vec<(Instant, Instant)>>>,
    stop_signal: StopSignal,
    _threads: BackgroundThreads,
}

impl StallMeter {
    /// Starts one sleeping probe on each core.
    pub fn start() -> Self {
        let (threads, stop_signal) = BackgroundThreads::start();
        let meter = Self { stalls: Arc::default(), stop_signal, _threads: threads };
        let allowed = sched_getaffinity(None).expect("the cores");
        for core in (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)) {
            let mut only = CpuSet::new();
            only.set(core);
            meter.time(only, Duration::ZERO, || thread::sleep(PROBE_SLEEP)); // deliberate delay: the probe measures this sleep
        }
        meter
    }

    /// Adds a probe that writes and syncs one byte in this folder.
    pub fn with_disk(self, folder: &Path) -> Self {
        let file = tempfile::tempfile_in(folder).expect("a file");
        let write = move || file.write_all_at(&[0], 0).and_then(|()| file.sync_all()).expect("a disk that works");
        self.time(sched_getaffinity(None).expect("the cores"), DISK_INTERVAL, write);
        self
    }

    fn time(&self, cores: CpuSet, rest: Duration, act: impl Fn() + Send + 'static) {
        let (stop_signal, stalls) = (self.stop_signal.clone(), Arc::clone(&self.stalls));
        thread::spawn(move || {
            sched_setaffinity(None, &cores).expect("they are allowed");
            let mut from = Instant::now();
            while !stop_signal.is_set() {
                act();
                let to = Instant::now();
                if to - from > PROBE_SLEEP * 2 {
                    stalls.lock().expect("the lock is not poisoned").push((from, to));
                }
                thread::sleep(rest); // deliberate delay: limits the rate
                from = to + rest;
            }
        });
    }

    /// The longest finished stall that overlaps the span from `start` to `end`.
    pub fn longest(&self, start: Instant, end: Instant) -> Duration {
        let stalls = self.stalls.lock().expect("the lock is not poisoned");
        let overlapping = stalls.iter().filter(|(from, to)| *from < end && *to > start);
        overlapping.map(|(from, to)| *to - *from).max().unwrap_or_default()
    }
}
