//! Remembers when keys last changed, for the clients whose reads are known only after a script has run.
//!
//! Keys share a fixed number of buckets, so the memory is bounded however long a script runs. A collision costs one needless
//! invalidation, and a change is never missed.

const BUCKETS: usize = 1 << 15;

/// A position in the sequence of key changes that a node has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeMark(u64);

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    latest: ChangeMark,
    /// The `NOLOOP` client that made the latest change, if one did.
    spared: Option<u64>,
    /// The latest change that `spared` did not make.
    foreign: ChangeMark,
}

#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    latest: ChangeMark,
    /// Empty until the first mark is taken, so that tracking without scripts records nothing.
    buckets: Vec<Bucket>,
}

impl RecentChanges {
    /// The present position. Changes are recorded from now on.
    pub fn mark(&mut self) -> ChangeMark {
        self.buckets.resize(BUCKETS, Bucket::default());
        self.latest
    }

    /// Records a change, which does not count for the client `spared`.
    pub fn record(&mut self, key: &[u8], spared: Option<u64>) {
        if self.buckets.is_empty() {
            return;
        }
        self.latest.0 += 1;
        let bucket = &mut self.buckets[bucket_of(key)];
        let foreign = if bucket.spared == spared { bucket.foreign } else { bucket.latest };
        *bucket = Bucket { latest: self.latest, spared, foreign };
    }

    /// Whether a key may have changed since a mark, as far as this client is concerned.
    pub fn has_changed(&self, key: &[u8], since: ChangeMark, client: u64) -> bool {
        let last_change = |bucket: &Bucket| if bucket.spared == Some(client) { bucket.foreign } else { bucket.latest };
        self.buckets.get(bucket_of(key)).is_none_or(|bucket| last_change(bucket) > since)
    }
}

/// FNV-1a of the whole key. A slot would not do, because all keys with one hash tag share it.
fn bucket_of(key: &[u8]) -> usize {
    let hash = key.iter().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    (hash ^ (hash >> 16)) as usize % BUCKETS
}
