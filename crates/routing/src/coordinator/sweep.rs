//! Moves the keys of joining and leaving rules that no client has moved, and then asks for those rules to be settled (guard K4 in
//! docs/internals/protocol.md).
//!
//! The first worker of the node that heads a group's range sweeps that group, for as long as the dictionary shows a moving rule. A
//! *pass* lists each source from start to end, and pulls the keys that it finds. It then asks each source that had keys once more,
//! which waits for the intents of those pulls.
//!
//! - A source that lists under some version of the table creates no more keys of the rules that are moving in it. So a cursor stays
//!   valid for a group while that group's rules are unchanged.
//! - Groups that begin to join at the same time share a pass. The passes of a node share its pace and its requests in flight.
//! - Nothing is stored: a new head starts again.
//! - A source that restarts from an older copy may get back keys that it had deleted, also behind a cursor. All passes then start again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::groups::{Group, GroupTable, Listing, Rule, RuleState};
use keyval_engine::keyspace::CURSOR_BITS;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_types::{Address, Database, Instant, RangeId};

use keyval_dictionary::groups::{GroupChange, MoveProgress};

#[cfg(test)]
mod tests;

/// How many keys a head looks at for one listing. A listing waits for the intents of running pulls, so one page must feed all of them.
const PAGE_KEYS: usize = 4096;
/// The rest after each full page. It limits a node's sweeps to a million keys a second, and lets them pass empty ranges at once.
const PAGE_REST: Duration = Duration::from_millis(4);
const MAX_LISTINGS: usize = 16;

/// A pull holds the clients of its keys while it runs. So pulls double in size while they are quick, and halve while they are slow.
const FIRST_PULL_KEYS: usize = 32;
const MAX_PULL_KEYS: usize = 1024;
/// A pull is slow if it takes longer than this, and than twice the quickest one. Even the smallest waits for several syncs of the
/// archives (guard K5), so on a slow disk or a busy node smaller pulls would only prolong the move.
const PULL_TIME: Duration = Duration::from_millis(10);
/// The time that each key of a pull takes from the pace, counted from the pull's start. It limits a node's sweeps to 50,000 moves a second.
const KEY_REST: Duration = Duration::from_micros(20);
const MAX_PULLS: usize = 4;

/// A pass lists no further while this many keys wait to be pulled.
const MAX_FOUND_KEYS: usize = 2 * MAX_PULLS * MAX_PULL_KEYS;

/// The bounds of a pass's exponential backoff after an error.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// Names a request: the number of its pass, and the index of a listing's source or the number of a pull.
pub(super) type TaskId = (u64, usize);

#[derive(Debug)]
pub(super) enum Task {
    /// A request for a head. Its reply goes to [`Sweeps::on_listed`].
    List(TaskId, RangeRequest),
    /// A request for a coordinator. Its reply goes to [`Sweeps::on_pulled`].
    Pull(TaskId, RangeRequest),
}

/// The sweeps of one node.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    table: Arc<GroupTable>,
    is_paused: bool,
    passes: BTreeMap<u64, Pass>,
    last_pass: u64,
    next_listing_at: Instant,
    next_pull_at: Instant,
    wake_at: Option<Instant>,
    /// Whether anything has happened since the last [`Sweeps::advance`].
    is_due: bool,
    changes: Vec<GroupChange>,
}

#[derive(Debug, Default)]
struct Pass {
    /// The version of the table under which the pass began.
    version: u64,
    /// The groups that take part in this pass, by their ranges.
    members: BTreeMap<RangeId, Member>,
    sources: Vec<Source>,
    /// The indexes of the sources that are to be asked next.
    ready: VecDeque<usize>,
    /// How many listings are in flight.
    listings: usize,
    pulls: BTreeMap<usize, RunningPull>,
    last_pull: usize,
    backoff: Duration,
    /// The end of the backoff, or when a finished pass next asks for its rules to be settled.
    not_before: Instant,
}

#[derive(Debug)]
struct RunningPull {
    /// The range of the keys' group.
    group: RangeId,
    keys: Vec<Bytes>,
    started: Instant,
}

#[derive(Debug)]
struct Member {
    name: String,
    rules: Vec<Rule>,
    /// The keys that were listed, and are not being pulled yet.
    found: VecDeque<Bytes>,
    /// The most keys of the next pull.
    pull_keys: usize,
    /// The shortest time of a pull that has moved keys. A pull of the smallest size measures it again, because the load may have risen.
    quickest: Duration,
    keys_moved: u64,
    /// How many listed keys are no longer at their sources, including those that clients have moved.
    keys_done: u64,
}

#[derive(Debug)]
struct Source {
    range: RangeId,
    /// Where the listing continues. It is None once the range is listed to its end.
    cursor: Option<u64>,
    /// Whether the source must be asked again after the pulls.
    had_keys: bool,
}

impl Sweeps {
    /// Starts and ends sweeps to match a dictionary. `heads` returns whether this node heads a range.
    pub fn adopt(&mut self, table: &Arc<GroupTable>, sharded: usize, is_paused: bool, heads: impl Fn(RangeId) -> bool) {
        (self.table, self.is_paused, self.is_due) = (Arc::clone(table), is_paused, true);
        self.passes.retain(|_, pass| {
            pass.members
                .retain(|range, member| heads(*range) && table.of_range(*range).is_some_and(|it| member.is(it)));
            !pass.members.is_empty()
        });
        let is_swept = |group: &Group| self.passes.values().any(|pass| pass.members.contains_key(&group.range));
        let is_moving = |group: &Group| has(group, RuleState::Joining) || has(group, RuleState::Leaving);
        let new = table.groups().iter().filter(|group| is_moving(group) && heads(group.range) && !is_swept(group));
        let (leaving, joining): (Vec<&Group>, Vec<&Group>) = new.partition(|group| has(group, RuleState::Leaving));
        for groups in leaving.chunks(1).chain((!joining.is_empty()).then_some(&joining[..])) {
            self.last_pass += 1;
            self.passes.insert(self.last_pass, Pass::new(table.version(), groups, sharded));
        }
    }

    /// Drops all passes, so that the next [`Sweeps::adopt`] begins them again.
    pub fn restart(&mut self) {
        self.passes.clear();
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.wake_at
    }

    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    pub fn on_timer(&mut self, now: Instant) {
        self.is_due |= self.wake_at.is_some_and(|at| at <= now);
    }

    pub fn take_changes(&mut self) -> Vec<GroupChange> {
        std::mem::take(&mut self.changes)
    }

    pub fn progress(&self) -> Vec<(RangeId, MoveProgress)> {
        self.passes.values().flat_map(Pass::progress).collect()
    }

    /// The requests that may start now.
    pub fn advance(&mut self, now: Instant) -> Vec<Task> {
        let mut tasks = Vec::new();
        if !std::mem::take(&mut self.is_due) {
            return tasks;
        }
        let active = self.passes.values().filter(|pass| !pass.is_idle()).count().max(1);
        let share = |limit: usize, from: Instant| if self.is_paused || now < from { 0 } else { limit.div_ceil(active) };
        let (max_listings, max_pulls) =
            (share(MAX_LISTINGS, self.next_listing_at), share(MAX_PULLS, self.next_pull_at));
        for (number, pass) in self.passes.iter_mut().filter(|(_, pass)| pass.not_before <= now) {
            if pass.is_idle() {
                pass.recheck_sources();
            }
            if pass.is_idle() {
                pass.settle(now, &mut self.changes);
            }
            let keys = pass.start_pulls(now, *number, max_pulls, &mut tasks);
            if keys > 0 {
                self.next_pull_at = self.next_pull_at.max(now) + KEY_REST * keys as u32;
            }
            pass.start_listings(*number, max_listings, self.table.version(), &mut tasks);
        }
        let times = self.passes.values().flat_map(|pass| [pass.not_before, self.next_listing_at, self.next_pull_at]);
        self.wake_at = times.filter(|at| now < *at).min();
        tasks
    }

    pub fn on_listed(&mut self, now: Instant, (number, index): TaskId, reply: Reply) {
        let Some(pass) = self.passes.get_mut(&number) else { return };
        self.is_due = true;
        pass.listings -= 1;
        let Ok(Listing { cursor, keys }) = Listing::from_reply(reply) else {
            pass.ready.push_back(index);
            return pass.back_off(now);
        };
        pass.backoff = Duration::ZERO;
        let source = &mut pass.sources[index];
        for key in keys {
            // A source also lists the keys of groups that other passes and other nodes sweep.
            if let Some(member) = self.table.find(&key).and_then(|(group, _)| pass.members.get_mut(&group.range)) {
                member.found.push_back(key);
                source.had_keys = true;
            }
        }
        source.cursor = source.cursor.and(Some(cursor)).filter(|cursor| *cursor != 0);
        if source.cursor.is_some() {
            pass.ready.push_back(index);
            self.next_listing_at = self.next_listing_at.max(now) + PAGE_REST;
        }
    }

    /// The request of a pull that has not been answered yet, unless its pass has ended.
    pub fn running_pull(&self, (number, pull): TaskId) -> Option<RangeRequest> {
        Some(self.passes.get(&number)?.pulls.get(&pull)?.request())
    }

    pub fn on_pulled(&mut self, now: Instant, (number, pull): TaskId, reply: &Reply) {
        let Some(pass) = self.passes.get_mut(&number) else { return };
        self.is_due = true;
        let RunningPull { group, keys, started } = pass.pulls.remove(&pull).expect("a pull is answered once");
        let Some(member) = pass.members.get_mut(&group) else { return };
        let Reply::Integer(moved) = *reply else {
            member.found.extend(keys);
            return pass.back_off(now);
        };
        pass.backoff = Duration::ZERO;
        member.keys_moved += moved.unsigned_abs();
        member.keys_done += if moved < 0 { 0 } else { keys.len() as u64 };
        // A negative count says that the transaction has stopped early. Pulls of as many keys would lock most of them again and again.
        if moved < 0 {
            member.pull_keys = (2 * moved.unsigned_abs() as usize).min(MAX_PULL_KEYS);
            member.found.extend(keys);
        } else if moved > 0 {
            member.resize_pulls(keys.len(), now.since(started));
        }
    }
}

impl Pass {
    fn new(version: u64, groups: &[&Group], sharded: usize) -> Self {
        let is_joining = groups.iter().any(|group| has(group, RuleState::Joining));
        let of_joining = (0..sharded as u16).filter(|_| is_joining).map(RangeId);
        let of_leaving = groups.iter().filter(|group| has(group, RuleState::Leaving)).map(|group| group.range);
        let ranges = of_joining.chain(of_leaving).skip(usize::from(planted::is(Bug::SettledEarly)));
        let sources: Vec<_> = ranges.map(|range| Source { range, cursor: Some(0), had_keys: false }).collect();
        let members = groups.iter().map(|group| (group.range, Member::new(group))).collect();
        Self { version, members, ready: (0..sources.len()).collect(), sources, ..Self::default() }
    }

    fn is_listing(&self) -> bool {
        self.listings > 0 || !self.ready.is_empty()
    }

    fn found_keys(&self) -> usize {
        self.members.values().map(|member| member.found.len()).sum()
    }

    fn is_idle(&self) -> bool {
        !self.is_listing() && self.pulls.is_empty() && self.found_keys() == 0
    }

    fn recheck_sources(&mut self) {
        for (index, source) in self.sources.iter_mut().enumerate() {
            if std::mem::take(&mut source.had_keys) {
                self.ready.push_back(index);
            }
        }
    }

    fn settle(&mut self, now: Instant, changes: &mut Vec<GroupChange>) {
        self.not_before = now + SETTLE_INTERVAL;
        for member in self.members.values() {
            let change = GroupChange::Settle { name: member.name.clone(), version: self.version };
            if !changes.contains(&change) {
                changes.push(change);
            }
        }
    }

    fn start_listings(&mut self, number: u64, limit: usize, version: u64, tasks: &mut Vec<Task>) {
        while self.listings < limit
            && self.found_keys() < MAX_FOUND_KEYS
            && let Some(index) = self.ready.pop_front()
        {
            let Source { range, cursor, .. } = self.sources[index];
            let request = Listing::request(range, version, cursor.unwrap_or(0), cursor.map_or(0, |_| PAGE_KEYS));
            tasks.push(Task::List((number, index), request));
            self.listings += 1;
        }
    }

    /// Returns the number of keys in the new pulls.
    fn start_pulls(&mut self, now: Instant, number: u64, limit: usize, tasks: &mut Vec<Task>) -> usize {
        let mut started = 0;
        while self.pulls.len() < limit {
            let min_keys = if self.is_listing() && self.found_keys() < MAX_FOUND_KEYS { FIRST_PULL_KEYS } else { 1 };
            let fullest = self.members.iter_mut().max_by_key(|(_, member)| member.found.len());
            let Some((range, member)) = fullest.filter(|(_, member)| member.found.len() >= min_keys) else { break };
            let count = member.found.len().min(member.pull_keys);
            started += count;
            let pull = RunningPull { group: *range, keys: member.found.drain(..count).collect(), started: now };
            self.last_pull += 1;
            tasks.push(Task::Pull((number, self.last_pull), pull.request()));
            self.pulls.insert(self.last_pull, pull);
        }
        started
    }

    /// Starts a backoff, twice as long as the last, unless one is running.
    fn back_off(&mut self, now: Instant) {
        if self.not_before <= now {
            self.backoff = (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
            self.not_before = now + self.backoff;
        }
    }

    fn progress(&self) -> impl Iterator<Item = (RangeId, MoveProgress)> {
        // A cursor is the upper part of a key's hash, so it rises evenly.
        let searched =
            |source: &Source| source.cursor.map_or(1000, |at| ((u128::from(at) * 1000) >> CURSOR_BITS).min(999));
        let total: u128 = self.sources.iter().map(searched).sum();
        let permille = total.checked_div(self.sources.len() as u128).unwrap_or(1000) as u16;
        self.members.iter().map(move |(range, member)| {
            // The listings run ahead of the pulls.
            let pulling = self.pulls.values().filter(|pull| pull.group == *range).map(|pull| pull.keys.len());
            let listed = member.keys_done + (member.found.len() + pulling.sum::<usize>()) as u64;
            let done = (u64::from(permille) * member.keys_done).checked_div(listed);
            (
                *range,
                MoveProgress { permille: done.map_or(permille, |done| done as u16), keys_moved: member.keys_moved },
            )
        })
    }
}

impl RunningPull {
    fn request(&self) -> RangeRequest {
        RangeRequest::without_command(
            Address::Coordinator(Database::ZERO),
            RangeOperation::Pull(self.keys.clone()),
            true,
        )
    }
}

impl Member {
    fn new(group: &Group) -> Self {
        Self {
            name: group.name.clone(),
            rules: group.rules.clone(),
            found: VecDeque::new(),
            pull_keys: FIRST_PULL_KEYS,
            quickest: Duration::MAX,
            keys_moved: 0,
            keys_done: 0,
        }
    }

    /// Adapts the size of the next pulls to the time that one of this size has taken.
    fn resize_pulls(&mut self, keys: usize, took: Duration) {
        self.quickest = if keys <= FIRST_PULL_KEYS { took } else { self.quickest.min(took) };
        if took > PULL_TIME.max(2 * self.quickest) {
            self.pull_keys = self.pull_keys.min((keys / 2).max(FIRST_PULL_KEYS));
        } else if keys >= self.pull_keys {
            self.pull_keys = (2 * self.pull_keys).min(MAX_PULL_KEYS);
        }
    }

    fn is(&self, group: &Group) -> bool {
        self.name == group.name && self.rules == group.rules
    }
}

fn has(group: &Group, state: RuleState) -> bool {
    group.rules.iter().any(|rule| rule.state == state)
}
