//! What operators see of the memory rules. `MESH MEMORY LIST` and the console's API reply with a [`MemoryReport`] in JSON.

use std::collections::BTreeMap;

use keyval_types::{Database, Eviction};
use serde::{Deserialize, Serialize};

use super::{Scope, ScopeUsage};
use crate::dictionary::Dictionary;

/// The memory rules of a mesh, and what each scope takes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// `memory.policy` on the node that was asked.
    pub default_policy: String,
    /// Database 0, every scope with a rule, and every database that is in use.
    pub scopes: Vec<ScopeReport>,
    /// The names of the drones that did not answer, and are not in the figures.
    pub missing: Vec<String>,
}

/// One database or key group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopeReport {
    /// The database's number. None for a group.
    pub database: Option<usize>,
    /// The group's name. None for a database.
    pub group: Option<String>,
    /// The policy of its rule.
    pub policy: Option<String>,
    /// The limit of its rule, in bytes on each node.
    pub limit: Option<u64>,
    /// The policy of its rule, or else the one that it inherits.
    pub effective_policy: String,
    /// Its memory on the node that holds the most of it.
    pub bytes: u64,
    /// The name of that node. None if no node holds any.
    pub fullest_node: Option<String>,
    /// The keys that all nodes have evicted from it since they started.
    pub evicted_keys: u64,
}

impl ScopeReport {
    /// The scope as `MESH EXPLAIN` names it: `db:1` or `group:jobs`.
    pub fn label(&self) -> String {
        match &self.group {
            Some(name) => format!("group:{name}"),
            None => format!("db:{}", self.database.unwrap_or(0)),
        }
    }
}

impl MemoryReport {
    /// Joins a dictionary's rules with the usage of each named node, which is None if the node did not answer. A node may list a scope
    /// once for each of its stores.
    pub fn new<'a>(
        dictionary: &Dictionary,
        default: Eviction,
        nodes: impl IntoIterator<Item = (&'a str, Option<&'a [(Scope, ScopeUsage)]>)>,
    ) -> Self {
        let ruled = dictionary.memory_rules().iter().map(|(scope, _)| scope);
        let mut scopes: BTreeMap<Scope, ScopeReport> = ruled
            .chain([Scope::Database(Database::ZERO)])
            .map(|scope| (scope, describe(dictionary, scope, default)))
            .collect();
        let mut missing = Vec::new();
        for (node, usage) in nodes {
            missing.extend(usage.is_none().then(|| node.to_owned()));
            for (scope, usage) in sum_by_scope(usage.unwrap_or_default()) {
                // A node that is behind may report a group whose rule has ended.
                if matches!(scope, Scope::Database(_)) && usage != ScopeUsage::default() {
                    scopes.entry(scope).or_insert_with(|| describe(dictionary, scope, default));
                }
                let Some(report) = scopes.get_mut(&scope) else { continue };
                report.evicted_keys = report.evicted_keys.saturating_add(usage.evicted_keys);
                if usage.bytes > report.bytes {
                    (report.bytes, report.fullest_node) = (usage.bytes, Some(node.to_owned()));
                }
            }
        }
        Self { default_policy: default.name().into(), scopes: scopes.into_values().collect(), missing }
    }
}

/// A scope's report without figures.
fn describe(dictionary: &Dictionary, scope: Scope, default: Eviction) -> ScopeReport {
    let rules = dictionary.memory_rules();
    let rule = rules.get(scope).unwrap_or_default();
    let (database, group) = match scope {
        Scope::Database(database) => (Some(database.number()), None),
        Scope::Group(range) => (None, dictionary.groups().of_range(range).map(|group| group.name.clone())),
    };
    ScopeReport {
        database,
        group,
        policy: rule.policy.map(|policy| policy.name().into()),
        limit: rule.limit,
        effective_policy: rules.policy_of(scope, default).name().into(),
        ..ScopeReport::default()
    }
}

fn sum_by_scope(parts: &[(Scope, ScopeUsage)]) -> BTreeMap<Scope, ScopeUsage> {
    let mut sums: BTreeMap<Scope, ScopeUsage> = BTreeMap::new();
    for (scope, part) in parts {
        let sum = sums.entry(*scope).or_default();
        sum.bytes = sum.bytes.saturating_add(part.bytes);
        sum.evicted_keys = sum.evicted_keys.saturating_add(part.evicted_keys);
    }
    sums
}

#[cfg(test)]
mod tests {
    use keyval_messages::ownership::MeshSettings;
    use keyval_types::{MeshId, RangeId};

    use super::*;
    use crate::dictionary::tests::candidate;
    use crate::memory_rules::MemoryRule;

    #[test]
    fn a_scope_shows_its_fullest_node_and_the_evictions_of_all() {
        let database = |number| Scope::Database(Database::new(number).unwrap());
        let usage = |bytes, evicted_keys| ScopeUsage { bytes, evicted_keys };
        let rule = MemoryRule { policy: Some(Eviction::Idlest), limit: Some(100) };
        let dictionary = Dictionary::bootstrap(MeshId(1), MeshSettings::default(), candidate(1, 1))
            .with_memory_rules([(database(1), rule)].into_iter().collect());
        let one = [(database(1), usage(50, 1)), (database(2), usage(5, 0)), (Scope::Group(RangeId(99)), usage(9, 9))];
        let two = [(database(1), usage(30, 2)), (database(1), usage(30, 4)), (database(3), usage(0, 0))];
        let nodes = [("one", Some(&one[..])), ("two", Some(&two[..])), ("three", None)];
        let report = MemoryReport::new(&dictionary, Eviction::No, nodes);
        let line = |it: &ScopeReport| {
            let node = it.fullest_node.as_deref().unwrap_or("-");
            format!("{} {} {} {node} {}", it.label(), it.effective_policy, it.bytes, it.evicted_keys)
        };
        assert_eq!(
            report.scopes.iter().map(line).collect::<Vec<_>>(),
            ["db:0 noeviction 0 - 0", "db:1 allkeys-lru 60 two 7", "db:2 noeviction 5 one 0"]
        );
        assert_eq!(report.missing, ["three"]);
    }
}
