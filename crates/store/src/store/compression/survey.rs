//! Compares a store's uncompressed data with the room below its limits.

use keyval_engine::keyspace::compression::{Goal, MIN_TRAINED_BYTES, Sizes};
use keyval_types::{CompressionMode, Database, RangeId};

use super::pass::Pass;
use super::{STEP_BYTES, is_walked};
use crate::chain::StoreContext;
use crate::store::replicas::Replicas;

/// `auto` begins when the plain data takes this part of a limit, and is undone below the next.
const START_PART: f64 = 0.5;
const STOP_PART: f64 = 0.4;

/// The walk hurries once the pending bytes exceed both this part of the headroom, and this part of the limit.
const URGENT_HEADROOM_PART: f64 = 1.0 / 8.0;
const URGENT_LIMIT_PART: f64 = 1.0 / 64.0;
/// With this part of a limit pending, nothing is evicted or refused for that limit.
const LAGGING_PART: f64 = 1.0 / 32.0;

/// Hot keys stay plain in half of the headroom, but within these parts of a limit.
const MIN_HOT_PART: f64 = 1.0 / 64.0;
const MAX_HOT_PART: f64 = 0.1;
/// Values become plain again only up to this part of a limit.
const EXPANSION_PART: f64 = 0.9;

/// Without a limit, `always` acts as if the data could double, or grow by this much.
const MIN_ASSUMED_HEADROOM: usize = 64 << 20;

/// The walk does not hurry for a database whose sample has shrunk by less.
const MIN_GAIN: f64 = 0.05;
/// What a database is expected to gain until it has been sampled.
const ASSUMED_GAIN: f64 = 0.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    Relaxed,
    Urgent,
    /// The walk lags, and a limit is reached.
    WritesWait,
}

/// A store's part in one limit of its node, in bytes. The limit is divided by what each worker holds.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    limit: f64,
    used: f64,
    saved: f64,
    pending: f64,
    /// The plain data of the databases whose codebooks are outgrown, and about to be trained again.
    unsampled: f64,
}

impl Share {
    fn headroom(&self) -> f64 {
        (self.limit - self.used).max(0.0)
    }

    fn is_near(&self) -> bool {
        self.used + self.saved >= self.limit * if self.saved > 0.0 { STOP_PART } else { START_PART }
    }

    /// How much more may be pending before the walk hurries.
    fn slack(&self) -> f64 {
        (self.headroom() * URGENT_HEADROOM_PART).max(self.limit * URGENT_LIMIT_PART) - self.pending
    }

    fn is_lagging(&self) -> bool {
        self.pending.max(self.unsampled) > self.limit * LAGGING_PART
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct DatabaseFigures {
    data_bytes: usize,
    /// Whether the walk compresses any of its ranges, or would with `auto`.
    is_wanted: bool,
    /// Whether a script has one of its ranges.
    is_lent: bool,
}

/// Consecutive ranges with the same database and limits.
struct Run {
    first: RangeId,
    /// The length of the keys and values that are not compressed.
    plain_bytes: usize,
    pending: usize,
    sizes: Sizes,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    mode: CompressionMode,
    /// Whether any database is large enough, and every value is compressed if no limit applies.
    is_eager: bool,
    workers: usize,
    /// One for each limit, in their order.
    shares: Vec<Share>,
    /// Paces `always`, which may have no limit.
    assumed: Option<Share>,
    databases: [DatabaseFigures; Database::COUNT],
    has_compressed: bool,
    compressible_bytes: usize,
    /// The bytes that the walk has yet to try.
    pending_bytes: usize,
}

impl Survey {
    pub fn take(
        mode: CompressionMode,
        is_eager: bool,
        workers: usize,
        pass: &mut Pass,
        replicas: &Replicas,
        shared: &StoreContext,
    ) -> Self {
        let shares = shared.memory.shares().map(|(used, limit)| Share { limit, used, ..Share::default() }).collect();
        let held = shared.memory.held();
        let assumed =
            Share { limit: (held + held.max(MIN_ASSUMED_HEADROOM)) as f64, used: held as f64, ..Share::default() };
        let assumed = (mode == CompressionMode::Always).then_some(assumed);
        let mut survey = Self { mode, is_eager, workers, shares, assumed, ..Self::default() };
        let runs = survey.count_ranges(pass, replicas, shared);
        for run in &runs {
            survey.has_compressed |= run.sizes.stored > 0;
            for limit in shared.memory.policies().limits_of(run.first) {
                survey.shares[limit].saved += run.sizes.saved() as f64;
            }
        }
        runs.iter().for_each(|run| survey.count_pending(run, shared));
        survey
    }

    fn count_ranges(&mut self, pass: &mut Pass, replicas: &Replicas, shared: &StoreContext) -> Vec<Run> {
        let sharded = shared.env.mesh.dictionary().map_or(0, |dictionary| dictionary.sharded_ranges());
        let mut runs: Vec<Run> = Vec::new();
        for range in replicas.ranges() {
            let database = &mut self.databases[shared.groups.database_of(range.id()).number()];
            database.is_lent |= range.data.is_lent();
            if !is_walked(range) {
                continue;
            }
            if runs.is_empty() || usize::from(range.id().0) >= sharded {
                runs.push(Run { first: range.id(), plain_bytes: 0, pending: 0, sizes: Sizes::default() });
            }
            let run = runs.last_mut().expect("a run was just begun");
            let keyspace = range.keyspace();
            let sizes = Sizes::of(keyspace);
            database.data_bytes += keyspace.data_bytes();
            run.plain_bytes += keyspace.data_bytes().saturating_sub(sizes.plain);
            run.pending += pass.pending(range.id(), keyspace, shared);
            run.sizes += sizes;
        }
        runs
    }

    fn count_pending(&mut self, run: &Run, shared: &StoreContext) {
        if !self.wants(run.first, shared) {
            return;
        }
        let database = shared.groups.database_of(run.first);
        let figures = &mut self.databases[database.number()];
        figures.is_wanted = true;
        let known = shared.encoders.get(database);
        let is_outgrown = known.is_some_and(|known| known.is_outgrown(figures.data_bytes));
        let gain = known.map(|known| known.gain);
        if self.mode == CompressionMode::Off {
            self.compressible_bytes += (run.plain_bytes as f64 * gain.unwrap_or(0.0)) as usize;
            return;
        }
        if is_outgrown {
            for limit in shared.memory.policies().limits_of(run.first) {
                self.shares[limit].unsampled += run.plain_bytes as f64;
            }
        }
        let gain = gain.unwrap_or(ASSUMED_GAIN);
        if gain >= MIN_GAIN {
            let pending = run.pending as f64;
            self.compressible_bytes += (pending * gain) as usize;
            self.pending_bytes += run.pending;
            shared.memory.policies().limits_of(run.first).for_each(|limit| self.shares[limit].pending += pending);
            self.assumed.iter_mut().for_each(|share| share.pending += pending);
        }
    }

    /// Whether a range is to be compressed, unless that is turned off.
    fn wants(&self, range: RangeId, shared: &StoreContext) -> bool {
        let min_bytes = if self.is_eager { 1 } else { MIN_TRAINED_BYTES };
        self.databases[shared.groups.database_of(range).number()].data_bytes >= min_bytes
            && (self.mode == CompressionMode::Always || self.shares_of(range, shared).any(Share::is_near))
    }

    /// The limits may have changed since the survey.
    fn shares_of(&self, range: RangeId, shared: &StoreContext) -> impl Iterator<Item = &Share> {
        shared.memory.policies().limits_of(range).filter_map(|limit| self.shares.get(limit)).chain(&self.assumed)
    }

    fn all_shares(&self) -> impl Iterator<Item = &Share> {
        self.shares.iter().chain(&self.assumed)
    }

    pub fn goal(&self, range: RangeId, shared: &StoreContext) -> Goal {
        if self.mode == CompressionMode::Off || !self.wants(range, shared) {
            Goal::Nothing
        } else if self.is_eager && self.shares.is_empty() {
            Goal::Everything
        } else if self.shares_of(range, shared).any(|share| share.slack() < 0.0) {
            Goal::AllButHot
        } else {
            Goal::Idle
        }
    }

    /// By how many bytes a range may grow when its values become plain.
    pub fn room(&self, range: RangeId, shared: &StoreContext) -> usize {
        let room = |share: &Share| (share.limit * EXPANSION_PART - share.used) as usize;
        self.shares_of(range, shared).map(room).min().unwrap_or(usize::MAX)
    }

    /// How many bytes of hot keys may stay plain under the limits of a range.
    pub fn hot_bytes(&self, range: RangeId, shared: &StoreContext) -> usize {
        let bytes =
            |share: &Share| (share.headroom() / 2.0).clamp(share.limit * MIN_HOT_PART, share.limit * MAX_HOT_PART);
        self.shares_of(range, shared).map(|share| bytes(share) as usize).min().unwrap_or(0)
    }

    /// By how many bytes writes may grow the data through making leaves plain, until the next survey.
    pub fn expansion_bytes(&self) -> usize {
        let bytes = |share: &Share| {
            let slack = if share.is_lagging() { 0.0 } else { share.limit * URGENT_LIMIT_PART };
            (share.headroom() / 2.0).max(slack) as usize
        };
        self.all_shares().map(bytes).min().unwrap_or(usize::MAX)
    }

    pub fn urgency(&self) -> Urgency {
        if self.shares.iter().any(|share| share.is_lagging() && share.used >= share.limit) {
            Urgency::WritesWait
        } else if self.all_shares().any(|share| share.slack() < 0.0) {
            Urgency::Urgent
        } else {
            Urgency::Relaxed
        }
    }

    /// For each limit, whether the walk has much left to do.
    pub fn lagging_limits(&self) -> impl Iterator<Item = bool> {
        self.shares.iter().map(Share::is_lagging)
    }

    /// By how many bytes the data may grow before another survey is needed.
    pub fn tolerated_growth(&self) -> usize {
        let growth = |share: &Share| {
            let least = (share.limit * URGENT_LIMIT_PART / 2.0).min(STEP_BYTES as f64);
            (share.slack() / self.workers as f64).max(least) as usize
        };
        let shares = self.all_shares().filter(|_| self.mode != CompressionMode::Off);
        shares.map(growth).min().unwrap_or(usize::MAX).max(MIN_TRAINED_BYTES / 8)
    }

    pub fn is_compressing(&self) -> bool {
        self.mode != CompressionMode::Off && self.databases.iter().any(|database| database.is_wanted)
    }

    pub fn needs_walk(&self) -> bool {
        self.has_compressed || self.is_compressing()
    }

    /// A copy that has just arrived can be several times the limit, and an estimate of its gain proves
    /// nothing. So while writes wait for the walk, all that it has yet to try counts.
    pub fn compressible_bytes(&self) -> usize {
        if self.urgency() == Urgency::WritesWait { self.pending_bytes } else { self.compressible_bytes }
    }

    /// The databases that need a sample, with their sizes.
    pub fn sampled_databases(&self) -> impl Iterator<Item = (Database, usize)> {
        self.numbered()
            .filter(|(_, figures)| figures.is_wanted)
            .map(|(database, figures)| (database, figures.data_bytes))
    }

    /// The databases without a key here. The store would not notice a flush of those.
    pub fn empty_databases(&self) -> impl Iterator<Item = Database> {
        self.numbered().filter(|(_, figures)| figures.data_bytes == 0 && !figures.is_lent).map(|(database, _)| database)
    }

    fn numbered(&self) -> impl Iterator<Item = (Database, &DatabaseFigures)> {
        (0..).map_while(Database::new).zip(&self.databases)
    }
}
