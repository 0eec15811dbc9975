//! Works out which change of the table pays, and why the other work gets no group.
//!
//! Work that shares a family or a group is judged together. Each new pattern must pay for itself,
//! and so must the whole. If a pattern does not, the work that needs it is left out. If the whole
//! does not, the rarest work is. The rest is then judged again.

use keyval_keymap::{Group, GroupOrigin, MAX_GROUPS, Pattern, RuleState};
use keyval_messages::node::evidence::Shape;

use super::cost::{Burden, COMBINING_COST, INCUMBENT_FACTOR, PLACE_COST, Survey};
use super::evidence::{Counts, WINDOW_SECONDS, Work};
use super::family::{disjoint, overlap};
use super::policy::{MAX_LEARNED, MAX_RULES, Situation, has_state, patterns_of, show_bytes};
use super::review::{Cooldowns, MAKES_WAY, Review};
use super::widen::widen;
use super::{COMMANDS_PER_CORE, GroupChange, Loads, UngroupedWork};

/// A transaction in a group takes about as much of its core as this many plain commands.
const COMMANDS_PER_GROUPED_TRANSACTION: f64 = 3.0;

/// Only the busiest work is judged, to bound the time that a plan takes.
const MAX_JUDGED: usize = 128;

const MAX_UNGROUPED: usize = 16;

/// Only groups whose keys cost at most this much are combined. That is a thousand small keys.
const MAX_COMBINED_COST: f64 = 20.0;

/// The longest part of a group's name that is taken from its keys.
const MAX_NAME_BYTES: usize = 24;

/// The changes that give some work its group.
#[derive(Debug)]
pub(super) struct Proposal {
    /// The groups that must be gone first, because rules never overlap or the table is full.
    pub removals: Vec<GroupChange>,
    pub addition: GroupChange,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// For the busiest work that pays.
    pub proposal: Option<Proposal>,
    pub ungrouped: Vec<UngroupedWork>,
}

/// What a plan is made from.
pub(super) struct Planner<'a> {
    pub situation: Situation<'a>,
    pub loads: &'a Loads,
    pub survey: &'a Survey,
    pub review: &'a Review,
    pub cooldowns: &'a Cooldowns,
}

impl<'a> Planner<'a> {
    pub fn plan(&self, works: &[Work]) -> Plan {
        let is_open =
            |it: &&Work| it.combination.shape == Shape::Tagged || !self.situation.is_served(&it.combination.families);
        let (related, others): (Vec<Work>, Vec<Work>) =
            works.iter().filter(is_open).cloned().partition(|work| work.combination.shape == Shape::Related);
        let mut verdicts: Vec<(Work, String)> = Vec::new();
        let mut open = Vec::new();
        for work in widen(self, related).into_iter().chain(others) {
            match self.objection(&work) {
                Some(reason) => verdicts.push((work, reason)),
                None => open.push(work),
            }
        }
        sort_by_rate(&mut open);
        open.truncate(MAX_JUDGED);

        let mut proposal = None;
        while !open.is_empty() {
            let mut linked = self.take_linked(&mut open);
            let (judged, reason) = if let Some((pattern, reason)) = self.find_costly_pattern(&linked) {
                (linked.extract_if(.., |work| work.combination.families.contains(&pattern)).collect(), reason)
            } else {
                match self.propose(&linked) {
                    Ok(found) => {
                        proposal.get_or_insert(found);
                        (std::mem::take(&mut linked), "The commander is about to group the keys.".into())
                    }
                    Err(reason) => (linked.split_off(linked.len() - 1), reason),
                }
            };
            verdicts.extend(judged.into_iter().map(|work| (work, reason.clone())));
            open.append(&mut linked);
            sort_by_rate(&mut open);
        }

        verdicts.sort_by(|one, other| other.0.counts.average().total_cmp(&one.0.counts.average()));
        let ungrouped = verdicts.into_iter().take(MAX_UNGROUPED).map(|(work, reason)| UngroupedWork {
            families: work.combination.families.iter().map(Pattern::to_string).collect(),
            per_second: work.counts.average(),
            reason,
        });
        Plan { proposal, ungrouped: ungrouped.collect() }
    }

    /// Why some work gets no group, whatever that would cost.
    fn objection(&self, work: &Work) -> Option<String> {
        Some(match work.combination.shape {
            Shape::Tagged => "Keys with a hash tag are never grouped. Give them all the same tag, or none.".into(),
            Shape::Scattered => "The keys have no common family: their names share no prefix up to a delimiter.".into(),
            Shape::Uniform => "The keys are of one family and differ in a number or an id, as in a cache.".into(),
            Shape::Related if work.counts.sustained() > 0.0 => self.obstacle(&work.combination.families)?,
            Shape::Related => format!("The work is too rare or too new: it has not lasted {WINDOW_SECONDS} seconds."),
        })
    }

    /// Why no learned group may take these patterns now, if so.
    pub fn obstacle(&self, patterns: &[Pattern]) -> Option<String> {
        let touched = self.situation.touched_by(patterns);
        let forbids = |forbidden: &&Pattern| patterns.iter().any(|pattern| pattern.overlaps(forbidden));
        if let Some(reason) = self.situation.obstacle() {
            Some(reason.into())
        } else if let Some(forbidden) = self.situation.table.forbidden().iter().find(forbids) {
            Some(format!("An operator has forbidden learned groups for {forbidden}."))
        } else if let Some(group) = touched.iter().find(|group| has_state(group, RuleState::Leaving)) {
            Some(format!("Some of the keys are leaving the group {}.", group.name))
        } else if let Some(group) = touched.iter().find(|group| group.origin != GroupOrigin::Learned) {
            Some(format!("Only some of the keys are in the group {}, which an operator manages.", group.name))
        } else {
            self.cooldowns.reason(patterns).map(String::from)
        }
    }

    /// Removes the first work, and all that is linked to it by families or groups. The result is
    /// sorted by rate.
    fn take_linked(&self, open: &mut Vec<Work>) -> Vec<Work> {
        let mut linked = vec![open.remove(0)];
        let mut next = 0;
        while let Some(work) = linked.get(next) {
            let families = &work.combination.families;
            let grouped = self.situation.touched_by(families).into_iter().flat_map(patterns_of);
            let reach: Vec<Pattern> = grouped.chain(families.iter().cloned()).collect();
            linked.extend(open.extract_if(.., |other| overlap(&other.combination.families, &reach)));
            next += 1;
        }
        sort_by_rate(&mut linked);
        linked
    }

    /// The families of some work that no rule covers yet.
    fn new_patterns(&self, works: &[Work]) -> Vec<Pattern> {
        let mut patterns = families(works);
        patterns.retain(|pattern| self.situation.group_of(pattern).is_none());
        patterns
    }

    /// A new pattern that costs more than the work that needs it saves, and the reason.
    fn find_costly_pattern(&self, works: &[Work]) -> Option<(Pattern, String)> {
        self.new_patterns(works).into_iter().find_map(|pattern| {
            let transactions = rate(works.iter().filter(|work| work.combination.families.contains(&pattern)));
            let burden = self.survey.of(&pattern);
            let verdict = self.check_bounds(0.0, burden, 0).and_then(|()| burden.check(transactions, 0.0));
            Some((pattern, verdict.err()?))
        })
    }

    /// The changes that put all keys of some work into one group, or why they do not pay.
    fn propose(&self, works: &[Work]) -> Result<Proposal, String> {
        let new = self.new_patterns(works);
        let mut dissolved = self.situation.touched_by(&families(works));
        // The group that would cost most to move takes in the rest, unless a new prefix covers one
        // of its rules.
        let hosts = dissolved.iter().copied().filter(|group| !new.iter().any(|pattern| group.overlaps(pattern)));
        let host = hosts.max_by(|one, other| self.burden_of(one).cost().total_cmp(&self.burden_of(other).cost()));
        dissolved.retain(|group| Some(*group) != host);

        let patterns = disjoint(dissolved.iter().flat_map(|group| patterns_of(group)).chain(new.clone()).collect());
        let rules = patterns.len() + host.map_or(0, |host| host.rules.len());
        if rules > MAX_RULES {
            return Err(format!("The group would need {rules} patterns, and a learned group may have {MAX_RULES}."));
        }
        let transactions = rate(works.iter());
        let spread: Burden = new.iter().map(|pattern| self.survey.of(pattern)).sum();
        let burden: Burden = dissolved.iter().map(|group| self.burden_of(group)).chain([spread]).sum();
        let host_bytes = host.map_or(0, |host| self.review.divisible_bytes(host, self.loads));
        self.check_bounds(transactions, burden, host_bytes)?;
        self.check_total(spread.bytes as u64)?;
        let place = if host.is_some() { Ok((0.0, None)) } else { self.find_place(&dissolved) };
        let displaced = match place.and_then(|(cost, displaced)| burden.check(transactions, cost).map(|()| displaced)) {
            Ok(displaced) => displaced,
            Err(reason) if host.is_none() && burden.check(transactions, COMBINING_COST).is_ok() => {
                return self.combine_small_groups().ok_or(reason);
            }
            Err(reason) => return Err(reason),
        };

        let origin = GroupOrigin::Learned;
        let size = show_bytes(host_bytes.saturating_add(burden.bytes as u64));
        let evidence = format!("{transactions:.1} transactions a second used");
        let remove = |group: &Group, reason| GroupChange::Remove { name: group.name.clone(), origin, reason };
        let larger = format!("{MAKES_WAY} a larger group of about {size}: {evidence} its keys together with others.");
        let busier = format!("{MAKES_WAY} busier work: {evidence} {} across ranges.", patterns[0]);
        let mut removals: Vec<GroupChange> = dissolved.iter().map(|group| remove(group, larger.clone())).collect();
        removals.extend(displaced.map(|group| remove(group, busier)));
        let name = host.map_or_else(|| self.name_for(&patterns[0], &dissolved), |host| host.name.clone());
        let reason = format!("{evidence} its keys together across ranges. It held about {size} then.");
        Ok(Proposal { removals, addition: GroupChange::Add { name, patterns, origin, reason } })
    }

    pub fn burden_of(&self, group: &Group) -> Burden {
        Burden::of_group(self.loads.range(group.range))
    }

    /// Whether one core and one group have room for some work, beside the bytes that the group has.
    /// A group begins with at most half its share.
    pub fn check_bounds(&self, transactions: f64, burden: Burden, grouped: u64) -> Result<(), String> {
        let bytes = grouped.saturating_add(burden.bytes as u64);
        let most = self.situation.max_group_bytes(self.loads, grouped) / 2;
        if bytes > most {
            let bytes = show_bytes(bytes);
            let most = show_bytes(most);
            return Err(format!("The keys are too large: about {bytes}, and a learned group may begin with {most}."));
        }
        if burden.commands + transactions * COMMANDS_PER_GROUPED_TRANSACTION > COMMANDS_PER_CORE {
            return Err("The keys get too many commands for the one core that runs a group.".into());
        }
        Ok(())
    }

    fn check_total(&self, new_bytes: u64) -> Result<(), String> {
        let sizes = self.situation.learned().map(|group| self.review.divisible_bytes(group, self.loads));
        let total = sizes.fold(new_bytes, u64::saturating_add);
        let most = self.situation.max_total_bytes(self.loads) / 2;
        if total > most {
            let total = show_bytes(total);
            let most = show_bytes(most);
            return Err(format!("The learned groups would hold {total} together, and none is added above {most}."));
        }
        Ok(())
    }

    fn max_learned(&self) -> usize {
        let by_operators = self.situation.table.groups().len() - self.situation.learned().count();
        self.situation.policy.max_learned.min(MAX_LEARNED.saturating_sub(by_operators))
    }

    /// Frees a place in a full table by making one group of the two quietest with hardly any keys, such
    /// as those of a rate limiter. Their work loses nothing, so it may be busier than the work that
    /// wants the place.
    fn combine_small_groups(&self) -> Option<Proposal> {
        let is_changing = |group: &Group| group.rules.iter().any(|rule| rule.state != RuleState::Settled);
        if self.situation.learned().count() != self.max_learned() || self.situation.learned().any(is_changing) {
            return None;
        }
        let measured = self.situation.learned().filter(|group| self.review.savings(group).is_some());
        let mut small: Vec<(&Group, Burden)> = measured.map(|group| (group, self.burden_of(group))).collect();
        small
            .retain(|(group, burden)| burden.cost_of_keys() <= MAX_COMBINED_COST && group.rules.len() <= MAX_RULES / 2);
        small.sort_by(|one, other| one.1.commands.total_cmp(&other.1.commands));
        let [(leaving, one), (host, other), ..] = small[..] else { return None };
        if (one.commands + other.commands) * COMMANDS_PER_GROUPED_TRANSACTION > COMMANDS_PER_CORE {
            return None;
        }
        let origin = GroupOrigin::Learned;
        let reason = format!("{MAKES_WAY} other work, and its few keys join the group {}.", host.name);
        let removal = GroupChange::Remove { name: leaving.name.clone(), origin, reason };
        let reason = format!("It has taken in the few keys of {}, to free a place for other work.", leaving.name);
        let addition = GroupChange::Add { name: host.name.clone(), patterns: patterns_of(leaving), origin, reason };
        Some(Proposal { removals: vec![removal], addition })
    }

    /// The cost of a place in the table for a new group, and the group that must give up its own.
    fn find_place(&self, dissolved: &[&Group]) -> Result<(f64, Option<&'a Group>), String> {
        let learned = self.situation.learned().count() - dissolved.len();
        let most = self.max_learned();
        let cost = PLACE_COST * (learned + 1) as f64;
        if learned < most {
            return Ok((cost, None));
        }
        let will_have_room = self.situation.learned().any(|group| has_state(group, RuleState::Leaving));
        let others = self.situation.learned().filter(|group| !dissolved.contains(group));
        let prices = others.filter_map(|group| {
            let savings = self.review.savings(group)?;
            Some((cost + INCUMBENT_FACTOR * savings + self.burden_of(group).cost_of_keys(), Some(group)))
        });
        let cheapest = prices.min_by(|one, other| one.0.total_cmp(&other.0));
        cheapest.filter(|_| learned == most && !will_have_room).ok_or_else(|| {
            format!(
                "The mesh has {learned} learned groups, and may have {most}: groups.max_learned limits them, and {} \
                 of all {MAX_GROUPS} groups are left to operators.",
                MAX_GROUPS - MAX_LEARNED
            )
        })
    }

    /// A name such as `auto-bull-invoices`, which is unused once the dissolved groups are gone.
    fn name_for(&self, pattern: &Pattern, dissolved: &[&Group]) -> String {
        let start = pattern.start();
        let words = start[..start.len().min(MAX_NAME_BYTES)].split(|byte| !byte.is_ascii_alphanumeric());
        let mut stem = String::from("auto");
        for word in words.filter(|word| !word.is_empty()) {
            stem.push('-');
            stem.extend(word.iter().map(|byte| char::from(byte.to_ascii_lowercase())));
        }
        let mut name = stem.clone();
        let mut number = 1;
        while self.situation.table.named(&name).is_some_and(|group| !dissolved.contains(&group)) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        name
    }
}

fn families(works: &[Work]) -> Vec<Pattern> {
    disjoint(works.iter().flat_map(|work| &work.combination.families).cloned().collect())
}

fn rate<'a>(works: impl Iterator<Item = &'a Work>) -> f64 {
    works.map(|work| work.counts).sum::<Counts>().sustained()
}

fn sort_by_rate(works: &mut [Work]) {
    works.sort_by(|one, other| other.counts.sustained().total_cmp(&one.counts.sustained()));
}
