//! The blocked clients (*waiters*) of one shard, queued in one line for each key and wake-up condition.
//!
//! The *entitled* waiters of a line are woken: the first one, or during a backlog as many as the key has elements for. Each keeps its place
//! until its attempt succeeds, it leaves, or it times out. Every waiter has a deadline that its session must keep extending, so a client that vanishes blocks the line only briefly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::blocking::Condition;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::ChangeRef;
use keyval_messages::writes::WriteRef;
use keyval_types::{Instant, Now, RangeId};

use super::{Caller, Conditions};
use crate::chain::context::Context;
use crate::chain::execution::ReplyTo;
use crate::chain::execution::ranges::Ranges;

/// How long a blocked client keeps its place in line between the reply to one of its requests and the arrival of the next.
pub(in crate::chain) const GRACE: Duration = Duration::from_secs(1);

/// The approximate memory of a blocked client, and of each of its keys besides the name.
const WAITER_BYTES: usize = 200;
const KEY_BYTES: usize = 200;

/// A key with more elements than this has a backlog. Waiters that take turns pop one element per round trip and would never work it off,
/// so several attempt at once, and may get the elements in another order.
pub(in crate::chain) const BACKLOG: usize = 8;

/// Up to this many elements are no backlog if a client waits for each, so a push for a pool of idle consumers is served in order.
pub(in crate::chain) const MAX_IN_TURN: usize = 32;

/// The most waiters of one line that are entitled at once, which bounds the work per request.
const MAX_ENTITLED: usize = 128;

/// The longest wait before a key with an alarm is checked again, which bounds the delay if the wall clock jumps.
const MAX_ALARM_MS: u64 = 1_000;

/// A place in line: when the blocked client arrived, and a sequence number.
type Arrival = (Instant, u64);

/// The lines of one key.
type Lines = BTreeMap<Condition, BTreeSet<Arrival>>;

type RangeKey = (RangeId, Bytes);

const LAST_PLACE: Arrival = (Instant(u64::MAX), u64::MAX);

#[derive(Clone, Debug, Default)]
pub(in crate::chain::execution) struct Waiters {
    waiters: BTreeMap<Arrival, Waiter>,
    arrivals: BTreeMap<Caller, Arrival>,
    /// By range and key. No level is empty.
    lines: BTreeMap<RangeId, BTreeMap<Bytes, Lines>>,
    deadlines: BTreeSet<(Instant, Arrival)>,
    /// The keys that may now have a blocked client to wake.
    changed: BTreeSet<RangeKey>,
    alarms: Alarms,
    next_number: u64,
}

/// When to check keys that become ready without a write, as a stream does whose pending entries grow idle.
#[derive(Clone, Debug, Default)]
struct Alarms {
    times: BTreeMap<RangeKey, Instant>,
    order: BTreeSet<(Instant, RangeKey)>,
}

impl Alarms {
    fn set(&mut self, key: &RangeKey, at: Option<Instant>) {
        if let Some(old) = self.times.remove(key) {
            self.order.remove(&(old, key.clone()));
        }
        if let Some(at) = at {
            self.times.insert(key.clone(), at);
            self.order.insert((at, key.clone()));
        }
    }

    fn next(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    fn take_due(&mut self, now: Instant) -> Option<RangeKey> {
        let (_, key) = self.order.first().filter(|(at, _)| *at <= now).cloned()?;
        self.set(&key, None);
        Some(key)
    }
}

#[derive(Clone, Debug)]
struct Waiter {
    caller: Caller,
    conditions: Vec<(Bytes, Condition)>,
    role: Role,
    is_woken: bool,
    /// Where to answer the client's pending `Await`, the long-poll request with which it waits to be woken.
    listener: Option<ReplyTo>,
    deadline: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A client that takes up to this many elements.
    Client(u32),
    /// A coordinator, which may have no client for the element that it is woken for. If it names its first
    /// client and when that arrived, it gets one turn for each of its clients.
    Proxy(Option<(u64, Instant)>),
}

/// The approximate memory of a client that is blocked on these keys.
pub(super) fn footprint(conditions: &[(impl AsRef<[u8]>, Condition)]) -> usize {
    let name = |condition: &Condition| condition.group().map_or(0, Bytes::len);
    WAITER_BYTES
        + conditions.iter().map(|(key, condition)| KEY_BYTES + key.as_ref().len() + name(condition)).sum::<usize>()
}

impl Waiters {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(super) fn contains(&self, caller: Caller) -> bool {
        self.arrivals.contains_key(&caller)
    }

    #[inline]
    pub fn has_changed_keys(&self) -> bool {
        !self.changed.is_empty()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline).into_iter().chain(self.alarms.next()).min()
    }

    /// Notes which keys with blocked clients a write changes. Elements are skipped, because their collection's key changes too.
    #[inline(never)]
    pub fn note_write(&mut self, range: RangeId, write: WriteRef<'_>) {
        let Some(keys) = self.lines.get(&range) else { return };
        for change in write.changes().filter(|change| !ChangeRef::is_element(*change)) {
            match change.key() {
                Some(key) => self.changed.extend(keys.get_key_value(key).map(|(key, _)| (range, key.clone()))),
                None => self.changed.extend(keys.keys().map(|key| (range, key.clone()))),
            }
        }
    }

    /// Whether a client that blocked earlier is entitled to an element that the caller would take.
    pub(super) fn must_yield(
        &self,
        caller: Caller,
        conditions: &Conditions<'_>,
        keyspace: &Keyspace,
        wall_ms: u64,
    ) -> bool {
        let arrival = self.arrivals.get(&caller).copied().unwrap_or(LAST_PLACE);
        self.is_behind((caller.range, arrival), conditions, keyspace, wall_ms)
    }

    /// Whether a client that is not in line would have to let a waiter go first at this key.
    pub fn is_promised(&self, (range, key): (RangeId, &[u8]), keyspace: &Keyspace, wall_ms: u64) -> bool {
        let mut conditions = self.lines_of(range, key).into_iter().flat_map(BTreeMap::keys);
        conditions.any(|condition| self.is_behind((range, LAST_PLACE), &[(key, condition.clone())], keyspace, wall_ms))
    }

    /// Whether a coordinator is first in line for one of these keys, and the key is ready.
    pub(super) fn is_offered_to_proxy(
        &self,
        range: RangeId,
        conditions: &Conditions<'_>,
        keyspace: &Keyspace,
        wall_ms: u64,
    ) -> bool {
        conditions.iter().any(|(key, condition)| {
            let first = self.line(range, key, condition).and_then(BTreeSet::first);
            first.is_some_and(|first| matches!(self.waiters[first].role, Role::Proxy(_)))
                && condition.is_met(keyspace, key, wall_ms)
        })
    }

    /// How many of a key's elements the caller gets if they are dealt out to the line, which the caller is in or about to join.
    pub(super) fn share(
        &self,
        (caller, role): (Caller, Role),
        (key, condition): (&[u8], &Condition),
        elements: usize,
        now: Instant,
    ) -> usize {
        let Some(line) = self.line(caller.range, key, condition).filter(|_| condition.is_exclusive()) else {
            return elements;
        };
        let own = self.arrivals.get(&caller);
        let length = line.len() + usize::from(own.is_none_or(|own| !line.contains(own)));
        let rest = elements % length;
        let ahead = line.range(..self.place(caller, role, now)).filter(|other| Some(*other) != own);
        elements / length + usize::from(ahead.take(rest).count() < rest)
    }

    /// The caller's place once it has joined. One that is in line keeps its place, unless it now stands for another client.
    fn place(&self, caller: Caller, role: Role, now: Instant) -> Arrival {
        let first = |role| if let Role::Proxy(first) = role { first } else { None };
        let is_same_client = |arrival: &&Arrival| {
            first(self.waiters[*arrival].role).map(|(number, _)| number) == first(role).map(|(number, _)| number)
        };
        let new = (first(role).map_or(now, |(_, since)| since), self.next_number);
        self.arrivals.get(&caller).filter(is_same_client).copied().unwrap_or(new)
    }

    fn lines_of(&self, range: RangeId, key: &[u8]) -> Option<&Lines> {
        self.lines.get(&range)?.get(key)
    }

    fn line(&self, range: RangeId, key: &[u8], condition: &Condition) -> Option<&BTreeSet<Arrival>> {
        self.lines_of(range, key)?.get(condition)
    }

    fn is_behind(
        &self,
        (range, arrival): (RangeId, Arrival),
        conditions: &[(impl AsRef<[u8]>, Condition)],
        keyspace: &Keyspace,
        wall_ms: u64,
    ) -> bool {
        conditions.iter().filter(|(_, condition)| condition.is_exclusive()).any(|(key, condition)| {
            let line = self.line(range, key.as_ref(), condition);
            line.filter(|line| line.first().is_some_and(|first| *first < arrival)).is_some_and(|line| {
                let elements = condition.elements(keyspace, key.as_ref(), wall_ms);
                elements > 0 && !self.deal(line, arrival, elements, |_| {})
            })
        })
    }

    /// Deals a key's elements out to the waiters of its line that arrived before `end`, and visits those that get some. Returns whether
    /// a waiter behind all of them would be entitled too.
    fn deal(&self, line: &BTreeSet<Arrival>, end: Arrival, elements: usize, mut visit: impl FnMut(Arrival)) -> bool {
        let has_backlog = elements > line.len().clamp(BACKLOG, MAX_IN_TURN);
        let (mut left, places) = (elements, if has_backlog { MAX_ENTITLED } else { 1 });
        line.range(..end).zip(1..).all(|(arrival, place)| {
            visit(*arrival);
            left = left.saturating_sub(match self.waiters[arrival].role {
                Role::Client(demand) => demand as usize,
                Role::Proxy(_) => 1,
            });
            left > 0 && place < places
        })
    }

    /// Puts a blocked client in the line of each of its keys.
    pub(super) fn join(&mut self, caller: Caller, conditions: Conditions<'_>, role: Role, ctx: &mut Context) {
        let arrival = self.place(caller, role, ctx.instant());
        let known = self.arrivals.get(&caller).copied();
        if known != Some(arrival) {
            let deadline = known.map(|old| self.waiters[&old].deadline);
            let listener = self.remove(caller, ctx);
            self.insert(caller, arrival, conditions, ctx);
            if let Some((listener, deadline)) = listener.zip(deadline) {
                self.listen(caller, listener, deadline);
            }
        }
        let waiter = self.waiters.get_mut(&arrival).expect("every arrival has its waiter");
        (waiter.is_woken, waiter.role) = (false, role);
        // A client that has to let another go first on one key may itself be first on another, so all its keys are checked again.
        // A reader lets nobody go first and has just found nothing, and a check for each would scan all the other readers.
        let unchecked = waiter
            .conditions
            .iter()
            .filter(|(_, condition)| matches!(role, Role::Proxy(_)) || condition.is_exclusive());
        self.changed.extend(unchecked.map(|(key, _)| (caller.range, key.clone())));
        if waiter.listener.is_none() {
            self.set_deadline(arrival, ctx.instant() + GRACE);
        }
    }

    fn insert(&mut self, caller: Caller, arrival: Arrival, conditions: Conditions<'_>, ctx: &mut Context) {
        self.next_number += 1;
        ctx.shared.waiter_bytes += footprint(&conditions);
        let own = |(key, condition)| (Bytes::copy_from_slice(key), condition);
        let conditions: Vec<_> = conditions.into_iter().map(own).collect();
        for (key, condition) in &conditions {
            let lines = self.lines.entry(caller.range).or_default().entry(key.clone()).or_default();
            lines.entry(condition.clone()).or_default().insert(arrival);
        }
        self.arrivals.insert(caller, arrival);
        self.waiters.insert(
            arrival,
            Waiter {
                caller,
                conditions,
                role: Role::Proxy(None),
                is_woken: false,
                listener: None,
                deadline: Instant(0),
            },
        );
    }

    /// Holds a blocked client's `Await` request until the client is woken, or until `until`. Returns false if the client must retry
    /// its command at once instead.
    pub(super) fn listen(&mut self, caller: Caller, listener: ReplyTo, until: Instant) -> bool {
        let Some(&arrival) = self.arrivals.get(&caller) else { return false };
        let waiter = self.waiters.get_mut(&arrival).expect("every arrival has its waiter");
        if waiter.is_woken || waiter.listener.is_some() {
            return false;
        }
        waiter.listener = Some(listener);
        self.set_deadline(arrival, until);
        true
    }

    /// Removes a blocked client. Returns its pending `Await` request, which the caller must answer.
    pub(super) fn remove(&mut self, caller: Caller, ctx: &mut Context) -> Option<ReplyTo> {
        let arrival = self.arrivals.remove(&caller)?;
        let waiter = self.waiters.remove(&arrival).expect("every arrival has its waiter");
        self.deadlines.remove(&(waiter.deadline, arrival));
        ctx.shared.waiter_bytes -= footprint(&waiter.conditions);
        let keys = self.lines.entry(caller.range).or_default();
        for (key, condition) in waiter.conditions {
            let Some(lines) = keys.get_mut(&key) else { continue };
            if lines.get_mut(&condition).is_some_and(|line| line.remove(&arrival) && line.is_empty()) {
                lines.remove(&condition);
            }
            if lines.is_empty() {
                keys.remove(&key);
            } else if condition.is_exclusive() {
                self.changed.insert((caller.range, key));
            }
        }
        if keys.is_empty() {
            self.lines.remove(&caller.range);
        }
        if self.is_empty() {
            self.changed.clear();
            self.alarms = Alarms::default();
        }
        waiter.listener
    }

    /// Like [`Waiters::remove`], for the selected clients in the order of their arrival.
    pub(super) fn remove_all(&mut self, is_selected: impl Fn(Caller) -> bool, ctx: &mut Context) -> Vec<ReplyTo> {
        let callers = self.waiters.values().map(|waiter| waiter.caller);
        let callers: Vec<Caller> = callers.filter(|caller| is_selected(*caller)).collect();
        callers.into_iter().filter_map(|caller| self.remove(caller, ctx)).collect()
    }

    /// Drops the blocked clients whose next request is overdue, and notes the keys whose alarms are due. Returns the `Await` requests
    /// whose hold time is over.
    pub(super) fn expire(&mut self, ctx: &mut Context) -> Vec<ReplyTo> {
        while let Some(key) = self.alarms.take_due(ctx.instant()) {
            self.changed.insert(key);
        }
        let mut listeners = Vec::new();
        while let Some(&(deadline, arrival)) = self.deadlines.first()
            && deadline <= ctx.instant()
        {
            let waiter = self.waiters.get_mut(&arrival).expect("every deadline has its waiter");
            let caller = waiter.caller;
            match waiter.listener.take() {
                Some(listener) => {
                    listeners.push(listener);
                    self.set_deadline(arrival, ctx.instant() + GRACE);
                }
                None => _ = self.remove(caller, ctx),
            }
        }
        listeners
    }

    /// Wakes the blocked clients that are entitled to a ready key. Returns their pending `Await` requests.
    pub(super) fn wake(&mut self, ranges: &Ranges, now: Now) -> Vec<ReplyTo> {
        let (mut listeners, mut behind) = (Vec::new(), BTreeSet::new());
        for key in std::mem::take(&mut self.changed) {
            let range = key.0;
            if ranges[range].is_lent {
                self.changed.insert(key);
                continue;
            }
            let keyspace = &ranges[range].keyspace;
            self.set_alarm(&key, keyspace, now);
            for arrival in self.candidates(&key, keyspace, now.wall_ms) {
                if behind.contains(&arrival)
                    || self.is_behind((range, arrival), &self.waiters[&arrival].conditions, keyspace, now.wall_ms)
                {
                    // This client is behind another on one of its other keys. That can change without a write to `key`, so check
                    // `key` again next time.
                    behind.insert(arrival);
                    self.changed.insert(key.clone());
                    continue;
                }
                let waiter = self.waiters.get_mut(&arrival).expect("a line holds waiters");
                waiter.is_woken = true;
                listeners.extend(waiter.listener.take());
                self.set_deadline(arrival, now.instant + GRACE);
            }
        }
        listeners
    }

    /// Has the key checked again when time alone will make it ready for one of its lines.
    fn set_alarm(&mut self, key: &RangeKey, keyspace: &Keyspace, now: Now) {
        let conditions = self.lines_of(key.0, &key.1).into_iter().flat_map(BTreeMap::keys);
        let due = conditions.filter_map(|condition| condition.due_ms(keyspace, &key.1, now.wall_ms));
        let delay_ms = due.filter(|due_ms| *due_ms > now.wall_ms).min().map(|due_ms| due_ms - now.wall_ms);
        self.alarms.set(key, delay_ms.map(|ms| now.instant + Duration::from_millis(ms.min(MAX_ALARM_MS))));
    }

    /// The clients that are entitled to this key, and not woken yet.
    fn candidates(&self, (range, key): &RangeKey, keyspace: &Keyspace, wall_ms: u64) -> Vec<Arrival> {
        let mut entitled = Vec::new();
        for (condition, line) in self.lines_of(*range, key).into_iter().flatten() {
            match condition.elements(keyspace, key, wall_ms) {
                0 => {}
                elements if condition.is_exclusive() => {
                    _ = self.deal(line, LAST_PLACE, elements, |it| entitled.push(it))
                }
                _ => entitled.extend(line),
            }
        }
        entitled.retain(|arrival| !self.waiters[arrival].is_woken);
        entitled
    }

    fn set_deadline(&mut self, arrival: Arrival, deadline: Instant) {
        let waiter = self.waiters.get_mut(&arrival).expect("every arrival has its waiter");
        self.deadlines.remove(&(std::mem::replace(&mut waiter.deadline, deadline), arrival));
        self.deadlines.insert((deadline, arrival));
    }
}
