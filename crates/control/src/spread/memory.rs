//! Whether a packed mesh would reach a memory limit before the moves of a spread end.
//!
//! Only growth that lasts is extrapolated, so one large value spreads nothing. A burst that is too
//! fast for that runs into the limit, where its writes wait for the spread (see [`super::Prospect`]).
//!
//! Compression comes before a spread, so what a node is about to free by it does not count.

use std::collections::VecDeque;

use keyval_types::{Database, Instant};

use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Loads, NodeLoad, show_bytes};
use keyval_dictionary::memory_rules::Scope;

/// The growth is the median of this many reports.
const GROWTH_SAMPLES: usize = 5;

/// A spread is expected to take this long, and to move the shard's data at this rate.
const START_SECONDS: f64 = 5.0;
const MOVED_BYTES_PER_SECOND: f64 = (32 << 20) as f64;

/// When a limit counts as reached. The parts are fractions of the limit.
struct Threshold {
    /// From this part on, whatever the growth.
    always_from: f64,
    /// From this part on, if the growth would reach the limit in time. Below it, a bulk load that
    /// is about to end cannot be told from one that goes on.
    growing_from: f64,
    /// How long after the end of the moves that may be.
    lead_seconds: f64,
}

const DUE: Threshold = Threshold { always_from: 0.95, growing_from: 2.0 / 3.0, lead_seconds: 0.0 };

/// Leaves operators time to react, and the commander time to learn key groups.
const NEAR: Threshold = Threshold { always_from: 0.8, growing_from: 0.5, lead_seconds: 60.0 };

/// Compression is substantial if it leaves at most this part of the data.
const SUBSTANTIAL_RATIO: f64 = 0.75;

/// Replaces `growing_from` while compression is substantial, so that a bulk load that fits when it
/// is compressed leaves the mesh packed.
const COMPRESSED_GROWING_FROM: f64 = 0.9;

/// A memory limit that spreading relieves, with the bytes that the fullest node counts toward it.
/// These are the figures by which the nodes enforce the limit, so a node that stays full is never
/// overlooked.
#[derive(Clone, Copy)]
struct LimitUse {
    used: u64,
    limit: u64,
    /// Whether that node compresses substantially.
    compresses: bool,
    /// What that node held when it last estimated what compression frees. None if compression is off.
    estimated_at_bytes: Option<u64>,
    /// What compression would free on that node, if it is off and worth turning on.
    forgone_bytes: Option<u64>,
}

impl LimitUse {
    /// `counted` gives the bytes that a node counts toward the limit now.
    fn of_fullest(loads: &Loads, limit: u64, counted: impl Fn(&NodeLoad) -> u64) -> Option<Self> {
        let of_node = |load: &NodeLoad| {
            let compression = load.compression;
            Self {
                used: counted(load).saturating_sub(compression.pending_bytes()),
                limit,
                compresses: compression.is_on && load.compression_ratio().is_some_and(|it| it <= SUBSTANTIAL_RATIO),
                estimated_at_bytes: compression.is_on.then_some(load.memory_used),
                forgone_bytes: compression
                    .is_worth_turning_on(load.memory_used)
                    .then_some(compression.compressible_bytes),
            }
        };
        loads.nodes().map(|(_, load)| of_node(load)).max_by_key(|usage| usage.used)
    }

    /// Whether compression is substantial, or may prove to be: in a burst, `used` can pass this `part` of the limit while the estimate
    /// is still from before compression began.
    fn may_compress_from(&self, part: f64) -> bool {
        self.compresses || self.estimated_at_bytes.is_some_and(|bytes| (bytes as f64) < self.limit as f64 * part)
    }

    fn describe(&self) -> String {
        let size = format!("its data takes {} of a memory limit of {}", show_bytes(self.used), show_bytes(self.limit));
        match self.forgone_bytes {
            Some(bytes) => format!("{size} (memory.compress is off, and would free about {})", show_bytes(bytes)),
            None => size,
        }
    }
}

/// The recent growth toward one limit.
#[derive(Debug, Default)]
struct Growth {
    last: Option<(Instant, u64)>,
    /// In bytes a second, the newest first.
    rates: VecDeque<u64>,
}

impl Growth {
    fn record(&mut self, now: Instant, used: u64) {
        let Some((at, before)) = self.last.replace((now, used)) else { return };
        // Reports that were held up arrive together.
        let seconds = now.since(at).as_secs_f64().max(1.0);
        self.rates.push_front((used.saturating_sub(before) as f64 / seconds) as u64);
        self.rates.truncate(GROWTH_SAMPLES);
    }

    fn per_second(&self) -> u64 {
        let mut rates = Vec::from(self.rates.clone());
        rates.resize(GROWTH_SAMPLES, 0);
        rates.sort_unstable();
        rates[GROWTH_SAMPLES / 2]
    }
}

/// Follows the growth toward the limits in the order of [`limits`].
#[derive(Debug, Default)]
pub(super) struct MemoryWatch([Growth; 2]);

impl MemoryWatch {
    /// Takes a sample. Called for each report of the shard's head.
    pub fn record(&mut self, now: Instant, dictionary: &Dictionary, loads: &Loads) {
        for (growth, usage) in self.0.iter_mut().zip(limits(dictionary, loads)) {
            match usage {
                Some(usage) => growth.record(now, usage.used),
                None => *growth = Growth::default(),
            }
        }
    }

    /// Why the mesh must spread now, if so.
    pub fn due(&self, dictionary: &Dictionary, loads: &Loads) -> Option<String> {
        self.reason(&DUE, dictionary, loads)
    }

    /// Why it may have to soon, if so.
    pub fn near(&self, dictionary: &Dictionary, loads: &Loads) -> Option<String> {
        self.reason(&NEAR, dictionary, loads)
    }

    fn reason(&self, threshold: &Threshold, dictionary: &Dictionary, loads: &Loads) -> Option<String> {
        self.0.iter().zip(limits(dictionary, loads)).find_map(|(growth, usage)| {
            let usage = usage?;
            let LimitUse { used, limit, .. } = usage;
            let may_compress = usage.may_compress_from(threshold.growing_from);
            let growing_from = if may_compress { COMPRESSED_GROWING_FROM } else { threshold.growing_from };
            let part = used as f64 / limit as f64;
            let rate = growth.per_second();
            let seconds = START_SECONDS + used as f64 / MOVED_BYTES_PER_SECOND + threshold.lead_seconds;
            let will_fill = part >= growing_from && used as f64 + rate as f64 * seconds >= limit as f64;
            if will_fill && rate > 0 {
                Some(format!("{}, and grows by {} a second", usage.describe(), show_bytes(rate)))
            } else {
                (part >= threshold.always_from).then(|| usage.describe())
            }
        })
    }
}

fn limits(dictionary: &Dictionary, loads: &Loads) -> [Option<LimitUse>; 2] {
    [node_limit(loads), database_limit(dictionary, loads)]
}

/// The smallest `memory.max`, because any drone may have to take over the shard. Search indexes
/// count toward it. The size of the shard's keys is the fresher figure in a burst.
fn node_limit(loads: &Loads) -> Option<LimitUse> {
    let limit = loads.nodes().map(|(_, load)| load.memory_limit).filter(|limit| *limit > 0).min()?;
    let key_bytes = |load: &NodeLoad| load.packed.map_or(0, |packed| packed.total.bytes);
    LimitUse::of_fullest(loads, limit, |load| load.memory_used.max(key_bytes(load)))
}

/// The limit of database 0, the only one that can be divided.
fn database_limit(dictionary: &Dictionary, loads: &Loads) -> Option<LimitUse> {
    let scope = Scope::Database(Database::ZERO);
    let limit = dictionary.memory_rules().get(scope)?.limit?;
    LimitUse::of_fullest(loads, limit, |load| load.bytes_in(scope))
}
