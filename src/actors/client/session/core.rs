//! What all jobs of a session share: the client, its pipeline and its output.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorContext, Addr, AsyncContext};
use keyval_dispatch::errors;
use keyval_messages::client::Reply;
use keyval_messages::response::ErrorCode;
use keyval_pipeline::{MAX_UNREAD_BYTES, Pipeline};

use super::actor::{Context, SessionActor};
use super::connection::Connection;
use super::draining::Draining;
use super::output::Output;
use super::scripting::Suspension;
use super::statistics::Statistics;
use crate::actors::client::router::Router;
use crate::actors::state::clients::Client;
use crate::actors::state::node::Node;
use crate::actors::store::worker::Worker;

/// How long to wait for the client to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The part of a session that it lends to its jobs, so that they can reply, send requests and wait.
pub(super) struct Core {
    pub node: Arc<Node>,
    pub worker: Rc<Worker>,
    pub router: Addr<Router>,
    pub address: Addr<SessionActor>,
    pub client: Arc<Client>,
    pub connection: Connection,
    pub pipeline: Pipeline,
    pub statistics: Statistics,
    pub output: Output,
    pub suspension: Suspension,
    /// Set when a command is dispatched again after a wait (for the commander, for example), so that it does not wait a second time.
    pub has_caught_up: bool,
    /// Whether `CLIENT REPLY` suppresses the reply to the command that the session is waiting for.
    pub is_suspended_mute: bool,
    /// Replies have arrived and are not written yet.
    pub answered: bool,
    /// The connection is closing, so no more commands are accepted.
    pub closing: bool,
    /// The client has closed its side.
    pub input_closed: bool,
}

impl Core {
    /// Whether all replies are in the output buffer or already sent.
    pub fn is_answered(&self) -> bool {
        self.pipeline.is_done() && self.suspension.is_none()
    }

    /// Whether a write has failed, and its error must wait until the input that the client has sent without knowing that is buffered.
    #[inline]
    pub fn must_buffer_input(&self) -> bool {
        self.pipeline.batch.has_new_failure() && !self.closing && !self.input_closed
    }

    /// Adds the reply to the command that is being dispatched.
    pub fn reply(&mut self, reply: Reply) {
        self.statistics.end_command(Some(&reply));
        self.output.prepare(&self.worker);
        // The clients of the client port know nothing of slots.
        let needs_advice = self.connection.is_on_client_port() && ErrorCode::of(&reply) == Some(ErrorCode::CrossSlot);
        let reply = if needs_advice { errors::cross_slot_with_advice() } else { reply };
        let protocol = self.connection.protocol();
        self.pipeline
            .batch
            .reply(reply, protocol, &mut self.output.buffer, |text| self.node.clients.record_error(text));
    }

    /// Whether the known replies wait for others that are due soon, so that all share one write. That is
    /// so for the replies before a raw command or a direct write, and for the `OK` and `QUEUED` before an `EXEC`.
    #[inline]
    pub fn holds_replies(&self) -> bool {
        let pipeline = &self.pipeline;
        pipeline.has_direct_writes()
            || pipeline.batch.has_queued()
            || self.connection.command == "exec" && pipeline.is_waiting()
    }

    /// Returns whether the socket has taken all replies that are known.
    #[inline]
    pub fn write_known_replies(&mut self) -> bool {
        if self.pipeline.batch.has_known_reply() {
            self.output.prepare(&self.worker);
            self.statistics.record_replies(&self.pipeline.batch);
            let on_error = |text: &str| self.node.clients.record_error(text);
            if self.pipeline.batch.write(&mut self.output.buffer, MAX_UNREAD_BYTES, on_error) {
                return false;
            }
        }
        self.output.write(&self.node, &self.client).is_ok()
    }

    #[inline]
    pub fn idle_timeout(&self) -> Option<Duration> {
        let state = &self.connection.state;
        let timeout = self.node.server.idle_timeout()?;
        (!state.subscriptions.any() && !state.is_monitor && !self.client.is_internal()).then_some(timeout)
    }

    pub fn set_timeout(&self, timeout: Option<Duration>) {
        self.client.set_deadline(timeout.map(|timeout| self.node.now().instant + timeout));
    }

    pub fn evict(&self, bytes: usize, context: &mut Context) {
        if context.state().alive() {
            let client = self.client.from;
            tracing::warn!(%client, bytes, "disconnected a client with large buffers: all clients together exceed client.memory_limit");
            self.node.clients.record_eviction();
            context.stop();
        }
    }

    /// Starts the future that writes the remaining output as the client reads it.
    pub fn drain(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.output.is_draining, true) {
            context.spawn(Draining::default());
        }
    }

    /// Closes our side and waits briefly for the client's. Closing at once would discard the replies that it has not read.
    pub fn close_gracefully(&mut self, context: &mut Context) {
        if self.input_closed {
            return context.stop();
        }
        if self.output.take_writer().is_some() {
            context.run_later(CLOSE_TIMEOUT, |_, context| context.stop());
        }
    }
}
