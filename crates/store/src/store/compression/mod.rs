//! When a store compresses its values, and how fast (docs/internals/decisions/0043-compression.md).
//!
//! One walk goes round all ranges (`pass`). What was written since its last visit is *pending*, and a
//! `survey` compares that with the room below each limit:
//!
//! - While little is pending, the node calls [`advance`] now and then, and keys in use stay plain.
//! - When more is, each step of the store also compresses about as much as it has written.
//! - At a limit, the arbiter neither evicts nor refuses while much is pending. Writes wait instead.
//!
//! None of it changes a key, so it is no input of the store and has no effects.

mod pass;
mod survey;
pub mod testing;

use std::time::Duration;

use keyval_engine::keyspace::compression::{
    Encoder, Sizes, Trained, TrainingSample, allow_expansion, release_copies, take_copied_bytes,
};
use keyval_types::{CompressionMode, Instant};

use super::Store;
use crate::chain::RangeRef;
use crate::chain::context::encoders::Sampled;
use pass::Pass;
use survey::{Survey, Urgency};

/// The work of one call of [`advance`], in bytes of compression. It takes about a millisecond.
pub const STEP_BYTES: usize = 256 << 10;
/// A step of the store works this many times as much as the data has grown, up to a bound.
const CATCH_UP_FACTOR: u64 = 2;
const MAX_CATCH_UP_BYTES: u64 = 2 << 20;

const RELAXED_PAUSE: Duration = Duration::from_millis(8);
const URGENT_PAUSE: Duration = Duration::from_millis(1);
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// The plain copies that reads have made are freed when they reach this size. Until then they serve
/// repeated reads.
const MAX_COPIED_BYTES: usize = 1 << 20;

/// A store's part in compression.
#[derive(Clone, Debug)]
pub(super) struct Compression {
    mode: CompressionMode,
    survey: Survey,
    surveyed_at: Instant,
    /// The values of `Memory::grown` at the last survey, and at which the next one is due.
    surveyed_growth: u64,
    next_survey_growth: u64,
    pass: Pass,
    /// Zero in the tests that compress every write.
    max_copied_bytes: usize,
    /// Present in the simulator, whose few small values would otherwise stay plain: the work of one step.
    eager_step_bytes: Option<usize>,
}

impl Default for Compression {
    fn default() -> Self {
        Self {
            mode: CompressionMode::Off,
            survey: Survey::default(),
            surveyed_at: Instant(0),
            surveyed_growth: 0,
            next_survey_growth: u64::MAX,
            pass: Pass::default(),
            max_copied_bytes: MAX_COPIED_BYTES,
            eager_step_bytes: None,
        }
    }
}

/// The training of a codebook, for another thread. Its result goes to [`finish_training`].
#[derive(Debug)]
pub struct Training {
    sample: TrainingSample,
    current: Option<Encoder>,
}

impl Training {
    /// Takes about a tenth of a second.
    pub fn run(self) -> Trained {
        self.sample.train(self.current.as_ref())
    }
}

/// Sets `memory.compress`, and lets one step read a sixteenth of `client.memory_limit` for replies. Call it before the store adopts a
/// dictionary, which may also change the limits.
pub fn configure(store: &mut Store, mode: CompressionMode, client_memory: usize) {
    let compression = &mut store.compression;
    if std::mem::replace(&mut compression.mode, mode) != mode {
        compression.pass = Pass::default();
    }
    compression.next_survey_growth = 0;
    // A peer's replies are held several times: as values, in its queue, and while they are written.
    store.shared.env.limits.read_a_step = store.limits.read_a_step.min((client_memory / 16).max(1 << 20));
}

/// Does one bounded step of the walk. Returns the pause before the next, or None if the caller need only
/// ask again a few times a second. The store needs a step afterwards if it is unsettled.
pub fn advance(store: &mut Store, now: Instant) -> Option<Duration> {
    if now >= store.compression.surveyed_at + SURVEY_INTERVAL {
        store.release_copies();
        store.survey(now);
    }
    let Compression { survey, pass, eager_step_bytes, .. } = &store.compression;
    let rests = survey.urgency() == Urgency::Relaxed && pass.is_resting(now) && eager_step_bytes.is_none();
    if rests || !survey.needs_walk() || store.compression.max_copied_bytes == 0 {
        return None;
    }
    let spent = store.walk(now, eager_step_bytes.unwrap_or(STEP_BYTES));
    store.survey(now);
    Some(match store.compression.survey.urgency() {
        Urgency::Relaxed => RELAXED_PAUSE,
        Urgency::WritesWait if spent > 0 => Duration::ZERO,
        Urgency::Urgent | Urgency::WritesWait => URGENT_PAUSE,
    })
}

/// Samples a database if it needs a new codebook, or a new estimate of what compression would save.
pub fn take_training(store: &mut Store, now: Instant) -> Option<Training> {
    let shared = &mut store.shared;
    let grown = shared.memory.grown();
    let databases = store.compression.survey.sampled_databases();
    let sampled = shared.encoders.most_due(databases.map(|(database, data_bytes)| Sampled {
        database,
        at: now,
        data_bytes,
        grown,
    }))?;
    shared.encoders.begin_training(sampled);
    let is_sampled =
        |range: &RangeRef<'_>| is_walked(*range) && shared.groups.database_of(range.id()) == sampled.database;
    let keyspaces: Vec<_> = store.replicas.ranges().filter(is_sampled).map(RangeRef::keyspace).collect();
    let current = shared.encoders.get(sampled.database).map(|known| known.encoder.clone());
    Some(Training { sample: TrainingSample::draw(sampled.database, &keyspaces, grown), current })
}

/// Takes the result of the training. The store needs a step afterwards if it is unsettled.
pub fn finish_training(store: &mut Store, now: Instant, trained: Trained) {
    store.shared.encoders.finish_training(trained);
    store.survey(now);
}

/// Of the values that are compressed.
pub fn sizes(store: &Store) -> Sizes {
    let mut sizes = Sizes::default();
    if store.compression.survey.needs_walk() {
        store.replicas.ranges().for_each(|range| sizes += Sizes::of(range.keyspace()));
    }
    sizes
}

/// About how many bytes compression has yet to free, or would free if it were on.
pub fn compressible_bytes(store: &Store) -> usize {
    store.compression.survey.compressible_bytes()
}

/// Frees the plain copies of compressed values if there are many. Call it after reading a keyspace.
#[inline(always)]
pub fn finish_reads(store: &mut Store) {
    if take_copied_bytes(store.compression.max_copied_bytes).is_some() {
        store.release_copies();
    }
}

/// A spare copy counts toward no limit, and may have missed a flush.
fn is_walked(range: RangeRef<'_>) -> bool {
    !range.data.is_lent() && !range.replication.is_spare_copy()
}

impl Store {
    /// Keeps compression in step with the writes. It runs before the arbiter decides.
    #[inline(always)]
    pub(super) fn compress_growth(&mut self, now: Instant) {
        if self.shared.memory.grown() >= self.compression.next_survey_growth {
            self.catch_up(now);
        }
    }

    #[cold]
    fn catch_up(&mut self, now: Instant) {
        if self.compression.survey.urgency() > Urgency::Relaxed {
            let growth = self.shared.memory.grown() - self.compression.surveyed_growth;
            self.walk(now, (CATCH_UP_FACTOR * growth).min(MAX_CATCH_UP_BYTES) as usize);
        }
        self.survey(now);
    }

    fn walk(&mut self, now: Instant, budget: usize) -> usize {
        let Compression { survey, pass, .. } = &mut self.compression;
        pass.step(now, budget, survey, &mut self.replicas, &mut self.shared)
    }

    fn survey(&mut self, now: Instant) {
        let Self { compression, shared, replicas, config, .. } = self;
        let is_eager = compression.eager_step_bytes.is_some();
        let survey = Survey::take(compression.mode, is_eager, config.workers, &mut compression.pass, replicas, shared);
        shared.memory.set_compressing(survey.is_compressing(), survey.lagging_limits());
        survey.empty_databases().for_each(|database| shared.encoders.retire(database));
        allow_expansion(survey.expansion_bytes());
        compression.surveyed_at = now;
        compression.surveyed_growth = shared.memory.grown();
        compression.next_survey_growth = shared.memory.grown().saturating_add(survey.tolerated_growth() as u64);
        compression.survey = survey;
    }

    #[cold]
    fn release_copies(&mut self) {
        let ranges = self.replicas.shards_mut().flat_map(|replica| replica.executor.ranges_mut().iter_mut());
        ranges.filter_map(|data| data.local_keyspace()).for_each(|(_, keyspace)| release_copies(keyspace));
        self.shared.flushed.keyspaces_mut().for_each(release_copies);
        if self.compression.max_copied_bytes == 0 {
            testing::compress_written_ranges(self);
        }
    }
}
