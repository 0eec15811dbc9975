//! Runs the transactions that were submitted together, one after the other.
//!
//! Like a head, the coordinator keeps the order of a batch for one address, and nothing more.
//! The order across ranges belongs to the connection (`keyval_pipeline`), which submits transactions apart from other requests.
//!
//! - Consecutive transactions run as one group, and consecutive reads as one snapshot. In a *series* of
//!   plain commands, the reads join the group of the writes.
//! - The commands that heads divert come back from the router as such a batch too.
//! - Once a write has failed for lack of a head, the transactions behind it are refused (guard G31 in docs/internals/protocol.md).

use std::collections::VecDeque;

use keyval_engine::commands::cross_range::{Footprint, is_plain};
use keyval_messages::cross_range::Report;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use smallvec::SmallVec;

use super::Coordinator;
use super::lines::MAX_GROUP_MEMBERS;
use super::links::Links;
use super::read_window::Reservation;
use super::snapshots::is_idle_deletion;
use super::sweep::TaskId;
use crate::router::Effect;
use crate::router::diversion::RunId;
use crate::router::raw::{RawCommands, RawEffect};

/// Where a reply belongs: the number of a pipeline, and the position of the command in it.
pub(super) type Origin = (u64, u32);

/// Consecutive requests of a pipeline that run together.
pub(super) type Group = SmallVec<[(Origin, RangeRequest); 1]>;

/// The submitter of a pipeline, which receives its replies.
#[derive(Debug)]
pub(super) enum Owner {
    /// A session, with this ticket.
    Session(u64),
    /// A session that gets the replies in this list.
    List(Box<RawCommands>),
    Router(RunId),
    Sweep(TaskId),
    Fetch,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    owner: Owner,
    /// The commands that have not started yet, each with its position.
    queued: VecDeque<(u32, RangeRequest)>,
    /// Whether the command at each position is a write.
    writes: SmallVec<[bool; 16]>,
    /// The position of the first write that has failed for lack of a head.
    failed: Option<u32>,
    /// Whether a group has failed as a whole, so that the remaining commands run one by one.
    is_separated: bool,
    /// How many commands have started and are not answered yet.
    running: usize,
    /// Present while the running commands are reads that take a part of the coordinator's read window.
    reservation: Option<Reservation>,
    /// The replies so far, by position, unless the owner is a session. Other owners get them all at the end.
    replies: Vec<(u32, Response)>,
}

impl Pipeline {
    fn answer(&mut self, place: u32, reply: Response, effects: &mut Vec<Effect>) {
        match &mut self.owner {
            Owner::Session(ticket) => effects.push(Effect::Answer { ticket: *ticket, place, reply }),
            Owner::List(list) => list.commands[place as usize].answer(reply),
            Owner::Router(_) | Owner::Sweep(_) | Owner::Fetch => self.replies.push((place, reply)),
        }
    }

    /// Answers a command that has run, and notes whether it is a failed write.
    fn finish(&mut self, place: u32, reply: Response, effects: &mut Vec<Effect>) {
        let has_moved = matches!(reply.rejection(), Some(Rejection::Stale | Rejection::Relocated));
        if self.writes[place as usize] && reply.is_for_waiting() && !has_moved {
            self.failed = Some(self.failed.map_or(place, |first| place.min(first)));
        }
        if let Some(reservation) = &mut self.reservation {
            reservation.on_reply(&reply);
        }
        self.running -= 1;
        self.answer(place, reply, effects);
    }

    /// Refuses the queued commands behind a failed write.
    fn refuse_behind_failure(&mut self, effects: &mut Vec<Effect>) {
        let Some(failed) = self.failed else { return };
        let refused: VecDeque<_>;
        (refused, self.queued) = std::mem::take(&mut self.queued).into_iter().partition(|(place, _)| failed < *place);
        refused.into_iter().for_each(|(place, _)| self.answer(place, Rejection::BehindFailure.into(), effects));
    }
}

impl Coordinator {
    pub(super) fn start_pipeline(&mut self, owner: Owner, session: u64, requests: Vec<RangeRequest>) {
        debug_assert!(requests.iter().all(RangeRequest::is_spanning), "{requests:?}");
        let writes = requests.iter().map(|request| request.write).collect();
        let queued = (0..).zip(requests.into_iter().map(|request| RangeRequest { session, ..request })).collect();
        let pipeline = Pipeline {
            owner,
            queued,
            writes,
            failed: None,
            is_separated: false,
            running: 0,
            reservation: None,
            replies: Vec::new(),
        };
        let number = self.links.next_number();
        self.pipelines.insert(number, pipeline);
        self.advance(number);
    }

    /// Starts the pipeline's next transactions, once all earlier ones are answered.
    fn advance(&mut self, number: u64) {
        let Some(pipeline) = self.pipelines.get_mut(&number).filter(|pipeline| pipeline.running == 0) else { return };
        pipeline.refuse_behind_failure(&mut self.links.effects);
        let is_done = pipeline.queued.is_empty();
        if let Some(reservation) = pipeline.reservation.take() {
            self.read_window.release(reservation);
            self.start_waiting_reads();
        }
        if is_done { self.end_pipeline(number) } else { self.start_next(number) }
    }

    fn start_waiting_reads(&mut self) {
        if std::mem::replace(&mut self.read_window.is_starting, true) {
            return;
        }
        while let Some(reads) = self.read_window.next_admitted() {
            self.start_reads(reads);
        }
        self.read_window.is_starting = false;
    }

    fn start_reads(&mut self, reads: Group) {
        let ((number, _), _) = reads[0];
        let pipeline = self.pipelines.get_mut(&number).expect("a pipeline outlives its commands");
        pipeline.reservation = Some(self.read_window.reserve(&reads));
        self.start_snapshot(reads);
    }

    fn end_pipeline(&mut self, number: u64) {
        let Pipeline { owner, replies, .. } = self.pipelines.remove(&number).expect("it is being advanced");
        match owner {
            Owner::Session(_) => {}
            Owner::List(list) => self.links.effects.push(Effect::Raw(RawEffect::Answered(list))),
            Owner::Router(run) => self.finished_runs.push((run, replies)),
            Owner::Sweep(task) => {
                self.sweeps.on_pulled(self.links.now.instant, task, &replies[0].1.clone().into_reply())
            }
            Owner::Fetch => self.links.fetches.on_end(),
        }
    }

    fn start_next(&mut self, number: u64) {
        let pipeline = self.pipelines.get_mut(&number).expect("it is being advanced");
        let (place, request) = pipeline.queued.pop_front().expect("a command is next");
        pipeline.running = 1;
        if let RangeOperation::Blocking(waiter, blocking) = request.operation {
            return self
                .with_waits(|waits, links| waits.on_request((waiter, blocking), (number, place), request, links));
        }
        let is_of_session = matches!(pipeline.owner, Owner::Session(_) | Owner::List(_));
        let is_diverted = matches!(pipeline.owner, Owner::Router(_));
        let is_series = is_of_session && is_plain(&request);
        let first = (request.to, request.write);
        let may_join = |next: &RangeRequest| match is_series {
            true => next.to == first.0 && is_plain(next),
            false => (next.to, next.write) == first && !Footprint::of(next, next.write).has_watches,
        };
        let max_members = if pipeline.is_separated { 1 } else { MAX_GROUP_MEMBERS };
        let mut group = Group::from_buf([((number, place), request)]);
        while group.len() < max_members
            && let Some((place, next)) = pipeline.queued.pop_front_if(|(_, next)| may_join(next))
        {
            group.push(((number, place), next));
        }
        pipeline.running = group.len();
        // A head that has diverted a read would not serve its part of a snapshot either.
        if is_diverted {
            self.start_diverted(group);
        } else if is_series && group.iter().all(|(_, request)| !request.write) {
            if let Some(reads) = self.read_window.admit(self.links.now.instant, group) {
                self.start_reads(reads);
            }
        } else if is_series && group.iter().all(|(_, request)| is_idle_deletion(request, &self.links)) {
            self.start_snapshot(group);
        } else {
            self.begin_all(group);
        }
    }

    /// Takes back the last of a pipeline's running transactions, so that it starts after the others have ended.
    pub(super) fn postpone(&mut self, (number, place): Origin, request: RangeRequest) {
        let pipeline = self.pipelines.get_mut(&number).expect("a pipeline outlives its commands");
        pipeline.queued.push_front((place, request));
        pipeline.running -= 1;
        pipeline.is_separated = true;
    }

    /// Answers a running command of a pipeline, and starts the next commands after the last one.
    pub(super) fn complete(&mut self, (number, place): Origin, reply: impl Into<Response>) {
        let pipeline = self.pipelines.get_mut(&number).expect("a pipeline outlives its commands");
        pipeline.finish(place, reply.into(), &mut self.links.effects);
        self.advance(number);
    }

    /// Reports a transaction under the ticket and the place with which its session has submitted it.
    pub(super) fn report(&mut self, (number, place): Origin, report: Report) {
        let (ticket, place) = match &self.pipelines[&number].owner {
            Owner::Session(ticket) => (*ticket, place),
            Owner::Router(run) if Links::owns(run.ticket) => return,
            Owner::Router(run) => (run.ticket, run.places[place as usize]),
            Owner::List(_) | Owner::Sweep(_) | Owner::Fetch => return,
        };
        self.links.effects.push(Effect::Coordinated { ticket, place, report });
    }
}
