//! One client's connection: its bytes become commands, and their replies become bytes, in order.
//!
//! The session owns the socket, the buffers and the timers. Its `Pipeline` decides where and when each command runs (`input`, `steps`).
//! Its `actor` reads the socket. Most replies are written by the one loop that serves all sessions of the worker (`session_loop`).
//!
//! The commands of one read are a batch. Nothing more is read while replies of a batch are outstanding. The client's next
//! commands wait in the socket's buffer, so a client that sends faster than the mesh answers is slowed down rather than refused.
//! Replies are written as soon as they are known. A client that does not read them is disconnected by a limit on their bytes, and
//! until then its input is buffered (`input::read_ahead`). The commands of a client that has gone still run (`departure`).
//! A node that leaves or is cut off closes its connections (`dismissal`).
//! Between two batches a session can move to another worker (`migration`).
//!
//! Each job with state has a type: `Input`, `Output`, `Login`, `Transaction`, `Listening`, `Blocking`, `MessageOrder`, `OtherClients`
//! and `Notices`. A job borrows the session's `Core` to reply, send requests or wait. `Session` itself only decides which job is next.

mod actor;
mod blocking;
mod census;
mod connection;
mod control;
mod core;
mod coverage;
mod departure;
mod discovery;
mod dismissal;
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
mod output;
mod planning;
mod pubsub;
mod redirects;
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
mod wait;

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use actix::{ActorContext, Addr, Message};
use keyval_dispatch::transaction::Transaction;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_pipeline::MAX_UNREAD_BYTES;

use crate::actors::client::gateway::Gateway;
use crate::actors::client::router::Router;
use crate::actors::client::search::QueryControl;
use crate::actors::runtime::read_batching::ClientActivity;
use crate::actors::state::client_memory::STEP;
use crate::actors::state::client_meter::Buffers;
use crate::actors::state::client_signals::{Signal, Signalled};
use crate::actors::state::clients::Client;
use crate::actors::state::node::Node;
use crate::actors::store::worker::Worker;
use crate::io::streams::{Reader, Stream};

use self::core::Core;
pub use actor::SessionActor;
use actor::{Context, Handles};
use blocking::Blocking;
use dismissal::Dismissal;
pub use dismissal::{CutOff, CutOffSince};
use input::Input;
use login::Login;
use message_order::MessageOrder;
pub use migration::PortableState;
use migration::Residence;
use other_clients::OtherClients;
use output::Output;
use pubsub::Listening;
pub use reply_cache::ReplyCache;
pub use server::IdleTimeoutChanged;
pub use session_loop::SessionLoop;
use statistics::Statistics;
use topology::Notices;

/// A session refills and writes its output buffer about this many times before it yields, however fast the client reads.
const MAX_WRITES_PER_TURN: usize = 4;

/// How long a new connection that needs a login may stay silent. The idle timeout of others is no shorter at first.
const FIRST_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest time for which a client may pause in sending a command or in reading its replies.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The shorter timeout for a client whose unread replies exceed `client.output_limit`.
const OVER_LIMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells a session that its client's deadline for sending or reading has passed. The gateway actor checks once a second.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Overdue;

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
    core: Core,
    gateway: Addr<Gateway>,
    residence: Residence,
    /// Present until the actor starts to read.
    reader: Option<Reader>,
    input: Input,
    /// The memory last reported for this client, in bytes.
    held: usize,
    login: Login,
    transaction: Transaction,
    exec_tail: Option<Box<exec_tail::ExecTail>>,
    listening: Listening,
    message_order: MessageOrder,
    /// The command that `CLIENT PAUSE` holds.
    held_command: Option<CommandArgsVec>,
    blocking: Blocking,
    queries: QueryControl,
    other_clients: OtherClients,
    notices: Notices,
    dismissal: Dismissal,
    reply_cache: Rc<RefCell<ReplyCache>>,
    session_loop: Rc<SessionLoop>,
    /// Wakes the actor. Present once that has run.
    task: Option<Waker>,
    /// The worker's loop has input or replies of this session, and will call [`Session::leave_loop`].
    is_in_loop: bool,
    /// The session takes no commands, and its actor will be woken by the next input.
    is_watching_socket: bool,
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
        let core = Core {
            node,
            worker,
            router,
            address,
            client,
            connection: state.connection,
            pipeline: state.pipeline,
            statistics,
            output: Output::new(writer),
            suspension: state.suspension,
            has_caught_up: false,
            is_suspended_mute: state.is_suspended_mute,
            answered: false,
            closing: false,
            input_closed: false,
        };
        Self {
            core,
            gateway,
            // The plan may have changed since the connection was sent here.
            residence: Residence::Unsettled,
            reader,
            input: state.input,
            held: state.held,
            login: state.login,
            transaction: state.transaction,
            exec_tail: None,
            listening: state.listening,
            message_order: state.message_order,
            held_command: None,
            blocking: state.blocking,
            queries: QueryControl::default(),
            other_clients: OtherClients::default(),
            notices: state.notices,
            dismissal: Dismissal::default(),
            reply_cache,
            session_loop,
            task: None,
            is_in_loop: false,
            is_watching_socket: false,
            activity: ClientActivity::default(),
        }
    }

    /// Whether the session can start more commands now.
    #[inline]
    fn accepts_commands(&self) -> bool {
        let is_busy = self.is_in_loop || !self.core.is_answered() || self.held_command.is_some();
        !is_busy && !self.core.closing && self.core.output.buffer.len() < MAX_UNREAD_BYTES
    }

    /// Whether to keep buffering the input of a client that is not reading its replies. Never for an unauthenticated client.
    fn reads_ahead(&self) -> bool {
        self.core.output.is_stuck
            && self.core.connection.is_authenticated()
            && self.input.read_ahead_bytes() < self.core.node.settings.client.query_limit
    }

    /// Writes the known replies, sets the next deadline, and closes if the session is finished.
    fn settle(&mut self, context: &mut Context) {
        self.blocking.interrupt_if_closing(&mut self.core, &mut self.listening, context);
        // Encode only as much as the socket takes. An unencoded reply shares its values with the keyspace, and needs no extra memory.
        for round in 0.. {
            self.dismissal.hide_refusals(&mut self.core);
            self.core.statistics.record_replies(&self.core.pipeline.batch);
            self.notices.write(&mut self.core);
            let more = self.core.pipeline.batch.write(&mut self.core.output.buffer, MAX_UNREAD_BYTES, |text| {
                self.core.node.clients.record_error(text)
            }) || self.run_deferred()
                || self.resume_transaction()
                || self.continue_exec_tail(context)
                || self.resume_scripting(context)
                || self.listening.write_pushes(&mut self.core, self.blocking.is_in_doubt());
            self.notices.write(&mut self.core);
            self.core.output.note_peak();
            if round >= MAX_WRITES_PER_TURN && !self.core.output.buffer.is_empty() {
                self.core.drain(context);
                break;
            }
            self.flush(context);
            if !more || !self.core.output.buffer.is_empty() {
                break;
            }
        }
        self.core.set_timeout(self.progress_timeout());
        self.report_memory(context);
        self.dismissal.note_progress(&self.core);
        if self.core.closing && self.core.is_answered() && self.core.output.buffer.is_empty() {
            self.core.close_gracefully(context);
        }
    }

    /// Does what [`Session::settle`] does in the common case, for which the actor is not needed.
    /// Returns false if the actor must do the rest.
    #[inline]
    fn try_settle(&mut self) -> bool {
        let is_open = !self.core.closing
            && !self.core.output.is_draining
            && !self.core.has_departed()
            && !self.core.must_buffer_input();
        if !is_open {
            return false;
        }
        if !self.core.holds_replies() {
            let has_other_output = !self.notices.is_empty() || self.core.client.pushes.bytes() > 0;
            let has_sequel =
                self.core.pipeline.batch.is_sealed() || !self.core.suspension.is_none() || self.exec_tail.is_some();
            if has_other_output || has_sequel || !self.core.write_known_replies() {
                return false;
            }
        }
        self.core.output.release(&self.core.worker);
        self.core.set_timeout(self.progress_timeout());
        if self.count_memory() {
            self.core.node.evict_client(self.core.client.id);
        }
        self.dismissal.note_progress(&self.core);
        true
    }

    /// Ends the session's part in a run of the worker's loop, and wakes the actor if that has work.
    #[inline]
    fn leave_loop(&mut self) {
        self.is_in_loop = false;
        self.core.advance();
        self.core.answered |= !self.try_settle();
        let misses_input =
            !self.is_watching_socket || self.input.has_unparsed() || self.residence == Residence::Unsettled;
        if self.core.answered || misses_input && self.accepts_commands() {
            self.task.iter().for_each(Waker::wake_by_ref);
        }
    }

    /// How long the client may make no progress from now on. None means indefinitely.
    #[inline]
    fn progress_timeout(&self) -> Option<Duration> {
        let settings = &self.core.node.settings.client;
        match () {
            () if !self.core.output.buffer.is_empty()
                && (self.core.output.is_draining || !self.core.holds_replies()) =>
            {
                let unread = self.core.output.buffer.len() + self.core.pipeline.batch.unwritten_bytes();
                if unread > settings.output_limit { Some(OVER_LIMIT_TIMEOUT) } else { self.pause_timeout() }
            }
            // The client is waiting for a reply, so it has no deadline.
            () if !self.core.pipeline.batch.is_done()
                || self.held_command.is_some()
                || !self.core.suspension.is_none() =>
            {
                None
            }
            () if self.core.closing || !self.input.is_empty() => self.pause_timeout(),
            () => self.core.idle_timeout(),
        }
    }

    /// How long the client may pause in the middle of a command or of its replies. Its buffers are limited by their bytes, so it
    /// counts as idle, unless it has not logged in, is leaving, or cannot finish sending because its buffered input is full.
    #[cold]
    fn pause_timeout(&self) -> Option<Duration> {
        let is_full = self.input.read_ahead_bytes() >= self.core.node.settings.client.query_limit;
        if self.core.closing || is_full || !self.core.connection.is_authenticated() {
            return Some(STALL_TIMEOUT);
        }
        self.core.idle_timeout().map(|timeout| timeout.max(STALL_TIMEOUT))
    }

    /// Reports the size of this client's buffers if it has changed much. Disconnects a client if `client.memory_limit` is exceeded.
    fn report_memory(&mut self, context: &mut Context) {
        if self.count_memory() {
            self.core.evict(self.held, context);
        }
    }

    /// Like [`Session::report_memory`], but returns whether this client must be disconnected.
    #[inline]
    fn count_memory(&mut self) -> bool {
        let input = self.input.buffered_bytes();
        let arguments = self.input.argument_bytes(self.core.is_answered() && self.held_command.is_none());
        let (transaction, encoded, unencoded) =
            (self.transaction.memory(), self.core.output.buffer.len(), self.core.pipeline.batch.held());
        self.core.client.meter.record_buffers(Buffers { input, arguments, transaction, encoded, unencoded });
        let held = input
            + arguments
            + transaction
            + unencoded
            + self.core.output.peak_bytes()
            + self.core.client.pushes.bytes();
        let held = if self.core.connection.state.no_evict { 0 } else { held - held % STEP };
        if std::mem::replace(&mut self.held, held) == held {
            return false;
        }
        match self.core.node.clients.buffers.hold(
            self.core.client.id,
            held,
            self.core.node.settings.client.memory_limit,
        ) {
            Some(id) if id == self.core.client.id => return true,
            Some(id) => self.core.node.evict_client(id),
            None => {}
        }
        false
    }

    fn flush(&mut self, context: &mut Context) {
        match self.core.output.write(&self.core.node, &self.core.client) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.core.drain(context),
            Err(_) => self.lose_output(context),
        }
        self.core.output.release(&self.core.worker);
    }
}

impl Handles<Later> for Session {
    fn handle(&mut self, later: Later, _context: &mut Context) {
        self.core.pipeline.batch.answer_later(later.place, later.reply);
        self.core.answered = true;
    }
}

impl Handles<Overdue> for Session {
    fn handle(&mut self, _: Overdue, context: &mut Context) {
        // Ignore the timeout if the client has sent a command in the meantime, or if its replies are about to be written.
        let is_put_off = self.core.client.deadline().is_none_or(|at| self.core.node.now().instant < at);
        if is_put_off || self.is_in_loop || self.core.answered {
            return;
        }
        match self.core.output.buffer.len() + self.core.pipeline.batch.unwritten_bytes() {
            0 => tracing::debug!(client = %self.core.client.from, "closed a connection that timed out"),
            unread => {
                tracing::info!(client = %self.core.client.from, unread, "disconnected a client that does not read its replies")
            }
        }
        context.stop();
    }
}

impl Handles<Signalled> for Session {
    fn handle(&mut self, _: Signalled, context: &mut Context) {
        for signal in self.core.client.signals.take() {
            match signal {
                Signal::Evict if self.core.client.is_killed() => context.stop(),
                Signal::Evict => self.core.evict(self.held, context),
                Signal::Unblock(interruption) => {
                    self.blocking.on_unblock(&mut self.core, &mut self.listening, interruption, context)
                }
                Signal::BlockingAnswer(id, reply) => {
                    self.blocking.on_answer(&mut self.core, &mut self.listening, id, reply, context)
                }
                Signal::Notice(notice) => self.notices.add(&mut self.core, notice),
                Signal::AwaitWrites(hold) => self.dismissal.hold_pause(hold, &self.core),
                Signal::Demoted => self.on_demoted(context),
            }
        }
    }
}
