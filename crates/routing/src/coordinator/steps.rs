//! The requests with which one attempt runs steps at the heads, and the locks that it has there.

use std::collections::{BTreeMap, BTreeSet};

use keyval_engine::commands::cross_range::{Finished, ParticipantRequest, RangeStep, Results, Work};
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_types::RangeId;

use super::commit::Commit;
use super::links::{Links, Purpose};
use super::parts::Parts;

/// The kind of request, sent by a transaction to the heads, that a reply belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    Run,
    Renew,
    Validate,
}

#[derive(Debug)]
pub(super) struct Steps {
    transaction: u64,
    id: AttemptId,
    priority: u64,
    participants: BTreeMap<RangeId, Participant>,
    /// The ranges that have not answered their last request to renew the locks. They get no other, so that a slow head is not flooded.
    renewing: BTreeSet<RangeId>,
    /// How many replies to the last round are still missing.
    outstanding: usize,
    /// The first range that ran a `PUBLISH` of this transaction, and so holds messages to send at the commit.
    publisher: Option<RangeId>,
}

#[derive(Debug, Default)]
struct Participant {
    /// Proof of the locks held in this range. None before the range's first reply.
    token: Option<LockToken>,
    writes: bool,
    /// The results of the steps last sent to this range, until the coroutine takes them.
    results: Option<Results>,
    /// The size of the changes in this range.
    bytes: usize,
}

impl Participant {
    fn token(&self) -> LockToken {
        self.token.expect("every participant has run its steps")
    }
}

impl Steps {
    pub fn new((transaction, id): (u64, AttemptId), priority: u64) -> Self {
        let participants = BTreeMap::new();
        Self { transaction, id, priority, participants, renewing: BTreeSet::new(), outstanding: 0, publisher: None }
    }

    /// The ranges that have been sent steps.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = RangeId> {
        self.participants.keys().copied()
    }

    /// Whether a commit would have any effect.
    pub fn writes(&self) -> bool {
        self.participants.values().any(|participant| participant.writes)
    }

    fn send(&self, phase: Round, requests: impl Iterator<Item = (RangeId, ParticipantRequest)>, links: &mut Links) {
        links.send(Purpose::Attempt { transaction: self.transaction, id: self.id, phase }, requests);
    }

    /// Has the heads run steps, whose ranges were found by this version of the key groups.
    pub fn run(&mut self, work: Vec<Work>, groups: u64, links: &mut Links) {
        let mut requests = Vec::with_capacity(work.len());
        for Work { range, steps, plan } in work {
            self.publisher = self.publisher.or(steps.iter().any(publishes).then_some(range));
            let token = self.participants.entry(range).or_default().token;
            let Self { id, priority, .. } = *self;
            requests.push((range, ParticipantRequest::Run { id, priority, token, steps, plan, groups }));
        }
        self.outstanding = requests.len();
        self.send(Round::Run, requests.into_iter(), links);
    }

    /// Takes a head's reply to [`Steps::run`]. `writes` tells whether the range has changes.
    pub fn on_ran(&mut self, range: RangeId, token: LockToken, writes: bool, results: Results) {
        let participant =
            Participant { token: Some(token), writes, bytes: results.draft_bytes, results: Some(results) };
        self.participants.insert(range, participant);
    }

    /// Counts a reply. Returns whether it is the last of its round.
    pub fn count_reply(&mut self) -> bool {
        self.outstanding -= 1;
        self.outstanding == 0
    }

    /// The results of the last round, in ascending order of their ranges.
    pub fn take_results(&mut self) -> Vec<Results> {
        self.participants.values_mut().filter_map(|participant| participant.results.take()).collect()
    }

    /// Extends the lease on the locks in the selected ranges. One request does that for a whole shard.
    pub fn renew(&mut self, is_selected: impl Fn(RangeId) -> bool, links: &mut Links) {
        let mut shards = BTreeSet::new();
        let locked = self.participants.iter().filter(|(range, it)| it.token.is_some() && is_selected(**range));
        let firsts = locked.map(|(range, _)| *range).filter(|range| shards.insert(links.shard_of(*range)));
        let due: Vec<RangeId> = firsts.filter(|range| self.renewing.insert(*range)).collect();
        self.send(Round::Renew, due.into_iter().map(|range| (range, ParticipantRequest::Renew(self.id))), links);
    }

    pub fn on_renewed(&mut self, range: RangeId) {
        self.renewing.remove(&range);
    }

    /// Releases the locks in those of these ranges that have been sent steps.
    pub fn abort(&mut self, ranges: Vec<RangeId>, links: &mut Links) {
        let locked = ranges.into_iter().filter(|range| self.participants.remove(range).is_some());
        let parts = Parts::by_shard(locked.map(|range| (range, 0)), |range| links.shard_of(range));
        links.with_cleanup(|cleanup, links| cleanup.abort(self.id, parts, links));
    }

    /// Asks every range whether it still has the locks, and releases them (guard T4 in docs/internals/protocol.md).
    pub fn validate(&mut self, links: &mut Links) {
        self.outstanding = self.participants.len();
        let validate =
            |(range, it): (&RangeId, &Participant)| (*range, ParticipantRequest::Validate(self.id, it.token()));
        self.send(Round::Validate, self.participants.iter().map(validate), links);
    }

    /// The commit of the changes that the steps have made.
    pub fn commit(&self, finished: Vec<Finished>, links: &Links) -> Commit {
        let drafts = self.participants.iter().map(|(range, it)| (*range, it.token(), it.bytes));
        let publisher = self.publisher.filter(|range| self.participants.get(range).is_some_and(|it| it.writes));
        Commit::of_drafts((self.transaction, self.id), drafts, publisher, finished, links)
    }
}

fn publishes(step: &RangeStep) -> bool {
    let RangeStep::Command { arguments, .. } = step else { return false };
    arguments
        .first()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"publish") || name.eq_ignore_ascii_case(b"spublish"))
}
