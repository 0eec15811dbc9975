//! What a store must evict below feature level 9, where nodes cannot order evictions from each other.

/// Evicting fewer bytes than this can wait, so that writes stay on the fast path. Writes wait while more is to be evicted.
const SMALL_DEBT: usize = 64 << 10;

/// The bytes that a store's heads have added to ranges with a full replica, minus what they have removed since.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Debt {
    bytes: usize,
    /// The part of `bytes` for which the last search found no keys.
    unpayable: usize,
}

impl Debt {
    /// The bytes to evict, or zero if a search for all of them has failed.
    pub fn payable(&self) -> usize {
        if self.bytes > self.unpayable { self.bytes } else { 0 }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(super) fn pay(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.unpayable = self.unpayable.min(self.bytes);
    }

    /// Raises the debt to at least `bytes`, and allows a new search for keys.
    pub fn raise(&mut self, bytes: usize) {
        (self.bytes, self.unpayable) = (self.bytes.max(bytes), 0);
    }

    /// Records that no key can be evicted. Unless the policy is volatile, nothing is then left of what was added.
    pub fn give_up(&mut self, is_volatile: bool) {
        self.bytes = if is_volatile { self.bytes } else { 0 };
        self.unpayable = self.bytes;
    }

    /// Whether a store that holds `held` bytes must evict in its next step.
    pub(super) fn is_due(&self, held: usize) -> bool {
        self.payable() > tolerated(held)
    }

    /// Whether nothing can be evicted for a significant debt. A small one refuses no writes, because under a `volatile-*` policy a
    /// head could then never accept the keys with a TTL that it needs in order to evict.
    pub(super) fn is_stuck(&self, held: usize) -> bool {
        self.unpayable > tolerated(held)
    }

    pub(super) fn is_behind(&self) -> bool {
        self.payable() > SMALL_DEBT
    }
}

fn tolerated(held: usize) -> usize {
    SMALL_DEBT.min(held / 256)
}
