//! One client's connection: its bytes become commands, and their replies become bytes, in order.
//!
//! The session owns the socket, the buffers and the timers. Its `Pipeline` decides where and when each command runs (`input`, `steps`).
//! Its `actor` reads the socket. Most replies are written by the one loop that serves all sessions of the worker (`session_loop`).
//!
//! The commands of one read are a batch. Nothing more is read while replies of a batch are outstanding. The client's next
//! commands wait in the socket's buffer, so a client that sends faster than the mesh answers is slowed down rather than refused.
//! Replies are written as soon as they are known. A client that does not read them is disconnected by a limit on their bytes, and
//! until then its input is buffered (`read_ahead`). The commands of a client that has gone still run (`departure`).
//! Between two batches a session can move to another worker (`migration`).

mod actor;
mod blocking;
mod census;
mod connection;
mod control;
mod departure;
mod discovery;
mod dispatch;
mod draining;
mod exec_tail;
mod host;
mod input;
mod login;
mod message_order;
mod migration;
mod monitor;
mod multi_key;
mod notable;
mod other_clients;
mod planning;
mod pubsub;
mod read_ahead;
mod reading;
mod reply_cache;
mod scripting;
mod search;
mod server;
mod session_loop;
mod statistics;
mod steps;
mod topology;
mod tracking;
mod transaction;

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use actix::{ActorContext, Addr, AsyncContext, Message};
use bytes::{Buf, BytesMut};
use keyval_commands::errors;
use keyval_commands::transaction::Transaction;
use keyval_control::compatibility::Compatibility;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::response::ErrorCode;
use keyval_pipeline::{MAX_UNREAD_BYTES, Pipeline};
use keyval_resp::Parser;

use crate::actors::client::gateway::Gateway;
use crate::actors::client::router::Router;
use crate::actors::client::search::QueryControl;
use crate::actors::runtime::read_batching::ClientActivity;
use crate::actors::state::client_memory::STEP;
use crate::actors::state::client_meter::Buffers;
use crate::actors::state::client_signals::{Signal, Signalled};
use crate::actors::state::clients::Client;
use crate::actors::state::node::{CLIENT_DRAIN_TIME, Node};
use crate::actors::store::worker::Worker;
use crate::io::streams::{Reader, Stream, Writer};

pub use actor::SessionActor;
use actor::{Context, Handles};
use blocking::Blocking;
use connection::Connection;
use draining::Draining;
use login::Login;
use message_order::MessageOrder;
pub use migration::PortableState;
use migration::Residence;
use pubsub::Listening;
use read_ahead::ReadAhead;
pub use reply_cache::ReplyCache;
use scripting::Suspension;
pub use server::IdleTimeoutChanged;
pub use session_loop::SessionLoop;
use statistics::Statistics;
use topology::Notices;

/// A session refills and writes its output buffer about this many times before it yields, however fast the client reads.
const MAX_WRITES_PER_TURN: usize = 4;

/// The output buffer is sized in steps of this many bytes.
const OUTPUT_STEP: usize = 512;

/// How long a new connection that needs a login may stay silent. The idle timeout of others is no shorter at first.
const FIRST_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest time for which a client may pause in sending a command or in reading its replies.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The shorter timeout for a client whose unread replies exceed `client.output_limit`.
const OVER_LIMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for the client to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells a session that its client's deadline for sending or reading has passed. The gateway actor checks once a second.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Overdue;

/// The node is shutting down: send the known replies and close.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct CloseForShutdown;

/// The reply to a command that another actor executes.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct Later {
    place: usize,
    reply: Reply,
}

/// What a session uses of its worker.
pub struct Place {
    pub node: Arc<Node>,
    pub worker: Rc<Worker>,
    pub router: Addr<Router>,
    pub gateway: Addr<Gateway>,
    pub reply_cache: Rc<RefCell<ReplyCache>>,
    pub session_loop: Rc<SessionLoop>,
}

/// The state of one connection. What outlasts a batch also belongs in [`PortableState`].
pub struct Session {
    node: Arc<Node>,
    client: Arc<Client>,
    router: Addr<Router>,
    gateway: Addr<Gateway>,
    residence: Residence,
    reader: Option<Reader>,
    /// The write half of the socket. `None` once nothing more will be written.
    writer: Option<Writer>,
    parser: Parser,
    input: BytesMut,
    /// Input that was buffered while the session accepted no commands. It is parsed after `input`.
    read_ahead: ReadAhead,
    /// Whether `input` may still hold a complete command, to be run before the socket is read again.
    unparsed: bool,
    pipeline: Pipeline,
    statistics: Statistics,
    /// Bytes of the input that became the commands of the batch.
    parsed: usize,
    /// The memory last reported for this client, in bytes.
    held: usize,
    connection: Connection,
    login: Login,
    transaction: Transaction,
    exec_tail: Option<Box<exec_tail::ExecTail>>,
    listening: Listening,
    message_order: MessageOrder,
    /// The command that `CLIENT PAUSE` holds.
    held_command: Option<CommandArgsVec>,
    suspension: Suspension,
    blocking: Blocking,
    queries: QueryControl,
    /// The clients of other nodes that the commands of the current `EXEC` select.
    other_clients: Option<other_clients::Prepared>,
    /// Set when a command is dispatched again after a wait (for the commander, for example), so that it does not wait a second time.
    has_caught_up: bool,
    /// Whether `CLIENT REPLY` suppresses the reply to the command that the session is waiting for.
    is_suspended_mute: bool,
    notices: Notices,
    reply_cache: Rc<RefCell<ReplyCache>>,
    worker: Rc<Worker>,
    session_loop: Rc<SessionLoop>,
    address: Addr<SessionActor>,
    /// Wakes the actor. Present once that has run.
    task: Option<Waker>,
    output: BytesMut,
    /// The peak length of `output` since it was last empty. That memory is still allocated.
    longest: usize,
    /// The size of the last write to the socket, used as the capacity of the next output buffer.
    last_write_bytes: usize,
    /// Replies have arrived and are not written yet.
    answered: bool,
    /// The worker's loop has input or replies of this session, and will call [`Session::leave_loop`].
    is_in_loop: bool,
    /// The last read was exactly one raw command, so the next is probably one too.
    sends_single_commands: bool,
    /// The session takes no commands, and its actor will be woken by the next input.
    is_watching_socket: bool,
    /// A future is writing the output as the client reads it.
    draining: bool,
    /// The client has not read its replies for a while, perhaps because it first wants to finish sending a pipeline.
    stuck: bool,
    /// The connection is closing, so no more commands are accepted.
    closing: bool,
    /// The client has closed its side.
    input_closed: bool,
    /// A write to the client has failed, so replies are dropped.
    output_lost: bool,
    activity: ClientActivity,
}

impl Session {
    /// Creates the session of a new connection, or of one that has moved here. Without a stream it
    /// only releases what the client holds.
    pub fn new(
        place: Place,
        address: Addr<SessionActor>,
        client: Arc<Client>,
        stream: Option<Stream>,
        state: PortableState,
    ) -> Self {
        let Place { node, worker, router, gateway, reply_cache, session_loop } = place;
        let (reader, writer) = stream.map(Stream::split).unzip();
        let statistics = Statistics::new(node.clone(), worker.clone(), &client, state.statistics);
        Self {
            node,
            client,
            router,
            gateway,
            // The plan may have changed since the connection was sent here.
            residence: Residence::Unsettled,
            reader,
            writer,
            parser: state.parser,
            input: state.input,
            read_ahead: state.read_ahead,
            unparsed: state.unparsed,
            pipeline: state.pipeline,
            statistics,
            parsed: state.parsed,
            held: state.held,
            connection: state.connection,
            login: state.login,
            transaction: state.transaction,
            exec_tail: None,
            listening: state.listening,
            message_order: state.message_order,
            held_command: None,
            suspension: state.suspension,
            blocking: state.blocking,
            queries: QueryControl::default(),
            other_clients: None,
            has_caught_up: false,
            is_suspended_mute: state.is_suspended_mute,
            notices: state.notices,
            reply_cache,
            worker,
            session_loop,
            address,
            task: None,
            output: BytesMut::new(),
            longest: 0,
            last_write_bytes: 0,
            answered: false,
            is_in_loop: false,
            sends_single_commands: false,
            is_watching_socket: false,
            draining: false,
            stuck: false,
            closing: false,
            input_closed: false,
            output_lost: false,
            activity: ClientActivity::default(),
        }
    }

    /// Whether all replies are in the output buffer or already sent.
    fn is_answered(&self) -> bool {
        self.pipeline.is_done() && self.suspension.is_none()
    }

    /// Whether the session can start more commands now.
    #[inline]
    fn accepts_commands(&self) -> bool {
        let is_busy = self.is_in_loop || !self.is_answered() || self.held_command.is_some();
        !is_busy && !self.closing && self.output.len() < MAX_UNREAD_BYTES
    }

    /// Whether to keep buffering the input of a client that is not reading its replies. Never for an unauthenticated client.
    fn reads_ahead(&self) -> bool {
        self.stuck
            && self.connection.is_authenticated()
            && self.read_ahead.held() < self.node.settings.client.query_limit
    }

    /// Whether a write has failed, and its error must wait until the input that the client has sent without knowing that is buffered.
    #[inline]
    fn must_buffer_input(&self) -> bool {
        self.pipeline.batch.has_new_failure() && !self.closing && !self.input_closed
    }

    /// Borrows the worker's output buffer, unless the session has one.
    #[inline]
    fn prepare_output(&mut self) {
        if self.output.capacity() == 0 {
            self.output =
                self.worker.buffers.lend_output(self.last_write_bytes.next_multiple_of(OUTPUT_STEP).max(OUTPUT_STEP));
        }
    }

    /// Returns an empty output buffer to the worker: an idle connection keeps none, and a large one is not reused.
    #[inline]
    fn return_output(&mut self) {
        if self.output.is_empty() {
            let output = std::mem::take(&mut self.output);
            if (1..=MAX_UNREAD_BYTES).contains(&output.capacity()) {
                self.worker.buffers.return_output(output);
            }
        }
    }

    /// Adds the reply to the command that is being dispatched.
    fn reply(&mut self, reply: Reply) {
        self.statistics.end_command(Some(&reply));
        self.prepare_output();
        // The clients of the client port know nothing of slots.
        let needs_advice = self.connection.forwards() && ErrorCode::of(&reply) == Some(ErrorCode::CrossSlot);
        let reply = if needs_advice { errors::cross_slot_with_advice() } else { reply };
        let protocol = self.connection.protocol();
        self.pipeline.batch.reply(reply, protocol, &mut self.output, |text| self.node.clients.record_error(text));
    }

    /// Writes the known replies, sets the next deadline, and closes if the session is finished.
    fn settle(&mut self, context: &mut Context) {
        self.interrupt_if_closing(context);
        // Encode only as much as the socket takes. An unencoded reply shares its values with the keyspace, and needs no extra memory.
        for round in 0.. {
            self.statistics.record_replies(&self.pipeline.batch);
            self.write_notices();
            let more = self
                .pipeline
                .batch
                .write(&mut self.output, MAX_UNREAD_BYTES, |text| self.node.clients.record_error(text))
                || self.run_deferred()
                || self.resume_transaction()
                || self.continue_exec_tail(context)
                || self.resume_scripting(context)
                || self.write_pushes();
            self.write_notices();
            self.longest = self.longest.max(self.output.len());
            if round >= MAX_WRITES_PER_TURN && !self.output.is_empty() {
                self.drain(context);
                break;
            }
            self.flush(context);
            if !more || !self.output.is_empty() {
                break;
            }
        }
        self.set_timeout(self.progress_timeout());
        self.report_memory(context);
        if self.closing && self.is_answered() && self.output.is_empty() {
            self.close_gracefully(context);
        }
    }

    /// Whether the known replies wait for others that are due soon, so that all share one write. That is
    /// so for the replies before a raw command or a direct write, and for the `OK` and `QUEUED` before an `EXEC`.
    #[inline]
    fn holds_replies(&self) -> bool {
        let pipeline = &self.pipeline;
        pipeline.has_direct_writes()
            || pipeline.batch.has_queued()
            || self.connection.command == "exec" && pipeline.is_waiting()
    }

    /// Does what [`Session::settle`] does in the common case, for which the actor is not needed.
    /// Returns false if the actor must do the rest.
    #[inline]
    fn try_settle(&mut self) -> bool {
        let is_open = !self.closing && !self.draining && !self.has_departed() && !self.must_buffer_input();
        if !is_open {
            return false;
        }
        if !self.holds_replies() {
            let has_other_output = !self.notices.is_empty() || self.client.pushes.bytes() > 0;
            let has_sequel = self.pipeline.batch.is_sealed() || !self.suspension.is_none() || self.exec_tail.is_some();
            if has_other_output || has_sequel || !self.write_known_replies() {
                return false;
            }
        }
        self.return_output();
        self.set_timeout(self.progress_timeout());
        if self.count_memory() {
            self.node.evict_client(self.client.id);
        }
        true
    }

    /// Returns whether the socket has taken all replies that are known.
    #[inline]
    fn write_known_replies(&mut self) -> bool {
        if self.pipeline.batch.has_known_reply() {
            self.prepare_output();
            self.statistics.record_replies(&self.pipeline.batch);
            let on_error = |text: &str| self.node.clients.record_error(text);
            if self.pipeline.batch.write(&mut self.output, MAX_UNREAD_BYTES, on_error) {
                return false;
            }
        }
        self.write_output().is_ok()
    }

    /// Ends the session's part in a run of the worker's loop, and wakes the actor if that has work.
    #[inline]
    fn leave_loop(&mut self) {
        self.is_in_loop = false;
        self.advance();
        self.answered |= !self.try_settle();
        let misses_input = !self.is_watching_socket || self.unparsed || self.residence == Residence::Unsettled;
        if self.answered || misses_input && self.accepts_commands() {
            self.task.iter().for_each(Waker::wake_by_ref);
        }
    }

    /// How long the client may make no progress from now on. None means indefinitely.
    #[inline]
    fn progress_timeout(&self) -> Option<Duration> {
        let settings = &self.node.settings.client;
        match () {
            () if !self.output.is_empty() && (self.draining || !self.holds_replies()) => {
                let unread = self.output.len() + self.pipeline.batch.unwritten_bytes();
                if unread > settings.output_limit { Some(OVER_LIMIT_TIMEOUT) } else { self.pause_timeout() }
            }
            // The client is waiting for a reply, so it has no deadline.
            () if !self.pipeline.batch.is_done() || self.held_command.is_some() || !self.suspension.is_none() => None,
            () if self.closing || !self.input.is_empty() => self.pause_timeout(),
            () => self.idle_timeout(),
        }
    }

    /// How long the client may pause in the middle of a command or of its replies. Its buffers are limited by their bytes, so it
    /// counts as idle, unless it has not logged in, is leaving, or cannot finish sending because its buffered input is full.
    #[cold]
    fn pause_timeout(&self) -> Option<Duration> {
        let is_full = self.read_ahead.held() >= self.node.settings.client.query_limit;
        let always_limits = self.node.settings.compatibility < Compatibility::V0_3;
        if self.closing || is_full || always_limits || !self.connection.is_authenticated() {
            return Some(STALL_TIMEOUT);
        }
        self.idle_timeout().map(|timeout| timeout.max(STALL_TIMEOUT))
    }

    #[inline]
    fn idle_timeout(&self) -> Option<Duration> {
        let state = &self.connection.state;
        let timeout = self.node.server.idle_timeout()?;
        (!state.subscriptions.any() && !state.is_monitor && !self.client.is_internal()).then_some(timeout)
    }

    fn set_timeout(&self, timeout: Option<Duration>) {
        self.client.set_deadline(timeout.map(|timeout| self.node.now().instant + timeout));
    }

    /// Reports the size of this client's buffers if it has changed much. Disconnects a client if `client.memory_limit` is exceeded.
    fn report_memory(&mut self, context: &mut Context) {
        if self.count_memory() {
            self.evict(context);
        }
    }

    /// Like [`Session::report_memory`], but returns whether this client must be disconnected.
    #[inline]
    fn count_memory(&mut self) -> bool {
        let unanswered = if self.is_answered() && self.held_command.is_none() { 0 } else { self.parsed };
        let (input, arguments) = (self.read_ahead.held() + self.input.len(), self.parser.held_bytes() + unanswered);
        let (transaction, encoded, unencoded) =
            (self.transaction.memory(), self.output.len(), self.pipeline.batch.held());
        self.client.meter.record_buffers(Buffers { input, arguments, transaction, encoded, unencoded });
        let held = input + arguments + transaction + unencoded + self.longest + self.client.pushes.bytes();
        let held = if self.connection.state.no_evict { 0 } else { held - held % STEP };
        if std::mem::replace(&mut self.held, held) == held {
            return false;
        }
        match self.node.clients.buffers.hold(self.client.id, held, self.node.settings.client.memory_limit) {
            Some(id) if id == self.client.id => return true,
            Some(id) => self.node.evict_client(id),
            None => {}
        }
        false
    }

    fn evict(&mut self, context: &mut Context) {
        if context.state().alive() {
            let (client, bytes) = (self.client.from, self.held);
            tracing::warn!(%client, bytes, "disconnected a client with large buffers: all clients together exceed client.memory_limit");
            self.node.clients.record_eviction();
            context.stop();
        }
    }

    fn flush(&mut self, context: &mut Context) {
        match self.write_output() {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.drain(context),
            Err(_) => self.lose_output(context),
        }
        self.return_output();
    }

    /// Writes the output until it is empty, or the socket takes no more.
    #[inline]
    fn write_output(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            let Some(writer) = self.writer.as_mut().filter(|_| !self.output_lost) else {
                self.output.clear();
                break;
            };
            let count = writer.try_write(&self.output)?;
            self.wrote(count);
        }
        self.longest = 0;
        Ok(())
    }

    /// Starts the future that writes the remaining output as the client reads it.
    fn drain(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.draining, true) {
            context.spawn(Draining::default());
        }
    }

    fn wrote(&mut self, count: usize) {
        self.stuck = false;
        if count == self.output.len() {
            self.last_write_bytes = count.min(MAX_UNREAD_BYTES);
            self.output.clear();
        } else {
            self.output.advance(count);
        }
        if !self.client.is_internal() {
            self.node.clients.record_output(count as u64);
        }
        self.client.meter.record_output(count as u64);
    }

    /// Closes our side and waits briefly for the client's. Closing at once would discard the replies that it has not read.
    fn close_gracefully(&mut self, context: &mut Context) {
        if self.input_closed {
            return context.stop();
        }
        if self.writer.take().is_some() {
            context.run_later(CLOSE_TIMEOUT, |_, context| context.stop());
        }
    }
}

impl Handles<Later> for Session {
    fn handle(&mut self, later: Later, _context: &mut Context) {
        self.pipeline.batch.answer_later(later.place, later.reply);
        self.answered = true;
    }
}

impl Handles<Overdue> for Session {
    fn handle(&mut self, _: Overdue, context: &mut Context) {
        // Ignore the timeout if the client has sent a command in the meantime, or if its replies are about to be written.
        let is_put_off = self.client.deadline().is_none_or(|at| self.node.now().instant < at);
        if is_put_off || self.is_in_loop || self.answered {
            return;
        }
        match self.output.len() + self.pipeline.batch.unwritten_bytes() {
            0 => tracing::debug!(client = %self.client.from, "closed a connection that timed out"),
            unread => {
                tracing::info!(client = %self.client.from, unread, "disconnected a client that does not read its replies")
            }
        }
        context.stop();
    }
}

impl Handles<Signalled> for Session {
    fn handle(&mut self, _: Signalled, context: &mut Context) {
        for signal in self.client.signals.take() {
            match signal {
                Signal::Evict if self.client.is_killed() => context.stop(),
                Signal::Evict => self.evict(context),
                Signal::Unblock(interruption) => self.on_unblock(interruption, context),
                Signal::BlockingAnswer(id, reply) => self.on_blocking_answer(id, reply, context),
                Signal::BlockingDeclined(id) => self.on_blocking_declined(id, context),
                Signal::Notice(notice) => self.on_notice(notice),
            }
        }
    }
}

impl Handles<CloseForShutdown> for Session {
    fn handle(&mut self, _: CloseForShutdown, context: &mut Context) {
        self.closing = true;
        self.settle(context);
        // Give the commands in flight most of the drain time to finish, then fail those that are still unanswered.
        context.run_later(CLIENT_DRAIN_TIME * 4 / 5, |actor, context| {
            let mut session = actor.0.borrow_mut();
            session.pipeline.fail_unanswered();
            session.settle(context);
        });
    }
}
