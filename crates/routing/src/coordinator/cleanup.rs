//! What follows a transaction's commit or abort: applying or dropping its intents, and then deleting its decisions.
//!
//! A coordinator does this for its own transactions after it has replied, and for the overdue records that the heads of its node
//! report. Every step is idempotent. What is left over becomes overdue, and so is tried again.
//!
//! # Durability
//!
//! A power cut may take an intent that was replicated but not synced. So a coordinator first *probes* the anchors of a committed
//! transaction, which reply once their intents are durable, and applies nothing before all have (guard D3). If one fails to confirm
//! its intent, recovery takes over. A series of commands that each use one range promises no atomicity, and is applied at once.
//!
//! # Recovery
//!
//! A head with an overdue intent asks the intent's parent: any range its anchor, and an anchor the primary range. It follows a parent
//! that has committed or aborted, and otherwise waits. The primary range is its own parent, and decides (guard T19 in
//! docs/internals/protocol.md): it asks all anchors, commits if they have prepared, and aborts if one has not.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_engine::commands::cross_range::Participants;
use keyval_engine::commands::cross_range::batch::{Action, Verdict};
use keyval_faults::planted::{self, Bug};
use keyval_messages::cross_range::{AttemptId, Overdue};
use keyval_types::RangeId;
use smallvec::SmallVec;

use super::links::{Answer, Links, Recipient};
use super::parts::Parts;

/// The cleanup request that a verdict belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    /// Probes an anchor for the [`Confirmation`] with this number. The second try is a request of its own.
    Confirm { number: u64, anchor: RangeId, is_retry: bool },
    /// Applies or drops the intents of one part, for the [`Ending`] with this number.
    End(u64),
    /// Asks the parent of an overdue intent.
    Status { id: AttemptId, range: RangeId, is_primary: bool },
    /// Asks an anchor whether it has prepared.
    Probe(AttemptId),
    /// Commits or aborts a transaction in its primary range.
    Decide(AttemptId),
}

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    confirmations: BTreeMap<u64, Confirmation>,
    endings: BTreeMap<u64, Ending>,
    /// The overdue intents, each with its range, whose parent has not answered yet.
    asking: BTreeSet<(AttemptId, RangeId)>,
    recoveries: BTreeMap<AttemptId, Recovery>,
}

/// A committed transaction whose intents may not be durable yet.
#[derive(Debug)]
struct Confirmation {
    id: AttemptId,
    parts: Parts,
    /// The number of the [`Transaction`](super::transaction::Transaction), whose line waits until its keys are free.
    transaction: u64,
    outstanding: usize,
    has_failed: bool,
}

/// Applies or drops the intents of one attempt, one wave after the other.
#[derive(Debug)]
struct Ending {
    id: AttemptId,
    action: Action,
    parts: Parts,
    /// The ranges whose decisions are deleted afterwards.
    deciders: SmallVec<[RangeId; 8]>,
    next_wave: usize,
    outstanding: usize,
    /// Whether some head no longer had all ranges of its part, as happens after a split.
    has_missed: bool,
    has_failed: bool,
    /// Whether this is the second try, which sends each range a request of its own.
    is_retry: bool,
}

/// A transaction that the primary range on this node is deciding.
#[derive(Debug)]
struct Recovery {
    primary: RangeId,
    ranges: Vec<RangeId>,
    /// How many anchors have not answered yet.
    outstanding: usize,
    is_missing: bool,
    is_unknown: bool,
}

impl Ending {
    fn send_wave(&mut self, number: u64, links: &mut Links) {
        let wave = self.parts.wave(self.next_wave);
        let recipient = Recipient::Cleanup(Task::End(number));
        self.next_wave += 1;
        self.outstanding = wave.len();
        for ranges in wave.map(|part| self.parts.part(part)) {
            if self.is_retry {
                links.resolve_alone(self.action, self.id, ranges[0], recipient);
            } else {
                links.resolve(self.action, self.id, ranges, recipient);
            }
        }
    }
}

/// Whether the answer to a probe shows that an anchor's intent is durable, or was applied.
pub(super) fn is_durable(answer: &Answer) -> bool {
    matches!(answer, Ok(Verdict::Prepared(_) | Verdict::Committed))
}

fn parts_of(ranges: Vec<RangeId>, links: &Links) -> Parts {
    Parts::by_shard(ranges.into_iter().map(|range| (range, 0)), |range| links.shard_of(range))
}

impl Cleanup {
    /// Has a committed transaction's intents applied, and then its decisions deleted.
    pub fn apply(&mut self, id: AttemptId, parts: Parts, links: &mut Links) {
        let deciders = parts.anchors().collect();
        self.end((id, Action::Apply), parts, deciders, links);
    }

    /// Like [`Cleanup::apply`], once the intents are durable.
    pub fn apply_when_durable(&mut self, (transaction, id): (u64, AttemptId), parts: Parts, links: &mut Links) {
        let number = links.next_number();
        for anchor in parts.anchors() {
            let recipient = Recipient::Cleanup(Task::Confirm { number, anchor, is_retry: false });
            links.resolve(Action::Probe, id, &[anchor], recipient);
        }
        let outstanding = parts.anchors().len();
        self.confirmations.insert(number, Confirmation { id, parts, transaction, outstanding, has_failed: false });
    }

    fn on_confirmed(&mut self, number: u64, answer: &Answer, links: &mut Links) {
        let confirmation = self.confirmations.get_mut(&number).expect("it stays until its last verdict");
        confirmation.outstanding -= 1;
        confirmation.has_failed |= !is_durable(answer);
        if confirmation.outstanding > 0 {
            return;
        }
        let Confirmation { id, parts, transaction, has_failed, .. } =
            self.confirmations.remove(&number).expect("it was just found");
        if !has_failed {
            self.apply(id, parts, links);
        }
        // The next group of the line follows the `Apply`, and so finds the keys free.
        links.confirmed.push(transaction);
    }

    /// Asks the heads to drop an attempt's locks and intents.
    pub fn abort(&mut self, id: AttemptId, parts: Parts, links: &mut Links) {
        self.end((id, Action::Abort), parts, SmallVec::new(), links);
    }

    fn end(
        &mut self,
        (id, action): (AttemptId, Action),
        parts: Parts,
        deciders: SmallVec<[RangeId; 8]>,
        links: &mut Links,
    ) {
        if parts.waves() == 0 {
            deciders.iter().for_each(|range| links.forget(id, *range));
        }
        if parts.waves() > 0 {
            let ending = Ending {
                id,
                action,
                parts,
                deciders,
                next_wave: 0,
                outstanding: 0,
                has_missed: false,
                has_failed: false,
                is_retry: false,
            };
            let number = links.next_number();
            self.endings.entry(number).or_insert(ending).send_wave(number, links);
        }
    }

    pub fn on_overdue(&mut self, overdue: Overdue, links: &mut Links) {
        match overdue {
            Overdue::Decision { id, range, others } => {
                self.end((id, Action::Apply), parts_of(others, links), [range].into_iter().collect(), links);
            }
            Overdue::Intent { id, range, primary: parent } => {
                if !self.recoveries.contains_key(&id) && self.asking.insert((id, range)) {
                    let task = Task::Status { id, range, is_primary: parent == range };
                    links.resolve_alone(Action::Status, id, parent, Recipient::Cleanup(task));
                }
            }
        }
    }

    pub fn on_answer(&mut self, task: Task, answer: Answer, links: &mut Links) {
        match task {
            Task::Confirm { number, anchor, is_retry: false } if answer == Ok(Verdict::Elsewhere) => {
                let recipient = Recipient::Cleanup(Task::Confirm { number, anchor, is_retry: true });
                links.resolve_alone(Action::Probe, self.confirmations[&number].id, anchor, recipient);
            }
            Task::Confirm { number, .. } => self.on_confirmed(number, &answer, links),
            Task::End(number) => self.on_ended(number, &answer, links),
            Task::Status { id, range, is_primary } => {
                self.asking.remove(&(id, range));
                match answer {
                    Ok(Verdict::Committed) => links.resolve_alone(Action::Apply, id, range, Recipient::Nobody),
                    Ok(Verdict::Aborted) => links.resolve_alone(Action::Abort, id, range, Recipient::Nobody),
                    Ok(Verdict::Prepared(participants)) if is_primary => self.probe(id, &participants, links),
                    _ => {}
                }
            }
            Task::Probe(id) => self.on_probed(id, &answer, links),
            Task::Decide(id) => {
                let Recovery { ranges, .. } = self.recoveries.remove(&id).expect("it stays until its last verdict");
                // The decisions stay until they are overdue, because the coordinator may still ask for them.
                match answer {
                    Ok(Verdict::Committed) => {
                        self.end((id, Action::Apply), parts_of(ranges, links), SmallVec::new(), links)
                    }
                    Ok(Verdict::Aborted) => self.abort(id, parts_of(ranges, links), links),
                    _ => {}
                }
            }
        }
    }

    /// Counts a verdict. The decisions are deleted only when every range has synced its changes on all replicas (guard T14).
    fn on_ended(&mut self, number: u64, answer: &Answer, links: &mut Links) {
        let ending = self.endings.get_mut(&number).expect("it stays until its last verdict");
        if planted::is(Bug::DecisionForgotten) {
            ending.deciders.drain(..).for_each(|range| links.forget(ending.id, range));
        }
        ending.outstanding -= 1;
        ending.has_missed |= *answer == Ok(Verdict::Elsewhere);
        ending.has_failed |= !matches!(answer, Ok(Verdict::Committed | Verdict::Aborted));
        if ending.outstanding == 0 {
            ending.send_wave(number, links);
        }
        if ending.outstanding == 0 && ending.has_missed && !ending.is_retry {
            ending.parts = ending.parts.apart();
            (ending.next_wave, ending.has_failed, ending.is_retry) = (0, false, true);
            ending.send_wave(number, links);
        }
        if ending.outstanding == 0
            && let Some(Ending { id, deciders, has_failed: false, .. }) = self.endings.remove(&number)
        {
            deciders.into_iter().for_each(|range| links.forget(id, range));
        }
    }

    fn probe(&mut self, id: AttemptId, participants: &Bytes, links: &mut Links) {
        let Some(Participants { primary, anchors, ranges }) = Participants::parse(participants) else { return };
        let recovery = Recovery {
            primary,
            ranges: ranges.iter().collect(),
            outstanding: anchors.iter().len(),
            is_missing: planted::is(Bug::RecoveryAborts),
            is_unknown: false,
        };
        if recovery.outstanding > 0 && !self.recoveries.contains_key(&id) {
            self.recoveries.insert(id, recovery);
            anchors
                .iter()
                .for_each(|anchor| links.resolve_alone(Action::Probe, id, anchor, Recipient::Cleanup(Task::Probe(id))));
        }
    }

    fn on_probed(&mut self, id: AttemptId, answer: &Answer, links: &mut Links) {
        let recovery = self.recoveries.get_mut(&id).expect("it stays until its last verdict");
        recovery.outstanding -= 1;
        match answer {
            Ok(Verdict::Prepared(_) | Verdict::Committed) => {}
            Ok(Verdict::Aborted) => recovery.is_missing |= !planted::is(Bug::RecoveryCommits),
            _ => recovery.is_unknown = true,
        }
        let action = match recovery {
            Recovery { outstanding: 1.., .. } => return,
            Recovery { is_missing: true, .. } => Action::Cancel,
            Recovery { is_unknown: false, .. } => Action::Apply,
            _ => return drop(self.recoveries.remove(&id)),
        };
        links.resolve_alone(action, id, recovery.primary, Recipient::Cleanup(Task::Decide(id)));
    }
}
