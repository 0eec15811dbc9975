//! Performs the steps of the session's pipeline, and passes it the replies that come back.

use std::time::Duration;

use actix::AsyncContext;
use keyval_engine::commands::cross_range::may_escape;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Response;
use keyval_pipeline::PipelineStep;

use super::Core;
use super::Session;
use super::actor::{Context, Handles};
use super::scripting::Suspension;
use super::statistics::count_unclaimed;
use crate::actors::client::router::{Answers, Submit};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::store::waiting::SessionInput;

/// A batch with very many arguments goes to the router in parts, with this pause between them so that other clients are served.
/// The runtime rounds it up to a millisecond.
const PAUSE_BETWEEN_PARTS: Duration = Duration::from_micros(100);

impl Core {
    /// Does whatever the pipeline is ready for.
    #[inline]
    pub(super) fn advance(&mut self) {
        self.statistics.note_submitted(|| self.node.environment.instant());
        loop {
            let step = self.pipeline.next_step(|| self.node.now().instant, &mut self.worker.pipelines.borrow_mut());
            match step {
                Some(PipelineStep::Queue(mut list)) => {
                    list.session = self.client.id;
                    self.worker.queue(list);
                }
                Some(PipelineStep::Refused { command, arguments }) => self.statistics.count_refused(command, arguments),
                Some(PipelineStep::Submit(requests)) => self.submit(requests),
                Some(PipelineStep::Replan(pause)) => self.replan_after(pause),
                Some(PipelineStep::Block(arguments)) => self.suspension = Suspension::AfterBatch(arguments),
                None => return,
            }
        }
    }

    /// Takes what the worker's store or router has for the session.
    #[inline]
    pub(super) fn on_input(&mut self, input: SessionInput) {
        match input {
            SessionInput::Outcomes { from, outcomes, .. } => {
                (from..).zip(outcomes).for_each(|(place, outcome)| self.pipeline.on_outcome(place, outcome));
            }
            SessionInput::Answered(list) => {
                let record = |lists: &[_], began| self.statistics.record_queued_lists(lists, began);
                self.pipeline.batch.answer_queued(list, &mut self.worker.pipelines.borrow_mut(), record);
            }
        }
    }

    fn submit(&mut self, mut requests: Vec<RangeRequest>) {
        if self.connection.state.no_touch {
            requests.iter_mut().for_each(|request| request.is_no_touch = true);
        }
        if !self.connection.is_on_client_port() {
            for request in requests.iter_mut().filter(|it| it.to.range().is_none() || may_escape(&it.words)) {
                request.visible_ranges = self.connection.visible_ranges(&self.node);
            }
        }
        self.worker.routed.add(requests.len(), 0);
        let submit = Submit {
            session: self.address.clone(),
            client: self.client.id,
            requests,
            is_from_client_port: self.connection.is_on_client_port(),
            accepts_replica_reads: self.connection.accepts_replica_reads(),
        };
        // `deliver` ignores the mailbox capacity, but each of at most `client.max_clients` clients has one batch in flight.
        deliver(&self.router, submit);
    }

    /// Ends the pipeline because the connection has closed, and counts its unanswered commands.
    pub(super) fn close_pipeline(&mut self) {
        self.statistics.record_abandoned(&self.pipeline.batch);
        self.pipeline.batch.answered_lists().iter().for_each(|list| count_unclaimed(&self.worker, list));
        self.pipeline.close(&mut self.worker.pipelines.borrow_mut());
    }
}

impl Handles<Answers> for Session {
    fn handle(&mut self, Answers(answers): Answers, context: &mut Context) {
        if self.exec_tail.is_none() {
            self.listening.write_earlier_invalidations(&mut self.core);
        }
        for (place, mut reply) in answers {
            if let Response::Reply(reply) = &mut reply {
                self.listening.reads.track_script_reads(&self.core, reply);
            }
            self.core.pipeline.batch.answer(place, reply);
        }
        if self.core.output.is_draining {
            self.core.pipeline.batch.recount_memory();
        }
        self.core.answered = true;
        if !self.core.pipeline.batch.is_between_parts() {
            return self.core.advance();
        }
        context.run_later(PAUSE_BETWEEN_PARTS, |actor, _| actor.0.borrow_mut().core.advance());
    }
}
