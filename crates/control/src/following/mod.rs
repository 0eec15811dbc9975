//! Decides when the head of a pinned database, a key group or a packed mesh follows its clients,
//! and which node Sentinel clients are sent to.
//!
//! A forwarded command costs the mesh far more than one that arrives at its head. So each head counts the commands that other nodes
//! forward to it, and reports that with its load. The commander's [`Follower`] stores an [`Affinity`] for the node that receives most
//! of them, and placement then moves the head there and keeps it there.
//!
//! - Only a majority that is clear and busy enough in every one of several periods counts. Evenly spread clients move nothing.
//! - A head that has followed once waits longer before the next move, and twice as long after each further one. So applications that
//!   take turns stop moving it.
//! - An idle range keeps its affinity. A busy one loses it if its clients have dispersed, or if its node cannot serve it.
//! - All decisions are hints. Safety rests on the ordinary hand-over (guard G20 in docs/internals/protocol.md).
//!
//! `traffic` sums up a period, `room` says whether a node can take a head, and `primary` chooses for Sentinel.

mod primary;
mod room;
mod streak;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_types::{Instant, NodeId, RangeId};

use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Affinity, GroupChange, Loads};
use primary::PrimaryChoice;
use room::{Room, attracts_heads};
use streak::Streak;
use traffic::{PERIODS_PER_MINUTE, Rates, Traffic};

/// Just under the interval of the reports, so that an early one is not skipped.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(950);

/// The periods that a majority must last for a range without an affinity.
const FIRST_WAIT: u32 = 3;

/// The least that it must last if the range has to be copied.
const COPY_WAIT: u32 = 6;

/// The periods that it must last to replace an affinity, before doubling.
const NEXT_WAIT: u32 = PERIODS_PER_MINUTE;

const MAX_DOUBLINGS: u8 = 4;

/// After this many periods with one affinity, the doubling starts over.
const CALM: u32 = 60 * PERIODS_PER_MINUTE;

/// An affinity ends when its node has been in the minority this many times as long as another's majority would have to last.
const MINORITY_FACTOR: u32 = 5;

/// The periods for which a worker may be overloaded before a head leaves it.
const OVERLOAD_WAIT: u32 = PERIODS_PER_MINUTE;

/// What the commander should order. An order that is lost is decided again later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Sets or ends the affinity of a range.
    Head(GroupChange),
    /// Names this node to Sentinel clients.
    Primary(NodeId),
}

/// The commander's record of where the commands arrive. A new commander begins with an empty one, and so waits in full again.
#[derive(Debug, Default)]
pub struct Follower {
    sampled_at: Option<Instant>,
    /// That of the current period.
    traffic: Traffic,
    trends: BTreeMap<RangeId, Trend>,
    primary: PrimaryChoice,
}

impl Follower {
    /// Samples the loads, and returns what to order. `is_enabled` is `placement.follow_clients`. `primary` is the node that Sentinel
    /// clients are given, if the mesh has any.
    pub fn review(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        loads: &Loads,
        is_enabled: bool,
        primary: Option<NodeId>,
    ) -> Vec<Decision> {
        let is_due = self.sampled_at.is_none_or(|last| now.since(last) >= SAMPLE_INTERVAL);
        if !is_due {
            return Vec::new();
        }
        self.sampled_at = Some(now);
        let mut decisions = void_affinities(dictionary, is_enabled);
        if is_enabled && dictionary.drones().count() > 1 {
            self.traffic.sample(dictionary, loads);
        }
        if self.traffic.is_complete() {
            self.end_period(dictionary, loads, primary, &mut decisions);
        }
        decisions
    }

    fn end_period(
        &mut self,
        dictionary: &Dictionary,
        loads: &Loads,
        primary: Option<NodeId>,
        decisions: &mut Vec<Decision>,
    ) {
        let traffic = std::mem::take(&mut self.traffic);
        self.trends.retain(|range, _| traffic.ranges.contains_key(range));
        let mut room = Room::new(dictionary, loads, &traffic);
        let mut leaving = Vec::new();
        for (range, rates) in traffic.busiest_first() {
            let trend = self.trends.entry(range).or_default();
            let change = trend.review(range, rates, dictionary.affinities().get(&range), &room);
            if let Some(GroupChange::Follow(_, affinity)) = &change {
                room.assign(range, affinity.node);
            }
            let head = dictionary.head_of(range).map(|head| head.node.id);
            if trend.challenger.node().or(room.home(range)) != head {
                leaving.push(range);
            }
            if let Some(change) = change {
                *trend = Trend::default();
                decisions.push(Decision::Head(change));
            }
        }
        decisions.extend(self.primary.review(dictionary, &traffic, &leaving, primary).map(Decision::Primary));
    }
}

/// Ends the affinities that must not wait for the end of a period.
fn void_affinities(dictionary: &Dictionary, is_enabled: bool) -> Vec<Decision> {
    let end = |(range, affinity): (&RangeId, &Affinity)| {
        let reason = match () {
            () if !is_enabled => "placement.follow_clients is off on the commander",
            () if dictionary.is_spare_range(*range) => "the range is no longer used",
            () if !attracts_heads(dictionary, affinity.node) => "the node is down, drains or has a low weight",
            () => return None,
        };
        Some(Decision::Head(GroupChange::Unfollow(*range, reason.into())))
    };
    dictionary.affinities().iter().filter_map(end).collect()
}

/// The periods of one range since this commander last changed its affinity.
#[derive(Debug, Default)]
struct Trend {
    periods: u32,
    /// The node without the affinity that has the majority, and could take the head.
    challenger: Streak,
    /// The node with the affinity, while it receives less than half of the commands.
    minority: Streak,
    /// The node with the affinity, while the range should make room on its worker.
    overloaded: Streak,
}

impl Trend {
    fn review(
        &mut self,
        range: RangeId,
        rates: &Rates,
        current: Option<&Affinity>,
        room: &Room<'_>,
    ) -> Option<GroupChange> {
        self.periods = self.periods.saturating_add(1);
        let holder = current.map(|affinity| affinity.node);
        self.challenger.record(rates.majority().filter(|node| Some(*node) != holder && room.admits(range, *node)));
        self.minority.record(holder.filter(|node| rates.is_busy() && rates.share(*node) < 0.5));
        self.overloaded.record(holder.filter(|node| room.should_leave(range, *node)));

        let wait = current.map_or(FIRST_WAIT, |affinity| NEXT_WAIT << affinity.changes.min(MAX_DOUBLINGS));
        let needs_copy = self.challenger.node().is_some_and(|node| !room.has_replica(range, node));
        if let Some(node) = self.challenger.after(if needs_copy { wait.max(COPY_WAIT) } else { wait }) {
            let recent = current.filter(|_| self.periods < CALM);
            let changes = recent.map_or(0, |affinity| affinity.changes.saturating_add(1).min(MAX_DOUBLINGS));
            let (percent, commands) = ((rates.share(node) * 100.0).round() as u8, rates.total().round() as u64);
            return Some(GroupChange::Follow(range, Affinity { node, percent, commands, changes }));
        }
        let overloaded = self.overloaded.after(OVERLOAD_WAIT).map(|_| "its worker there is busy with other heads");
        let minority = self.minority.after(MINORITY_FACTOR * wait).map(|_| "most of its commands arrive elsewhere");
        overloaded.or(minority).map(|reason| GroupChange::Unfollow(range, reason.into()))
    }
}
