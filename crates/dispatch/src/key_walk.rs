//! `KEYS` and `RANDOMKEY`. The session runs them as rounds of `SCAN` requests, so no store spends longer on them than on a scan.
//!
//! On the client port, `KEYS` takes only the first round in this way, and goes on as `atomic` describes.

use bytes::Bytes;
use keyval_engine::commands::groups::Locator;
use keyval_engine::keyspace::CURSOR_BITS;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_types::{Address, Database};

use super::atomic::Atomic;
pub use super::fan_out::Step;
use super::fan_out::{Reach, take_step};
use super::glob;
use super::own_slots::OwnSlots;
use super::runs::{Run, Runs};
use super::scan_walk::ScanWalk;
use super::slot_walk::SlotWalk;
use super::spec::{DEFAULTS, Flags, Spec, Work};
pub use super::work::Goal;

/// How many runs one round scans.
const RUNS_PER_ROUND: usize = 64;

/// How many keys one round of `KEYS` examines, and how many for each range of a run.
const KEYS_PER_ROUND: usize = 16 << 10;
const KEYS_PER_RANGE: usize = 4 << 10;

/// `RANDOMKEY` picks among about this many neighbouring keys, which evens out the gaps between their positions.
const SAMPLE_SIZE: usize = 16;

const WALK: Spec = Spec { flags: Flags::READONLY, group: "generic", ..DEFAULTS };

pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "keys",
        arity: 2,
        categories: &["keyspace", "dangerous"],
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        summary: "Returns the keys that match a pattern.",
        complexity: "O(N) in the number of keys",
        work: Work::Walk(Goal::Matching),
        ..WALK
    },
    Spec {
        name: "randomkey",
        categories: &["keyspace"],
        tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
        summary: "Returns a random key.",
        complexity: "O(1), or O(N) in the number of ranges if most are empty",
        work: Work::Walk(Goal::Random),
        ..WALK
    },
];

/// A `KEYS`, `RANDOMKEY` or `SCAN` in progress, or any command that searches the key groups for the keys of a node's slots.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyWalk {
    goal: Goal,
    pattern: Option<Bytes>,
    unvisited: Vec<Run>,
    /// The scans of the current round.
    open: Vec<Cursor>,
    found: Vec<Reply>,
    random_state: u64,
    /// The `COUNT` of `RANDOMKEY`'s scans. It doubles with each round, because its user may have access to few of the keys.
    sample_count: usize,
    /// The version of the key groups that has planned the walk.
    version: u64,
    recheck: Recheck,
    /// If present, it takes all steps instead.
    delegate: Option<Delegate>,
}

#[derive(Clone, Debug, PartialEq)]
enum Delegate {
    Slots(Box<SlotWalk>),
    Scan(Box<ScanWalk>),
    Atomic(Box<Atomic>),
}

/// A key that moves may evade the scans. So `RANDOMKEY` then leaves it to a transaction to say that there is none.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Recheck {
    Needless,
    IfEmpty,
    Sent,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Cursor {
    run: Run,
    position: u64,
    /// The scan began in the middle of the run, and continues at its start.
    wraps: bool,
}

impl KeyWalk {
    pub(super) fn new(
        goal: Goal,
        args: &[Bytes],
        locator: Locator<'_>,
        reach: Reach<'_>,
        runs: Runs<'_>,
    ) -> Result<Self, Reply> {
        let pattern = args.get(1).filter(|pattern| **pattern != "*").cloned();
        if pattern.as_ref().is_some_and(|pattern| pattern.len() > glob::LONGEST) {
            return Err(glob::too_long().into());
        }
        let may_miss = goal == Goal::Random && locator.is_moving() && reach.is_mesh();
        Ok(Self {
            goal,
            pattern,
            unvisited: runs.of_database(locator, reach),
            open: Vec::new(),
            found: Vec::new(),
            random_state: 0,
            sample_count: SAMPLE_SIZE,
            version: 0,
            recheck: if may_miss { Recheck::IfEmpty } else { Recheck::Needless },
            delegate: None,
        })
    }

    pub(super) fn by_slots(walk: SlotWalk) -> Self {
        Self::delegating(Delegate::Slots(Box::new(walk)))
    }

    pub(super) fn scanning(walk: ScanWalk) -> Self {
        Self::delegating(Delegate::Scan(Box::new(walk)))
    }

    pub(super) fn atomic(command: Atomic) -> Self {
        Self::delegating(Delegate::Atomic(Box::new(command)))
    }

    /// Whether the command is applied wholly or not at all.
    pub fn is_atomic(&self) -> bool {
        matches!(self.delegate, Some(Delegate::Atomic(_)))
    }

    fn delegating(delegate: Delegate) -> Self {
        Self {
            goal: Goal::Matching,
            pattern: None,
            unvisited: Vec::new(),
            open: Vec::new(),
            found: Vec::new(),
            random_state: 0,
            sample_count: SAMPLE_SIZE,
            version: 0,
            recheck: Recheck::Needless,
            delegate: Some(delegate),
        }
    }

    /// Whether the keys in the replies to a step stay in memory after it.
    pub fn keeps_keys(&self) -> bool {
        !matches!(&self.delegate, Some(Delegate::Slots(walk)) if !walk.keeps_keys())
    }

    /// Makes a `SCAN` return only the keys of these slots.
    pub(super) fn keep_slots(&mut self, slots: OwnSlots) {
        if let Some(Delegate::Scan(walk)) = &mut self.delegate {
            walk.keep_slots(slots);
        }
    }

    pub(super) fn set_version(&mut self, version: u64) {
        self.version = version;
    }

    /// The first step. `seed` decides what `RANDOMKEY` finds.
    pub fn begin(&mut self, seed: u64) -> Step {
        if self.delegate.is_some() {
            return self.advance(Vec::new());
        }
        self.random_state = seed;
        // One run is usually enough to find a key.
        self.next_round(if self.goal == Goal::Random { 1 } else { RUNS_PER_ROUND })
    }

    /// The next step, from the replies to the last one's requests, in their order.
    pub fn advance(&mut self, replies: Vec<Reply>) -> Step {
        match &mut self.delegate {
            Some(Delegate::Slots(walk)) => return walk.step(replies),
            Some(Delegate::Scan(walk)) => return walk.step(replies, self.version),
            Some(Delegate::Atomic(command)) => return command.step(replies),
            None => {}
        }
        if self.recheck == Recheck::Sent {
            return Step::Reply(replies.into_iter().next().unwrap_or(Reply::Null));
        }
        for (cursor, reply) in std::mem::take(&mut self.open).into_iter().zip(replies) {
            match reply {
                Reply::Array(page) => match take_step(page, &mut self.found) {
                    0 if cursor.wraps => self.open.push(Cursor { position: 0, wraps: false, ..cursor }),
                    0 => {}
                    position => self.open.push(Cursor { position, ..cursor }),
                },
                error => return Step::Reply(error),
            }
        }
        if self.goal == Goal::Random && !self.found.is_empty() {
            self.unvisited.clear();
            self.open.retain(|_| self.found.len() < SAMPLE_SIZE);
        }
        self.sample_count = KEYS_PER_RANGE.min(2 * self.sample_count);
        self.next_round(RUNS_PER_ROUND)
    }

    fn next_round(&mut self, runs: usize) -> Step {
        while self.open.len() < runs && !self.unvisited.is_empty() {
            let index = self.random_below(self.unvisited.len());
            let run = self.unvisited.swap_remove(index);
            let position =
                if self.goal == Goal::Random { self.random() % ((run.len() as u64) << CURSOR_BITS) } else { 0 };
            self.open.push(Cursor { run, position, wraps: position != 0 });
        }
        if self.open.is_empty() && self.found.is_empty() && self.recheck == Recheck::IfEmpty {
            self.recheck = Recheck::Sent;
            let to = Address::Coordinator(Database::ZERO);
            let words = vec![Bytes::from_static(b"RANDOMKEY")].into();
            return Step::Send(vec![RangeRequest::command(to, words, false)]);
        }
        if self.open.is_empty() {
            return Step::Reply(self.reply());
        }
        Step::Send(self.open.iter().map(|cursor| self.request(cursor)).collect())
    }

    fn request(&self, cursor: &Cursor) -> RangeRequest {
        let count = match self.goal {
            Goal::Matching => (KEYS_PER_RANGE * cursor.run.len()).min(KEYS_PER_ROUND / self.open.len()),
            Goal::Random => self.sample_count.min(KEYS_PER_ROUND / self.open.len()),
        };
        let scan = ["SCAN".into(), cursor.position.to_string().into(), "COUNT".into(), count.to_string().into()];
        let pattern = self.pattern.iter().flat_map(|pattern| ["MATCH".into(), pattern.clone()]);
        let command: Vec<Bytes> = scan.into_iter().chain(pattern).collect();
        cursor.run.cover(RangeRequest::command(cursor.run.first, command.into(), false).planned_by(self.version))
    }

    fn reply(&mut self) -> Reply {
        let mut found = std::mem::take(&mut self.found);
        match self.goal {
            Goal::Matching => Reply::Array(found),
            Goal::Random if found.is_empty() => Reply::Null,
            Goal::Random => found.swap_remove(self.random_below(found.len())),
        }
    }

    fn random_below(&mut self, bound: usize) -> usize {
        (self.random() % bound as u64) as usize
    }

    /// SplitMix64.
    fn random(&mut self) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random_state ^ (self.random_state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use keyval_engine::commands::{KeyMap, errors, execute};
    use keyval_engine::keyspace::Keyspace;
    use keyval_messages::chain::{Change, Value};
    use keyval_types::{Now, RangeId};

    use super::*;

    const RANGES: usize = 128;

    fn mesh(keys: &BTreeSet<Bytes>) -> Vec<Keyspace> {
        let mut ranges = vec![Keyspace::new(); RANGES];
        for key in keys {
            let put = Change::Put(key.clone(), Value { data: "v".into(), expires_ms: None });
            ranges[usize::from(RangeId::of_key(key, RANGES).0)].apply(&put);
        }
        ranges
    }

    fn numbered(prefix: &str, count: usize) -> BTreeSet<Bytes> {
        (0..count).map(|number| format!("{prefix}{number}").into()).collect()
    }

    /// The reply, and the most keys that one round returned.
    fn run(ranges: &mut [Keyspace], goal: Goal, pattern: &'static str, seed: u64) -> (Reply, usize) {
        let mut walk =
            KeyWalk::new(goal, &["".into(), pattern.into()], KeyMap::Sharded(RANGES).into(), Reach::Mesh, Runs::NONE)
                .expect("a short pattern");
        let (mut step, mut most) = (walk.begin(seed), 0);
        loop {
            let requests = match step {
                Step::Send(requests) => requests,
                Step::Reply(reply) => return (reply, most),
            };
            let scan = |request: &RangeRequest| {
                execute(&mut ranges[usize::from(request.range().0)], Now::default(), &request.words).reply
            };
            let before = walk.found.len();
            step = walk.advance(requests.iter().map(scan).collect());
            most = most.max(walk.found.len().saturating_sub(before));
        }
    }

    fn bytes(reply: Reply) -> Bytes {
        if let Reply::Bulk(key) = reply { key } else { panic!("{reply:?} is not a key") }
    }

    #[test]
    fn keys_returns_each_match_once_in_bounded_rounds() {
        let crowded = numbered("{crowded}", 3 * KEYS_PER_ROUND);
        let all = &crowded | &numbered("spread", 1_000);
        let mut ranges = mesh(&all);
        for (pattern, expected) in [("*", all), ("{cr*", crowded), ("spread?", numbered("spread", 10))] {
            let (Reply::Array(keys), most) = run(&mut ranges, Goal::Matching, pattern, 1) else { panic!("an array") };
            assert_eq!(keys.len(), expected.len());
            assert!(keys.into_iter().map(bytes).collect::<BTreeSet<_>>() == expected, "{pattern}");
            assert!(most <= KEYS_PER_ROUND, "{most}");
        }
    }

    #[test]
    fn randomkey_can_return_every_key_and_returns_null_only_without_keys() {
        assert_eq!(run(&mut mesh(&BTreeSet::new()), Goal::Random, "*", 1).0, Reply::Null);
        for keys in [numbered("spread", 3), numbered("{crowded}", 2), numbered("{crowded}", 40)] {
            let mut ranges = mesh(&keys);
            let seen: BTreeSet<_> =
                (0..10 * keys.len() as u64).map(|seed| bytes(run(&mut ranges, Goal::Random, "*", seed).0)).collect();
            assert_eq!(seen, keys);
        }
    }

    #[test]
    fn an_error_ends_a_walk() {
        let mut walk =
            KeyWalk::new(Goal::Matching, &[], KeyMap::Sharded(RANGES).into(), Reach::of(&[RangeId(1)]), Runs::NONE)
                .expect("no pattern");
        walk.begin(1);
        assert_eq!(walk.advance(vec![errors::try_again()]), Step::Reply(errors::try_again()));
    }
}
