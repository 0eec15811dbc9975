//! Works out which change of the table would put some key families into one range.

use keyval_keymap::{Group, GroupOrigin, MAX_GROUPS, Pattern, RuleState};

use super::Loads;
use super::family::{covers, disjoint};
use super::policy::{MAX_LEARNED, MAX_RULES, Situation, has_state, patterns_of};

/// The longest part of a group's name that is taken from its keys.
const MAX_NAME_BYTES: usize = 24;

/// The next step toward one group for some families.
#[derive(Debug)]
pub(super) enum Step<'a> {
    Create,
    Extend(&'a Group),
    /// Rules never overlap, so this group must be gone before its keys can join another, or a wider rule.
    Dissolve(&'a Group),
}

#[derive(Debug)]
pub(super) struct Plan<'a> {
    pub step: Step<'a>,
    /// The families that no rule covers yet.
    pub new: Vec<Pattern>,
    /// The learned groups that become part of the result.
    pub touched: Vec<&'a Group>,
}

/// Whether one group has all these families, or is taking them in.
pub(super) fn is_served(families: &[Pattern], situation: Situation<'_>) -> bool {
    let has_all = |group: &Group| families.iter().all(|family| has(group, family));
    !families.is_empty() && situation.table.groups().iter().any(|it| has_all(it) && !has_state(it, RuleState::Leaving))
}

fn has(group: &Group, family: &Pattern) -> bool {
    group.rules.iter().any(|rule| covers(&rule.pattern, family))
}

/// The plan for families that are not served, or why there is none.
pub(super) fn plan<'a>(families: &[Pattern], situation: Situation<'a>, loads: &Loads) -> Result<Plan<'a>, String> {
    let forbids = |forbidden: &&Pattern| families.iter().any(|family| family.overlaps(forbidden));
    if let Some(forbidden) = situation.table.forbidden().iter().find(forbids) {
        return Err(format!("An operator has forbidden learned groups for {forbidden}."));
    }
    let touched = situation.touched_by(families);
    if let Some(group) = touched.iter().find(|group| has_state(group, RuleState::Leaving)) {
        return Err(format!("Some of the keys are leaving the group {}.", group.name));
    }
    if let Some(group) = touched.iter().find(|group| group.origin != GroupOrigin::Learned) {
        return Err(format!("Only some of the keys are in the group {}, which an operator manages.", group.name));
    }
    let new: Vec<Pattern> = families.iter().filter(|it| !touched.iter().any(|group| has(group, it))).cloned().collect();
    let rules =
        disjoint(touched.iter().flat_map(|group| patterns_of(group)).chain(new.iter().cloned()).collect()).len();
    if rules > MAX_RULES {
        return Err(format!("The group would need {rules} patterns, and a learned group may have {MAX_RULES}."));
    }
    let bytes = |group: &Group| loads.range(group.range).map_or(0, |figures| figures.bytes);
    let in_the_way = situation.touched_by(&new).first().copied();
    let step = match (in_the_way, touched.iter().copied().min_by_key(|group| bytes(group))) {
        (Some(narrower), _) => Step::Dissolve(narrower),
        (None, Some(smallest)) if touched.len() > 1 => Step::Dissolve(smallest),
        (None, Some(only)) => Step::Extend(only),
        (None, None) => check_room(situation).map(|()| Step::Create)?,
    };
    Ok(Plan { step, new, touched })
}

fn check_room(situation: Situation<'_>) -> Result<(), String> {
    let most = situation.policy.max_learned.min(MAX_LEARNED);
    if situation.learned().count() >= most {
        return Err(format!("The mesh may have {most} learned groups (groups.max_learned), and has that many."));
    }
    let groups = situation.table.groups().len();
    if groups >= MAX_LEARNED {
        return Err(format!(
            "The mesh has {groups} of at most {MAX_GROUPS} groups, and the rest are left to operators."
        ));
    }
    Ok(())
}

/// An unused name for a new group, such as `auto-bull-invoices`.
pub(super) fn name_for(patterns: &[Pattern], situation: Situation<'_>) -> String {
    let start = patterns.first().map_or(&[][..], Pattern::start);
    let words = start[..start.len().min(MAX_NAME_BYTES)].split(|byte| !byte.is_ascii_alphanumeric());
    let mut stem = String::from("auto");
    for word in words.filter(|word| !word.is_empty()) {
        stem.push('-');
        stem.extend(word.iter().map(|byte| char::from(byte.to_ascii_lowercase())));
    }
    let (mut name, mut number) = (stem.clone(), 1);
    while situation.table.named(&name).is_some() {
        number += 1;
        name = format!("{stem}-{number}");
    }
    name
}
