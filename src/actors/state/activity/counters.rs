//! The counters of one worker. Only that worker writes them, so it needs no atomic read-modify-write. Any thread may read them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use keyval_dictionary::groups::RecentKeys;
use keyval_dispatch::statistics::{BUCKETS, CommandId, CommandStats, Histogram, Outcome};
use keyval_engine::commands::tally::{Lookups, ScriptCalls};

use super::hot_keys::HotKeys;

#[derive(Default)]
struct Counter(AtomicU64);

impl Counter {
    #[inline]
    fn add(&self, amount: u64) {
        self.0.store(self.get().wrapping_add(amount), Ordering::Relaxed);
    }

    #[inline]
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The statistics of one command. Its number of calls is the sum of `buckets` and `untimed` (calls from scripts).
#[repr(C)]
struct CommandCounters {
    total_ns: Counter,
    buckets: [Counter; BUCKETS],
    untimed: Counter,
    rejected: Counter,
    failed: Counter,
}

/// The command statistics of one worker. Aligned so that it shares no cache line with those of another worker.
#[repr(align(128))]
pub struct WorkerActivity {
    pub executions: super::Executions,
    /// The counters of each command, indexed by `CommandId`. Allocated at a command's first use.
    commands: Box<[OnceLock<Box<CommandCounters>>]>,
    hits: Counter,
    misses: Counter,
    /// The commands on keys that have run for clients of the cluster port.
    cluster_port_commands: Counter,
    pub hot_keys: Mutex<HotKeys>,
    /// The keys of the plain commands in database 0, which a key group would gather.
    pub recent_keys: Mutex<RecentKeys>,
    /// How many commands the store has run, indexed by range. Copied from the store at each health check.
    pub commands_by_range: Mutex<Vec<u64>>,
}

impl Default for WorkerActivity {
    fn default() -> Self {
        Self {
            executions: super::Executions::default(),
            commands: CommandId::all().map(|_| OnceLock::new()).collect(),
            hits: Counter::default(),
            misses: Counter::default(),
            cluster_port_commands: Counter::default(),
            hot_keys: Mutex::default(),
            recent_keys: Mutex::default(),
            commands_by_range: Mutex::default(),
        }
    }
}

impl WorkerActivity {
    /// Counts `calls` calls of a command that had the same outcome and took `nanos` each.
    #[inline]
    pub fn count(&self, id: CommandId, outcome: Outcome, calls: u64, nanos: u64) {
        let counters = self.counters(id);
        match outcome {
            Outcome::Rejected => return counters.rejected.add(calls),
            Outcome::Failed => counters.failed.add(calls),
            Outcome::Succeeded => {}
        }
        counters.total_ns.add(calls * nanos);
        counters.buckets[Histogram::bucket(nanos)].add(calls);
    }

    /// Notes that calls which have run came through the cluster port.
    pub fn count_on_cluster_port(&self, id: CommandId, calls: u64) {
        if id.names_keys() {
            self.cluster_port_commands.add(calls);
        }
    }

    pub fn cluster_port_commands(&self) -> u64 {
        self.cluster_port_commands.get()
    }

    /// Counts the calls of a command from inside scripts. They are not timed, because their time counts toward the script.
    pub fn count_script_calls(&self, id: CommandId, calls: ScriptCalls) {
        let counters = self.counters(id);
        counters.untimed.add(calls.calls);
        counters.failed.add(calls.failed);
        counters.rejected.add(calls.rejected);
    }

    #[inline]
    pub fn count_lookups(&self, lookups: Lookups) {
        self.hits.add(lookups.hits.into());
        self.misses.add(lookups.misses.into());
    }

    /// The keyspace hits and misses.
    pub fn lookups(&self) -> (u64, u64) {
        (self.hits.get(), self.misses.get())
    }

    /// Whether this worker has ever counted a command.
    #[inline]
    pub fn has_counted(&self, id: CommandId) -> bool {
        self.commands[id.index()].get().is_some()
    }

    /// Adds this worker's share of a command's statistics.
    pub fn add_to(&self, id: CommandId, stats: &mut CommandStats) {
        let Some(counters) = self.commands[id.index()].get() else { return };
        let histogram = Histogram(counters.buckets.each_ref().map(Counter::get));
        stats.calls += histogram.count() + counters.untimed.get();
        stats.total_ns += counters.total_ns.get();
        stats.rejected += counters.rejected.get();
        stats.failed += counters.failed.get();
        stats.histogram.add(&histogram);
    }

    #[inline]
    fn counters(&self, id: CommandId) -> &CommandCounters {
        self.commands[id.index()].get_or_init(|| {
            let [total_ns, untimed, rejected, failed] = Default::default();
            let buckets = std::array::from_fn(|_| Counter::default());
            Box::new(CommandCounters { total_ns, buckets, untimed, rejected, failed })
        })
    }
}
