//! Remembers the estimates that a thread has computed, by a hash of their HyperLogLog.
//!
//! Redis caches an estimate in the string's header. Here that would make `PFCOUNT` a replicated write.

use std::cell::RefCell;

use twox_hash::XxHash3_64;

use super::Invalid;

const ENTRIES: usize = 1024;

#[derive(Clone, Copy)]
struct Entry {
    hash: u64,
    estimate: u64,
}

thread_local! {
    static CACHE: RefCell<Vec<Option<Entry>>> = RefCell::new(vec![None; ENTRIES]);
}

/// The estimate of the HyperLogLog with this string, which is computed unless it is known.
pub(super) fn estimate_of(string: &[u8], compute: impl FnOnce() -> Result<u64, Invalid>) -> Result<u64, Invalid> {
    let hash = XxHash3_64::oneshot(string);
    CACHE.with_borrow_mut(|entries| match &mut entries[hash as usize % ENTRIES] {
        Some(entry) if entry.hash == hash => Ok(entry.estimate),
        other => Ok(other.insert(Entry { hash, estimate: compute()? }).estimate),
    })
}
