//! Eviction policies and memory limits for single databases and key groups. They are part of the dictionary, and the stores enforce them.
//!
//! - A limit is the most that a scope's keys may take on any one node, replicas included. It applies in addition to `memory.max`.
//! - A group without a rule is part of database 0. A group with a rule is a scope of its own, outside database 0's limit.
//! - A group without a policy has that of database 0, and a database without one has `memory.policy`.
//! - A key with a hash tag is part of database 0. If it has a group's prefix, it is evicted only if the group's policy allows that too.
//! - A database's rule belongs to its number: neither pinning nor `SWAPDB` moves it.
//! - A group's rule ends when the group is gone. The commander's learner never changes a group that has a rule.

mod report;

use std::collections::BTreeMap;
use std::fmt;

use keyval_types::{Database, Eviction};
use serde::{Deserialize, Serialize};

use crate::groups::{GroupChange, show_bytes};
pub use keyval_messages::node::load::ScopeUsage;
pub use keyval_messages::node::rule_edit::{RuleEdit, Scope, Target, Update};
pub use report::{MemoryReport, ScopeReport};

/// What an operator has set for a scope. The default is no rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryRule {
    /// None if the scope inherits its policy.
    pub policy: Option<Eviction>,
    /// In bytes. None if only `memory.max` applies.
    pub limit: Option<u64>,
}

impl MemoryRule {
    pub(crate) fn edited(self, edit: &RuleEdit) -> Self {
        Self { policy: edit.policy.applied_to(self.policy), limit: edit.limit.applied_to(self.limit) }
    }
}

impl fmt::Display for MemoryRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return f.write_str("no memory rule");
        }
        match self.policy {
            Some(policy) => write!(f, "the memory policy {}", policy.name())?,
            None => f.write_str("the default memory policy")?,
        }
        match self.limit {
            Some(limit) => write!(f, " and a limit of {} on each node", show_bytes(limit)),
            None => f.write_str(" and no limit of its own"),
        }
    }
}

/// Replaces a scope's whole rule. The default rule removes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleChange {
    /// Whose rule changes.
    pub scope: Scope,
    /// The new rule.
    pub rule: MemoryRule,
}

impl From<RuleChange> for GroupChange {
    fn from(RuleChange { scope, rule }: RuleChange) -> Self {
        Self::Memory(RuleEdit {
            target: Target::Scope(scope),
            policy: rule.policy.map_or(Update::Clear, Update::Set),
            limit: rule.limit.map_or(Update::Clear, Update::Set),
        })
    }
}

/// The rules of a mesh. None of them is the default rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryRules(BTreeMap<Scope, MemoryRule>);

impl MemoryRules {
    /// Whether no scope has a rule.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A scope's own rule.
    pub fn get(&self, scope: Scope) -> Option<MemoryRule> {
        self.0.get(&scope).copied()
    }

    /// All rules: those of databases by number, then those of groups by range.
    pub fn iter(&self) -> impl Iterator<Item = (Scope, MemoryRule)> {
        self.0.iter().map(|(scope, rule)| (*scope, *rule))
    }

    /// Replaces a scope's rule. The default rule removes it.
    pub fn set(&mut self, scope: Scope, rule: MemoryRule) {
        if rule == MemoryRule::default() {
            self.0.remove(&scope);
        } else {
            self.0.insert(scope, rule);
        }
    }

    /// The policy in effect for a scope, on a node whose `memory.policy` is `default`.
    pub fn policy_of(&self, scope: Scope, default: Eviction) -> Eviction {
        let inherited = match scope {
            Scope::Database(_) => default,
            Scope::Group(_) => self.policy_of(Scope::Database(Database::ZERO), default),
        };
        self.get(scope).and_then(|rule| rule.policy).unwrap_or(inherited)
    }

    /// Whether the policy of any scope evicts, on a node whose `memory.policy` is `default`.
    pub fn evicts(&self, default: Eviction) -> bool {
        let databases = (0..).map_while(Database::new).map(Scope::Database);
        databases.chain(self.0.keys().copied()).any(|scope| self.policy_of(scope, default).evicts())
    }
}

impl FromIterator<(Scope, MemoryRule)> for MemoryRules {
    fn from_iter<I: IntoIterator<Item = (Scope, MemoryRule)>>(rules: I) -> Self {
        Self(rules.into_iter().filter(|(_, rule)| *rule != MemoryRule::default()).collect())
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::RangeId;

    use super::*;

    fn policy(policy: Eviction) -> MemoryRule {
        MemoryRule { policy: Some(policy), limit: None }
    }

    #[test]
    fn a_group_inherits_the_policy_of_database_zero_and_a_database_that_of_the_node() {
        let (zero, group) = (Scope::Database(Database::ZERO), Scope::Group(RangeId(32)));
        let one = Scope::Database(Database::new(1).unwrap());
        let mut rules = MemoryRules::default();
        rules.set(group, MemoryRule { policy: None, limit: Some(1 << 20) });
        assert_eq!(rules.policy_of(group, Eviction::Random), Eviction::Random);
        rules.set(zero, policy(Eviction::Idlest));
        let policies = [zero, group, one].map(|scope| rules.policy_of(scope, Eviction::Random));
        assert_eq!(policies, [Eviction::Idlest, Eviction::Idlest, Eviction::Random]);
        rules.set(group, policy(Eviction::No));
        assert_eq!(rules.policy_of(group, Eviction::Random), Eviction::No);
    }

    #[test]
    fn a_mesh_evicts_if_any_scope_does() {
        let databases = (0..).map_while(Database::new).map(Scope::Database);
        let mut rules: MemoryRules = databases.map(|scope| (scope, policy(Eviction::No))).collect();
        assert!(MemoryRules::default().evicts(Eviction::Idlest) && !rules.evicts(Eviction::Idlest));
        rules.set(Scope::Group(RangeId(32)), policy(Eviction::Rarest));
        assert!(rules.evicts(Eviction::No));
    }
}
