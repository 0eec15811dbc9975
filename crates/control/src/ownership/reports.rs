//! What replicas have reported to this commander: that a joiner has caught up (guards G15, G17 in docs/internals/protocol.md), that a head
//! has *parked* (stopped executing requests before a hand-over, G20), that they serve a range (guard G19), and which copies they
//! have of a lost range.
//!
//! A report is valid for one epoch, and only from the incarnation that the chain lists. Reports about past epochs are discarded.
//! Replicas repeat them in the new epoch if they still hold.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::ownership::{Chain, CopyHealth, Replica, ReplicaState};
use keyval_types::{Epoch, Incarnation, Instant, NodeId, RangeId, ShardId, Stamp};

/// One incarnation of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeIncarnation {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl NodeIncarnation {
    pub fn is(self, replica: &Replica) -> bool {
        replica.node == self.node && replica.incarnation == self.incarnation
    }
}

/// What replicas have reported to the commander, and the queries and hand-over requests that it has sent them.
#[derive(Debug, Default)]
pub(super) struct ReplicaReports {
    /// The latest report for each range that its joiner has caught up.
    caught_up: BTreeMap<ShardId, CaughtUp>,
    /// The heads that have reported being parked (paused for a hand-over), and in which epoch.
    parked: BTreeMap<ShardId, (Epoch, NodeIncarnation)>,
    /// The heads that were told to park, that is, to stop executing requests before a hand-over.
    parking: BTreeMap<ShardId, ParkOrder>,
    /// The hand-overs that were cancelled because the head did not finish its pending writes in time.
    park_timeouts: BTreeMap<ShardId, ParkTimeout>,
    /// The commander's recent queries to replicas, by query id.
    queries: BTreeMap<u64, Query>,
    /// When each node was last queried about each range, and for which epoch. Limits retries.
    queried: BTreeMap<(ShardId, NodeId), (Epoch, Instant)>,
    /// The replicas' confirmations that they serve a range, in reply to `Effect::Vouch`.
    vouched: BTreeMap<(ShardId, NodeId), Vouched>,
    /// The nodes' reports of their copies of ranges that have lost all serving replicas, in reply to `Effect::Recollect`.
    copy_reports: BTreeMap<(ShardId, NodeId), CopyReport>,
}

#[derive(Debug, PartialEq, Eq)]
struct CaughtUp {
    epoch: Epoch,
    joiner: NodeIncarnation,
    source: NodeIncarnation,
}

/// The longest pause between two tries of a hand-over, as a multiple of the first pause.
const MAX_PAUSE_FACTOR: u32 = 16;

/// The last cancellation of a hand-over. Each starts an epoch, in which the head sends its pending
/// writes again. So the pause doubles, or large writes on a slow link would never arrive.
#[derive(Debug)]
struct ParkTimeout {
    /// The epoch of the cancelled try.
    epoch: Epoch,
    at: Instant,
    pause: Duration,
}

/// The commander's request that a head park: stop executing requests, so that it can hand over to another replica.
#[derive(Debug)]
struct ParkOrder {
    epoch: Epoch,
    /// The replica that becomes head after the hand-over.
    to: NodeId,
    since: Instant,
    sent: Instant,
}

/// A query that the commander has sent to one node, asking which of these ranges it serves or has a copy of.
#[derive(Debug)]
struct Query {
    to: NodeId,
    at: Instant,
    shards: BTreeMap<ShardId, Epoch>,
}

#[derive(Debug)]
struct Vouched {
    epoch: Epoch,
    incarnation: Incarnation,
    /// When the commander sent the query. The replica served the range at some time after this.
    queried: Instant,
}

/// A node's report of its copy of a range that has lost all serving replicas.
#[derive(Debug)]
struct CopyReport {
    epoch: Epoch,
    incarnation: Incarnation,
    /// The last write in the copy. None if the node has no complete copy.
    until: Option<Stamp>,
    is_intact: bool,
    /// The damaged ranges of all shards in the report.
    damaged: Vec<RangeId>,
}

impl ReplicaReports {
    /// Records a report from `source`, the replica that sent a range's data, that `joiner` has caught up. Returns false for a stale
    /// or repeated report.
    pub fn on_caught_up(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        joiner: NodeIncarnation,
        source: NodeIncarnation,
    ) -> bool {
        let report = CaughtUp { epoch, joiner, source };
        let known = self.caught_up.get(&shard);
        if known.is_some_and(|known| known.epoch > epoch || *known == report) || sites::fires(Site::WordForgotten) {
            return false;
        }
        self.caught_up.insert(shard, report);
        true
    }

    /// Records a head's report that it has parked (paused for a hand-over). Returns false for a stale or repeated report.
    pub fn on_parked(&mut self, shard: ShardId, epoch: Epoch, head: NodeIncarnation) -> bool {
        let known = self.parked.get(&shard);
        if known.is_some_and(|(of, by)| *of > epoch || (*of, *by) == (epoch, head)) || sites::fires(Site::WordForgotten)
        {
            return false;
        }
        self.parked.insert(shard, (epoch, head));
        true
    }

    pub fn on_vouched(&mut self, id: u64, ranges: &[RangeId], by: NodeIncarnation) {
        let is_addressee = |query: &&Query| query.to == by.node && !sites::fires(Site::WordForgotten);
        let Some(query) = self.queries.get(&id).filter(is_addressee) else { return };
        for shard in ranges.iter().copied().map(ShardId::starting_at) {
            if let Some(epoch) = query.shards.get(&shard) {
                let vouched = Vouched { epoch: *epoch, incarnation: by.incarnation, queried: query.at };
                self.vouched.insert((shard, by.node), vouched);
            }
        }
    }

    /// Records which copies a node has of ranges that have lost all serving replicas.
    pub fn on_recollected(
        &mut self,
        id: u64,
        copies: &[(RangeId, Option<Stamp>)],
        health: &CopyHealth,
        by: NodeIncarnation,
    ) {
        let is_addressee = |query: &&Query| query.to == by.node && !sites::fires(Site::WordForgotten);
        let Some(query) = self.queries.get(&id).filter(is_addressee) else { return };
        for (range, until) in copies {
            let shard = ShardId::starting_at(*range);
            if let Some(epoch) = query.shards.get(&shard) {
                let reply = CopyReport {
                    epoch: *epoch,
                    incarnation: by.incarnation,
                    until: *until,
                    is_intact: health.intact.contains(range),
                    damaged: health.damaged.clone(),
                };
                self.copy_reports.insert((shard, by.node), reply);
            }
        }
    }

    /// The last write in a node's copy of a range, as reported in this epoch. None without a report; `Some(None)` without a copy.
    pub fn reported_copy(&self, shard: ShardId, epoch: Epoch, by: NodeIncarnation) -> Option<Option<Stamp>> {
        Some(self.copy_report(shard, epoch, by)?.until)
    }

    /// Whether a node has reported in this epoch that its copy has every write that it has acknowledged.
    pub fn is_intact(&self, shard: ShardId, epoch: Epoch, by: NodeIncarnation) -> bool {
        self.copy_report(shard, epoch, by).is_some_and(|report| report.is_intact)
    }

    /// Whether a node has reported in this epoch that a range of a shard is damaged in its archive.
    pub fn is_damaged(&self, (shard, range): (ShardId, RangeId), epoch: Epoch, by: NodeIncarnation) -> bool {
        self.copy_report(shard, epoch, by).is_some_and(|report| report.damaged.contains(&range))
    }

    fn copy_report(&self, shard: ShardId, epoch: Epoch, by: NodeIncarnation) -> Option<&CopyReport> {
        let report = self.copy_reports.get(&(shard, by.node))?;
        (report.epoch == epoch && report.incarnation == by.incarnation).then_some(report)
    }

    /// Whether the last serving replica has reported, in this epoch, that the chain's joiner has caught up.
    pub fn has_caught_up(&self, shard: ShardId, chain: &Chain) -> bool {
        let counts = |report: &&CaughtUp| report.epoch == chain.epoch || planted::is(Bug::CaughtUpOnce);
        if planted::is(Bug::PromotedUnasked) {
            return true;
        }
        let Some(report) = self.caught_up.get(&shard).filter(counts) else { return false };
        let joiner = chain.holders.last().filter(|replica| replica.state == ReplicaState::Loading);
        let source = chain.serving().last();
        let of_source = |source| report.source.is(source) || planted::is(Bug::CaughtUpOnce);
        joiner.is_some_and(|joiner| report.joiner.is(joiner)) && source.is_some_and(of_source)
    }

    /// Whether the chain's head has reported, in this epoch, that it is parked (paused for a hand-over).
    pub fn has_parked(&self, shard: ShardId, chain: &Chain) -> bool {
        let report = self.parked.get(&shard).filter(|(epoch, _)| *epoch == chain.epoch);
        report.is_some_and(|(_, head)| chain.head().is_some_and(|listed| head.is(listed)))
    }

    /// When the head was first told, in this epoch, to park (pause for a hand-over).
    pub fn parking_since(&self, shard: ShardId, chain: &Chain) -> Option<Instant> {
        self.parking.get(&shard).filter(|order| order.epoch == chain.epoch).map(|order| order.since)
    }

    /// The replica that will become head, if a hand-over was started in this epoch.
    pub fn next_head(&self, shard: ShardId, epoch: Epoch) -> Option<NodeId> {
        self.parking.get(&shard).filter(|order| order.epoch == epoch).map(|order| order.to)
    }

    /// Until when to wait for heads that were just told to pause for a hand-over, so that their hand-overs share one Raft command.
    /// Each head gets `patience`. None if no head is worth waiting for.
    pub fn park_deadline(&self, now: Instant, dictionary: &Dictionary, patience: Duration) -> Option<Instant> {
        let waits = |(shard, order): (&ShardId, &ParkOrder)| {
            let chain = dictionary.chain_of(*shard);
            let is_due = order.epoch == chain.epoch && !self.has_parked(*shard, chain);
            is_due.then_some(order.since + patience).filter(|by| now < *by)
        };
        self.parking.iter().filter_map(waits).max()
    }

    /// The ranges whose heads are parked (paused for a hand-over) or were told to park.
    pub fn parking(&self) -> impl Iterator<Item = ShardId> {
        self.parking.keys().chain(self.parked.keys()).copied()
    }

    /// The shards whose heads were told to pause for a hand-over and have not handed over yet.
    pub fn told_to_park(&self) -> impl Iterator<Item = ShardId> {
        self.parking.keys().copied()
    }

    /// The number of heads that were told to pause for a hand-over and have not handed over yet.
    pub fn parking_count(&self) -> usize {
        self.parking.len()
    }

    /// Records a request that a head pause for a hand-over to `to`. Returns whether to send it: false if it was last sent less than
    /// `pause` ago.
    pub fn order_park(&mut self, now: Instant, shard: ShardId, epoch: Epoch, to: NodeId, pause: Duration) -> bool {
        match self.parking.get_mut(&shard) {
            Some(order) if order.epoch == epoch => {
                let due = now.since(order.sent) >= pause;
                order.sent = if due { now } else { order.sent };
                due
            }
            _ => {
                self.parking.insert(shard, ParkOrder { epoch, to, since: now, sent: now });
                true
            }
        }
    }

    /// Allows an immediate retry of the hand-overs that were cancelled because the head did not pause in time.
    pub fn forget_park_timeouts(&mut self) {
        self.park_timeouts.clear();
    }

    /// Records that a range's hand-over was cancelled because its head did not pause in time, so that the retry is delayed.
    /// The commander comes to that conclusion again until the cancellation is committed, which counts as one timeout.
    pub fn record_park_timeout(&mut self, now: Instant, (shard, epoch): (ShardId, Epoch), first_pause: Duration) {
        let pause = match self.park_timeouts.get(&shard) {
            None => first_pause,
            Some(last) if last.epoch == epoch => last.pause,
            Some(last) => (last.pause * 2).min(first_pause * MAX_PAUSE_FACTOR),
        };
        self.park_timeouts.insert(shard, ParkTimeout { epoch, at: now, pause });
    }

    /// Whether the range's hand-over must still wait, because its head did not pause in time for the last try.
    pub fn has_park_timed_out(&self, now: Instant, shard: ShardId) -> bool {
        self.park_timeouts.get(&shard).is_some_and(|last| now.since(last.at) < last.pause)
    }

    /// Whether a replica has confirmed that it serves the range in this epoch, in reply to a query sent no earlier than `since`.
    pub fn has_vouched(&self, shard: ShardId, epoch: Epoch, member: &Replica, since: Instant) -> bool {
        self.vouched.get(&(shard, member.node)).is_some_and(|reply| {
            reply.epoch == epoch && reply.incarnation == member.incarnation && reply.queried >= since
        })
    }

    /// The subset of `ranges` about which the node was not queried within the last `pause`.
    pub fn due(&self, now: Instant, to: NodeId, shards: &[(ShardId, Epoch)], pause: Duration) -> Vec<(ShardId, Epoch)> {
        let queried = |(shard, epoch): &&(ShardId, Epoch)| {
            self.queried.get(&(*shard, to)).is_some_and(|(of, at)| of == epoch && now.since(*at) < pause)
        };
        shards.iter().filter(|one| !queried(one)).copied().collect()
    }

    /// Records that a query is being sent.
    pub fn record_query(&mut self, now: Instant, id: u64, to: NodeId, shards: &[(ShardId, Epoch)]) {
        for (shard, epoch) in shards {
            self.queried.insert((*shard, to), (*epoch, now));
        }
        self.queries.insert(id, Query { to, at: now, shards: shards.iter().copied().collect() });
    }

    /// Discards reports about past epochs, and queries older than `patience`.
    pub fn forget(&mut self, now: Instant, dictionary: &Dictionary, patience: Duration) {
        // Keep reports about future epochs: the sender may have applied a change before this node.
        let epoch = |shard: &ShardId| dictionary.chains.get(shard.index()).map(|chain| chain.epoch);
        let counts = |shard: &ShardId, of: Epoch| epoch(shard).is_some_and(|now| of >= now);
        self.caught_up.retain(|shard, report| counts(shard, report.epoch) || planted::is(Bug::CaughtUpOnce));
        self.parked.retain(|shard, (of, _)| counts(shard, *of));
        self.parking.retain(|shard, order| counts(shard, order.epoch));
        self.queried.retain(|(shard, _), (of, _)| counts(shard, *of));
        self.vouched.retain(|(shard, _), reply| counts(shard, reply.epoch));
        self.copy_reports.retain(|(shard, _), reply| counts(shard, reply.epoch));
        self.queries.retain(|_, query| now.since(query.at) < patience);
        self.park_timeouts.retain(|_, last| now.since(last.at) < last.pause + patience * 2);
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::RangeId;

    use super::*;

    #[test]
    fn the_pause_after_a_cancelled_hand_over_doubles_once_for_each_try() {
        let shard = ShardId::starting_at(RangeId(0));
        let pause = Duration::from_secs(1);
        let now = Instant::default();
        let mut reports = ReplicaReports::default();
        for (epoch, expected) in [(1, pause), (1, pause), (1, pause), (2, 2 * pause), (2, 2 * pause)] {
            reports.record_park_timeout(now, (shard, Epoch(epoch)), pause);
            assert!(reports.has_park_timed_out(now + expected * 3 / 4, shard));
            assert!(!reports.has_park_timed_out(now + expected, shard), "in epoch {epoch}");
        }
    }
}
