//! Moves a session to another worker.
//!
//! A session moves between two batches, when nothing of it is on its worker or router: all replies
//! are written, and it waits for no background work. It hands its socket and its [`PortableState`]
//! to the other worker's gateway, which starts a new actor with them.
//!
//! - Subscriptions, tracked keys and watches belong to the client's id, and need no change.
//! - A blocked client moves too. Its command keeps the router that it began with.
//! - Pushes and signals wait in the client's queues meanwhile.
//! - The new actor looks for what the gateways have announced in between (`Session::arrive`).

use std::mem::{replace, take};

use actix::ActorContext;
use keyval_dispatch::transaction::Transaction;
use keyval_pipeline::Pipeline;

use super::actor::{Context, Handles};
use super::blocking::Blocking;
use super::connection::Connection;
use super::input::Input;
use super::login::Login;
use super::message_order::MessageOrder;
use super::pubsub::Listening;
use super::scripting::Suspension;
use super::statistics::ClientStatistics;
use super::topology::Notices;
use super::{FIRST_COMMAND_TIMEOUT, IdleTimeoutChanged, Session};
use crate::actors::client::gateway::Departed;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::clients::Client;
use crate::actors::state::messages::WorkersChanged;
use crate::actors::state::node::Node;
use crate::io::streams::{Reader, Stream};

/// What a session keeps when it moves. [`Session`] and its `Core` describe the fields.
pub struct PortableState {
    pub(super) input: Input,
    pub(super) pipeline: Pipeline,
    pub(super) statistics: ClientStatistics,
    pub(super) held: usize,
    pub(super) connection: Connection,
    pub(super) login: Login,
    pub(super) transaction: Transaction,
    pub(super) listening: Listening,
    pub(super) message_order: MessageOrder,
    pub(super) suspension: Suspension,
    pub(super) blocking: Blocking,
    pub(super) is_suspended_mute: bool,
    pub(super) notices: Notices,
}

impl PortableState {
    /// The state of a new connection. Also sets the deadline for its first command.
    pub fn new(node: &Node, client: &Client) -> Self {
        let mut connection = Connection::new(client);
        let login = Login::new(node, &mut connection, client.is_internal());
        let timeout =
            if connection.is_authenticated() { node.server.idle_timeout() } else { Some(FIRST_COMMAND_TIMEOUT) };
        client.set_deadline(timeout.map(|timeout| node.now().instant + timeout.max(FIRST_COMMAND_TIMEOUT)));
        Self {
            input: Input::new(connection.limits()),
            pipeline: Pipeline::new(connection.ordering(node)),
            statistics: ClientStatistics::default(),
            held: 0,
            connection,
            login,
            transaction: Transaction::default(),
            listening: Listening::default(),
            message_order: MessageOrder::default(),
            suspension: Suspension::None,
            blocking: Blocking::default(),
            is_suspended_mute: false,
            notices: Notices::default(),
        }
    }
}

/// Whether a session is on the worker that should serve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Residence {
    Settled,
    /// It may belong on another worker, and looks that up as soon as it can move.
    Unsettled,
    /// It has handed everything over, and only has to stop.
    Moved,
}

impl Session {
    /// Whether the session should call [`Session::move_away`] now.
    #[inline]
    pub(super) fn is_ready_to_move(&mut self) -> bool {
        if self.residence != Residence::Unsettled || !self.is_between_batches() {
            return false;
        }
        self.residence = Residence::Settled;
        self.core.node.active_workers.worker_for(self.core.client.id) != self.core.worker.number
            && !self.core.node.is_closing()
    }

    fn is_between_batches(&self) -> bool {
        let is_written = self.core.output.buffer.is_empty()
            && !self.core.answered
            && !self.is_in_loop
            && !self.core.output.is_draining;
        let has_command = self.held_command.is_some() || self.exec_tail.is_some();
        let is_suspended = !self.core.suspension.is_none() && !self.blocking.is_running();
        let is_open = !self.core.closing && !self.core.has_departed() && self.core.output.is_open();
        self.core.pipeline.is_done() && is_written && !has_command && !is_suspended && is_open
    }

    /// Hands the connection to the gateway, which passes it on to the right worker, and stops.
    #[cold]
    pub(super) fn move_away(&mut self, reader: Reader, context: &mut Context) {
        context.stop();
        let writer = self.core.output.take_writer().expect("only an open connection moves");
        let stream = match Stream::join(reader, writer).detach() {
            Ok(stream) => stream,
            Err(error) => return tracing::warn!(%error, "closed a connection that could not move to another worker"),
        };
        let state = Box::new(self.take_portable_state());
        self.residence = Residence::Moved;
        deliver(&self.gateway, Departed { client: self.core.client.clone(), stream, state });
    }

    fn take_portable_state(&mut self) -> PortableState {
        assert!(self.core.pipeline.is_done(), "a session moves between batches");
        self.core.pipeline.close(&mut self.core.worker.pipelines.borrow_mut());
        self.blocking.prepare_move(&self.core.router);
        PortableState {
            input: replace(&mut self.input, Input::new(self.core.connection.limits())),
            pipeline: replace(&mut self.core.pipeline, Pipeline::new(self.core.connection.ordering(&self.core.node))),
            statistics: self.core.statistics.take_client(),
            held: self.held,
            connection: self.core.connection.clone(),
            login: take(&mut self.login),
            transaction: take(&mut self.transaction),
            listening: take(&mut self.listening),
            message_order: take(&mut self.message_order),
            suspension: take(&mut self.core.suspension),
            blocking: take(&mut self.blocking),
            is_suspended_mute: self.core.is_suspended_mute,
            notices: take(&mut self.notices),
        }
    }

    /// Catches up with what has changed while no gateway knew this session.
    pub(super) fn arrive(&mut self, context: &mut Context) {
        self.follow_users(context);
        self.blocking.arm_timer(&mut self.core, context);
        // A move must not extend a deadline, so only a timeout that was switched on or off is applied.
        if self.core.client.deadline().is_some() != self.progress_timeout().is_some() {
            self.handle(IdleTimeoutChanged, context);
        }
    }
}

impl Handles<WorkersChanged> for Session {
    fn handle(&mut self, _: WorkersChanged, _context: &mut Context) {
        self.residence = Residence::Unsettled;
    }
}
