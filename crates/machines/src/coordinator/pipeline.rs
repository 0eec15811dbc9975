//! Keeps the commands of a client's pipeline in order around its cross-range transactions.
//!
//! A transaction may touch any key. So it starts when all earlier commands are answered, and later ones wait for it. The commands
//! between two transactions go to the router together, as a *segment*. A script may turn out to be a transaction, so it ends its
//! segment unless it is known to stay within its range. Consecutive transactions run as one group, and consecutive reads as one snapshot.
//!
//! The commands that heads divert come back from the router as a pipeline of their own, which has only transactions. The router answers
//! them, so their segment lasts until they have run.
//!
//! Once a write has failed for lack of a head, the commands for its range that are queued behind it are refused (guard G31 in docs/internals/protocol.md).

use std::collections::{BTreeMap, VecDeque};

use keyval_engine::commands::cross_range::{Footprint, may_escape};
use keyval_engine::commands::{Args, arg_list};
use keyval_messages::cross_range::Report;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::{FeatureLevel, RangeId};

use super::Coordinator;
use super::lines::MAX_GROUP_MEMBERS;
use super::links::Purpose;
use super::snapshots::{History, is_snapshot};
use super::sweep::TaskId;
use crate::exactly_once::Attempt;
use crate::router::diversion::RunId;
use crate::router::{Effect, refusals};

/// Where a reply belongs: the number of a pipeline, and the position of the command in it.
pub(super) type Origin = (u64, u32);

/// What has submitted a pipeline, and gets its replies.
#[derive(Debug)]
pub(super) enum Owner {
    /// A session, with this ticket.
    Session(u64),
    Router(RunId),
    Sweep(TaskId),
    Fetch,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    owner: Owner,
    session: u64,
    /// The router options of these commands: whether to forward them to other nodes (`passes_on`), and to allow replica reads
    /// (`reads_here`).
    routing: (bool, bool),
    /// The commands that have not started yet, each with its position.
    queued: VecDeque<(u32, RangeRequest)>,
    /// The range of the command at each position, if it is a write.
    writes: Vec<Option<RangeId>>,
    /// For each range, the position of its first write that has failed for lack of a head.
    failed: BTreeMap<RangeId, u32>,
    /// How many commands have started and are not answered yet.
    running: usize,
    /// The replies so far, by position, unless the owner is a session. Other owners get them all at the end.
    replies: Vec<(u32, Response)>,
}

impl Pipeline {
    pub fn new((owner, session): (Owner, u64), requests: Vec<RangeRequest>, routing: (bool, bool)) -> Self {
        let writes = requests.iter().map(|request| request.write.then_some(request.range)).collect();
        let queued: VecDeque<(u32, RangeRequest)> =
            (0..).zip(requests.into_iter().map(|request| RangeRequest { session, ..request })).collect();
        Self { owner, session, routing, queued, writes, failed: BTreeMap::new(), running: 0, replies: Vec::new() }
    }

    fn answer(&mut self, place: u32, reply: Response, effects: &mut Vec<Effect>) {
        match self.owner {
            Owner::Session(ticket) => effects.push(Effect::Answer { ticket, place, reply }),
            Owner::Router(_) | Owner::Sweep(_) | Owner::Fetch => self.replies.push((place, reply)),
        }
    }

    /// Answers a command that has run, and notes whether it is a failed write.
    fn finish(&mut self, place: u32, reply: Response, effects: &mut Vec<Effect>) {
        let has_moved =
            matches!(reply.rejection(), Some(Rejection::Stale | Rejection::Relocated | Rejection::DatabaseMoved));
        let has_failed = || reply.is_for_waiting() && !has_moved;
        if let Some(range) = self.writes[place as usize].filter(|_| has_failed()) {
            self.failed.entry(range).and_modify(|first| *first = place.min(*first)).or_insert(place);
        }
        self.running -= 1;
        self.answer(place, reply, effects);
    }

    /// Refuses the queued commands behind a failed write to their range. A write that was sent before may have been applied.
    fn refuse_behind_failure(&mut self, effects: &mut Vec<Effect>) {
        if self.failed.is_empty() {
            return;
        }
        let is_behind =
            |(place, it): &(u32, RangeRequest)| self.failed.get(&it.range).is_some_and(|failed| failed < place);
        let refused: VecDeque<_>;
        (refused, self.queued) = std::mem::take(&mut self.queued).into_iter().partition(is_behind);
        for (place, request) in refused {
            let is_in_doubt = request.id.is_some_and(|id| matches!(id.attempt, Attempt::InDoubt(_)));
            let reply = if is_in_doubt && request.write {
                refusals::unanswered("the head").into()
            } else {
                Rejection::BehindFailure.into()
            };
            self.answer(place, reply, effects);
        }
    }
}

impl Coordinator {
    pub(super) fn on_pipeline(&mut self, pipeline: Pipeline) {
        let number = self.links.next_number();
        self.pipelines.insert(number, pipeline);
        self.advance(number);
    }

    /// Starts the pipeline's next transaction, or its next run of ordinary commands, once all earlier commands are answered.
    fn advance(&mut self, number: u64) {
        let Some(pipeline) = self.pipelines.get_mut(&number).filter(|pipeline| pipeline.running == 0) else { return };
        pipeline.refuse_behind_failure(&mut self.links.effects);
        match pipeline.queued.front() {
            None => self.end_pipeline(number),
            Some((_, request)) if request.range.spanned_database().is_some() => self.start_spanning(number),
            Some(_) => self.start_segment(number),
        }
    }

    fn end_pipeline(&mut self, number: u64) {
        let Pipeline { owner, replies, .. } = self.pipelines.remove(&number).expect("it is being advanced");
        match owner {
            Owner::Session(_) => {}
            Owner::Router(run) => self.finished_runs.push((run, replies)),
            Owner::Sweep(task) => {
                self.sweeps.on_pulled(self.links.now.instant, task, &replies[0].1.clone().into_reply())
            }
            Owner::Fetch => self.links.fetches.on_end(),
        }
    }

    fn start_spanning(&mut self, number: u64) {
        let pipeline = self.pipelines.get_mut(&number).expect("it is being advanced");
        let (place, request) = pipeline.queued.pop_front().expect("a command is next");
        pipeline.running = 1;
        if let RangeOperation::Blocking(waiter, blocking) = request.operation {
            return self.on_blocking(waiter, blocking, (number, place), request);
        }
        let can_group = self.links.has_level(FeatureLevel::LARGE_TRANSACTIONS);
        // A head that has diverted a read would not serve its part of a snapshot either.
        let is_of_session = matches!(pipeline.owner, Owner::Session(_));
        let kind = |request: &RangeRequest| (request.range, request.write, is_of_session && is_snapshot(request));
        let (first, mut group) = (kind(&request), vec![((number, place), request)]);
        while can_group
            && group.len() < MAX_GROUP_MEMBERS
            && let Some((place, next)) =
                pipeline.queued.pop_front_if(|(_, next)| kind(next) == first && !Footprint::of(next).has_watches)
        {
            group.push(((number, place), next));
        }
        pipeline.running = group.len();
        match first {
            (.., true) if can_group => self.start_snapshot(group, History::default()),
            _ => self.begin_all(group),
        }
    }

    /// Takes back the last of a pipeline's running transactions, so that it starts after the others have ended.
    pub(super) fn postpone(&mut self, (number, place): Origin, request: RangeRequest) {
        let pipeline = self.pipelines.get_mut(&number).expect("a pipeline outlives its commands");
        pipeline.queued.push_front((place, request));
        pipeline.running -= 1;
    }

    fn start_segment(&mut self, number: u64) {
        let pipeline = self.pipelines.get_mut(&number).expect("it is being advanced");
        let (first, mut requests) = (pipeline.queued[0].0, Vec::new());
        // The replies are numbered from `first` on, so a segment ends where refused commands have left a gap.
        while let Some((_, request)) = pipeline.queued.pop_front_if(|(place, it)| {
            it.range.spanned_database().is_none() && *place == first + requests.len() as u32
        }) {
            let is_script = pipeline.routing.0 && may_escape(&request.words);
            let is_last = is_script
                && self.links.dictionary.as_ref().is_none_or(|known| {
                    let locator = known.locator(known.database_of(request.range));
                    !self.links.config.confinement.is_confined(Args(&arg_list(&request.words)), locator)
                });
            requests.push(request);
            if is_last {
                break;
            }
        }
        pipeline.running = requests.len();
        self.links.submit_as(
            pipeline.session,
            pipeline.routing,
            Purpose::Segment { pipeline: number, first },
            requests,
        );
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
            Owner::Router(run) => (run.ticket, run.places[place as usize]),
            Owner::Sweep(_) | Owner::Fetch => return,
        };
        match self.links.purpose_of(ticket) {
            None => self.links.effects.push(Effect::Coordinated { ticket, place, report }),
            Some(Purpose::Segment { pipeline, first }) => self.report((pipeline, first + place), report),
            Some(_) => {}
        }
    }
}
