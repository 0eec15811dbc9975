//! What a table of key groups may contain.

use std::collections::BTreeSet;

use keyval_keymap::{Group, GroupOrigin, GroupTable, MAX_GROUPS, PIN_GROUP, Pattern, RuleState, group_range};
use keyval_types::Database;

/// The most rules of all groups together. Every node searches them for each key, and every snapshot has them.
pub(super) const MAX_RULES: usize = 1024;

/// The most patterns that are forbidden to learned groups.
pub(super) const MAX_FORBIDDEN: usize = 1024;

/// A longer reason is cut off.
pub(super) const MAX_REASON_CHARS: usize = 512;

const MAX_NAME_BYTES: usize = 128;
const MAX_PATTERN_BYTES: usize = 256;

pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name == PIN_GROUP {
        return Err(format!(
            "the group name {PIN_GROUP} is reserved; set databases.pin_zero to pin or unpin database 0"
        ));
    }
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("a group's name must have 1 to {MAX_NAME_BYTES} printable ASCII characters, and no space"));
    }
    Ok(())
}

/// Checks the patterns of one change, each by itself.
pub(super) fn check_patterns(patterns: &[Pattern]) -> Result<(), String> {
    if !(1..=MAX_RULES).contains(&patterns.len()) {
        return Err(format!("name 1 to {MAX_RULES} prefixes or keys, not {}", patterns.len()));
    }
    patterns.iter().try_for_each(check_pattern)
}

fn check_pattern(pattern: &Pattern) -> Result<(), String> {
    let start = pattern.start();
    if start.is_empty() {
        return Err("a prefix or key must not be empty; to keep all keys together, set databases.pin_zero".into());
    }
    if start.len() > MAX_PATTERN_BYTES {
        return Err(format!("a prefix or key may have {MAX_PATTERN_BYTES} bytes at most, not {}", start.len()));
    }
    // A prefix that ends inside a hash tag is refused too: the keys that it is meant for close the tag.
    let rest: &[u8] = if matches!(pattern, Pattern::Prefix(_)) { b"x}" } else { b"" };
    if !Pattern::Prefix(start.to_vec().into()).matches(&[start, rest].concat()) {
        return Err(format!("{pattern} has a hash tag; keys with one stay in their slot, and are never grouped"));
    }
    Ok(())
}

/// Checks the invariants on which the search for a key's rule and the moves rely.
pub(in crate::dictionary) fn check_table(table: &GroupTable, sharded: usize, is_pinned: bool) -> Result<(), String> {
    let groups = table.groups();
    if is_pinned && !groups.is_empty() {
        return Err("database 0 is pinned and has key groups".into());
    }
    if let Some(group) = table.named(PIN_GROUP) {
        let moves_all =
            matches!(&group.rules[..], [rule] if rule.pattern == Pattern::All && rule.state != RuleState::Settled);
        let is_alone = groups.len() == 1 && !table.wants_pin();
        let is_valid = moves_all && is_alone && group.range == Database::ZERO.pinned_range(sharded);
        return if is_valid { Ok(()) } else { Err(format!("group {PIN_GROUP} is malformed")) };
    }
    groups.iter().try_for_each(|group| check_group(group, sharded))?;
    let names: BTreeSet<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    if names.len() != groups.len() || !groups.is_sorted_by(|one, next| one.range < next.range) {
        return Err("two key groups have the same name or range, or are out of order".into());
    }
    let rules = || groups.iter().flat_map(|group| &group.rules);
    if table.wants_pin() && (groups.is_empty() || rules().any(|rule| rule.state != RuleState::Leaving)) {
        return Err("pinning database 0 waits for key groups that do not leave".into());
    }
    let (absorbed, others): (Vec<&Group>, Vec<&Group>) =
        groups.iter().partition(|group| group.origin == GroupOrigin::Absorbed);
    if absorbed.iter().flat_map(|group| &group.rules).any(|rule| rule.state != RuleState::Leaving) {
        return Err("an absorbed group has a rule that does not leave".into());
    }
    let mut settled = rules().filter(|rule| rule.state == RuleState::Settled);
    if let Some(rule) = settled.find(|rule| absorbed.iter().any(|group| group.overlaps(&rule.pattern))) {
        return Err(format!("{} is settled, and overlaps an absorbed group", rule.pattern));
    }
    check_disjoint(&absorbed)?;
    check_disjoint(&others)
}

fn check_disjoint(groups: &[&Group]) -> Result<(), String> {
    // In this order, a prefix is directly followed by a pattern that it covers, if there is any.
    let mut patterns: Vec<&Pattern> = groups.iter().flat_map(|group| &group.rules).map(|rule| &rule.pattern).collect();
    patterns.sort_by(|one, other| one.start().cmp(other.start()));
    match patterns.windows(2).find(|pair| pair[0].overlaps(pair[1])) {
        Some(pair) => Err(format!("the patterns {} and {} overlap", pair[0], pair[1])),
        None => Ok(()),
    }
}

fn check_group(group: &Group, sharded: usize) -> Result<(), String> {
    check_name(&group.name)?;
    if group.rules.is_empty() || !(group_range(sharded, 0)..group_range(sharded, MAX_GROUPS)).contains(&group.range) {
        return Err(format!("group {} has no rules, or a range that is not for groups", group.name));
    }
    group.rules.iter().try_for_each(|rule| check_pattern(&rule.pattern))
}
