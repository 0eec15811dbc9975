//! What follows a transaction's commit or abort: applying or dropping its prepared changes (*intents*), and then deleting its
//! commit record (*decision*).
//!
//! A coordinator does this for its own transactions after it has replied, and for the overdue records that the heads of its node
//! report. Every step is idempotent and is tried once. What is left over becomes overdue, and so is tried again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_engine::commands::cross_range::{ParticipantReply, ParticipantRequest};
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, Overdue};
use keyval_types::{Instant, RangeId};

use super::links::{Links, Purpose};

/// Commit records that are no longer needed are collected for this long, so that one write deletes many.
const FORGET_DELAY: Duration = Duration::from_millis(100);

/// The cleanup request that a reply belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    /// An `Apply`, which makes a range apply the prepared changes of this committed transaction.
    Apply(AttemptId),
    /// A `Status`, which asks whether a transaction has committed that left prepared changes behind in this range.
    Status(AttemptId, RangeId),
}

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    applying: BTreeMap<AttemptId, Applying>,
    /// The transactions with prepared changes left behind, each with that range, for which a `Status` request is in flight.
    asking: BTreeSet<(AttemptId, RangeId)>,
    /// The commit records to delete, by the range that holds them.
    forgettable: BTreeMap<RangeId, Vec<AttemptId>>,
    forget_at: Option<Instant>,
}

#[derive(Debug)]
struct Applying {
    primary: RangeId,
    /// The ranges that have yet to be told, in the waves in which they will be.
    waves: std::vec::IntoIter<Vec<RangeId>>,
    outstanding: usize,
    has_failed: bool,
}

impl Applying {
    fn send_wave(&mut self, id: AttemptId, links: &mut Links) {
        let wave = self.waves.next().unwrap_or_default();
        self.outstanding = wave.len();
        links.send(
            Purpose::Cleanup(Task::Apply(id)),
            wave.into_iter().map(|range| (range, ParticipantRequest::Apply(id))),
        );
    }
}

impl Cleanup {
    pub fn deadline(&self) -> Option<Instant> {
        self.forget_at
    }

    /// Tells the `others` ranges, one wave after the other, to apply a committed transaction's prepared changes. Its commit record in
    /// `primary` is deleted afterwards.
    pub fn finish(&mut self, id: AttemptId, primary: RangeId, others: Vec<Vec<RangeId>>, links: &mut Links) {
        if others.is_empty() || planted::is(Bug::DecisionForgotten) {
            self.forget(id, primary, links);
        }
        if !others.is_empty() && !self.applying.contains_key(&id) {
            let applying = Applying { primary, waves: others.into_iter(), outstanding: 0, has_failed: false };
            self.applying.entry(id).or_insert(applying).send_wave(id, links);
        }
    }

    pub fn on_overdue(&mut self, overdue: Overdue, links: &mut Links) {
        match overdue {
            Overdue::Decision { id, range, others } => {
                self.finish(id, range, Vec::from_iter((!others.is_empty()).then_some(others)), links);
            }
            Overdue::Intent { id, range, primary } => {
                if self.asking.insert((id, range)) {
                    let request = ParticipantRequest::Status { id, is_final: false };
                    links.send(Purpose::Cleanup(Task::Status(id, range)), [(primary, request)]);
                }
            }
        }
    }

    pub fn on_reply(&mut self, task: Task, reply: Result<ParticipantReply, Reply>, links: &mut Links) {
        match task {
            Task::Apply(id) => self.on_applied(id, reply == Ok(ParticipantReply::Done), links),
            Task::Status(id, range) => {
                self.asking.remove(&(id, range));
                let request = match reply {
                    Ok(ParticipantReply::Done) => ParticipantRequest::Apply(id),
                    Ok(ParticipantReply::Lost) => ParticipantRequest::Abort(id),
                    _ => return,
                };
                links.send(Purpose::Ignored, [(range, request)]);
            }
        }
    }

    /// Counts a reply to `Apply`. The commit record is deleted only when every range has applied its changes on all replicas
    /// (guard T14 in docs/internals/protocol.md).
    fn on_applied(&mut self, id: AttemptId, has_succeeded: bool, links: &mut Links) {
        let applying = self.applying.get_mut(&id).expect("it stays until its last reply");
        applying.outstanding -= 1;
        applying.has_failed |= !has_succeeded;
        if applying.outstanding == 0 {
            applying.send_wave(id, links);
        }
        if applying.outstanding == 0
            && let Some(Applying { primary, has_failed: false, .. }) = self.applying.remove(&id)
        {
            self.forget(id, primary, links);
        }
    }

    fn forget(&mut self, id: AttemptId, primary: RangeId, links: &Links) {
        self.forgettable.entry(primary).or_default().push(id);
        self.forget_at.get_or_insert(links.now.instant + FORGET_DELAY);
    }

    pub fn on_timer(&mut self, links: &mut Links) {
        if self.forget_at.take_if(|at| *at <= links.now.instant).is_some() {
            let ranges = std::mem::take(&mut self.forgettable).into_iter();
            links.send(Purpose::Ignored, ranges.map(|(range, ids)| (range, ParticipantRequest::Forget(ids))));
        }
    }
}
