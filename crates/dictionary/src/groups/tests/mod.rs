//! A commander with one drone, for the tests of learned groups. A move takes one second.

mod bounds;
mod programs;
mod workloads;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_keymap::{Group, GroupOrigin, GroupTable, MAX_GROUPS, Pattern, Rule, RuleState, group_range};
use keyval_messages::node::evidence::KeyUse;
use keyval_types::{Instant, NodeId, RangeId};

use super::policy::patterns_of;
use super::{
    Evidence, GroupChange, KeySize, Learner, MoveProgress, NodeLoad, Policy, RangeLoad, RecentKeys, Situation,
};

const MIB: u64 = 1 << 20;

/// The keys of each transaction in one round of a program.
type Round = Vec<Vec<Bytes>>;

fn round(transactions: &[&str]) -> Round {
    transactions.iter().map(|keys| keys.split(' ').map(|key| Bytes::from(key.to_owned())).collect()).collect()
}

fn prefix(text: &'static str) -> Pattern {
    Pattern::Prefix(text.into())
}

/// Plain commands that go on all the time, in turn on the keys `{prefix}0`, `{prefix}1` and so on.
struct Reads {
    prefix: &'static str,
    keys: u64,
    per_second: u32,
}

struct Mesh {
    learner: Learner,
    table: GroupTable,
    policy: Policy,
    frozen: Option<&'static str>,
    database_limit: Option<u64>,
    now: Instant,
    memory_limit: u64,
    /// What the drone holds beside the groups.
    other_bytes: u64,
    /// The number and the bytes of the keys for which each name stands.
    stored: BTreeMap<Bytes, (u64, u64)>,
    reads: Vec<Reads>,
    recent_keys: RecentKeys,
    /// False below feature level 10.
    reports_uses: bool,
    /// The commands that each group's range has run, and the transactions among them.
    totals: BTreeMap<RangeId, (u64, u64)>,
    rounds: u64,
    /// The transactions that ran in one group's range, and the others.
    local: u64,
    spanning: u64,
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
            other_bytes: 0,
            stored: BTreeMap::new(),
            reads: Vec::new(),
            recent_keys: RecentKeys::default(),
            reports_uses: true,
            totals: BTreeMap::new(),
            rounds: 0,
            local: 0,
            spanning: 0,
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

    /// Sets the number of keys that are named like this one, and their total size.
    fn store(&mut self, name: &str, keys: u64, bytes: u64) {
        self.stored.insert(name.to_owned().into(), (keys, bytes));
    }

    fn read(&mut self, prefix: &'static str, keys: u64, per_second: u32) {
        self.reads.push(Reads { prefix, keys, per_second });
    }

    /// The range of the settled group that has a key.
    fn range_of(&self, key: &[u8]) -> Option<RangeId> {
        self.table.find(key).filter(|(_, rule)| rule.state == RuleState::Settled).map(|(group, _)| group.range)
    }

    fn transact(&mut self, keys: &[Bytes], evidence: &mut Evidence) {
        let range = self.range_of(&keys[0]);
        let is_local = keys.iter().all(|key| key.is_empty() || self.range_of(key) == range);
        if let Some(range) = range.filter(|_| is_local) {
            let (commands, transactions) = self.totals.entry(range).or_default();
            *commands += 1;
            *transactions += 1;
        }
        if keys.len() < 2 || (range.is_some() && is_local) {
            self.local += 1;
        } else {
            self.spanning += 1;
            evidence.record(keys, 2);
        }
    }

    /// Runs one second of plain commands, as a few samples that stand for them.
    fn run_reads(&mut self) {
        const SAMPLES: u32 = 20;
        for sample in 0..SAMPLES {
            let now = self.now + Duration::from_secs(1) * sample / SAMPLES;
            for Reads { prefix, keys, per_second } in &self.reads {
                let key = format!("{prefix}{}", u64::from(now.seconds() * SAMPLES + sample) % keys);
                self.recent_keys.add(now, key.as_bytes(), per_second / SAMPLES);
                if let Some(range) = self.range_of(key.as_bytes()) {
                    self.totals.entry(range).or_default().0 += u64::from(per_second / SAMPLES);
                }
            }
        }
    }

    fn key_uses(&self) -> Vec<KeyUse> {
        let mut uses = Vec::new();
        if self.reports_uses {
            self.recent_keys.merge_into(self.now, &mut uses);
        }
        uses
    }

    /// Does what the commander's tasks do in one second.
    fn end_second(&mut self, evidence: Evidence) {
        self.run_reads();
        self.now = self.now + Duration::from_secs(1);
        let mut learner = std::mem::take(&mut self.learner);
        learner.record(self.now, NodeId(1), self.load(), evidence.into());
        learner.observe(self.now, &self.table);
        self.finish_moves();
        for doubt in learner.review(self.now, self.situation()) {
            let uses = self.key_uses();
            let size = |key: Bytes| (key.clone(), self.stored.get(&key).map_or(0, |(keys, bytes)| bytes / keys));
            let sizes = doubt.keys_to_measure(&uses).into_iter().map(size).collect();
            learner.conclude(doubt, &uses, sizes).into_iter().for_each(|change| self.apply(change));
        }
        if let Some(questions) = learner.prepare(self.now, self.situation()) {
            let asked = self.stored.iter().filter(|(key, _)| questions.patterns.iter().any(|it| it.matches(key)));
            let sizes = asked.map(|(key, (keys, bytes))| KeySize {
                key: key.clone(),
                keys: *keys as f64,
                bytes: *bytes as f64,
            });
            learner.answer(self.now, &self.table, sizes.collect(), self.key_uses());
        }
        loop {
            let changes = learner.decide(self.now, self.situation());
            if changes.is_empty() {
                break;
            }
            changes.into_iter().for_each(|change| self.apply(change));
        }
        self.learner = learner;
    }

    fn situation(&self) -> Situation<'_> {
        Situation { policy: self.policy, table: &self.table, frozen: self.frozen, database_limit: self.database_limit }
    }

    fn load(&self) -> NodeLoad {
        let load = |group: &Group| {
            let own = || self.stored.iter().filter(|(key, _)| self.range_of(key) == Some(group.range));
            let keys = own().map(|(_, (keys, _))| keys).sum();
            let bytes = own().map(|(_, (_, bytes))| bytes).sum();
            let (commands, multi_key) = self.totals.get(&group.range).copied().unwrap_or_default();
            RangeLoad { range: group.range, keys, bytes, commands, multi_key }
        };
        let ranges: Vec<RangeLoad> = self.table.groups().iter().map(load).collect();
        let memory_used = self.other_bytes + ranges.iter().map(|load| load.bytes).sum::<u64>();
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
        let work = self.learner.ungrouped();
        assert!(work.first().is_some_and(|work| work.reason.contains(text)), "{work:?}");
    }

    /// Runs a program for five seconds, and asserts that 95 % of its transactions need no
    /// coordinator.
    #[track_caller]
    fn assert_serves(&mut self, rate: u64, program: impl Fn(u64) -> Round) {
        self.local = 0;
        self.spanning = 0;
        self.run(5, rate, program);
        assert!(self.spanning * 20 <= self.local, "{} of {}: {:?}", self.spanning, self.local, self.groups());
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
