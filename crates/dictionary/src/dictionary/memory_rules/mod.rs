//! The memory rules in the dictionary. `groups::edit` applies their changes, because those depend on the key groups.

use std::sync::Arc;

use keyval_keymap::{GroupOrigin, GroupTable, PIN_GROUP};

use crate::dictionary::Dictionary;
use crate::memory_rules::{MemoryRules, Scope, Target};

impl Dictionary {
    /// The policies and limits of single databases and key groups.
    #[inline]
    pub fn memory_rules(&self) -> &MemoryRules {
        &self.memory_rules
    }

    /// This dictionary with other rules, which are not validated. For tests.
    #[must_use]
    pub fn with_memory_rules(mut self, rules: MemoryRules) -> Self {
        self.memory_rules = Arc::new(rules);
        self
    }

    /// The reply to an operator whose change of a rule is in this dictionary.
    pub(super) fn describe_memory_rule(&self, target: &Target) -> Vec<String> {
        let group = match target {
            Target::Scope(scope @ Scope::Database(database)) => {
                return vec![format!("database {database} has {}", self.memory_rules.get(*scope).unwrap_or_default())];
            }
            Target::Scope(Scope::Group(range)) => self.groups.of_range(*range),
            Target::Group(name) => self.groups.named(name),
        };
        let Some(group) = group else { return vec!["the group is gone".into()] };
        let rule = self.memory_rules.get(Scope::Group(group.range)).unwrap_or_default();
        let mut lines = vec![format!("group {} has {rule}", group.name)];
        if group.origin == GroupOrigin::Kept {
            lines.push(format!("group {} is kept: the mesh no longer changes or dissolves it", group.name));
        }
        lines
    }
}

/// Checks that each rule of a group has a group, which the commander may not change.
pub(super) fn check_rules(rules: &MemoryRules, table: &GroupTable) -> Result<(), String> {
    for (scope, _) in rules.iter() {
        if let Scope::Group(range) = scope
            && table.of_range(range).is_none_or(|group| {
                matches!(group.origin, GroupOrigin::Learned | GroupOrigin::Absorbed) || group.name == PIN_GROUP
            })
        {
            return Err(format!("range {range} has a memory rule, but no group of an operator"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
