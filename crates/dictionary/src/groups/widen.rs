//! Replaces families by a common prefix where that pays: for keys whose names keep changing, or
//! for more tenants than can have a group each.
//!
//! A prefix is compared with its busiest families, which could be grouped without it. Only the rest
//! of the work counts as saved, and only the rest of the keys as gathered. So a busy queue does
//! not pay for a cache beside it. Longer prefixes are tried first.

use bytes::Bytes;
use keyval_keymap::Pattern;

use super::cost::{Burden, PLACE_COST, savings};
use super::evidence::{Counts, Work};
use super::family::{by_bytes, covers, disjoint, next_prefix};
use super::plan::Planner;

/// How many families under one prefix may do without it.
const MAX_SEPARATE: usize = 16;

/// A family, and the index of a work that uses it.
type Member = (Pattern, usize);

pub(super) fn widen(planner: &Planner<'_>, mut works: Vec<Work>) -> Vec<Work> {
    let mut members: Vec<Member> = Vec::new();
    for (index, work) in works.iter_mut().enumerate() {
        members.extend(work.combination.families.drain(..).map(|family| (family, index)));
    }
    members.sort_by(|one, other| by_bytes(&one.0, &other.0));
    widen_below(planner, &works, &mut members, 0);
    members.into_iter().for_each(|(family, index)| works[index].combination.families.push(family));
    Work::total(works.into_iter().map(|Work { mut combination, counts }| {
        combination.families = disjoint(combination.families);
        (combination, counts)
    }))
}

/// The members are sorted, and share their first `length` bytes.
fn widen_below(planner: &Planner<'_>, works: &[Work], members: &mut [Member], length: usize) {
    let is_same_branch =
        |one: &Member, other: &Member| next_prefix(one.0.start(), length) == next_prefix(other.0.start(), length);
    for branch in members.chunk_by_mut(is_same_branch) {
        let Some(start) = next_prefix(branch[0].0.start(), length) else { continue };
        let prefix = Pattern::Prefix(Bytes::copy_from_slice(start));
        if rate(works, branch.iter()) == 0.0 || planner.situation.group_of(&prefix).is_some() {
            continue;
        }
        widen_below(planner, works, branch, prefix.start().len());
        if pays(planner, works, branch, &prefix) {
            branch.iter_mut().for_each(|(family, _)| *family = prefix.clone());
        }
    }
}

fn pays(planner: &Planner<'_>, works: &[Work], members: &[Member], prefix: &Pattern) -> bool {
    let groups = planner.situation.touched_by(std::slice::from_ref(prefix));
    let rules = groups.iter().flat_map(|group| &group.rules).filter(|rule| covers(prefix, &rule.pattern)).count();
    let families = members.chunk_by(|one, other| one.0 == other.0);
    let ungrouped = families.filter(|same| planner.situation.group_of(&same[0].0).is_none());
    let mut ungrouped: Vec<(&[Member], f64)> = ungrouped.map(|same| (same, rate(works, same.iter()))).collect();
    ungrouped.sort_by(|one, other| other.1.total_cmp(&one.1));

    let mut separate_costs = Vec::new();
    let mut others: Vec<&Member> = Vec::new();
    for (same, transactions) in ungrouped {
        let family = &same[0].0;
        let cost = planner.survey.of(family).cost();
        let pays_alone = savings(transactions) > cost;
        if pays_alone && family == prefix {
            return planner.obstacle(std::slice::from_ref(prefix)).is_none();
        } else if pays_alone && rules + separate_costs.len() < MAX_SEPARATE {
            separate_costs.push(cost);
        } else {
            others.extend(same);
        }
    }

    let all = rate(works, members.iter());
    let gained = rate(works, others.into_iter());
    let burden: Burden = groups.iter().map(|group| planner.burden_of(group)).chain([planner.survey.of(prefix)]).sum();
    // The transactions of the separate families gain nothing, and would share one core with the
    // others.
    let added_cost = (burden.cost() - separate_costs.iter().sum::<f64>()).max(0.0) + (all - gained);
    let freed_places = PLACE_COST * (2..=groups.len()).sum::<usize>() as f64;
    gained > 0.0
        && savings(gained) + freed_places > added_cost
        && planner.obstacle(std::slice::from_ref(prefix)).is_none()
        && planner.check_bounds(all, burden, 0).is_ok()
}

/// The sustained transactions a second that use at least one of the members.
fn rate<'a>(works: &[Work], members: impl Iterator<Item = &'a Member>) -> f64 {
    let mut indexes: Vec<usize> = members.map(|(_, index)| *index).collect();
    indexes.sort_unstable();
    indexes.dedup();
    indexes.into_iter().map(|index| works[index].counts).sum::<Counts>().sustained()
}
