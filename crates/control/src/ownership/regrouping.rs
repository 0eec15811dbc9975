//! Carries out one split or merge at a time: asks the heads to seal their shards, and proposes the
//! `Regroup` once they have (guards S1 to S3 in docs/internals/protocol.md).
//!
//! - A sealed shard takes no writes until its epoch changes. So every seal that is not part of the
//!   running attempt is *abandoned*, and the shard's next step calls it off. That covers the seals
//!   that an earlier commander asked for.
//! - An attempt waits for its heads only briefly. A merge then goes on with those that have reported.
//! - A shard whose attempt failed is left alone for a while, and gets more time in the next.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_messages::node::{Proposal, Regroup, ShardMessage};
use keyval_messages::ownership::Chain;
use keyval_types::{Epoch, Instant, NodeId, RangeId, ShardId, Stamp, Timing};

use super::Effect;
use super::proposals::ProposalSlot;
use super::reports::NodeIncarnation;
use crate::election::Proposed;
use keyval_dictionary::Dictionary;

/// The waits of a shard whose attempts fail double this many times at most.
const MAX_DOUBLINGS: u32 = 6;

/// What a shard's seal means for its next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SealState {
    /// No seal was asked for or reported in this epoch.
    Open,
    /// The shard is part of the running split or merge.
    Regrouping,
    /// The head may have stopped accepting writes, and no regroup will follow.
    Abandoned,
}

/// The commander's splits and merges during one term.
#[derive(Debug, Default)]
pub(super) struct Regrouper {
    attempt: Option<Attempt>,
    /// The epoch in which each shard was asked to seal.
    asked: BTreeMap<ShardId, Epoch>,
    /// The seals that were reported, and by whom.
    sealed: BTreeMap<ShardId, (Stamp, NodeIncarnation)>,
    failures: BTreeMap<ShardId, Failures>,
    slot: ProposalSlot,
}

#[derive(Debug)]
struct Attempt {
    /// The shards that end, each with the epoch in which it was asked to seal.
    parents: BTreeMap<ShardId, Epoch>,
    /// The children of a split. None for a merge.
    children: Option<Vec<Vec<RangeId>>>,
    /// When the heads that have not reported are given up.
    deadline: Instant,
    /// When they are asked again.
    resend_at: Instant,
    is_proposed: bool,
}

/// The failed attempts of one shard.
#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    retry_at: Instant,
}

impl Regrouper {
    /// Whether a split or merge may begin.
    pub fn is_free(&self, now: Instant, dictionary: &Dictionary) -> bool {
        self.attempt.is_none() && self.slot.is_free(now, dictionary.version)
    }

    pub fn is_running(&self) -> bool {
        self.attempt.is_some()
    }

    /// Whether a shard is left alone because its last attempt failed.
    pub fn is_backing_off(&self, now: Instant, shard: ShardId) -> bool {
        self.failures.get(&shard).is_some_and(|failures| now < failures.retry_at)
    }

    /// Whether time alone may make another attempt possible.
    pub fn awaits_retry(&self, now: Instant) -> bool {
        now < self.slot.not_before || self.failures.values().any(|failures| now < failures.retry_at)
    }

    pub fn state(&self, shard: ShardId, chain: &Chain) -> SealState {
        if self.attempt.as_ref().is_some_and(|attempt| attempt.parents.get(&shard) == Some(&chain.epoch)) {
            SealState::Regrouping
        } else if self.asked.get(&shard) == Some(&chain.epoch) || self.seal_of(shard, chain).is_some() {
            SealState::Abandoned
        } else {
            SealState::Open
        }
    }

    /// The seal that the chain's head has reported in this epoch.
    fn seal_of(&self, shard: ShardId, chain: &Chain) -> Option<Stamp> {
        let (seal, by) = self.sealed.get(&shard)?;
        (seal.epoch == chain.epoch && chain.head().is_some_and(|head| by.is(head))).then_some(*seal)
    }

    /// Records a head's report. Returns whether the commander should act at once: the report is the
    /// last that the attempt waits for, or is about a seal that must be called off.
    pub fn on_sealed(&mut self, shard: ShardId, seal: Stamp, by: NodeIncarnation, dictionary: &Dictionary) -> bool {
        let Some(chain) = dictionary.chains.get(shard.index()) else { return false };
        let is_current = seal.epoch == chain.epoch && chain.head().is_some_and(|head| by.is(head));
        if !is_current
            || !dictionary.has_shard(shard)
            || self.sealed.insert(shard, (seal, by)).is_some_and(|(known, _)| known == seal)
        {
            return false;
        }
        let has_reported =
            |(shard, epoch): (&ShardId, &Epoch)| self.sealed.get(shard).is_some_and(|(seal, _)| seal.epoch == *epoch);
        let attempt = self.attempt.as_ref().filter(|attempt| attempt.parents.contains_key(&shard));
        attempt.is_none_or(|attempt| attempt.parents.iter().all(has_reported))
    }

    pub fn on_proposed(&mut self, now: Instant, request: u64, outcome: &Proposed, pause: Duration) {
        self.slot.on_proposed(now, request, outcome, pause);
    }

    /// Begins to split one shard into `children`, or else to merge several.
    pub fn begin(
        &mut self,
        now: Instant,
        parents: &[ShardId],
        children: Option<Vec<Vec<RangeId>>>,
        dictionary: &Dictionary,
    ) {
        assert!(self.attempt.is_none(), "one split or merge runs at a time");
        let failures = parents.iter().filter_map(|shard| self.failures.get(shard)).map(|it| it.count).max();
        let deadline = now + patience(&dictionary.settings.timing, failures.unwrap_or(0));
        let parents: BTreeMap<ShardId, Epoch> =
            parents.iter().map(|shard| (*shard, dictionary.chain_of(*shard).epoch)).collect();
        self.asked.extend(&parents);
        self.attempt = Some(Attempt { parents, children, deadline, resend_at: now, is_proposed: false });
    }

    /// Asks the heads that have not reported to seal their shards, if that is due.
    pub fn send_seals(&mut self, now: Instant, me: NodeId, dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        let Some(attempt) = self.attempt.as_mut().filter(|it| !it.is_proposed && now >= it.resend_at) else { return };
        attempt.resend_at = now + dictionary.settings.timing.heartbeat_interval() / 2;
        for (&shard, &epoch) in &attempt.parents {
            if self.sealed.get(&shard).is_some_and(|(seal, _)| seal.epoch == epoch) {
                continue;
            }
            effects.push(match dictionary.chain_of(shard).holders[0].node {
                head if head == me => Effect::Seal { shard, epoch },
                to => Effect::SendShards { to, message: ShardMessage::Seal { shard, epoch } },
            });
        }
    }

    /// When the attempt next needs attention if no report arrives.
    pub fn deadline(&self) -> Option<Instant> {
        self.attempt.as_ref().filter(|it| !it.is_proposed).map(|it| it.deadline.min(it.resend_at))
    }

    /// Proposes the regroup if its seals are there, and ends an attempt that is done or has failed.
    /// `is_intact` says whether a shard's chain still allows a regroup.
    pub fn advance(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        is_intact: impl Fn(ShardId) -> bool,
        last_id: &mut u64,
        effects: &mut Vec<Effect>,
    ) {
        let timing = &dictionary.settings.timing;
        self.slot.time_out(now, timing.voter_timeout(), timing.heartbeat_interval());
        self.forget(now, dictionary);
        let Some(mut attempt) = self.attempt.take() else { return };
        let is_current = |shard: &ShardId, epoch: &Epoch| {
            dictionary.chains.get(shard.index()).is_some_and(|chain| chain.epoch == *epoch)
        };
        if attempt.is_proposed {
            if !self.slot.is_idle() || dictionary.version < self.slot.wait_for {
                self.attempt = Some(attempt);
                return;
            }
            for (shard, epoch) in &attempt.parents {
                if is_current(shard, epoch) {
                    self.record_failure(now, *shard, timing);
                } else {
                    self.failures.remove(shard);
                }
            }
            return;
        }
        attempt.parents.retain(|shard, epoch| is_current(shard, epoch) && is_intact(*shard));
        let needed = if attempt.children.is_some() { 1 } else { 2 };
        let reported = |shard: &ShardId| Some((*shard, self.seal_of(*shard, dictionary.chain_of(*shard))?));
        let parents: Vec<(ShardId, Stamp)> = attempt.parents.keys().filter_map(reported).collect();
        if attempt.parents.len() < needed {
            return;
        }
        if parents.len() < attempt.parents.len() && now < attempt.deadline {
            self.attempt = Some(attempt);
            return;
        }
        let is_late = |shard: &ShardId, _: &mut Epoch| parents.iter().all(|(sealed, _)| sealed != shard);
        for (shard, _) in attempt.parents.extract_if(.., is_late) {
            self.record_failure(now, shard, timing);
        }
        if parents.len() < needed {
            return;
        }
        let children = attempt.children.take().unwrap_or_else(|| vec![ranges_of(dictionary, &parents)]);
        self.slot.propose(now, last_id, Proposal::Regroup(Regroup { parents, children }), effects);
        self.attempt = Some(Attempt { is_proposed: true, ..attempt });
    }

    fn record_failure(&mut self, now: Instant, shard: ShardId, timing: &Timing) {
        let count = self.failures.get(&shard).map_or(0, |failures| failures.count);
        let retry_at = now + retry_pause(timing, count);
        self.failures.insert(shard, Failures { count: (count + 1).min(MAX_DOUBLINGS), retry_at });
    }

    /// Discards the seals of past epochs, and the failures of long ago.
    fn forget(&mut self, now: Instant, dictionary: &Dictionary) {
        let epoch = |shard: &ShardId| dictionary.chains.get(shard.index()).map(|chain| chain.epoch);
        self.asked.retain(|shard, asked| epoch(shard) == Some(*asked));
        self.sealed.retain(|shard, (seal, _)| epoch(shard) == Some(seal.epoch));
        let memory = dictionary.settings.timing.voter_timeout() * 10;
        self.failures.retain(|_, failures| now < failures.retry_at + memory);
    }
}

/// How long the heads have to report, after this many failed attempts. A seal waits for the
/// archives, so slow disks need the longer times. The limit is that of a hand-over.
fn patience(timing: &Timing, failures: u32) -> Duration {
    (timing.heartbeat_interval() * (1 << failures)).min(timing.failure_timeout * 2)
}

/// How long a shard is left alone, after this many earlier failures. Its clients thus wait for a
/// tenth of the time at most.
fn retry_pause(timing: &Timing, failures: u32) -> Duration {
    timing.heartbeat_interval() * (10 << failures)
}

/// The ranges of these shards, in ascending order.
fn ranges_of(dictionary: &Dictionary, shards: &[(ShardId, Stamp)]) -> Vec<RangeId> {
    let mut ranges = Vec::new();
    shards.iter().for_each(|(shard, _)| ranges.extend_from_slice(dictionary.shard_with(*shard).ranges()));
    ranges.sort_unstable();
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_whose_seals_keep_failing_is_left_alone_for_up_to_a_minute() {
        let timing = Timing::default();
        let shard = ShardId::starting_at(RangeId(0));
        let mut regrouper = Regrouper::default();
        let mut now = Instant::default();
        for seconds in [1, 2, 4, 8, 16, 32, 64, 64] {
            regrouper.record_failure(now, shard, &timing);
            now = now + Duration::from_secs(seconds);
            assert!(regrouper.is_backing_off(now - Duration::from_millis(1), shard), "for {seconds} s");
            assert!(!regrouper.is_backing_off(now, shard), "after {seconds} s");
        }
    }
}
