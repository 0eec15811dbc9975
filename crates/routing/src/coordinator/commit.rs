//! Commits one attempt across shards, in a single round. docs/internals/protocol.md has the guards.
//!
//! The attempt's ranges are divided into *parts*, usually one for each shard. The coordinator sends
//! the head of each part a *prepare*. The head checks that the attempt may have the part's keys,
//! and replicates one *intent*: a record with the changes, which locks those keys on every later
//! head too. A head never waits for a lock here. It declines, and the attempt is aborted.
//!
//! No decision is written before the reply: the attempt has committed once all its intents exist
//! (guard T7). The coordinator learns that from the verdicts and answers its clients. `cleanup` then
//! has the intents applied, once they are durable. If the coordinator dies, any node can find the outcome by asking for
//! the intents, because each lists all parts by their first ranges, the *anchors*.
//!
//! ```text
//!            ┌─ all have prepared ──────────────────────> committed
//! Preparing ─┼─ one has certainly not ──────────────────> aborted
//!            └─ one may have ─> cancel at the primary ──> aborted, or committed by recovery
//! ```
//!
//! A prepare runs at most once, and one that was refused never happens. After an unknown outcome,
//! recovery may find all intents and commit at any time. One anchor is therefore the *primary*
//! range, through which both recovery and a cancellation must pass (guard T8).
//!
//! A prepare gets its changes in one of three ways ([`Content`]): from steps that the head has run
//! under locks, from commands that it runs now, or from the commands of an optimistic script, whose
//! replies it also checks. The results of commands come with the verdict. If that is lost, the router
//! *recalls* it from the shard's reply log, in case recovery commits before the cancellation (guard T23).
//!
//! # Invariants
//!
//! - Each part is sent one prepare, and gets one verdict. A recall brings only results, and decides nothing.
//! - The primary range prepares in the last wave, so recovery cannot commit before that is sent.
//! - An attempt counts as committed only if all parts have prepared, or the primary range says so.
//! - An attempt counts as aborted only if some part will never prepare, or the primary range says so.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::cross_range::batch::{Action, Prepare, Share, Verdict};
use keyval_engine::commands::cross_range::{Division, Finished, Participants};
use keyval_engine::commands::signal::is_unavailable;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_messages::request::BatchKind;
use keyval_types::{Address, Database, Instant, RangeId};

use super::cleanup::is_durable;
use super::links::{Answer, Links, Recipient};
use super::parts::Parts;

/// A decision or a fence is kept for at least this long unless its coordinator deletes it, because
/// the coordinator may still ask for the outcome, or its prepare may still arrive.
pub const DECISION_LIFETIME: Duration = Duration::from_secs(45);

/// For how long after the primary range was asked its missing decision proves an abort, and all intents prove a commit (guard T14).
/// A head keeps decisions and fences for longer, even with clock drift.
const DOUBT_WINDOW: Duration = Duration::from_secs(30);
const _: () = assert!(DOUBT_WINDOW.as_secs() * 3 / 2 <= DECISION_LIFETIME.as_secs());

/// The request of a commit that a verdict belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitStep {
    /// The request to prepare the part with this index.
    Prepare(usize),
    /// The prepare of this part, if its reply was lost. An answer to [`Self::Recall`] follows.
    LostPrepare(usize),
    /// The resent prepare of this part, which only fetches the lost verdict from the reply log.
    Recall(usize),
    Cancel,
    /// Asks an anchor whether its intent is durable, before [`Self::Publish`].
    Probe,
    /// Applies the intent with the published messages, so that they precede the client's later ones.
    Publish,
}

/// The source of the intents that a commit writes.
#[derive(Debug)]
pub(super) enum Content {
    /// The changes of steps, which the heads hold under these tokens. A range leaves once it has prepared.
    Drafts { tokens: BTreeMap<RangeId, LockToken>, finished: Vec<Finished>, publisher: Option<RangeId> },
    /// Commands that the heads have yet to run. `missing` parts have not sent their results.
    Commands { division: Division, missing: usize },
    /// The commands of scripts that have run on copies. `finished` holds if the heads get the same replies.
    Checked { division: Division, finished: Vec<Finished> },
}

impl Content {
    fn take_results(&mut self, part: usize, results: &Bytes) {
        if let Self::Commands { division, missing } = self {
            *missing -= usize::from(division.take_results(part, results).is_some());
        }
    }

    /// Whether the clients' replies need results that a head has not sent.
    fn lacks_results(&self) -> bool {
        matches!(self, Self::Commands { division, missing: 1.. } if !division.needs_no_results())
    }
}

/// How a commit goes on after a verdict.
#[derive(Debug)]
pub(super) enum CommitProgress {
    Waiting,
    /// Call [`Commit::cancel`] after a pause.
    InDoubt,
    /// The attempt has committed, and the replies wait for a recall.
    Recalling,
    Committed,
    /// The attempt has certainly not committed, because of this answer. The caller aborts it.
    Failed(Answer),
    /// The heads finish or abort the transaction once its primary range is back.
    Unknown,
}

#[derive(Debug)]
pub(super) struct Commit {
    transaction: u64,
    id: AttemptId,
    /// The version of the key groups by which the attempt has found its ranges.
    groups: u64,
    content: Content,
    parts: Parts,
    primary: RangeId,
    next_wave: usize,
    /// How many prepares of the last wave have no verdict yet.
    outstanding: usize,
    /// How many parts are known to have prepared.
    prepared: usize,
    /// When the primary range was asked to prepare.
    primary_asked: Option<Instant>,
    /// The first answer by which a part has certainly not prepared.
    refusal: Option<Answer>,
    /// The first error after which a part may or may not have prepared.
    loss: Option<Reply>,
    /// How many recalls have no answer yet.
    recalls: usize,
    /// Whether the attempt is known to have committed, and waits only for recalls.
    awaits_results: bool,
    /// How many anchors have yet to confirm that their intents are durable, before messages are published.
    unconfirmed: usize,
}

impl Commit {
    /// The commit of commands that the heads have not run yet, with the results of the scripts that
    /// have called them, if any. None if a head is known to be down, for which the other intents would wait.
    pub fn of_commands(
        (transaction, id): (u64, AttemptId),
        groups: u64,
        (division, finished): (Division, Option<Vec<Finished>>),
        links: &Links,
    ) -> Option<Self> {
        // With the shard's first range as their anchor, the records of a whole batch share one entry of the log.
        let ranges_of = |part| {
            let anchor = division.shard(part).first_range();
            [anchor].into_iter().chain(division.ranges(part).filter(move |range| *range != anchor))
        };
        let parts = Parts::at_once((0..division.parts()).map(ranges_of));
        let are_up = parts.anchors().all(|anchor| links.head_of(anchor).is_some());
        let content = match finished {
            Some(finished) => Content::Checked { division, finished },
            None => Content::Commands { missing: division.parts(), division },
        };
        are_up.then(|| Self::new((transaction, id), groups, content, parts, links))
    }

    /// The commit of an attempt that has run its steps. Each range is given with its token and the
    /// size of its changes. `publisher` is the range that holds the published messages, if any.
    pub fn of_drafts(
        (transaction, id): (u64, AttemptId),
        drafts: impl Iterator<Item = (RangeId, LockToken, usize)> + Clone,
        publisher: Option<RangeId>,
        finished: Vec<Finished>,
        links: &Links,
    ) -> Self {
        let sizes = drafts.clone().map(|(range, _, bytes)| (range, bytes));
        let parts = Parts::by_shard(sizes, |range| links.shard_of(range));
        let tokens = drafts.map(|(range, token, _)| (range, token)).collect();
        let content = Content::Drafts { tokens, finished, publisher };
        Self::new((transaction, id), 0, content, parts, links)
    }

    fn new((transaction, id): (u64, AttemptId), groups: u64, content: Content, parts: Parts, links: &Links) -> Self {
        // Recovery may begin once the primary range has prepared, so that is in the last wave. On this node it can cancel the attempt
        // whichever other node fails.
        let last_wave = parts.wave(parts.waves().saturating_sub(1)).map(|part| parts.part(part)[0]);
        let primary = last_wave.min_by_key(|anchor| links.head_of(*anchor) != Some(links.config.router.me));
        Self {
            transaction,
            id,
            groups,
            content,
            primary: primary.expect("a commit has a part"),
            parts,
            next_wave: 0,
            outstanding: 0,
            prepared: 0,
            primary_asked: None,
            refusal: None,
            loss: None,
            recalls: 0,
            awaits_results: false,
            unconfirmed: 0,
        }
    }

    fn recipient(&self, step: CommitStep) -> Recipient {
        Recipient::Commit { transaction: self.transaction, id: self.id, step }
    }

    /// The number of ranges.
    pub fn ranges(&self) -> usize {
        self.parts.ranges().len()
    }

    /// Whether the attempt may have committed, so that its coordinator cannot simply abort it.
    pub fn may_have_committed(&self) -> bool {
        self.primary_asked.is_some()
    }

    /// Whether the attempt still holds locks in a range that has not prepared.
    pub fn has_draft_in(&self, range: RangeId) -> bool {
        matches!(&self.content, Content::Drafts { tokens, .. } if tokens.contains_key(&range))
    }

    /// Tells the primary range that a slow commit is still running, so that recovery does not abort it (guard T11).
    pub fn renew(&self, links: &mut Links) {
        if self.may_have_committed() && self.outstanding > 0 {
            links.resolve_alone(Action::Renew, self.id, self.primary, Recipient::Nobody);
        }
    }

    /// Sends the prepare requests of the next wave of parts.
    pub fn send_wave(&mut self, links: &mut Links) {
        assert_eq!(self.outstanding, 0, "a wave follows the last verdict on the one before");
        assert!(!self.may_have_committed(), "the primary range prepares in the last wave");
        let wave = self.parts.wave(self.next_wave);
        self.next_wave += 1;
        self.outstanding = wave.len();
        if self.next_wave == self.parts.waves() {
            self.primary_asked = Some(links.now.instant);
        }
        let mut participants = std::mem::take(&mut links.scratch);
        participants.clear();
        Participants::put(self.primary, self.parts.anchors(), self.parts.ranges(), &mut participants);
        for part in wave {
            let ranges = self.parts.part(part);
            let last = *ranges.last().expect("a part has a range");
            links.add_item(BatchKind::Prepare, last, self.recipient(CommitStep::Prepare(part)), |item| {
                Prepare::put_header(self.id, self.groups, &participants, item);
                match &self.content {
                    Content::Commands { division, .. } | Content::Checked { division, .. } => {
                        if division.ranges(part).next() != Some(ranges[0]) {
                            Share::put_anchor(ranges[0], item);
                        }
                        division.put_shares(part, item);
                    }
                    Content::Drafts { tokens, .. } => {
                        ranges.iter().for_each(|range| Share::put_draft(*range, tokens[range], item));
                    }
                }
            });
        }
        links.scratch = participants;
    }

    /// Asks the primary range to abort the transaction, unless it has committed.
    pub fn cancel(&self, links: &mut Links) {
        assert!(self.may_have_committed() && self.outstanding == 0, "only a commit in doubt is cancelled");
        links.resolve_alone(Action::Cancel, self.id, self.primary, self.recipient(CommitStep::Cancel));
    }

    /// `patience` is for how long the coordinator keeps asking about a commit in doubt.
    pub fn on_answer(
        &mut self,
        step: CommitStep,
        answer: Answer,
        patience: Duration,
        links: &mut Links,
    ) -> CommitProgress {
        let age = self.primary_asked.map_or(Duration::ZERO, |asked| links.now.instant.since(asked));
        match (step, answer) {
            (CommitStep::Prepare(part) | CommitStep::LostPrepare(part), answer) => {
                self.recalls += usize::from(step == CommitStep::LostPrepare(part));
                self.note_prepare(part, answer);
                if self.outstanding > 0 { CommitProgress::Waiting } else { self.end_wave(age, links) }
            }
            (CommitStep::Recall(part), answer) => {
                self.recalls -= 1;
                if let Ok(Verdict::Prepared(results)) = answer {
                    self.content.take_results(part, &results);
                }
                if self.awaits_results { self.publish(links) } else { CommitProgress::Waiting }
            }
            (CommitStep::Probe, answer) if is_durable(&answer) => self.on_confirmed(links),
            // After a failed probe, the messages are published whenever their intent is applied.
            (CommitStep::Probe | CommitStep::Publish, _) => CommitProgress::Committed,
            (_, Ok(Verdict::Committed)) => self.publish(links),
            (_, Ok(Verdict::Aborted)) if age < DOUBT_WINDOW => CommitProgress::Failed(Ok(Verdict::Aborted)),
            (_, Err(_) | Ok(Verdict::Pending)) if age < patience.min(DOUBT_WINDOW) => CommitProgress::InDoubt,
            _ => CommitProgress::Unknown,
        }
    }

    fn note_prepare(&mut self, part: usize, answer: Answer) {
        assert!(self.outstanding > 0, "a prepare has one verdict");
        self.outstanding -= 1;
        self.prepared += usize::from(matches!(answer, Ok(Verdict::Prepared(_))));
        match (answer, &mut self.content) {
            (Ok(Verdict::Prepared(_)), Content::Drafts { tokens, .. }) => {
                self.parts.part(part).iter().for_each(|range| _ = tokens.remove(range));
            }
            (Ok(Verdict::Prepared(results)), content) => content.take_results(part, &results),
            (Err(_), _) if planted::is(Bug::PrepareUnconfirmed) => self.prepared += 1,
            (Err(error), _) if !is_unavailable(&error) => _ = self.loss.get_or_insert(error),
            (refusal, _) => _ = self.refusal.get_or_insert(refusal),
        }
    }

    fn end_wave(&mut self, age: Duration, links: &mut Links) -> CommitProgress {
        match (self.refusal.take(), self.loss.take()) {
            (Some(refusal), _) => {
                assert!(self.prepared < self.parts.anchors().len(), "{:?} is aborted with all its intents", self.id);
                CommitProgress::Failed(refusal)
            }
            (None, Some(_)) if self.may_have_committed() && !planted::is(Bug::DoubtAborts) => {
                self.cancel(links);
                CommitProgress::Waiting
            }
            (None, Some(error)) => CommitProgress::Failed(Err(error)),
            (None, None) if !self.may_have_committed() => {
                self.send_wave(links);
                CommitProgress::Waiting
            }
            (None, None) if age < DOUBT_WINDOW => {
                assert_eq!(self.prepared, self.parts.anchors().len(), "{:?} commits without all its intents", self.id);
                self.publish(links)
            }
            // A fence may have ended before the last prepare arrived.
            (None, None) => {
                self.cancel(links);
                CommitProgress::Waiting
            }
        }
    }

    /// The attempt has committed.
    fn publish(&mut self, links: &mut Links) -> CommitProgress {
        self.awaits_results = self.recalls > 0 && self.content.lacks_results();
        match self.content {
            _ if self.awaits_results => CommitProgress::Recalling,
            Content::Drafts { publisher: Some(_), .. } => {
                for anchor in self.parts.anchors() {
                    links.resolve_alone(Action::Probe, self.id, anchor, self.recipient(CommitStep::Probe));
                    self.unconfirmed += 1;
                }
                CommitProgress::Waiting
            }
            _ => CommitProgress::Committed,
        }
    }

    /// Publishes the messages once every intent is durable (guard D3).
    fn on_confirmed(&mut self, links: &mut Links) -> CommitProgress {
        self.unconfirmed -= 1;
        if let Content::Drafts { publisher: Some(range), .. } = self.content
            && self.unconfirmed == 0
        {
            links.resolve_alone(Action::Apply, self.id, range, self.recipient(CommitStep::Publish));
        }
        CommitProgress::Waiting
    }

    /// Asks the heads to drop this attempt's locks and intents.
    pub fn abort(self, links: &mut Links) {
        links.with_cleanup(|cleanup, links| cleanup.abort(self.id, self.parts, links));
    }

    /// Ends a commit that has succeeded, and has its intents applied. Also returns whether that waits
    /// until they are durable. There are no results if recovery has committed it, and a head's reply
    /// was lost and could not be recalled.
    pub fn finish(self, links: &mut Links) -> (Option<Vec<Finished>>, bool) {
        let finished = match self.content {
            _ if self.content.lacks_results() => None,
            Content::Drafts { finished, .. } | Content::Checked { finished, .. } => Some(finished),
            Content::Commands { division, .. } => {
                Some(division.finish(links.locator(Address::Coordinator(Database::ZERO))))
            }
        };
        // A power cut cannot tear a member that has used one range. The move of a key uses two.
        let is_moving = links.dictionary.as_ref().is_some_and(|known| known.groups().is_moving());
        let awaits_sync = is_moving || finished.as_ref().is_none_or(|members| members.iter().any(|it| it.ranges > 1));
        links.with_cleanup(|cleanup, links| match awaits_sync {
            true => cleanup.apply_when_durable((self.transaction, self.id), self.parts, links),
            false => cleanup.apply(self.id, self.parts, links),
        });
        (finished, awaits_sync)
    }
}
