//! A random sample of the reads, from which the other replicas learn which keys are in use.
//! Without it, a new head would evict the keys that are read most, because they were written first.

use super::access::Access;
use super::{Keyspace, Location};

/// A sampling rate counts in parts of this many reads.
pub const FULL_SAMPLING_RATE: u16 = 1 << 10;

/// The most samples that a keyspace keeps until they are taken.
const MAX_SAMPLES: usize = 4_096;

/// A key that was read: its hash, and its LFU counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadSample {
    hash: u64,
    frequency: u8,
}

impl ReadSample {
    /// The length of an encoded sample.
    pub const BYTES: usize = 9;

    /// The form in which nodes exchange a sample.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [self.frequency; Self::BYTES];
        bytes[1..].copy_from_slice(&self.hash.to_be_bytes());
        bytes
    }

    /// The inverse of [`ReadSample::to_bytes`].
    pub fn from_bytes([frequency, hash @ ..]: [u8; Self::BYTES]) -> Self {
        Self { hash: u64::from_be_bytes(hash), frequency }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ReadSampler {
    rate: u16,
    samples: Vec<ReadSample>,
}

impl Keyspace {
    /// Records a read for LRU and LFU, and adds it to the sample by chance.
    #[inline]
    pub(super) fn count_read(&mut self, hash: u64, location: Location, seconds: u32) {
        self.clock = seconds;
        let random = self.touch_at(location);
        if (random >> 48) as u16 % FULL_SAMPLING_RATE < self.reads.rate {
            self.sample_read(hash, location);
        }
    }

    #[cold]
    fn sample_read(&mut self, hash: u64, location: Location) {
        let frequency = self.page(location).access(location.slot).frequency(self.clock);
        if self.reads.samples.len() < MAX_SAMPLES {
            self.reads.samples.push(ReadSample { hash, frequency });
        }
    }

    /// Returns the reads that were sampled, and samples later ones at this rate.
    pub fn take_read_samples(&mut self, rate: u16) -> Vec<ReadSample> {
        self.reads.rate = rate;
        std::mem::take(&mut self.reads.samples)
    }

    /// Records that another replica has read a key just now. Nothing happens if the key is gone.
    pub fn note_read(&mut self, sample: ReadSample, seconds: u32) {
        let branch = self.lows.partition_point(|low| *low <= sample.hash).saturating_sub(1);
        let Some(branch) = self.branches.get_mut(branch) else { return };
        let page = branch.probable_page(sample.hash);
        let page = &mut branch.pages[page];
        let slot = page.probable_slot(sample.hash);
        if slot < page.count() && (self.hash)(page.key(slot)) == sample.hash {
            page.touch(slot, |own| Access::restored(seconds, 0, Some(own.frequency(seconds).max(sample.frequency))));
        }
    }
}
