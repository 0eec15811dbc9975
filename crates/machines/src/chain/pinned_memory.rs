//! Lets a pinned database, which lives in a single range, use the memory of all workers.
//!
//! Each worker may hold an equal share of `memory.max`, which suits sharded ranges because they are spread evenly. A pinned range
//! lives on one worker, so its bytes are charged to all workers in equal parts instead.

/// The bytes of the pinned (single-range) databases on this node, as one worker knows them.
#[derive(Clone, Debug)]
pub(crate) struct PinnedMemory {
    /// The bytes of each worker's pinned ranges, indexed by worker.
    bytes: Vec<usize>,
    worker: usize,
    /// The bytes of this worker's pinned ranges, and its equal share of all workers' total. Cached, because every write checks the limit.
    own: usize,
    part: usize,
    /// The bytes last reported to the other workers.
    reported: usize,
}

impl Default for PinnedMemory {
    fn default() -> Self {
        Self::new(0, 1)
    }
}

impl PinnedMemory {
    pub fn new(worker: usize, workers: usize) -> Self {
        Self { bytes: vec![0; workers], worker, own: 0, part: 0, reported: 0 }
    }

    /// The bytes that count toward this worker's memory limit if its ranges hold `held`, with pinned ranges spread over all workers.
    #[inline]
    pub fn charged(&self, held: usize) -> usize {
        held - self.own + self.part
    }

    /// Records that a pinned range of this worker has changed its size.
    pub fn resize(&mut self, before: usize, after: usize) {
        self.own = self.own + after - before;
        self.set(self.worker, self.own);
    }

    /// Records the total bytes of one worker's pinned ranges.
    pub fn set(&mut self, worker: usize, bytes: usize) {
        self.bytes[worker] = bytes;
        self.part = self.bytes.iter().sum::<usize>() / self.bytes.len();
    }

    /// The bytes of this worker's pinned ranges, if they have changed since the last report by over 1% of its memory limit, `share`.
    pub fn take_report(&mut self, share: usize) -> Option<usize> {
        (self.own.abs_diff(self.reported) > share / 100).then(|| {
            self.reported = self.own;
            self.own
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_bytes_are_charged_to_all_workers_equally() {
        let (mut owner, mut other) = (PinnedMemory::new(0, 4), PinnedMemory::new(1, 4));
        owner.resize(0, 9);
        assert_eq!(owner.take_report(1_000), None);
        owner.resize(9, 3_600);
        other.set(0, owner.take_report(1_000).expect("a large change"));
        assert_eq!((owner.charged(3_600 + 100), other.charged(100)), (1_000, 1_000));
        assert_eq!((owner.take_report(1_000), owner.take_report(usize::MAX)), (None, None));
    }
}
