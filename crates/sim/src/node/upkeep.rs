//! Does to a process's stores what a node does between their steps: it trims the backlogs, limits
//! the data, and compresses. The memory guard's verdicts and the pace of the walk are random.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyval_engine::keyspace::compression::Sizes;
use keyval_store::inspection::has_memory_limit;
use keyval_store::store::compression::{self, testing};
use keyval_store::store::{Store, upkeep};
use keyval_types::{CompressionMode, Instant, Now, RangeId};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

const TEND_INTERVAL: Duration = Duration::from_millis(100);
const VERDICT_LIFETIME: Duration = Duration::from_secs(1);

/// No command of a simulation decompresses this much.
const READ_LIMIT_BYTES: usize = 1 << 30;

/// What happens to the stores of a run. Clones share `largest_saving`.
#[derive(Clone, Debug, Default)]
pub(crate) struct UpkeepPlan {
    compresses: bool,
    /// Whether resident memory is tight at times.
    has_tight_memory: bool,
    /// The most bytes that compression has ever saved in one replica of a range.
    largest_saving: Arc<AtomicUsize>,
}

impl UpkeepPlan {
    pub fn new(compresses: bool, has_tight_memory: bool) -> Self {
        Self { compresses, has_tight_memory, largest_saving: Arc::default() }
    }
}

/// The upkeep of one store.
#[derive(Debug)]
pub(crate) struct Upkeep {
    plan: UpkeepPlan,
    random: ChaCha8Rng,
    /// The node's memory limit, if it has one and evicts keys there.
    cache_limit: Option<usize>,
    next_tending: Instant,
    is_tight: bool,
    next_verdict: Instant,
}

impl Upkeep {
    pub fn new(plan: UpkeepPlan, seed: u64, cache_limit: Option<usize>) -> Self {
        let random = ChaCha8Rng::seed_from_u64(seed);
        Self { plan, random, cache_limit, next_tending: Instant(0), is_tight: false, next_verdict: Instant(0) }
    }

    pub fn before_step(&mut self, store: &mut Store, now: Now) {
        if now.instant >= self.next_verdict {
            self.next_verdict = now.instant + VERDICT_LIFETIME;
            self.draw_verdict(store, now);
        }
        if now.instant >= self.next_tending {
            self.next_tending = now.instant + TEND_INTERVAL;
            upkeep::tend(store, now, self.is_tight);
        }
        if self.plan.compresses && self.random.gen_ratio(1, 8) {
            self.compress(store, now.instant);
        }
    }

    fn draw_verdict(&mut self, store: &mut Store, now: Now) {
        self.is_tight = self.plan.has_tight_memory && self.random.gen_ratio(1, 3);
        let data_limit = self.cache_limit.filter(|_| self.is_tight).map(|limit| limit - limit / 10);
        upkeep::limit_data(store, now, data_limit.unwrap_or(usize::MAX));
        if self.plan.compresses {
            let mode = match () {
                () if has_memory_limit(store) => CompressionMode::Auto,
                () if self.random.gen_ratio(1, 8) => CompressionMode::Off,
                () => CompressionMode::Always,
            };
            compression::configure(store, mode, READ_LIMIT_BYTES);
        }
    }

    fn compress(&mut self, store: &mut Store, now: Instant) {
        testing::walk_eagerly(store, self.random.gen_range(64..16 << 10));
        compression::advance(store, now);
        if let Some(training) = compression::take_training(store, now) {
            compression::finish_training(store, now, training.run());
        }
        // A training on so few values gives an empty codebook.
        if self.random.gen_ratio(1, 64) {
            let ranges: Vec<RangeId> = store.ranges().filter(|range| store.keys(*range) > 0).collect();
            if let Some(index) = self.random.r#gen::<u32>().checked_rem(ranges.len() as u32) {
                testing::renew_codebook(store, ranges[index as usize]);
            }
        }
    }

    /// A step compresses too, if the walk lags.
    pub fn after_step(&self, store: &Store) {
        if self.plan.compresses && has_memory_limit(store) {
            let savings = store.ranges().filter_map(|range| store.keyspace(range)).map(|it| Sizes::of(it).saved());
            self.plan.largest_saving.fetch_max(savings.max().unwrap_or(0), Ordering::Relaxed);
        }
    }

    pub fn largest_saving(&self) -> usize {
        self.plan.largest_saving.load(Ordering::Relaxed)
    }
}
