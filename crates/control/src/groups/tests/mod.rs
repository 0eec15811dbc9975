//! A commander with one drone, for the tests of learned groups. A move takes one second.

mod bounds;
mod programs;

use std::time::Duration;

use bytes::Bytes;
use keyval_keymap::{Group, GroupOrigin, GroupTable, MAX_GROUPS, Pattern, Rule, RuleState, group_range};
use keyval_types::{Instant, NodeId};

use super::policy::patterns_of;
use super::{Evidence, GroupChange, Learner, MoveProgress, NodeLoad, Policy, RangeLoad, Situation};

const MIB: u64 = 1 << 20;

/// The keys of each transaction in one round of a program.
type Round = Vec<Vec<Bytes>>;

fn round(transactions: &[&str]) -> Round {
    transactions.iter().map(|keys| keys.split(' ').map(|key| Bytes::from(key.to_owned())).collect()).collect()
}

fn prefix(text: &'static str) -> Pattern {
    Pattern::Prefix(text.into())
}

struct Mesh {
    learner: Learner,
    table: GroupTable,
    policy: Policy,
    frozen: Option<&'static str>,
    database_limit: Option<u64>,
    now: Instant,
    memory_limit: u64,
    /// The size of each group.
    group_bytes: u64,
    /// The estimated size of some families.
    estimate: fn(&[Pattern]) -> u64,
    rounds: u64,
    /// The transactions that ran in one group's range, and the others.
    local: u64,
    spanning: u64,
    /// The commands for one key that each group has run, and how many are added each second.
    plain: u64,
    plain_per_second: u64,
    /// If set, no join ends, and each group's sweep reports this progress.
    sweep: Option<MoveProgress>,
    changes: Vec<GroupChange>,
}

impl Mesh {
    fn new() -> Self {
        Self {
            learner: Learner::default(),
            table: GroupTable::default(),
            policy: Policy { auto: true, max_learned: 32, max_bytes: 0 },
            frozen: None,
            database_limit: None,
            now: Instant(0),
            memory_limit: 0,
            group_bytes: MIB,
            estimate: |_| MIB,
            rounds: 0,
            local: 0,
            spanning: 0,
            plain: 0,
            plain_per_second: 0,
            sweep: None,
            changes: Vec::new(),
        }
    }

    /// Runs a program for some seconds, with this many rounds in each.
    fn run(&mut self, seconds: u64, rate: u64, program: impl Fn(u64) -> Round) {
        for _ in 0..seconds {
            let mut evidence = Evidence::default();
            for _ in 0..rate {
                self.rounds += 1;
                program(self.rounds).iter().for_each(|keys| self.transact(keys, &mut evidence));
            }
            self.end_second(evidence);
        }
    }

    fn idle(&mut self, seconds: u64) {
        self.run(seconds, 0, |_| Vec::new());
    }

    fn transact(&mut self, keys: &[Bytes], evidence: &mut Evidence) {
        let range = |key: &Bytes| {
            self.table.find(key).filter(|(_, rule)| rule.state == RuleState::Settled).map(|(group, _)| group.range)
        };
        if keys.len() < 2 || keys.iter().all(|key| range(key).is_some() && range(key) == range(&keys[0])) {
            self.local += 1;
        } else {
            self.spanning += 1;
            evidence.record(keys, 2);
        }
    }

    fn end_second(&mut self, evidence: Evidence) {
        self.now = self.now + Duration::from_secs(1);
        self.plain += self.plain_per_second;
        self.learner.record(self.now, NodeId(1), self.load(), evidence);
        self.learner.observe(self.now, &self.table);
        self.finish_moves();
        let database_limit = self.database_limit;
        let situation = Situation { policy: self.policy, table: &self.table, frozen: self.frozen, database_limit };
        let (removals, candidates) = (self.learner.review(self.now, situation), self.learner.candidates(situation));
        removals.into_iter().for_each(|change| self.apply(change));
        for candidate in candidates {
            let situation = Situation { policy: self.policy, table: &self.table, frozen: self.frozen, database_limit };
            let bytes = (self.estimate)(&candidate.families);
            if let Some(change) = self.learner.decide(self.now, situation, &candidate, bytes) {
                self.apply(change);
            }
        }
    }

    fn load(&self) -> NodeLoad {
        let (bytes, commands, multi_key) = (self.group_bytes, self.local + self.plain, self.local);
        let load = |group: &Group| RangeLoad { range: group.range, keys: 1, bytes, commands, multi_key };
        let ranges: Vec<RangeLoad> = self.table.groups().iter().map(load).collect();
        let memory_used = bytes * ranges.len() as u64;
        NodeLoad {
            at: self.now,
            memory_limit: self.memory_limit,
            memory_used,
            ranges,
            moves: self.table.groups().iter().filter_map(|group| Some((group.range, self.sweep?))).collect(),
            ..NodeLoad::default()
        }
    }

    fn finish_moves(&mut self) {
        let mut groups = self.table.groups().to_vec();
        for group in &mut groups {
            group.rules.retain(|rule| rule.state != RuleState::Leaving);
            if self.sweep.is_none() {
                group.rules.iter_mut().for_each(|rule| rule.state = RuleState::Settled);
            }
        }
        self.table = self.table.with_groups(groups);
    }

    /// Applies a change, and asserts that a dictionary would accept it.
    fn apply(&mut self, change: GroupChange) {
        let mut groups = self.table.groups().to_vec();
        match change.clone() {
            GroupChange::Add { name, patterns, origin, reason } => {
                if self.table.named(&name).is_none() {
                    let mut ranges = (0..MAX_GROUPS).map(|index| group_range(16, index));
                    let range = ranges.find(|range| self.table.of_range(*range).is_none()).unwrap();
                    groups.push(Group { name: name.clone(), range, rules: Vec::new(), origin, reason });
                }
                assert!(!patterns.is_empty());
                for pattern in patterns {
                    let taken = groups.iter().flat_map(patterns_of).chain(self.table.forbidden().iter().cloned());
                    assert_eq!(taken.filter(|other| other.overlaps(&pattern)).count(), 0, "{pattern} overlaps");
                    let group = groups.iter_mut().find(|group| group.name == name).unwrap();
                    assert_eq!(group.origin, origin);
                    group.rules.push(Rule { pattern, state: RuleState::Joining, since: 0 });
                }
            }
            GroupChange::Remove { name, reason, .. } => {
                let group = groups.iter_mut().find(|group| group.name == name).unwrap();
                assert_eq!(group.origin, GroupOrigin::Learned);
                group.rules.iter_mut().for_each(|rule| rule.state = RuleState::Leaving);
                group.reason = reason;
            }
            other => panic!("the learner ordered {other:?}"),
        }
        self.table = self.table.with_groups(groups);
        self.changes.push(change);
    }

    /// The patterns of each group, sorted.
    fn groups(&self) -> Vec<String> {
        let show = |group: &Group| {
            let mut patterns: Vec<String> = patterns_of(group).iter().map(Pattern::to_string).collect();
            patterns.sort();
            patterns.join(" ")
        };
        let mut groups: Vec<String> = self.table.groups().iter().map(show).collect();
        groups.sort();
        groups
    }

    /// Asserts that the most frequent ungrouped work has a reason with this text.
    #[track_caller]
    fn assert_ungrouped(&self, text: &str) {
        let database_limit = self.database_limit;
        let work = self.learner.ungrouped(Situation {
            policy: self.policy,
            table: &self.table,
            frozen: self.frozen,
            database_limit,
        });
        assert!(work.first().is_some_and(|work| work.reason.contains(text)), "{work:?}");
    }

    /// The reasons of all removals.
    fn removals(&self) -> Vec<&str> {
        let mut reasons = Vec::new();
        for change in &self.changes {
            if let GroupChange::Remove { reason, .. } = change {
                reasons.push(reason.as_str());
            }
        }
        reasons
    }
}

fn uuid(number: u64) -> String {
    format!("{:08x}-1c2d-4e3f-8a9b-{number:012x}", (number as u32).wrapping_mul(0x9e37_79b9) & !15)
}

fn bullmq(queue: &str, job: &str) -> Round {
    let keys =
        |names: &[&str]| -> Vec<Bytes> { names.iter().map(|name| format!("bull:{queue}:{name}").into()).collect() };
    let lock = format!("{job}:lock");
    vec![
        keys(&["wait", "paused", "meta", "id", "events", "marker", "", job]),
        keys(&["wait", "active", "prioritized", "events", "stalled", "limiter", "delayed", job, &lock]),
        keys(&["active", "completed", "metrics:completed", "events", job, &lock]),
    ]
}

fn invoices(job: u64) -> Round {
    bullmq("invoices", &job.to_string())
}
