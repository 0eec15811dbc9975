//! Compresses a process's values at random, and so differently on each replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyval_engine::keyspace::compression::Sizes;
use keyval_store::store::Store;
use keyval_store::store::compression::testing::compress_at_random;
use keyval_types::Instant;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// The most bytes that compression has ever saved in one replica of a range. The processes of a
/// world share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LargestSaving(Arc<AtomicUsize>);

#[derive(Debug)]
pub(crate) struct RandomCompression {
    random: ChaCha8Rng,
    largest_saving: LargestSaving,
}

impl RandomCompression {
    pub fn new(seed: u64, largest_saving: LargestSaving) -> Self {
        Self { random: ChaCha8Rng::seed_from_u64(seed), largest_saving }
    }

    pub fn before_step(&mut self, store: &mut Store, now: Instant) {
        if !self.random.gen_ratio(1, 8) {
            return;
        }
        let Some(range) = compress_at_random(store, now, self.random.r#gen()) else { return };
        let saved = store.keyspace(range).map_or(0, |keyspace| Sizes::of(keyspace).saved());
        self.largest_saving.0.fetch_max(saved, Ordering::Relaxed);
    }

    pub fn largest_saving(&self) -> usize {
        self.largest_saving.0.load(Ordering::Relaxed)
    }
}
