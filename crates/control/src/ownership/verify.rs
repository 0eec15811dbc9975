//! Checks that all replicas of a range hold the same data. The node at which an operator asks queries the heads and compares.
//!
//! A range is compared one interval at a time. The head picks the end of the interval and sends a marker down the chain, so that all
//! replicas compute their digests at the same write (`replication::verify`). A query that gets no complete answer is retried a few times,
//! from the start of the range if the chain has changed. Replicas that still differ or do not answer are reported.
//!
//! Only a few ranges are compared at once, so a worker does no more than an occasional short step between client commands. Ranges
//! that are being retried do not count towards that limit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::chain::{IntervalDigest, ReplicaDigest};
use keyval_messages::ownership::{Chain, OwnershipMessage, Replica, ReplicaState};
use keyval_messages::status::{ComparisonResult, RangeComparison, ReplicaComparison, Verification};
use keyval_types::{Database, Instant, NodeId, RangeId};

use super::Effect;
use super::reports::NodeIncarnation;

/// The most ranges whose replicas are compared at once. With few, a client command waits behind at most one or two short scans on
/// any worker. More would barely be faster, because some replica is always scanning already.
const MAX_ACTIVE: usize = 8;

/// The most ranges whose comparison is unfinished, including those that wait for an unresponsive replica and so cause no load.
const MAX_OPEN: usize = 1024;

/// The most attempts to get all replicas' digests of one interval of keys. They are a failure timeout apart, which gives a slow
/// replica time to answer and the commander time to drop a failed one.
const MAX_ATTEMPTS: u32 = 8;

/// How often the replicas' digests, taken after the same write, must differ before the mismatch is reported.
const MISMATCHES_TO_REPORT: u32 = 2;

/// The most operator requests to compare replicas that a node runs at once.
const MAX_COMPARISONS: usize = 8;

/// The comparisons of replicas' data that operators have requested at this node.
#[derive(Debug, Default)]
pub(super) struct Verifications {
    list: BTreeMap<u64, Comparison>,
}

/// The progress of one operator request to compare the replicas of some ranges.
#[derive(Debug)]
struct Comparison {
    left: VecDeque<RangeId>,
    in_progress: BTreeMap<RangeId, RangeCheck>,
    done: BTreeMap<RangeId, RangeComparison>,
}

/// The progress of comparing the replicas of one range, one interval of keys at a time.
#[derive(Debug)]
struct RangeCheck {
    range: RangeId,
    chain: Arc<Chain>,
    /// The scan cursor at which the interval of keys that is being compared starts.
    from: u64,
    /// The id and time of the outstanding query. None if a query is due now.
    asked: Option<(u64, Instant)>,
    /// How many queries for the digests of the current interval of keys have failed.
    attempts: u32,
    /// How often the replicas' digests of the current interval of keys have differed.
    mismatches: u32,
    /// Each replica's digest, in reply to the latest query.
    answers: BTreeMap<NodeId, ReplicaDigest>,
    /// Each replica's key count and digest over all finished intervals.
    totals: BTreeMap<NodeId, IntervalDigest>,
    differing: BTreeSet<NodeId>,
}

/// How the comparison of a range continues after a replica has sent its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// Wait for the digests of the other replicas.
    Wait,
    /// Ask for the digests of the same interval of keys again.
    Again,
    /// Continue with the next interval of keys.
    Next,
    /// The whole range has been compared.
    Done,
}

impl Verifications {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Starts comparing the replicas of these ranges, or refuses if too many comparisons are running.
    pub fn begin(&mut self, id: u64, ranges: impl Iterator<Item = RangeId>, effects: &mut Vec<Effect>) {
        if self.list.len() >= MAX_COMPARISONS {
            let why = format!("{MAX_COMPARISONS} comparisons are already in progress at this node; try again");
            return effects.push(Effect::Verified { id, result: Err(why) });
        }
        let (in_progress, done) = (BTreeMap::new(), BTreeMap::new());
        self.list.insert(id, Comparison { left: ranges.collect(), in_progress, done });
    }

    /// Handles a replica's digest of one interval of a range's keys.
    pub fn on_counted(&mut self, by: NodeIncarnation, query: u64, counted: &ReplicaDigest, dictionary: &Dictionary) {
        for comparison in self.list.values_mut() {
            let Some(check) = comparison.in_progress.get_mut(&counted.range) else { continue };
            if check.asked.is_some_and(|(number, _)| number == query) && check.on_reply(by, counted) {
                let range = check.range;
                comparison.done.insert(range, check.report(dictionary));
                comparison.in_progress.remove(&range);
            }
        }
    }

    /// Sends the queries that are due, and reports finished comparisons.
    pub fn run(
        &mut self,
        now: Instant,
        me: NodeId,
        dictionary: &Dictionary,
        last_id: &mut u64,
        effects: &mut Vec<Effect>,
    ) {
        for comparison in self.list.values_mut() {
            comparison.run(now, me, dictionary, last_id, effects);
        }
        for (id, comparison) in self.list.extract_if(.., |_, comparison| comparison.is_over()) {
            effects.push(Effect::Verified { id, result: Ok(comparison.report(dictionary)) });
        }
    }

    /// When the next query or retry is due.
    pub fn deadline(&self, pause: Duration) -> Option<Instant> {
        let inquiries = self.list.values().flat_map(|comparison| comparison.in_progress.values());
        inquiries.map(|check| check.asked.map_or(Instant(0), |(_, at)| at + pause)).min()
    }
}

impl Comparison {
    fn is_over(&self) -> bool {
        self.left.is_empty() && self.in_progress.is_empty()
    }

    fn run(&mut self, now: Instant, me: NodeId, dictionary: &Dictionary, last_id: &mut u64, effects: &mut Vec<Effect>) {
        let pause = dictionary.settings.timing.failure_timeout;
        let late = |check: &RangeCheck| check.asked.is_some_and(|(_, at)| now >= at + pause);
        // Skip ranges that no longer exist: a forced recovery (`MESH TAKEOVER`) may forget recently created ranges.
        let exists = |range: &RangeId| usize::from(range.0) < dictionary.chains.len();
        self.in_progress.retain(|range, _| exists(range));
        while self.left.pop_back_if(|range| !exists(range)).is_some() {}
        for check in self.in_progress.values_mut() {
            check.follow(dictionary.chain(check.range));
            if late(check) {
                check.ask_again();
            }
        }
        for (range, check) in self.in_progress.extract_if(.., |_, check| check.attempts >= MAX_ATTEMPTS) {
            self.done.insert(range, check.report(dictionary));
        }
        let mut active = self.in_progress.values().filter(|check| check.attempts == 0).count();
        while active < MAX_ACTIVE
            && self.in_progress.len() < MAX_OPEN
            && let Some(range) = self.left.pop_front()
        {
            self.in_progress.insert(range, RangeCheck::new(range, dictionary.chain(range)));
            active += 1;
        }
        for check in self.in_progress.values_mut().filter(|check| check.asked.is_none()) {
            *last_id += 1;
            check.ask((now, *last_id), me, effects);
        }
    }

    fn report(self, dictionary: &Dictionary) -> Verification {
        let ranges: Vec<RangeComparison> = self.done.into_values().collect();
        let digests = ranges.iter().filter_map(|range| range.holders.first()?.digest.as_deref());
        let digests = digests.filter_map(|digest| u64::from_str_radix(digest, 16).ok());
        Verification {
            digest: format!("{:016x}", digests.fold(0, u64::wrapping_add)),
            version: dictionary.version.0,
            well: ranges.iter().all(|range| range.well),
            keys: ranges.iter().filter_map(|range| range.holders.first()?.keys).sum(),
            ranges,
        }
    }
}

impl RangeCheck {
    fn new(range: RangeId, chain: &Arc<Chain>) -> Self {
        Self {
            range,
            chain: Arc::clone(chain),
            from: 0,
            asked: None,
            attempts: 0,
            mismatches: 0,
            answers: BTreeMap::new(),
            totals: BTreeMap::new(),
            differing: BTreeSet::new(),
        }
    }

    /// Restarts the comparison if the chain has changed.
    fn follow(&mut self, chain: &Arc<Chain>) {
        if chain.epoch != self.chain.epoch {
            let attempts = self.attempts + 1;
            *self = Self { attempts, ..Self::new(self.range, chain) };
        }
    }

    fn ask(&mut self, (now, number): (Instant, u64), me: NodeId, effects: &mut Vec<Effect>) {
        self.asked = Some((number, now));
        self.answers.clear();
        let (id, range, epoch, from) = (number, self.range, self.chain.epoch, self.from);
        match self.chain.head() {
            Some(head) if head.node == me => effects.push(Effect::Count { asker: me, id, range, epoch, from }),
            Some(head) => {
                let message = OwnershipMessage::Count { id, range, epoch, from };
                effects.push(Effect::Send { to: head.node, message });
            }
            None => {}
        }
    }

    fn ask_again(&mut self) {
        self.asked = None;
        self.attempts += 1;
    }

    /// Handles a replica's reply. Returns true once the whole range has been compared.
    fn on_reply(&mut self, by: NodeIncarnation, counted: &ReplicaDigest) -> bool {
        let member = self.chain.replica(by.node, by.incarnation).is_some_and(|replica| replica.state.serves());
        if !member || counted.epoch != self.chain.epoch {
            return false;
        }
        self.answers.insert(by.node, *counted);
        match self.compare() {
            Progress::Wait => false,
            Progress::Again => {
                self.ask_again();
                false
            }
            progress => {
                self.accept();
                progress == Progress::Done
            }
        }
    }

    /// Compares the digests that the replicas have sent for the latest query, and decides how to continue.
    fn compare(&mut self) -> Progress {
        let Some(head) = self.chain.head().and_then(|head| self.answers.get(&head.node)).copied() else {
            return Progress::Wait;
        };
        if self.chain.serving().any(|replica| !self.answers.contains_key(&replica.node)) {
            return Progress::Wait;
        }
        let together = |it: &ReplicaDigest| (it.applied, it.to) == (head.applied, head.to);
        if !self.answers.values().all(together) {
            return Progress::Again;
        }
        let outliers = self.outliers();
        if !outliers.is_empty() && self.mismatches + 1 < MISMATCHES_TO_REPORT {
            self.mismatches += 1;
            return Progress::Again;
        }
        self.differing.extend(outliers);
        // If the interval's end is not past its start, the reply is invalid. End the comparison, so that it cannot loop forever.
        match head.to {
            Some(to) if to > self.from => Progress::Next,
            _ => Progress::Done,
        }
    }

    /// The replicas whose digest differs from the most common one. Ties go to the replica nearest the head.
    fn outliers(&self) -> Vec<NodeId> {
        let held = |replica: &Replica| self.answers[&replica.node].contents;
        let times = |contents: IntervalDigest| self.chain.serving().filter(|replica| held(replica) == contents).count();
        let mut majority: Option<(usize, IntervalDigest)> = None;
        for contents in self.chain.serving().map(held) {
            let count = times(contents);
            if majority.is_none_or(|(most, _)| count > most) {
                majority = Some((count, contents));
            }
        }
        let outliers = |replica: &&Replica| majority.is_some_and(|(_, majority)| held(replica) != majority);
        self.chain.serving().filter(outliers).map(|replica| replica.node).collect()
    }

    /// Adds each replica's digest of the current interval of keys to its total, and advances to the next interval.
    fn accept(&mut self) {
        for (node, counted) in std::mem::take(&mut self.answers) {
            self.totals.entry(node).or_default().add(counted.contents);
            self.from = counted.to.unwrap_or(self.from);
        }
        (self.asked, self.attempts, self.mismatches) = (None, 0, 0);
    }

    /// The result for this range. Only the first replica that did not answer is reported as silent, because the query travels down
    /// the chain, so those behind it may never have received it.
    fn report(&self, dictionary: &Dictionary) -> RangeComparison {
        let given_up = self.attempts >= MAX_ATTEMPTS;
        let silent = self.chain.serving().find(|replica| !self.answers.contains_key(&replica.node));
        let compared = |replica: &Replica| match replica.state {
            ReplicaState::Loading => ComparisonResult::Loading,
            _ if self.differing.contains(&replica.node) => ComparisonResult::Differs,
            _ if given_up && silent == Some(replica) => ComparisonResult::Silent,
            _ if given_up => ComparisonResult::Unsettled,
            _ => ComparisonResult::Same,
        };
        let replica = |replica: &Replica| {
            let seen = self.totals.get(&replica.node);
            ReplicaComparison {
                id: replica.node.to_string(),
                name: dictionary.name_of(replica.node),
                state: replica.state.to_string(),
                compared: compared(replica),
                keys: seen.map(|contents| contents.keys),
                digest: seen.map(|contents| format!("{:016x}", contents.digest)),
            }
        };
        let (first, last) = self.range.slots(dictionary.sharded_ranges());
        let holders: Vec<ReplicaComparison> = self.chain.holders.iter().map(replica).collect();
        RangeComparison {
            range: self.range.0,
            slots: (first.0, last.0),
            database: dictionary.pinned_database(self.range).map(Database::number),
            epoch: self.chain.epoch.0,
            well: holders.iter().all(|it| matches!(it.compared, ComparisonResult::Same | ComparisonResult::Loading)),
            holders,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::ownership::Cause;
    use keyval_types::{Epoch, Generation, Incarnation, Sequence, Stamp, Version};

    const RANGE: RangeId = RangeId(3);

    fn chain(members: u64) -> Arc<Chain> {
        let replica = |node| Replica { node: NodeId(node), incarnation: Incarnation(1), state: ReplicaState::Serving };
        Arc::new(Chain {
            epoch: Epoch(4),
            generation: Generation(1),
            changed: Version(9),
            holders: (1..=members).map(replica).collect(),
            former: Vec::new(),
            revived: None,
            begun: Epoch(0),
            cause: Cause::Placement,
        })
    }

    fn check(members: u64) -> RangeCheck {
        RangeCheck { asked: Some((1, Instant(0))), ..RangeCheck::new(RANGE, &chain(members)) }
    }

    fn counted(sequence: u64, to: Option<u64>, digest: u64) -> ReplicaDigest {
        let (epoch, applied) = (Epoch(4), Stamp { epoch: Epoch(2), sequence: Sequence(sequence) });
        ReplicaDigest { range: RANGE, epoch, applied, to, contents: IntervalDigest { keys: 1, digest } }
    }

    fn process(node: u64) -> NodeIncarnation {
        NodeIncarnation { node: NodeId(node), incarnation: Incarnation(1) }
    }

    /// Sends the next query and delivers these replies. Returns true if that finishes the range.
    fn deliver(check: &mut RangeCheck, answers: &[(u64, ReplicaDigest)]) -> bool {
        check.ask((Instant(1), 2), NodeId(9), &mut Vec::new());
        answers.iter().fold(false, |_, (node, counted)| check.on_reply(process(*node), counted))
    }

    #[test]
    fn intervals_add_up() {
        let mut check = check(2);
        assert!(!deliver(&mut check, &[(2, counted(7, Some(50), 1)), (1, counted(7, Some(50), 1))]));
        assert_eq!((check.from, check.asked), (50, None));
        assert!(deliver(&mut check, &[(1, counted(9, None, 5)), (2, counted(9, None, 5))]));
        assert_eq!(check.totals[&NodeId(2)], IntervalDigest { keys: 2, digest: 6 });
        assert!(check.differing.is_empty());
    }

    #[test]
    fn replicas_are_compared_only_at_the_same_write() {
        let mut check = check(2);
        assert!(!deliver(&mut check, &[(1, counted(7, None, 1)), (2, counted(6, None, 2))]));
        assert_eq!((check.asked, check.attempts), (None, 1));
        // Replies from another epoch, an unlisted incarnation or a node outside the chain are ignored.
        let (mut other, mut old) = (counted(7, None, 1), process(2));
        other.epoch = Epoch(3);
        old.incarnation = Incarnation(0);
        check.ask((Instant(1), 2), NodeId(9), &mut Vec::new());
        assert!(!check.on_reply(process(2), &other) && !check.on_reply(old, &counted(7, None, 1)));
        assert!(!check.on_reply(process(8), &counted(7, None, 1)) && check.answers.is_empty());
    }

    #[test]
    fn a_replica_that_differs_from_the_majority_twice_is_reported() {
        let answers = |outliers: u64| [1, 2, 3].map(|node| (node, counted(7, None, u64::from(node == outliers))));
        for outliers in 1..=3 {
            let mut check = check(3);
            assert!(!deliver(&mut check, &answers(outliers)));
            assert!(deliver(&mut check, &answers(outliers)));
            assert_eq!(check.differing, BTreeSet::from([NodeId(outliers)]));
        }
        // Two differing replicas have no majority. The head counts as correct, because clients read from it.
        let mut check = check(2);
        deliver(&mut check, &answers(1)[..2]);
        deliver(&mut check, &answers(1)[..2]);
        assert_eq!(check.differing, BTreeSet::from([NodeId(2)]));
    }

    #[test]
    fn a_chain_change_restarts_the_comparison() {
        let mut check = check(2);
        deliver(&mut check, &[(1, counted(7, Some(50), 1)), (2, counted(7, Some(50), 1))]);
        let mut next = (*chain(3)).clone();
        next.epoch = Epoch(5);
        check.follow(&Arc::new(next));
        assert_eq!((check.from, check.attempts, check.totals.len()), (0, 1, 0));
    }
}
