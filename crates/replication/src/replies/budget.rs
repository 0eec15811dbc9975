//! Bounds the memory of a store's reply logs, and schedules their sweeps by growth instead of by time.
//!
//! A sweep reads all logs. The next one is due only after they have grown in proportion, so sweeps cost a constant for each entry.

/// The bound on the reply logs of one worker, in bytes. Beyond it, the oldest entries of the largest logs are evicted.
pub const MAX_REPLY_LOG_BYTES: usize = 64 << 20;

/// Logs that are smaller than this in total are never swept.
const MIN_SWEPT_BYTES: usize = 1 << 20;

/// The room that a sweep of full logs must leave. If trimming frees less, eviction frees twice as much.
const HEADROOM_BYTES: usize = MAX_REPLY_LOG_BYTES / 8;

/// A reply of this size is kept even beyond the bound, because a marker in its place would save little.
const SMALL_REPLY_BYTES: usize = 64;

/// A reply that found no room brings the next sweep as much closer as this many bytes would.
const REFUSAL_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct Budget {
    bytes: usize,
    /// A sweep is due once `bytes` exceeds this.
    sweep_above: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes: 0, sweep_above: MIN_SWEPT_BYTES }
    }
}

impl Budget {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Accounts for a log whose size has changed.
    #[inline]
    pub fn resize(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
        if after < before && !self.is_full() {
            self.sweep_above = self.sweep_above.min(MAX_REPLY_LOG_BYTES);
        }
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes > MAX_REPLY_LOG_BYTES
    }

    /// Whether there is room for a reply of this size.
    #[inline]
    pub fn admits(&mut self, bytes: usize) -> bool {
        let has_room = bytes <= SMALL_REPLY_BYTES || !self.is_full();
        if !has_room {
            self.sweep_above = self.sweep_above.saturating_sub(REFUSAL_BYTES);
        }
        has_room
    }

    #[inline]
    pub fn is_sweep_due(&self) -> bool {
        self.bytes > self.sweep_above
    }

    /// The size to which each log must be cut after trimming, given all their sizes. None if trimming has left enough room.
    pub fn eviction_limit(&self, was_full: bool, sizes: impl Iterator<Item = usize>) -> Option<usize> {
        if !was_full || self.bytes <= MAX_REPLY_LOG_BYTES - HEADROOM_BYTES {
            return None;
        }
        let mut sizes: Vec<usize> = sizes.collect();
        sizes.sort_unstable();
        let mut room = MAX_REPLY_LOG_BYTES - 2 * HEADROOM_BYTES;
        for (place, size) in sizes.iter().enumerate() {
            let share = room / (sizes.len() - place);
            if *size > share {
                return Some(share);
            }
            room -= size;
        }
        None
    }

    /// Schedules the next sweep. The logs are still full if the entries of writes in flight fill them, which cannot be evicted.
    pub fn finish_sweep(&mut self) {
        self.sweep_above = match self.is_full() {
            true => self.bytes + HEADROOM_BYTES,
            false => (2 * self.bytes).clamp(MIN_SWEPT_BYTES, MAX_REPLY_LOG_BYTES),
        };
    }
}
