//! A key is evicted only under a policy that allows it. Heads report each eviction in a keyspace notification.
//!
//! A notification can be late, and a head can lag behind the rules. So a key is written only once, and its name holds the oldest version
//! of the dictionary that any store had then. Its eviction is wrong only if no rule from that version on allows it.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dictionary::memory_rules::MemoryRules;
use keyval_store::store::Store;
use keyval_types::{Database, Eviction, RangeId, Version};

use super::{policy_of, scope_of};
use crate::world::World;

/// The last part of the name of a key that has an expiry. The other keys of the caches never get one.
pub(super) const EXPIRING: &str = "expiring";

pub(super) fn key_name(cache: &str, since: Version, id: u64, kind: &str) -> Bytes {
    format!("{cache}:{}:{id}:{kind}", since.0).into()
}

/// The version in the name of a cache's key, and whether the key has an expiry.
fn parse_key(key: &[u8]) -> Option<(Version, bool)> {
    let parts: Vec<&str> = std::str::from_utf8(key).ok()?.split(':').collect();
    let [_, since, _, kind] = parts[..] else { return None };
    Some((Version(since.parse().ok()?), kind == EXPIRING))
}

/// The rules of every version of the dictionary that any node has published.
#[derive(Debug, Default)]
pub(super) struct RuleHistory {
    versions: BTreeMap<Version, MemoryRules>,
    /// All nodes had this version before any key was written. A later process heads ranges only by later versions.
    first: Version,
}

impl RuleHistory {
    pub fn start_at(&mut self, first: Version) {
        self.first = first;
    }

    /// Returns whether the version is the newest, and has other rules than the one before.
    fn record(&mut self, version: Version, rules: &MemoryRules) -> bool {
        let is_change = self.versions.last_key_value().is_some_and(|(last, old)| *last < version && old != rules);
        self.versions.entry(version).or_insert_with(|| rules.clone());
        is_change
    }

    /// Whether any rule since a version allows the eviction of a key, with or without an expiry, from a range of a database.
    fn allows(
        &self,
        (since, expires): (Version, bool),
        (range, database): (RangeId, Database),
        default: Eviction,
    ) -> bool {
        self.versions.range(since.max(self.first)..).any(|(_, rules)| {
            let policy = policy_of(rules, scope_of(rules, range, database), default);
            policy.evicts() && (expires || !policy.is_volatile())
        })
    }
}

impl World {
    /// Notes the rules of a dictionary that a node has published.
    pub(in crate::world) fn record_memory_rules(&mut self, dictionary: &Dictionary) {
        if self.pressure.is_used() && self.pressure.history.record(dictionary.version, dictionary.memory_rules()) {
            self.pressure.count("memory_rule_changes");
        }
    }

    /// The oldest version of the dictionary by which a key that is written from now on may be evicted.
    pub(super) fn oldest_version_in_use(&self) -> Version {
        let first = self.pressure.history.first;
        let stores = self.places.iter().filter_map(|place| place.node.as_ref()).flat_map(|node| node.stores());
        stores.map(Store::version).filter(|version| *version >= first).min().unwrap_or(first)
    }

    /// Checks a keyspace notification, if it reports an eviction.
    pub(in crate::world) fn check_eviction(&mut self, range: RangeId, channel: &[u8], key: &[u8]) {
        if !self.pressure.is_used() || !channel.ends_with(b"__:evicted") {
            return;
        }
        let Some(database) = self.newest_dictionary().map(|it| it.database_of(range)) else { return };
        let (default, pressure) = (self.places[0].spec.limits.eviction, &mut self.pressure);
        pressure.count("memory_keys_evicted");
        // A key of the ordinary clients may be as old as the run, and may have an expiry.
        let mut written = (pressure.history.first, true);
        if let Some(cache) = pressure.caches.iter_mut().find(|cache| key.starts_with(cache.name.as_bytes())) {
            cache.keys.retain(|kept| kept[..] != *key);
            written = parse_key(key).unwrap_or(written);
        }
        if !pressure.history.allows(written, (range, database), default) {
            let what = format!(
                "{} was evicted from range {range} of database {}, which no policy since version {} allows",
                key.escape_ascii(),
                database.number(),
                written.0
            );
            self.checkers.violate(self.queue.now(), "protected_keys", what);
        }
    }
}

#[cfg(test)]
mod tests {
    use keyval_dictionary::memory_rules::{MemoryRule, Scope};

    use super::*;

    #[test]
    fn an_eviction_needs_a_policy_that_allowed_it_since_the_key_was_written() {
        let (mut history, range) = (RuleHistory::default(), RangeId(32));
        for (version, policy) in [(1, Eviction::Idlest), (2, Eviction::EndingFirst), (3, Eviction::No)] {
            let mut rules = MemoryRules::default();
            rules.set(Scope::Group(range), MemoryRule { policy: Some(policy), limit: None });
            history.record(Version(version), &rules);
        }
        let allows = |since, kind, range| {
            let written = parse_key(&key_name("main", Version(since), 9, kind)).expect("a key of a cache");
            history.allows(written, (range, Database::ZERO), Eviction::Random)
        };
        assert_eq!([1, 2, 3].map(|since| allows(since, "SET", range)), [true, false, false]);
        assert_eq!([1, 2, 3].map(|since| allows(since, EXPIRING, range)), [true, true, false]);
        assert!(allows(3, "SET", RangeId(0)), "the rest of the database has the node's policy");
    }
}
