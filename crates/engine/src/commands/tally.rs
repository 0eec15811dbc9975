//! What only the engine can tell about commands: whether reads found their keys, which keys are used most, and what scripts call.
//!
//! The owner of the keyspace collects the tally between commands. It rolls the tally back if a command will run again.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyval_types::Database;

use super::{Args, Call, DataCommand};

/// A longer key is sampled by its first bytes.
pub const MAX_SAMPLED_KEY_BYTES: usize = 256;

/// A sampled command reports at most this many of its keys.
const MAX_SAMPLED_KEYS: usize = 16;

/// The mean number of commands between samples doubles after this many samples, up to [`MAX_INTERVAL`].
const SAMPLES_PER_INTERVAL: u32 = 64;
const MAX_INTERVAL: u32 = 512;

/// Samples and the commands of scripts are dropped while the uncollected ones take more memory than this.
const MAX_BYTES: usize = 4 << 20;

/// Buffers that grew beyond these sizes shrink when they are collected.
const REUSED_BYTES: usize = 4 << 10;
const REUSED_RECORDS: usize = 256;

/// How many reads found their key, and how many did not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// The key existed.
    pub hits: u32,
    /// It did not.
    pub misses: u32,
}

impl Lookups {
    #[inline(always)]
    pub(super) fn add(&mut self, is_hit: bool) {
        self.hits = self.hits.wrapping_add(is_hit.into());
        self.misses = self.misses.wrapping_add((!is_hit).into());
    }
}

/// The calls of one command by one script.
#[derive(Clone, Copy, Debug)]
pub struct ScriptCalls {
    /// The command.
    pub command: &'static DataCommand,
    /// How often it ran.
    pub calls: u64,
    /// How many of those calls failed.
    pub failed: u64,
    /// How often it was refused.
    pub rejected: u64,
}

/// One item of a tally.
#[derive(Clone, Copy, Debug)]
pub enum Observation<'a> {
    /// A sample that stands for this many commands on the key, and whether those are plain: neither
    /// steps of a cross-range transaction nor measurements of the key's size.
    KeyUsed(Database, &'a [u8], u32, bool),
    /// A script has ended.
    ScriptCalls(ScriptCalls),
    /// A script ran this command while a client monitored.
    ScriptCommand(Database, Args<'a>),
}

#[derive(Clone, Debug)]
enum Record {
    KeyUsed(Database, Range<usize>, u32, bool),
    ScriptCalls(ScriptCalls),
    ScriptCommand(Database, Vec<Range<usize>>),
}

/// A state of a [`Tally`] that it can return to.
#[derive(Clone, Copy, Debug)]
pub struct TallyMark(Lookups, usize);

/// Picks commands at random intervals, which are short at low rates and long at high rates.
#[derive(Clone, Copy, Debug, Default)]
struct Sampler {
    /// The commands to skip before the next sample.
    skip: u32,
    /// The interval from which `skip` was drawn.
    weight: u32,
    interval: u32,
    samples: u32,
    random: u64,
}

impl Sampler {
    /// Schedules the next sample, and returns the weight of this one.
    fn advance(&mut self) -> u32 {
        self.samples += 1;
        if self.samples == SAMPLES_PER_INTERVAL {
            (self.samples, self.interval) = (0, MAX_INTERVAL.min(2 * self.interval));
        }
        // Knuth's linear congruential generator. A fixed interval would fall in step with a client's loop.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.skip = (self.random >> 33) as u32 % (2 * self.interval - 1);
        std::mem::replace(&mut self.weight, self.interval)
    }
}

/// The statistics since the last collection.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub(super) lookups: Lookups,
    /// Whether the running command has found a key.
    pub(super) has_found_key: bool,
    /// Whether the running command is a step of a cross-range transaction.
    pub(super) is_step: bool,
    sampler: Sampler,
    /// Whether any client monitors. None while nobody collects observations, so none are made.
    is_monitored: Option<Arc<AtomicBool>>,
    records: Vec<Record>,
    /// The keys and arguments of the records.
    bytes: Vec<u8>,
}

impl Tally {
    /// Starts to make observations. The caller must [collect](Self::collect) them.
    pub fn enable(&mut self, is_monitored: Arc<AtomicBool>) {
        self.is_monitored = Some(is_monitored);
        self.sampler = Sampler { weight: 1, interval: 1, ..Sampler::default() };
        self.records.reserve(REUSED_RECORDS);
        self.bytes.reserve(REUSED_BYTES);
    }

    /// An empty tally for a command that runs on another thread.
    pub fn fork(&self) -> Self {
        Self { sampler: self.sampler, is_monitored: self.is_monitored.clone(), ..Self::default() }
    }

    /// Adds what a [fork](Self::fork) has observed.
    pub fn join(&mut self, mut fork: Self) {
        self.lookups.hits = self.lookups.hits.wrapping_add(fork.lookups.hits);
        self.lookups.misses = self.lookups.misses.wrapping_add(fork.lookups.misses);
        fork.collect(|observation| self.observe(observation));
    }

    /// Counts the commands that follow like steps of a cross-range transaction, or no longer.
    #[inline(always)]
    pub fn set_step(&mut self, is_step: bool) {
        self.is_step = is_step;
    }

    /// Marks the present state.
    #[inline(always)]
    pub fn mark(&self) -> TallyMark {
        TallyMark(self.lookups, self.records.len())
    }

    /// Forgets everything since a mark.
    pub fn roll_back_to(&mut self, TallyMark(lookups, records): TallyMark) {
        self.lookups = lookups;
        self.records.truncate(records);
    }

    /// Forgets the hits and misses since a mark.
    pub fn roll_back_lookups(&mut self, TallyMark(lookups, _): TallyMark) {
        self.lookups = lookups;
    }

    /// Removes the hits and misses.
    #[inline]
    pub fn take_lookups(&mut self) -> Lookups {
        std::mem::take(&mut self.lookups)
    }

    /// Whether there is anything to [collect](Self::collect).
    #[inline]
    pub fn has_observations(&self) -> bool {
        !self.records.is_empty() || !self.bytes.is_empty()
    }

    /// Removes the observations, oldest first.
    pub fn collect(&mut self, mut each: impl FnMut(Observation<'_>)) {
        for record in self.records.drain(..) {
            match record {
                Record::KeyUsed(database, key, weight, is_plain) => {
                    each(Observation::KeyUsed(database, &self.bytes[key], weight, is_plain))
                }
                Record::ScriptCalls(calls) => each(Observation::ScriptCalls(calls)),
                Record::ScriptCommand(database, arguments) => {
                    let arguments: Vec<&[u8]> = arguments.into_iter().map(|range| &self.bytes[range]).collect();
                    each(Observation::ScriptCommand(database, Args(&arguments)));
                }
            }
        }
        self.bytes.clear();
        self.bytes.shrink_to(REUSED_BYTES);
        self.records.shrink_to(REUSED_RECORDS);
    }

    /// Doubles the sampling rate. Called periodically, this lets the rate recover when the load falls.
    pub fn sample_more(&mut self) {
        let sampler = &mut self.sampler;
        sampler.interval = (sampler.interval / 2).max(1);
        if sampler.interval == 1 {
            *sampler = Sampler { skip: 0, weight: 1, samples: 0, ..*sampler };
        }
    }

    /// Reports the keys of a command, if its turn has come.
    #[inline(always)]
    pub(super) fn sample(&mut self, call: &Call<'_>, database: Option<Database>) {
        match self.sampler.skip.checked_sub(1) {
            Some(skip) => self.sampler.skip = skip,
            None => self.take_sample(*call, database.unwrap_or_default()),
        }
    }

    #[cold]
    fn take_sample(&mut self, call: Call<'_>, database: Database) {
        if self.is_monitored.is_none() {
            self.sampler.skip = u32::MAX;
            return;
        }
        let weight = self.sampler.advance();
        let is_plain = !self.is_step && call.command.name != "memory|usage";
        // The commands inside a script or transaction are sampled on their own.
        for key in call.keys().take(if call.command.work.is_compound { 0 } else { MAX_SAMPLED_KEYS }) {
            self.observe(Observation::KeyUsed(
                database,
                &key[..key.len().min(MAX_SAMPLED_KEY_BYTES)],
                weight,
                is_plain,
            ));
        }
    }

    /// Whether any client of the mesh runs `MONITOR`.
    pub(super) fn is_monitored(&self) -> bool {
        self.is_monitored.as_ref().is_some_and(|flag| flag.load(Ordering::Acquire))
    }

    pub(super) fn observe(&mut self, observation: Observation<'_>) {
        let room = MAX_BYTES.saturating_sub(self.bytes.len() + self.records.len() * size_of::<Record>());
        let size = |argument: &&[u8]| argument.len() + size_of::<Range<usize>>();
        let record = match observation {
            _ if self.is_monitored.is_none() => return,
            Observation::ScriptCalls(calls) => Record::ScriptCalls(calls),
            Observation::KeyUsed(database, key, weight, is_plain) if key.len() < room => {
                Record::KeyUsed(database, self.store(key), weight, is_plain)
            }
            Observation::ScriptCommand(database, args) if args.iter().map(size).sum::<usize>() < room => {
                Record::ScriptCommand(database, args.iter().map(|argument| self.store(argument)).collect())
            }
            Observation::KeyUsed(..) | Observation::ScriptCommand(..) => return,
        };
        self.records.push(record);
    }

    fn store(&mut self, bytes: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() - bytes.len()..self.bytes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_samples_of_a_loop_over_two_keys_add_up_to_the_use_of_each() {
        let (mut tally, mut sums, mut samples) = (Tally::default(), [0u32; 2], 0);
        tally.enable(Arc::default());
        for key in [b"0", b"1"].into_iter().cycle().take(2_000_000) {
            tally.sample(&Call::new(Args(&[b"GET", key])).expect("a command"), None);
            tally.collect(|observation| {
                let Observation::KeyUsed(_, key, weight, true) = observation else { panic!("{observation:?}") };
                sums[usize::from(key[0] - b'0')] += weight;
                samples += 1;
            });
        }
        assert!(sums.iter().all(|sum| (900_000..1_100_000).contains(sum)), "{sums:?}");
        assert!(samples < 5_000, "{samples}");
    }

    #[test]
    fn steps_and_measurements_are_not_plain() {
        let mut tally = Tally::default();
        tally.enable(Arc::default());
        let get: &[&[u8]] = &[b"GET", b"k"];
        let measure: &[&[u8]] = &[b"MEMORY", b"USAGE", b"k"];
        let mut found = Vec::new();
        for (arguments, is_step) in [(get, false), (get, true), (measure, false)] {
            tally.is_step = is_step;
            tally.sample(&Call::new(Args(arguments)).expect("a command"), None);
            tally.collect(|observation| found.push(matches!(observation, Observation::KeyUsed(.., true))));
        }
        assert_eq!(found, [true, false, false]);
    }
}
