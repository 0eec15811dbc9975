//! Lets a pinned database use the memory of all workers.
//!
//! Each worker may hold an equal share of `memory.max`, which suits sharded ranges because they are spread evenly. A pinned range
//! lives on one worker, so its bytes are charged to all workers in equal parts instead.

/// The bytes of pinned ranges on this node, as one worker knows them.
#[derive(Clone, Debug)]
pub(crate) struct PinnedMemory {
    /// By worker.
    bytes: Vec<usize>,
    worker: usize,
    /// The bytes of this worker, and its part of the total. Cached, because every write checks the limit.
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

    /// The bytes that count toward this worker's share, if its ranges hold `held`.
    #[inline]
    pub fn charged(&self, held: usize) -> usize {
        held - self.own + self.part
    }

    /// A pinned range of this worker has changed its size.
    pub fn resize(&mut self, before: usize, after: usize) {
        self.own = self.own + after - before;
        self.set(self.worker, self.own);
    }

    /// Records the bytes of a worker.
    pub fn set(&mut self, worker: usize, bytes: usize) {
        self.bytes[worker] = bytes;
        self.part = self.bytes.iter().sum::<usize>() / self.bytes.len();
    }

    /// This worker's bytes, if they differ from the last report by a hundredth of a worker's `share`.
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
