//! Estimates the most used keys of one worker from samples, in fixed memory.
//!
//! A key's hash selects a set of a few entries. A key that is not in its set lowers the set's smallest count, and takes over that entry
//! when the count reaches zero (after Misra and Gries). So a rate is never overestimated beyond the noise of sampling. All counts
//! decay exponentially.

use std::hash::BuildHasher;

use keyval_engine::commands::tally::MAX_SAMPLED_KEY_BYTES;
use keyval_types::Instant;
use rustc_hash::FxBuildHasher;

const SETS: usize = 32;
const ENTRIES_PER_SET: usize = 8;

/// Counts decay by a factor of e in this many seconds.
const DECAY_SECONDS: f64 = 5.0;

/// A key whose decayed count is lower is not reported. A key that was used once stays above this for about ten seconds.
const MIN_COUNT: f64 = 0.125;

/// A key is reported if its count stands for this many samples, or for this part of all. Under an
/// even load on many keys, every entry is a sample or two, and says nothing about its key's rate.
const MIN_SAMPLES: f64 = 8.0;
const MIN_SHARE: f64 = 0.02;

#[derive(Clone, Copy, Default)]
struct Entry {
    /// The hash of the database number and the key.
    hash: u64,
    count: f64,
    /// Whether the count is more than one sample that stands for several commands, which any key could have been.
    is_confirmed: bool,
}

#[derive(Clone, Copy)]
struct Name {
    database: u8,
    length: usize,
    bytes: [u8; MAX_SAMPLED_KEY_BYTES],
}

pub struct HotKeys {
    entries: Box<[Entry]>,
    /// The key of each entry, at the same index. Stored apart from `entries`, so that a lookup touches little memory.
    names: Box<[Name]>,
    /// The number of all samples and the sum of their weights, which decay like the counts.
    samples: f64,
    total: f64,
    decayed_at: Instant,
}

impl Default for HotKeys {
    fn default() -> Self {
        let name = Name { database: 0, length: 0, bytes: [0; MAX_SAMPLED_KEY_BYTES] };
        let size = SETS * ENTRIES_PER_SET;
        Self {
            entries: vec![Entry::default(); size].into(),
            names: vec![name; size].into(),
            samples: 0.0,
            total: 0.0,
            decayed_at: Instant(0),
        }
    }
}

impl HotKeys {
    /// Adds a sample that stands for `weight` commands. The key has at most [`MAX_SAMPLED_KEY_BYTES`].
    pub fn add(&mut self, database: u8, key: &[u8], weight: u32) {
        let (hash, weight) = (FxBuildHasher.hash_one((database, key)), f64::from(weight));
        self.samples += 1.0;
        self.total += weight;
        let first = hash as usize % SETS * ENTRIES_PER_SET;
        let set = &mut self.entries[first..first + ENTRIES_PER_SET];
        if let Some(entry) = set.iter_mut().find(|entry| entry.hash == hash && entry.count > 0.0) {
            entry.count += weight;
            entry.is_confirmed = true;
            return;
        }
        let weakest = set.iter_mut().enumerate().min_by(|(_, one), (_, other)| one.count.total_cmp(&other.count));
        let (index, entry) = weakest.expect("a set has entries");
        entry.count -= weight;
        if entry.count < 0.0 {
            *entry = Entry { hash, count: -entry.count, is_confirmed: weight == 1.0 };
            let name = &mut self.names[first + index];
            (name.database, name.length) = (database, key.len());
            name.bytes[..key.len()].copy_from_slice(key);
        }
    }

    /// Ages the counts. It must be called several times a second.
    pub fn decay(&mut self, now: Instant) {
        let factor = self.factor(now);
        for entry in &mut self.entries {
            entry.count = Some(entry.count * factor).filter(|count| *count >= MIN_COUNT).unwrap_or(0.0);
        }
        self.samples *= factor;
        self.total *= factor;
        self.decayed_at = now;
    }

    /// Each key with its database and its commands per second.
    pub fn rates(&self, now: Instant) -> impl Iterator<Item = (u8, &[u8], f64)> {
        let factor = self.factor(now);
        let confirmed = self.names.iter().zip(&self.entries).filter(|(_, entry)| entry.is_confirmed);
        let all = confirmed.map(move |(name, entry)| (name, entry.count * factor));
        let notable = (MIN_SAMPLES * self.total / self.samples.max(1.0)).min(MIN_SHARE * self.total * factor);
        let used = all.filter(move |(_, count)| *count >= notable.max(MIN_COUNT));
        used.map(|(name, count)| (name.database, &name.bytes[..name.length], count / DECAY_SECONDS))
    }

    fn factor(&self, now: Instant) -> f64 {
        (-now.since(self.decayed_at).as_secs_f64() / DECAY_SECONDS).exp()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_sample_makes_no_key_hot_however_few_samples_there_are() {
        let mut keys = HotKeys::default();
        [&b"once"[..], b"twice", b"twice"].into_iter().for_each(|key| keys.add(0, key, 200));
        assert_eq!(keys.rates(Instant(0)).map(|(_, key, _)| key).collect::<Vec<_>>(), [b"twice"]);
    }

    #[test]
    fn a_hot_key_among_many_cold_ones_shows_its_rate_and_fades_when_it_is_no_longer_used() {
        let (mut keys, mut now) = (HotKeys::default(), Instant(0));
        for tick in 0..300 {
            now = now + Duration::from_millis(100);
            keys.decay(now);
            for cold in 0..100 {
                keys.add(0, format!("cold:{tick}:{cold}").as_bytes(), 10);
                keys.add(3, b"hot", 1);
            }
        }
        let hot: Vec<_> = keys.rates(now).filter(|(.., rate)| *rate > 50.0).collect();
        assert!(matches!(hot[..], [(3, b"hot", 950.0..1050.0)]), "{hot:?}");
        assert_eq!(keys.rates(now + Duration::from_secs(60)).count(), 0);
    }

    #[test]
    fn no_key_is_hot_under_an_even_load() {
        let mut keys = HotKeys::default();
        let mut now = Instant(0);
        for sample in 0..6_000u32 {
            if sample % 20 == 0 {
                now = now + Duration::from_millis(100);
                keys.decay(now);
            }
            keys.add(0, format!("key:{}", sample * 7_919 % 50_000).as_bytes(), 45);
        }
        assert_eq!(keys.rates(now).count(), 0);
    }
}
