//! Performs the steps of the session's pipeline, and passes it the replies that come back.

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context, Handler};
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Response;
use keyval_pipeline::{Bundle, Destination, MAX_UNREAD_BYTES, Replies, Step, Unpacked};
use keyval_types::Now;

use super::Session;
use crate::actors::client::router::{Answers, Submit};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::store::bundle::{Execute, Executed, Origin};

/// A batch with very many arguments goes to the router in parts, with this pause between them so that other clients are served.
/// The runtime rounds it up to a millisecond.
const PAUSE_BETWEEN_PARTS: Duration = Duration::from_micros(100);

impl Session {
    /// Does whatever the pipeline is ready for.
    pub(super) fn advance(&mut self, context: &mut Context<Self>) {
        self.statistics.note_submitted();
        let time = OnceCell::new();
        loop {
            let now = || *time.get_or_init(|| self.node.now());
            let step = self.pipeline.next_step(|| now().instant, &mut self.worker.pipelines.borrow_mut());
            match step {
                Some(Step::Send(to, bundle)) => self.send(bundle, to, now(), context),
                Some(Step::Unpack(replies)) => self.unpack(replies, now(), context),
                Some(Step::Submit(requests)) => self.submit(requests, context),
                Some(Step::Replan(pause)) => Self::replan_after(pause, context),
                None => return,
            }
        }
    }

    fn send(&mut self, bundle: Bundle, to: Destination, now: Now, context: &mut Context<Self>) {
        match to {
            Destination::Peer(peer) => self.worker.forward(self.reply_inbox.clone(), bundle, peer, now.instant),
            Destination::Worker(worker) => {
                let session = self.address.get_or_insert_with(|| Arc::new(context.address().recipient()));
                let execute = Execute { origin: Origin::Session(session.clone()), bundle };
                if worker != self.worker.number {
                    deliver(&self.worker.stores[worker], execute);
                } else if let Some(done) = execute.run(&self.worker, now) {
                    self.pipeline.on_bundle(done.bundle);
                }
            }
        }
    }

    fn unpack(&mut self, mut replies: Replies, now: Now, context: &mut Context<Self>) {
        self.prepare_output();
        // Write the batch's earlier replies first, so that the bundled replies can be appended straight to the output.
        self.statistics.record_replies(&self.pipeline.batch);
        self.pipeline.batch.write(&mut self.output, MAX_UNREAD_BYTES, |text| self.node.clients.record_error(text));
        let times = self.statistics.round_times(&replies, now.instant);
        while let Some(next) =
            replies.next(&mut self.pipeline.batch, &mut self.output, |text| self.node.clients.record_error(text))
        {
            match next {
                Unpacked::Replied(sent, reply, cost) => {
                    self.statistics.record_bundled((&replies, times), sent, reply, cost)
                }
                Unpacked::Resent(sent, place) => self.statistics.track_resent(&replies, sent, place),
                Unpacked::Dispatch(arguments) => {
                    self.connection.refresh(&self.node);
                    self.connection.plan_by(Some(replies.dictionary()));
                    // The remaining replies are written right after this, so keep the command from pausing the session.
                    self.has_caught_up = true;
                    self.dispatch(arguments, context);
                    self.has_caught_up = false;
                }
            }
        }
        replies.finish(&mut self.worker.pipelines.borrow_mut());
        self.statistics.note_submitted();
        self.answered = true;
    }

    fn submit(&mut self, mut requests: Vec<RangeRequest>, context: &mut Context<Self>) {
        if self.connection.state.no_touch {
            requests.iter_mut().for_each(|request| request.is_no_touch = true);
        }
        let forwards = self.connection.forwards_requests(&self.node, &requests);
        let submit = Submit {
            session: context.address(),
            client: self.client.id,
            requests,
            forwards,
            accepts_replica_reads: self.connection.accepts_replica_reads(),
        };
        // `deliver` ignores the mailbox capacity, but each of at most `client.max_clients` clients has one batch in flight.
        deliver(&self.router, submit);
    }

    /// Stops waiting for the bundled commands if a worker has stalled, unless the transfer of a large value may explain the delay.
    pub(super) fn check_round(&mut self, context: &mut Context<Self>) {
        if !self.node.has_large_transfer() {
            self.pipeline.check_round(self.node.now().instant, &self.worker.store());
            self.advance(context);
        }
    }

    /// Ends the pipeline because the connection has closed, and counts its unanswered commands.
    pub(super) fn close_pipeline(&mut self) {
        self.statistics.record_abandoned(&self.pipeline.batch);
        let now = self.node.now().instant;
        let unanswered = self.pipeline.close(now, &mut self.worker.pipelines.borrow_mut());
        unanswered.iter().for_each(|replies| self.statistics.record_abandoned_round(replies, now));
    }
}

impl Handler<Executed> for Session {
    type Result = ();

    fn handle(&mut self, Executed(bundle): Executed, context: &mut Context<Self>) {
        self.pipeline.on_bundle(bundle);
        self.advance(context);
    }
}

impl Handler<Answers> for Session {
    type Result = ();

    fn handle(&mut self, Answers(answers): Answers, context: &mut Context<Self>) {
        for (place, mut reply) in answers {
            if let Response::Reply(reply) = &mut reply {
                self.track_script_reads(reply);
            }
            self.pipeline.batch.answer(place, reply);
        }
        if self.draining {
            self.pipeline.batch.recount_memory();
        }
        self.answered = true;
        if !self.pipeline.batch.is_between_parts() {
            return self.advance(context);
        }
        context.run_later(PAUSE_BETWEEN_PARTS, Self::advance);
    }
}
