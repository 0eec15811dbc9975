//! Performs the steps of the connection's [`Transaction`](keyval_dispatch::transaction::Transaction).

use bytes::Bytes;
use keyval_dispatch::Spec;
use keyval_dispatch::transaction::{Continuation, Routing, Step};
use keyval_messages::client::{CommandArgsVec, Reply};

use super::Session;
use super::exec_tail::ExecState;
use crate::actors::client::router::Notify;
use crate::actors::runtime::mailbox::deliver;

impl Session {
    /// Runs a transaction command, or queues any other.
    pub(super) fn on_transaction(&mut self, spec: &'static Spec, arguments: CommandArgsVec) {
        let layout = self.core.connection.layout(&self.core.node);
        self.core.connection.note_use_of(layout.map);
        let routing = Routing {
            layout,
            dictionary: self.core.connection.dictionary(),
            is_from_client_port: self.core.connection.is_on_client_port(),
        };
        let protocol = self.core.connection.protocol();
        match self.transaction.step(spec, arguments, &routing) {
            Step::Reply(reply) => self.core.reply(reply),
            Step::Forward(request) => self.core.add_request(request),
            Step::AwaitAll(requests, continuation) => {
                self.core.pipeline.batch.intercept_all(protocol, requests, continuation)
            }
            Step::Await(request, continuation) => {
                let request = self.core.address(request);
                self.core.pipeline.batch.intercept(protocol, request, continuation);
            }
            Step::Resume(reply, continuation) if continuation.may_wait() => {
                match self.transaction.remainder(continuation, reply) {
                    Ok(remainder) => {
                        self.begin_exec_tail(remainder, ExecState::Queued);
                        self.core.pipeline.batch.defer(protocol);
                    }
                    Err(reply) => self.core.reply(reply),
                }
            }
            Step::Resume(reply, continuation) => {
                let reply = self.resume(continuation, reply);
                self.core.reply(reply);
            }
        }
        self.after_transaction_step();
    }

    /// Replies with an error to a command that was not admitted. That aborts an open transaction.
    pub(super) fn refuse(&mut self, arguments: &[Bytes], error: Reply) {
        self.listening.abandon_series(&mut self.core);
        let reply = self.transaction.refuse(arguments, error);
        self.core.statistics.note_refusal();
        self.core.reply(reply);
        self.after_transaction_step();
    }

    /// Discards an open transaction and stops watching keys.
    pub(super) fn reset_transaction(&mut self) {
        self.transaction.reset();
        self.after_transaction_step();
    }

    /// Finishes the command that waited for a head, if it is next and has its reply. Returns whether there was one.
    pub(super) fn resume_transaction(&mut self) -> bool {
        let Some((continuation, reply)) = self.core.pipeline.batch.take_intercepted() else { return false };
        let rest = match continuation.may_wait() {
            true => self.transaction.remainder(continuation, reply),
            false => Err(self.resume(continuation, reply)),
        };
        match rest {
            Ok(remainder) => self.begin_exec_tail(remainder, ExecState::Ready),
            // A queued `HELLO` may have changed the protocol.
            Err(reply) => self.core.pipeline.batch.finish_intercepted(self.core.connection.protocol(), reply),
        }
        self.core.end_caching_exception();
        self.after_transaction_step();
        self.core.connection.record_activity(&self.core.client, self.core.node.now().wall_ms);
        true
    }

    fn resume(&mut self, continuation: Continuation, reply: Reply) -> Reply {
        let mut transaction = std::mem::take(&mut self.transaction);
        let reply = transaction.resume(continuation, reply, |spec, arguments| self.run_locally(spec, arguments));
        self.transaction = transaction;
        self.core.end_caching_exception();
        reply
    }

    /// Updates what `CLIENT LIST` shows, and tells the heads which keys this client no longer watches.
    fn after_transaction_step(&mut self) {
        let state = &mut self.core.connection.state;
        (state.queued_commands, state.watched_keys) = (self.transaction.queued(), self.transaction.watched());
        let requests = self.transaction.take_releases();
        if !requests.is_empty() {
            // `deliver` ignores the mailbox capacity, but there is at most one such message per `WATCH` that the router has answered.
            deliver(&self.core.router, Notify { client: self.core.client.id, requests });
        }
    }
}
