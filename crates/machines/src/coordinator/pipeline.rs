//! Keeps the commands of a client's pipeline in order around its cross-range transactions.
//!
//! A transaction may touch any key. So it starts when all earlier commands are answered, and later ones wait for it. The commands
//! between two transactions go to the router together, as a *segment*. A script may turn out to be a transaction, so it ends its
//! segment unless it is known to stay within its range. So does a command that its head may find too large to copy in one step.
//! Consecutive transactions run as one group, and consecutive reads as one snapshot.
//!
//! Once a write has failed for lack of a head, the commands for its range that are queued behind it are refused (guard G31 in docs/protocol.md).

use std::collections::{BTreeMap, VecDeque};

use keyval_engine::commands::blocking::BlockingRequest;
use keyval_engine::commands::cross_range::{
    Footprint, is_escape, is_oversized_reply, may_be_oversized, may_escape, widen,
};
use keyval_engine::commands::{Args, arg_list, errors};
use keyval_messages::client::{Reply, Request};
use keyval_messages::cross_range::Report;
use keyval_types::{FeatureLevel, RangeId};

use super::Coordinator;
use super::lines::MAX_GROUP_MEMBERS;
use super::links::Purpose;
use super::snapshots::{History, is_snapshot};
use crate::exactly_once::{Attempt, WriteId};
use crate::router::{Effect, refusals};

/// Where a reply belongs: the number of a pipeline, and the position of the command in it.
pub(super) type Origin = (u64, u32);

#[derive(Debug)]
pub(super) struct Pipeline {
    ticket: u64,
    session: u64,
    /// The router options of these commands: whether to forward them to other nodes (`passes_on`), and to allow replica reads
    /// (`reads_here`).
    routing: (bool, bool),
    /// The commands that have not started yet, each with its position.
    queued: VecDeque<(u32, Request)>,
    /// The ids that queued commands arrived with, by position. A command that reruns as a transaction has none.
    ids: BTreeMap<u32, WriteId>,
    /// The range of the command at each position, if it is a write.
    writes: Vec<Option<RangeId>>,
    /// For each range, the position of its first write that has failed for lack of a head.
    failed: BTreeMap<RangeId, u32>,
    /// How many commands have started and are not answered yet.
    running: usize,
    /// The running commands that may have to run again as transactions, by position.
    tentative: BTreeMap<u32, Request>,
    /// The commands that must rerun as transactions, because they need other ranges or copy large values.
    escaped: BTreeMap<u32, Request>,
    /// For each range, the position of the last running command that has been answered. An earlier script can no longer rerun in order.
    answered: BTreeMap<RangeId, u32>,
}

impl Pipeline {
    pub fn new((ticket, session): (u64, u64), requests: Vec<Request>, routing: (bool, bool)) -> Self {
        let writes = requests.iter().map(|request| request.write.then_some(request.range)).collect();
        let mut queued: VecDeque<(u32, Request)> =
            (0..).zip(requests.into_iter().map(|request| Request { session, ..request })).collect();
        let ids = queued.iter_mut().filter_map(|(place, it)| Some((*place, WriteId::strip(&mut it.words)?))).collect();
        let (failed, tentative, escaped, answered) = Default::default();
        Self { ticket, session, routing, queued, ids, writes, failed, running: 0, tentative, escaped, answered }
    }

    fn answer(&self, place: u32, reply: Reply) -> Effect {
        Effect::Answer { ticket: self.ticket, place, reply }
    }

    /// Answers a command that has run, and notes whether it is a failed write.
    fn finish(&mut self, place: u32, reply: Reply) -> Effect {
        let has_failed = || errors::is_for_waiting(&reply) && reply != errors::database_moved();
        if let Some(range) = self.writes[place as usize].filter(|_| has_failed()) {
            self.failed.entry(range).and_modify(|first| *first = place.min(*first)).or_insert(place);
        }
        self.answer(place, reply)
    }

    /// Refuses the queued commands behind a failed write to their range. A write that was sent before may have been applied.
    fn refuse_behind_failure(&mut self, effects: &mut Vec<Effect>) {
        if self.failed.is_empty() {
            return;
        }
        let is_behind = |(place, it): &(u32, Request)| self.failed.get(&it.range).is_some_and(|failed| failed < place);
        let refused: VecDeque<_>;
        (refused, self.queued) = std::mem::take(&mut self.queued).into_iter().partition(is_behind);
        for (place, request) in refused {
            let is_in_doubt = self.ids.remove(&place).is_some_and(|id| matches!(id.attempt, Attempt::InDoubt(_)));
            let reply =
                if is_in_doubt && request.write { refusals::unanswered("the head") } else { errors::behind_refused() };
            effects.push(self.answer(place, reply));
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
        let answered = std::mem::take(&mut pipeline.answered);
        for (place, request) in std::mem::take(&mut pipeline.escaped).into_iter().rev() {
            if answered.get(&request.range).is_some_and(|last| *last > place) {
                self.links.effects.push(pipeline.answer(place, overtaken()));
            } else {
                let database = self.links.dictionary.as_ref().and_then(|known| known.pinned_database(request.range));
                pipeline.queued.push_front((place, widen(&request, database.unwrap_or_default())));
            }
        }
        pipeline.refuse_behind_failure(&mut self.links.effects);
        match pipeline.queued.front() {
            None => _ = self.pipelines.remove(&number),
            Some((_, request)) if request.range.spanned_database().is_some() => self.start_spanning(number),
            Some(_) => self.start_segment(number),
        }
    }

    fn start_spanning(&mut self, number: u64) {
        let pipeline = self.pipelines.get_mut(&number).expect("it is being advanced");
        let (place, request) = pipeline.queued.pop_front().expect("a command is next");
        pipeline.running = 1;
        let words = request.words.clone();
        if let Some((waiter, blocking)) = BlockingRequest::parse(Args(&arg_list(&words))) {
            return self.on_blocking(waiter, blocking, (number, place), request);
        }
        let can_group = self.links.has_level(FeatureLevel::LARGE_TRANSACTIONS);
        let kind = |request: &Request| (request.range, request.write, is_snapshot(request));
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
    pub(super) fn postpone(&mut self, (number, place): Origin, request: Request) {
        let pipeline = self.pipelines.get_mut(&number).expect("a pipeline outlives its commands");
        pipeline.queued.push_front((place, request));
        pipeline.running -= 1;
    }

    fn start_segment(&mut self, number: u64) {
        let pipeline = self.pipelines.get_mut(&number).expect("it is being advanced");
        let (first, mut requests) = (pipeline.queued[0].0, Vec::new());
        while let Some((place, request)) = pipeline.queued.pop_front_if(|(_, it)| it.range.spanned_database().is_none())
        {
            let is_script = pipeline.routing.0 && may_escape(&request.words);
            let may_be_large = may_be_oversized(&request.words);
            let is_last = may_be_large
                || is_script && !self.links.config.confinement.is_confined(Args(&arg_list(&request.words)));
            pipeline.tentative.extend((is_script || may_be_large).then(|| (place, request.clone())));
            requests.push(match pipeline.ids.remove(&place) {
                Some(id) => Request { words: id.prefix(&request.words), ..request },
                None => request,
            });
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

    pub(super) fn on_segment_reply(&mut self, number: u64, (place, range): (u32, RangeId), reply: Reply) {
        let pipeline = self.pipelines.get_mut(&number).expect("a pipeline outlives its segments");
        let (request, passes_on) = (pipeline.tentative.remove(&place), pipeline.routing.0);
        if let Some(request) = &request {
            self.links.config.confinement.record(Args(&arg_list(&request.words)), &reply);
        }
        let can_escape = passes_on && self.links.has_level(FeatureLevel::CROSS_RANGE);
        match request.filter(|_| can_escape && is_escape(&reply) || is_oversized_reply(&reply)) {
            Some(request) => _ = pipeline.escaped.insert(place, request),
            None => {
                let last = pipeline.answered.entry(range).or_default();
                *last = place.max(*last);
                self.links.effects.push(pipeline.finish(place, reply));
            }
        }
        pipeline.running -= 1;
        self.advance(number);
    }

    /// Answers a running cross-range command of a pipeline, and starts the next commands after the last one.
    pub(super) fn complete(&mut self, (number, place): Origin, reply: Reply) {
        let pipeline = self.pipelines.get_mut(&number).expect("a pipeline outlives its commands");
        self.links.effects.push(pipeline.finish(place, reply));
        pipeline.running -= 1;
        self.advance(number);
    }

    pub(super) fn report(&mut self, (number, place): Origin, report: Report) {
        self.links.effects.push(Effect::Coordinated { ticket: self.pipelines[&number].ticket, place, report });
    }
}

/// The error for a script that first turns out to need other ranges after a later command for its range has already run.
fn overtaken() -> Reply {
    Reply::error(
        "TRYAGAIN the script used a key that it did not declare, and a later command of this pipeline ran first; nothing was applied",
    )
}
