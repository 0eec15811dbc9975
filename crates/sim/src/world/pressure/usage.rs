//! Compares what each node holds with its `memory.max` and with the limits of the scopes.
//!
//! A node may exceed a limit through no fault of its own: ranges move in, its reports reach other heads late, and limits are lowered. So
//! while faults are injected, the only rule is that a node's *own heads* do not keep growing a scope that is far over its limit there.
//! Once the faults have ended, a node must be within its limits unless it holds nothing that may be evicted.

use std::collections::BTreeMap;

use keyval_dictionary::Dictionary;
use keyval_dictionary::memory_rules::Scope;
use keyval_engine::keyspace::Keyspace;
use keyval_types::{RangeId, Version};

use super::{limit_of, policy_of, scope_of};
use crate::network::Host;
use crate::world::World;

/// A few writes and pages, by which any limit may be exceeded.
const SLACK_BYTES: usize = 8 << 10;

/// While a node works off a large excess, its heads may grow as fast as keys are evicted. They add at most this much meanwhile.
const MAX_UNEVICTED_BYTES: usize = 8 << 10;

/// What the serving replicas of a node hold, of one scope or in all.
#[derive(Clone, Debug, Default)]
struct Usage {
    bytes: usize,
    /// The ranges for which the node can answer as head, and their part of `bytes`.
    heads: Vec<RangeId>,
    head_bytes: usize,
    /// Whether the policy allows the eviction of any key.
    is_evictable: bool,
}

impl Usage {
    fn add(&mut self, range: RangeId, keyspace: &Keyspace, is_head: bool, is_evictable: bool) {
        self.bytes += keyspace.bytes();
        self.is_evictable |= is_evictable;
        if is_head {
            self.heads.push(range);
            self.head_bytes += keyspace.bytes();
        }
    }

    /// Whether keys should be evicted. Eviction may leave a small excess alone.
    fn needs_eviction(&self, limit: usize) -> bool {
        self.is_evictable && self.bytes > limit.saturating_add(limit / 8 + SLACK_BYTES / 4)
    }

    /// Whether a refusal of writes is plausible. A node counts more than this check: also the copies that do not serve.
    fn is_stuck_at(&self, limit: usize) -> bool {
        !self.is_evictable && self.bytes >= limit / 2
    }
}

/// The least that a node has held of a scope, while it had one process, one version of the dictionary and the same heads.
#[derive(Debug)]
struct Baseline {
    process: u64,
    version: Version,
    least: Usage,
}

#[derive(Debug, Default)]
pub(super) struct Baselines(BTreeMap<(Host, Scope), Baseline>);

/// Whether both the scope and the part of it that the node heads have grown by more than a limit explains.
fn has_outgrown(least: &Usage, current: &Usage, limit: usize, evicts: bool) -> bool {
    // One command can double a scope, as `COPY` does.
    let allowance = limit + SLACK_BYTES + if evicts { MAX_UNEVICTED_BYTES } else { 0 };
    current.bytes > least.bytes.max(limit) + allowance && current.head_bytes > least.head_bytes + allowance
}

impl World {
    /// A node's `memory.max`, which its workers share.
    fn node_limit(&self, host: Host) -> usize {
        let spec = &self.places[host.0].spec;
        spec.limits.memory.saturating_mul(spec.workers)
    }

    /// What a node holds in all and of each scope, by the chains and rules of `dictionary`.
    fn usage(&self, host: Host, dictionary: &Dictionary) -> (Usage, BTreeMap<Scope, Usage>) {
        let (place, rules, now) = (&self.places[host.0], dictionary.memory_rules(), self.clock(host));
        let (mut all, mut scopes) = (Usage::default(), BTreeMap::<Scope, Usage>::new());
        let Some(node) = &place.node else { return (all, scopes) };
        for (range, chain) in dictionary.ranges() {
            let store = node.store_of(range);
            let serves = chain.serving().any(|replica| (replica.node, replica.incarnation) == node.me());
            let Some(keyspace) = store.keyspace(range).filter(|_| serves) else { continue };
            let scope = scope_of(rules, range, dictionary.database_of(range));
            let policy = policy_of(rules, scope, place.spec.limits.eviction);
            let candidates = if policy.is_volatile() { keyspace.expiring() } else { keyspace.len() };
            let (is_head, is_evictable) = (store.may_reply(range, now), policy.evicts() && candidates > 0);
            all.add(range, keyspace, is_head, is_evictable);
            scopes.entry(scope).or_default().add(range, keyspace, is_head, is_evictable);
        }
        (all, scopes)
    }

    /// Checks that no node keeps growing a scope that is far over its limit there.
    pub(in crate::world) fn check_scope_growth(&mut self) {
        if !self.pressure.is_used() {
            return;
        }
        let mut previous = std::mem::take(&mut self.pressure.baselines.0);
        for host in self.hosts() {
            let place = &self.places[host.0];
            let (process, default) = (place.process, place.spec.limits.eviction);
            let Some(node) = &place.node else { continue };
            let Some(dictionary) = node.published.as_ref().map(|it| it.dictionary.clone()) else { continue };
            let (version, rules) = (dictionary.version, dictionary.memory_rules());
            if node.stores().iter().any(|store| store.version() != version) {
                continue;
            }
            for (scope, mut current) in self.usage(host, &dictionary).1 {
                let Some(limit) = limit_of(rules, scope) else { continue };
                if let Some(Baseline { process: old_process, version: old_version, least }) =
                    previous.remove(&(host, scope))
                    && (old_process, old_version) == (process, version)
                    && least.heads == current.heads
                {
                    if has_outgrown(&least, &current, limit, policy_of(rules, scope, default).evicts()) {
                        let name = &self.places[host.0].name;
                        let (from, to) = (least.bytes, current.bytes);
                        let what =
                            format!("{name} has let {scope:?} grow from {from} to {to} bytes, with a limit of {limit}");
                        self.checkers.violate(self.queue.now(), "scope_limits", what);
                    }
                    current.bytes = current.bytes.min(least.bytes);
                    current.head_bytes = current.head_bytes.min(least.head_bytes);
                }
                self.pressure.baselines.0.insert((host, scope), Baseline { process, version, least: current });
            }
        }
    }

    /// Describes a node that exceeds a limit although it could evict keys, if there is one. Also returns the name of that check.
    pub(crate) fn find_excess(&self) -> Option<(&'static str, String)> {
        let dictionary = self.newest_dictionary()?;
        self.hosts().find_map(|host| {
            let (place, (all, scopes)) = (&self.places[host.0], self.usage(host, dictionary));
            let describe = |usage: &Usage, what: &str, limit: usize| {
                format!("{} could evict, but has {} bytes {what}, with a limit of {limit}", place.name, usage.bytes)
            };
            let of_scope = scopes.iter().find_map(|(scope, usage)| {
                let limit = limit_of(dictionary.memory_rules(), *scope).filter(|limit| usage.needs_eviction(*limit))?;
                Some(("scope_limits", describe(usage, &format!("of {scope:?}"), limit)))
            });
            let limit = self.node_limit(host);
            of_scope.or_else(|| all.needs_eviction(limit).then(|| ("evicted_in_time", describe(&all, "in all", limit))))
        })
    }

    /// Whether writes to a range may be refused: one of its nodes is at a limit, and holds nothing whose eviction would help.
    pub(crate) fn may_refuse_writes(&self, range: RangeId) -> bool {
        let (Some(dictionary), Some(chain)) = (self.newest_dictionary(), self.newest_chain(range)) else { return true };
        let rules = dictionary.memory_rules();
        let scope = scope_of(rules, range, dictionary.database_of(range));
        chain.serving().filter_map(|replica| self.find_host(replica.node)).any(|host| {
            let (all, scopes) = self.usage(host, dictionary);
            all.is_stuck_at(self.node_limit(host))
                || scopes.get(&scope).zip(limit_of(rules, scope)).is_some_and(|(usage, limit)| usage.is_stuck_at(limit))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_growth_by_a_nodes_own_heads_beyond_the_limit_is_found() {
        let usage = |all: usize, own: usize| Usage { bytes: all << 10, head_bytes: own << 10, ..Usage::default() };
        let is_found = |least, current| has_outgrown(&least, &current, 10 << 10, false);
        assert!(is_found(usage(0, 0), usage(30, 30)));
        assert!(!is_found(usage(0, 0), usage(20, 20)), "one command may double the scope");
        assert!(!is_found(usage(0, 0), usage(90, 10)), "other heads may learn late that the node is full");
        assert!(!is_found(usage(80, 80), usage(81, 81)), "the limit was lowered");
        assert!(!is_found(usage(80, 0), usage(80, 40)), "the keys of other heads were evicted");
    }
}
