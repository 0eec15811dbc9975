//! Memory pressure: caches that overfill the mesh, and an operator who keeps changing their memory rules.
//!
//! - The caches lie in other databases and key groups than the keys of the ordinary clients, whose database has a `noeviction` rule
//!   throughout. So every history is still checked, and any key that it loses to eviction breaks a rule.
//! - The groups are created while they are empty. No key moves, so a key's range determines its scope.
//!
//! `caches` is the client, `evictions` judges each evicted key, and `usage` compares what nodes hold with their limits.

mod caches;
mod evictions;
mod usage;

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::GroupChange;
use keyval_dictionary::memory_rules::{MemoryRule, MemoryRules, RuleChange, Scope};
use keyval_types::{Database, Eviction, KeyspaceEvents, RangeId, Version};
use rand::Rng;
use rand::seq::SliceRandom;

use super::{Event, World, add_group, parse_pattern};
use crate::clock::Time;
use crate::network::between;
use caches::Cache;
use evictions::RuleHistory;
use usage::Baselines;

/// The names of the groups that hold a cache. Each is also the prefix of its keys.
const GROUPS: [&str; 2] = ["cache-a", "cache-b"];

/// The limits of scopes to draw from, in bytes.
const LIMITS: [u64; 3] = [6 << 10, 10 << 10, 16 << 10];

/// The bounds of the pause between two changes of the rules.
const CHANGE_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(8));

/// The bounds of the pause between two commands to the caches.
const COMMAND_PAUSE: (Duration, Duration) = (Duration::ZERO, Duration::from_millis(60));

/// The state of the caches, their operator and their checks.
#[derive(Debug, Default)]
pub(super) struct Pressure {
    /// Empty if the run has no memory pressure. The first is the main cache, which is larger than a node.
    caches: Vec<Cache>,
    /// Whether the client and the operator act.
    works: bool,
    next_change: Time,
    /// The cache of each command in flight, by the id of its request.
    pending: BTreeMap<u64, usize>,
    history: RuleHistory,
    baselines: Baselines,
    /// For the run's report. All names begin with `memory_`.
    counts: BTreeMap<&'static str, u64>,
}

impl Pressure {
    pub fn is_used(&self) -> bool {
        !self.caches.is_empty()
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }
}

/// The scope of the keys of a range, which belongs to `database`.
fn scope_of(rules: &MemoryRules, range: RangeId, database: Database) -> Scope {
    if rules.get(Scope::Group(range)).is_some() { Scope::Group(range) } else { Scope::Database(database) }
}

/// The policy of a scope on a node whose `memory.policy` is `default`. The checks do not rely on how the stores derive it.
fn policy_of(rules: &MemoryRules, scope: Scope, default: Eviction) -> Eviction {
    let own = |scope| rules.get(scope).and_then(|rule| rule.policy);
    let inherited = if matches!(scope, Scope::Group(_)) { own(Scope::Database(Database::ZERO)) } else { None };
    own(scope).or(inherited).unwrap_or(default)
}

fn limit_of(rules: &MemoryRules, scope: Scope) -> Option<usize> {
    rules.get(scope)?.limit.map(|limit| limit as usize)
}

impl World {
    /// Adds the caches, without starting their client. Call it before any node starts, so that all rules are recorded.
    pub(crate) fn add_caches(&mut self) {
        let database = |number| Database::new(number).expect("one of the databases");
        // If the ordinary clients leave database 0 free, the main cache is spread over all nodes and workers.
        let main = if self.database == Database::ZERO { database(4) } else { Database::ZERO };
        let grouped = GROUPS.map(|name| Cache::new(name, Database::ZERO));
        self.pressure.caches = [Cache::new("main", main), Cache::new("side", database(5))].into();
        self.pressure.caches.extend(grouped);
    }

    /// Orders what the caches need and the mesh lacks: their groups, notifications of evictions, and the protection of the ordinary
    /// clients. Returns whether all nodes have that.
    pub(crate) fn prepare_caches(&mut self) -> bool {
        let Some(dictionary) = self.newest.as_ref().map(|newest| newest.dictionary.clone()) else { return false };
        self.turn_notifications_on();
        let scope = Scope::Database(self.database);
        let is_protected = |it: &Dictionary| it.memory_rules().get(scope).is_some();
        if !is_protected(&dictionary) {
            self.order_rule(scope, MemoryRule { policy: Some(Eviction::No), limit: None });
        }
        for name in GROUPS.into_iter().filter(|name| dictionary.groups().named(name).is_none()) {
            self.order_group_change(&add_group(name, vec![parse_pattern(&format!("{name}:*"))]));
        }
        let is_prepared = |it: &Dictionary| {
            is_protected(it)
                && it.config.keyspace_events.has(KeyspaceEvents::EVICTED)
                && GROUPS.iter().all(|name| it.groups().named(name).is_some())
        };
        is_prepared(&dictionary) && self.hosts().filter_map(|host| self.dictionary(host)).all(is_prepared)
    }

    /// Starts the client of the caches and their operator. [`World::prepare_caches`] must have succeeded.
    pub(crate) fn start_pressure(&mut self) {
        let known = self.hosts().filter_map(|host| Some(self.dictionary(host)?.version)).min();
        self.pressure.history.start_at(known.unwrap_or(Version(0)));
        self.pressure.works = true;
        (0..self.pressure.caches.len()).for_each(|cache| self.change_rule(Some(cache)));
        self.later(Duration::ZERO, Event::Pressure);
    }

    pub(crate) fn stop_pressure(&mut self) {
        self.pressure.works = false;
    }

    /// The counts for a run's report.
    pub(crate) fn pressure_counts(&self) -> BTreeMap<&'static str, u64> {
        self.pressure.counts.clone()
    }

    pub(super) fn on_pressure(&mut self) {
        if !self.pressure.works {
            return;
        }
        if self.pressure.next_change <= self.now() {
            self.pressure.next_change = self.now() + between(&mut self.random, CHANGE_PAUSE);
            let cache = self.random.gen_range(0..=self.pressure.caches.len());
            self.change_rule((cache < self.pressure.caches.len()).then_some(cache));
        }
        self.send_cache_command();
        let pause = between(&mut self.random, COMMAND_PAUSE);
        self.later(pause, Event::Pressure);
    }

    /// Orders a random rule for a cache, or with None for the database of the ordinary clients.
    fn change_rule(&mut self, cache: Option<usize>) {
        let is_small = cache.is_some_and(|cache| cache > 0);
        let has_limit = self.random.gen_ratio(if is_small { 3 } else { 1 }, 4);
        let limit = LIMITS.choose(&mut self.random).copied().filter(|_| has_limit);
        let Some(cache) = cache else {
            return self.order_rule(Scope::Database(self.database), MemoryRule { policy: Some(Eviction::No), limit });
        };
        let has_policy = self.random.gen_ratio(3, 4);
        let policy = Eviction::ALL.choose(&mut self.random).map(|(_, policy)| *policy).filter(|_| has_policy);
        let Cache { name, database, .. } = self.pressure.caches[cache];
        let group = self.group_table().and_then(|table| table.named(name));
        let scope = group.map_or(Scope::Database(database), |group| Scope::Group(group.range));
        self.order_rule(scope, MemoryRule { policy, limit });
    }

    fn order_rule(&mut self, scope: Scope, rule: MemoryRule) {
        self.order_group_change(&GroupChange::from(RuleChange { scope, rule }));
    }
}
