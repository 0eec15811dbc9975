//! What the machine itself does to times: a virtual one stands still now and then, or one of its cores does, or its disk.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::shift::{Bell, Shift};

/// So long a thread wants to sleep.
const NAP: Duration = Duration::from_millis(1);

/// Between two writes to a disk.
const REST: Duration = Duration::from_millis(50);

/// Threads that do again and again what should take no time, and note how long it took.
pub struct Ruler {
    /// From when to when, of all that took longer than two naps.
    held_up: Arc<Mutex<Vec<(Instant, Instant)>>>,
    bell: Bell,
    _shift: Shift,
}

impl Ruler {
    /// With a thread on each core that sleeps for a moment.
    pub fn lay() -> Self {
        let (shift, bell) = Shift::begin();
        let ruler = Self { held_up: Arc::default(), bell, _shift: shift };
        let allowed = sched_getaffinity(None).expect("the cores");
        for core in (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)) {
            let mut only = CpuSet::new();
            only.set(core);
            ruler.time(only, Duration::ZERO, || thread::sleep(NAP)); // deliberate delay: it is measured how long that takes
        }
        ruler
    }

    /// And with one that makes a byte stable in this folder.
    pub fn with_disk(self, folder: &Path) -> Self {
        let file = tempfile::tempfile_in(folder).expect("a file");
        let write = move || file.write_all_at(&[0], 0).and_then(|()| file.sync_all()).expect("a disk that works");
        self.time(sched_getaffinity(None).expect("the cores"), REST, write);
        self
    }

    fn time(&self, cores: CpuSet, rest: Duration, act: impl Fn() + Send + 'static) {
        let (bell, held_up) = (self.bell.clone(), Arc::clone(&self.held_up));
        thread::spawn(move || {
            sched_setaffinity(None, &cores).expect("they are allowed");
            let mut from = Instant::now();
            while !bell.has_rung() {
                act();
                let to = Instant::now();
                if to - from > NAP * 2 {
                    held_up.lock().expect("nobody panics with it").push((from, to));
                }
                thread::sleep(rest); // deliberate delay: limits the rate
                from = to + rest;
            }
        });
    }

    /// The longest that one of the threads was held up, of the times that touch this span and are over.
    pub fn longest(&self, start: Instant, end: Instant) -> Duration {
        let held_up = self.held_up.lock().expect("nobody panics with it");
        let meanwhile = held_up.iter().filter(|(from, to)| *from < end && *to > start);
        meanwhile.map(|(from, to)| *to - *from).max().unwrap_or_default()
    }
}
