//! The memory limits and eviction policies in force, with the scope of each range. All of it follows from one dictionary.

use std::sync::Arc;

use keyval_engine::commands::groups::{Group, GroupOrigin, GroupTable, MAX_GROUPS, RuleState};
use keyval_engine::keyspace::{Entry, Keyspace};
use keyval_faults::planted::{self, Bug};
use keyval_types::{Database, Eviction, RangeId};
use serde::{Deserialize, Serialize};

use keyval_dictionary::Dictionary;
use keyval_dictionary::memory_rules::Scope;

const ZERO: Scope = Scope::Database(Database::ZERO);

/// The keys of a node that one limit covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Quota {
    /// All keys, which `memory.max` limits.
    Node,
    Scope(Scope),
}

/// The most that the keys of a quota may take on this node, in all workers together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit {
    pub quota: Quota,
    /// At least 1.
    pub bytes: usize,
    /// Whether the policy of any of those keys evicts.
    pub evicts: bool,
}

/// The keys of a quota that have the same policy, and so are ranked together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pool {
    pub quota: Quota,
    pub policy: Eviction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ScopeRule {
    scope: Scope,
    policy: Eviction,
    /// The index of the scope's own limit in `Policies::limits`.
    limit: Option<usize>,
}

impl Default for ScopeRule {
    fn default() -> Self {
        Self { scope: ZERO, policy: Eviction::No, limit: None }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Policies {
    /// The limit of the node comes first, if it has one.
    limits: Vec<Limit>,
    has_node_limit: bool,
    /// The rule of database 0, and so of the sharded ranges.
    zero: ScopeRule,
    sharded_ranges: usize,
    /// The rules of the ranges behind the sharded ones.
    unsharded: Vec<ScopeRule>,
    /// The distinct policies that evict.
    evicting: Vec<Eviction>,
    /// The policies of the groups that have a rule and may have keys in other ranges than their own.
    moving: Vec<Eviction>,
    /// The ranges of the absorbed groups.
    absorbed: Vec<RangeId>,
    /// Present if any group has a rule.
    groups: Option<Arc<GroupTable>>,
}

impl Policies {
    /// `node_limit` is `memory.max`, and `default` is `memory.policy`.
    pub fn new(dictionary: &Dictionary, node_limit: Option<usize>, default: Eviction) -> Self {
        let (table, sharded_ranges) = (dictionary.groups(), dictionary.sharded_ranges());
        let mut all = Self { sharded_ranges, has_node_limit: node_limit.is_some(), ..Self::default() };
        all.limits.extend(node_limit.map(|bytes| Limit { quota: Quota::Node, bytes: bytes.max(1), evicts: false }));
        all.zero = all.add_scope(ZERO, default, dictionary);
        for range in (sharded_ranges..sharded_ranges + Database::COUNT + MAX_GROUPS).map(|id| RangeId(id as u16)) {
            let has_rule = dictionary.memory_rules().get(Scope::Group(range)).is_some();
            let group = if has_rule { table.of_range(range) } else { None };
            let rule = match range.pinned_database(sharded_ranges) {
                Some(Database::ZERO) => all.zero,
                Some(database) => all.add_scope(Scope::Database(database), default, dictionary),
                None if group.is_some() => all.add_scope(Scope::Group(range), all.zero.policy, dictionary),
                None => all.zero,
            };
            all.unsharded.push(rule);
            all.moving.extend(group.is_some_and(is_moving).then_some(rule.policy));
        }
        let absorbed = table.groups().iter().filter(|group| group.origin == GroupOrigin::Absorbed);
        all.absorbed = absorbed.map(|group| group.range).collect();
        let has_group_rules = all.groups_with_rules().next().is_some();
        all.groups = has_group_rules.then(|| Arc::clone(table));
        if all.has_node_limit {
            all.limits[0].evicts = !all.evicting.is_empty();
        }
        all
    }

    fn add_scope(&mut self, scope: Scope, inherited: Eviction, dictionary: &Dictionary) -> ScopeRule {
        let rule = dictionary.memory_rules().get(scope).unwrap_or_default();
        let policy = rule.policy.filter(|it| it.evicts() || !planted::is(Bug::EvictsProtected)).unwrap_or(inherited);
        if policy.evicts() && !self.evicting.contains(&policy) {
            self.evicting.push(policy);
        }
        let Some(bytes) = rule.limit.filter(|_| !planted::is(Bug::ScopeUnlimited)) else {
            return ScopeRule { scope, policy, limit: None };
        };
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX).max(1);
        self.limits.push(Limit { quota: Quota::Scope(scope), bytes, evicts: policy.evicts() });
        ScopeRule { scope, policy, limit: Some(self.limits.len() - 1) }
    }

    pub fn limits(&self) -> &[Limit] {
        &self.limits
    }

    /// The distinct policies that evict.
    #[inline]
    pub fn evicting(&self) -> &[Eviction] {
        &self.evicting
    }

    /// The groups that have a rule.
    pub fn groups_with_rules(&self) -> impl Iterator<Item = Scope> {
        self.unsharded.iter().map(|rule| rule.scope).filter(|scope| matches!(scope, Scope::Group(_)))
    }

    /// The scope to which the memory of a range is charged.
    pub fn scope_of(&self, range: RangeId) -> Scope {
        self.rule_of(range).scope
    }

    pub fn scope_of_key(&self, range: RangeId, key: &[u8]) -> Scope {
        self.rules_of_key(range, key).0.scope
    }

    /// The indexes in [`Policies::limits`] of the limits that cover a range.
    #[inline]
    pub fn limits_of(&self, range: RangeId) -> impl Iterator<Item = usize> + use<> {
        self.rule_of(range).limit.into_iter().chain(self.has_node_limit.then_some(0))
    }

    /// Whether a replica may have a key that its policy allows to be evicted.
    #[inline]
    pub fn has_candidates(&self, range: RangeId, keyspace: &Keyspace) -> bool {
        let allows = |policy: &Eviction| candidate_count(*policy, keyspace) > 0;
        allows(&self.rule_of(range).policy) || self.may_have_strays(range) && self.moving.iter().any(allows)
    }

    /// Whether a range may have keys of a pool.
    pub fn overlaps(&self, pool: Pool, range: RangeId) -> bool {
        let has_strays = pool.quota == Quota::Node && self.may_have_strays(range) && self.moving.contains(&pool.policy);
        has_strays || self.rule_of(range).is_in(pool)
    }

    /// Whether a key belongs to a pool, and no group protects it.
    #[inline]
    pub fn contains(&self, pool: Pool, range: RangeId, entry: &Entry<'_>) -> bool {
        let (rule, protector) = self.rules_of_key(range, entry.key());
        let allows = |policy: Eviction| policy.evicts() && (!policy.is_volatile() || entry.expires_ms.is_some());
        rule.is_in(pool) && protector.is_none_or(|group| allows(group.policy))
    }

    /// Whether a range may have keys that the rule of a group with another range names.
    #[inline]
    fn may_have_strays(&self, range: RangeId) -> bool {
        usize::from(range.0) < self.sharded_ranges || self.absorbed.contains(&range)
    }

    #[inline]
    fn rule_of(&self, range: RangeId) -> ScopeRule {
        let index = usize::from(range.0).checked_sub(self.sharded_ranges);
        index.and_then(|index| self.unsharded.get(index)).copied().unwrap_or(self.zero)
    }

    /// The rule of a key, which is that of its group even before it has moved there. A key with a hash tag never moves, so the rule of
    /// the group with its prefix only protects it. That rule is the second.
    #[inline]
    fn rules_of_key(&self, range: RangeId, key: &[u8]) -> (ScopeRule, Option<ScopeRule>) {
        let table = self.groups.as_ref().filter(|_| self.may_have_strays(range));
        match table.and_then(|table| table.claimant(key)) {
            None => (self.rule_of(range), None),
            Some((group, rule)) if rule.pattern.matches(key) => (self.rule_of(group.range), None),
            Some((group, _)) => (self.rule_of(range), Some(self.rule_of(group.range))),
        }
    }
}

impl ScopeRule {
    fn is_in(self, pool: Pool) -> bool {
        self.policy == pool.policy && (pool.quota == Quota::Node || pool.quota == Quota::Scope(self.scope))
    }
}

fn is_moving(group: &Group) -> bool {
    group.rules.iter().any(|rule| rule.state != RuleState::Settled)
}

/// How many keys of a keyspace a policy allows to be evicted.
#[inline]
pub(in crate::chain::execution) fn candidate_count(policy: Eviction, keyspace: &Keyspace) -> usize {
    match policy {
        Eviction::No => 0,
        _ if policy.is_volatile() => keyspace.expiring(),
        _ => keyspace.len(),
    }
}
