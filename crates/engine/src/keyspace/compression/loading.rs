//! Compresses ranges while they are loaded from an archive, whose plain data may exceed the memory.

use std::collections::BTreeMap;

use keyval_types::Database;

use super::{
    Compressor, Encoder, Goal, TrainingSample, allow_expansion, release_copies, take_copied_bytes, uncompressed_bytes,
};
use crate::keyspace::Keyspace;

/// A range that is still loading is compressed when it has grown by this much, and by one part in so many.
const MIN_GROWTH_BYTES: usize = 4 << 20;
const GROWTH_DIVISOR: usize = 8;

/// A smaller range is too little to train on.
const MIN_SAMPLED_BYTES: usize = 16 << 10;

/// One small range would give only a small codebook. So the samples of such ranges are pooled, up to this size.
const POOLED_BYTES: usize = 1 << 20;

/// A database keeps this many encoders, for ranges with different kinds of values.
const MAX_ENCODERS: usize = 4;
/// A range whose sample shrinks by this factor more or less than expected gets a training of its own.
const UNEXPECTED_FACTOR: f64 = 1.2;

/// Compresses one range after the other, with codebooks of its own. Its calls may take long.
#[derive(Debug, Default)]
pub struct Loader {
    databases: BTreeMap<Database, Encoders>,
    /// What the last walk has left uncompressed in the range that is loading.
    left_bytes: usize,
}

impl Loader {
    /// Called whenever the range has grown.
    pub fn advance(&mut self, database: Database, keyspace: &mut Keyspace) {
        // A write to a sorted set reads other leaves.
        release_copies(keyspace);
        take_copied_bytes(0);
        allow_expansion(MIN_GROWTH_BYTES);
        if uncompressed_bytes(keyspace) > self.left_bytes + MIN_GROWTH_BYTES.max(keyspace.bytes() / GROWTH_DIVISOR) {
            self.finish(database, keyspace);
            self.left_bytes = uncompressed_bytes(keyspace);
        }
    }

    /// Called when the range is complete.
    pub fn finish(&mut self, database: Database, keyspace: &mut Keyspace) {
        let encoders = self.databases.entry(database).or_default();
        if encoders.wants_sample(keyspace.data_bytes()) {
            encoders.adapt_to(TrainingSample::draw(database, &[keyspace], 0));
        }
        if let Some((encoder, _)) = encoders.known.last() {
            Compressor::run(Goal::AllButHot, encoder, keyspace);
        }
        keyspace.is_provisional = true;
        self.left_bytes = 0;
    }
}

/// The encoders of one database.
#[derive(Debug, Default)]
struct Encoders {
    /// Each with the part that it left of its sample when it was last trained or confirmed. The last
    /// one suits the latest range.
    known: Vec<(Encoder, f64)>,
    /// How many ranges, or parts of one, were large enough for a sample.
    ranges: usize,
    /// The size of the range that was sampled last.
    sampled_bytes: usize,
    /// The samples of the first small ranges.
    pool: Option<TrainingSample>,
}

impl Encoders {
    /// Whether to sample the next range. Ranges have about the same size unless they hold different
    /// kinds of values, and a sample of each small one would take longer than loading it.
    fn wants_sample(&mut self, bytes: usize) -> bool {
        if bytes < MIN_SAMPLED_BYTES {
            return false;
        }
        self.ranges += 1;
        let is_unusual = bytes.max(self.sampled_bytes) > 2 * bytes.min(self.sampled_bytes);
        let wants = is_unusual || bytes >= MIN_GROWTH_BYTES || self.ranges.is_power_of_two() || self.pools(bytes);
        if wants {
            self.sampled_bytes = bytes;
        }
        wants
    }

    /// Whether the sample of a range of this size joins the pool.
    fn pools(&self, bytes: usize) -> bool {
        bytes < POOLED_BYTES / 4 && self.pool.as_ref().is_none_or(|pool| pool.bytes() < POOLED_BYTES)
    }

    fn adapt_to(&mut self, sample: TrainingSample) {
        if !self.pools(self.sampled_bytes) {
            return self.train_on(&sample, self.ranges.is_power_of_two());
        }
        let before = self.pool.as_ref().map_or(0, TrainingSample::bytes);
        self.train_on(&sample, false);
        let mut pool = sample;
        pool.extend(self.pool.take());
        if pool.bytes().checked_ilog2() > before.checked_ilog2() && before > 0 {
            self.train_on(&pool, true);
        }
        self.pool = Some(pool);
    }

    /// Chooses the best encoder for a sample. Trains another if that does unexpectedly, or if a training `is_due`.
    fn train_on(&mut self, sample: &TrainingSample, is_due: bool) {
        let sizes = self.known.iter().map(|(encoder, _)| sample.relative_size(encoder));
        let best = sizes.enumerate().min_by(|(_, one), (_, other)| one.total_cmp(other));
        if let Some((index, size)) = best {
            self.known[index..].rotate_left(1);
            let (_, expected) = self.known.last_mut().expect("the best encoder is last");
            let is_as_expected = size.max(*expected) < size.min(*expected) * UNEXPECTED_FACTOR;
            if is_as_expected && !is_due {
                return;
            }
            *expected = size;
        }
        if let Some(encoder) = sample.train(self.known.last().map(|(encoder, _)| encoder)).encoder {
            let size = sample.relative_size(&encoder);
            self.known.push((encoder, size));
            self.known.drain(..self.known.len().saturating_sub(MAX_ENCODERS));
        }
    }
}
