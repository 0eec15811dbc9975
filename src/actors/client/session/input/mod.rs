//! Takes the commands of one read, in order. The pipeline starts those that can run from their raw bytes. The session parses each of the
//! others, and answers it or adds requests for the router (`dispatch`).

mod read_ahead;
mod reading;

use bytes::{Buf, BytesMut};
use keyval_messages::batch::MAX_BATCH_COMMANDS;
use keyval_pipeline::{Pipeline, Turn};
use keyval_resp::{Limits, Parser, ProtocolError};
use keyval_store::direct::ParsedCommand;
use keyval_store::store::Store;
use keyval_types::{Instant, Now};

use self::read_ahead::ReadAhead;
pub(super) use self::reading::Reading;
use super::Session;
use super::actor::Context;
use super::host::SessionHost;
use super::multi_key;
use crate::actors::runtime::read_batching;
use crate::actors::store::waiting::session_ticket;

/// A longer command is not copied just to prefetch its key together with those of other clients.
const MAX_SINGLE_BYTES: usize = 2 << 10;

/// After this much input has been parsed at once, the input buffer is reallocated, to free the memory that it grew by.
const LONG_INPUT_BYTES: usize = 128 << 10;

/// Longer output is written at once, without waiting for the other clients of the worker to be read.
const MAX_DEFERRED_OUTPUT_BYTES: usize = 16 << 10;

/// What a client has sent, and the session has not started yet.
pub(super) struct Input {
    parser: Parser,
    buffer: BytesMut,
    /// Input that was buffered while the session accepted no commands. It is parsed after `buffer`.
    read_ahead: ReadAhead,
    /// Whether `buffer` may still hold a complete command, to be run before the socket is read again.
    is_unparsed: bool,
    /// The bytes that became the commands of the batch.
    parsed_bytes: usize,
    /// The last read was exactly one raw command, so the next is probably one too.
    is_single_command: bool,
}

impl Input {
    pub fn new(limits: Limits) -> Self {
        Self {
            parser: Parser::new(limits),
            buffer: BytesMut::new(),
            read_ahead: ReadAhead::default(),
            is_unparsed: false,
            parsed_bytes: 0,
            is_single_command: false,
        }
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.parser.set_limits(limits);
    }

    /// The bytes that will be parsed next.
    pub fn unparsed(&self) -> &[u8] {
        &self.buffer
    }

    /// Whether no command has begun to arrive.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Whether a complete command may wait in the buffer.
    #[inline]
    pub fn has_unparsed(&self) -> bool {
        self.is_unparsed
    }

    #[inline]
    pub fn read_ahead_bytes(&self) -> usize {
        self.read_ahead.held()
    }

    /// The memory of the input that is not parsed.
    #[inline]
    pub fn buffered_bytes(&self) -> usize {
        self.read_ahead.held() + self.buffer.len()
    }

    /// The memory of the parsed arguments. Those of the batch count until it is answered.
    #[inline]
    pub fn argument_bytes(&self, is_answered: bool) -> usize {
        self.parser.held_bytes() + if is_answered { 0 } else { self.parsed_bytes }
    }
}

impl Session {
    /// Executes the session's buffered input. Returns whether the session should yield to other clients, because it has handled a
    /// whole command or part of a very long one.
    pub(super) fn process_input(&mut self, context: &mut Context) -> bool {
        let mut turn = self.begin_turn(self.core.node.now());
        let length = self.input.buffer.len();
        self.execute_buffered(&mut turn, context);
        self.finish_turn(turn, length, context)
    }

    /// Like [`Session::process_input`], for input in the worker's shared buffer. Only what is left over gets copied.
    pub(super) fn process_shared_input(&mut self, buffer: &[u8], context: &mut Context) -> bool {
        self.input.buffer.clear();
        if self.input.is_single_command && buffer.len() <= MAX_SINGLE_BYTES && read_batching::has_several_clients() {
            self.is_in_loop = true;
            self.session_loop.start_soon(self.core.client.id, buffer);
            return true;
        }
        let mut turn = self.begin_turn(self.core.node.now());
        let consumed = self.execute_in_place(buffer, &mut turn, context);
        self.input.buffer.extend_from_slice(&buffer[consumed..]);
        self.finish_turn(turn, buffer.len(), context)
    }

    /// Starts the input that the session has left to the worker's loop, if that has parsed it as one
    /// command. Otherwise the actor gets it back. `clock` is the loop's latest reading.
    #[inline]
    pub(super) fn start_single(
        &mut self,
        input: &[u8],
        command: Option<ParsedCommand<'_>>,
        store: &mut Store,
        (now, clock): (Now, &mut Instant),
    ) {
        let mut turn = self.begin_turn(now);
        let earlier_command = self.core.connection.command;
        if let Some(command) = command.filter(|command| command.bytes.len() == input.len()) {
            self.start_raw(input, &mut turn, store, Some(clock), |pipeline, turn, context| {
                pipeline.start_parsed(command, turn, context)
            });
        }
        if turn.commands == 0 {
            self.input.buffer.extend_from_slice(input);
            self.input.is_unparsed = true;
            return;
        }
        // A raw command changes nothing else that `CLIENT LIST` shows.
        if std::ptr::eq(earlier_command, turn.last_command) {
            self.core.client.record_time(now.wall_ms);
        } else {
            self.core.connection.record_activity(&self.core.client, now.wall_ms);
        }
        self.record_input(&turn, input.len());
    }

    /// Whether the session waits for something before it starts another command.
    #[inline]
    fn is_paused_by_command(&self) -> bool {
        self.held_command.is_some() || !self.core.suspension.is_none()
    }

    #[inline]
    fn begin_turn(&mut self, now: Now) -> Turn {
        self.core
            .pipeline
            .begin_turn(self.core.connection.ordering(&self.core.node), self.core.worker.routed.is_full());
        Turn::new(now, session_ticket(self.core.client.id))
    }

    /// Whether the next command may start from its raw bytes, without the checks of `dispatch`.
    #[inline]
    pub(super) fn may_start_raw(&self, now: Instant) -> bool {
        let is_logged_in = self.login.is_current(&self.core.node) && self.core.connection.is_authenticated();
        let is_held = self.core.closing || self.transaction.is_open() || self.is_paused_by_command();
        is_logged_in && !is_held && !self.core.is_controlled(now)
    }

    /// Starts the commands at the front of `input` that can run from their raw bytes, here or on another worker or node. Returns
    /// their length in bytes.
    fn execute_in_place(&mut self, input: &[u8], turn: &mut Turn, context: &mut Context) -> usize {
        if input.is_empty() || !self.follow_users(context) || !self.may_start_raw(turn.now.instant) {
            return 0;
        }
        let worker = self.core.worker.clone();
        let store = &mut *worker.store();
        let mut now = turn.now.instant;
        let clock = (turn.commands == 0).then_some(&mut now);
        let consumed =
            self.start_raw(input, turn, store, clock, |pipeline, turn, context| pipeline.start(input, turn, context));
        worker.collect_tally(store);
        consumed
    }

    /// Calls `start` with what the pipeline needs to start commands of `input`, and returns their length
    /// in bytes. `clock` is the latest reading, if nothing has run since, and is kept so.
    #[inline(always)]
    fn start_raw(
        &mut self,
        input: &[u8],
        turn: &mut Turn,
        store: &mut Store,
        clock: Option<&mut Instant>,
        start: impl FnOnce(&mut Pipeline, &mut Turn, &mut keyval_pipeline::Context<'_, SessionHost<'_>>) -> usize,
    ) -> usize {
        self.core.output.prepare(&self.core.worker);
        let mut host = SessionHost {
            node: &self.core.node,
            connection: &self.core.connection,
            login: &self.login,
            message_order: &self.message_order,
            statistics: &mut self.core.statistics,
            has_watches: self.transaction.watched() > 0,
            since: clock.as_deref().copied(),
        };
        let context = &mut keyval_pipeline::Context {
            store,
            worker: &mut self.core.worker.pipelines.borrow_mut(),
            client: self.core.connection.options(),
            output: &mut self.core.output.buffer,
            host: &mut host,
        };
        let consumed = start(&mut self.core.pipeline, turn, context);
        if let Some(latest) = host.since {
            clock.into_iter().for_each(|clock| *clock = latest);
            if consumed == input.len() {
                self.core.statistics.note_submitted(|| latest);
            }
        }
        if consumed > 0 {
            // The parser may have read the start of the first of these commands in an earlier turn.
            self.input.parser.discard_partial();
            self.core.connection.command = turn.last_command;
        }
        consumed
    }

    fn execute_buffered(&mut self, turn: &mut Turn, context: &mut Context) {
        let input = std::mem::take(&mut self.input.buffer);
        let consumed = self.execute_in_place(&input, turn, context);
        self.input.buffer = input;
        self.input.buffer.advance(consumed);
    }

    /// Runs the rest of the input, then submits the requests to the router and writes the replies. `length` is the size of the input
    /// before any of it ran.
    fn finish_turn(&mut self, mut turn: Turn, length: usize, context: &mut Context) -> bool {
        self.input.is_unparsed = false;
        self.input.is_single_command = turn.commands == 1 && self.input.buffer.is_empty();
        let mut parsed = 0;
        while !self.input.buffer.is_empty() && self.parse_next(&mut turn, parsed, context) {
            parsed += 1;
            self.execute_buffered(&mut turn, context);
        }
        if !self.core.pipeline.batch.has_queued()
            && self.input.buffer.len() > self.core.node.settings.client.query_limit
        {
            self.core.reply(ProtocolError::CommandTooBig.reply());
            self.core.closing = true;
        }
        self.finish_direct();
        self.core.connection.record_activity(&self.core.client, turn.now.wall_ms);
        self.record_input(&turn, length - self.input.buffer.len());
        if self.input.buffer.is_empty() || self.input.parsed_bytes > LONG_INPUT_BYTES {
            // Shrink the buffer to the remaining input, so that an idle connection holds none and a long command's memory is freed.
            self.input.buffer = BytesMut::from(&self.input.buffer[..]);
        }
        self.core.advance();
        self.write_or_defer(context);
        turn.commands > 0 || self.input.parser.expects_many()
    }

    #[inline]
    fn record_input(&mut self, turn: &Turn, bytes: usize) {
        self.activity.record();
        self.input.parsed_bytes = bytes;
        if !self.core.client.is_internal() {
            self.core.node.clients.record_input(turn.commands as u64, bytes as u64);
        }
        self.core.client.meter.record_input(turn.commands as u64, bytes as u64);
    }

    /// Lets the store send the direct writes on to the replicas.
    fn finish_direct(&self) {
        if !self.core.pipeline.has_direct_writes() {
            self.core.worker.announce_before_replies();
        }
        if self.core.worker.store().is_unsettled() {
            self.core.worker.settle();
        }
    }

    /// Parses and dispatches one command, after `parsed` others of this turn. Returns false if no more can be started now.
    fn parse_next(&mut self, turn: &mut Turn, parsed: usize, context: &mut Context) -> bool {
        let has_room = parsed < MAX_BATCH_COMMANDS
            && self.core.pipeline.has_room_for_request(&self.core.output.buffer)
            && (!self.core.pipeline.batch.is_sealed() || multi_key::continues_series(&self.core, &self.input));
        if self.core.closing || self.is_paused_by_command() || !has_room {
            self.input.is_unparsed = !self.core.closing;
            return false;
        }
        if parsed == 0 {
            self.core.refresh_for_batch();
        }
        match self.input.parser.next(&mut self.input.buffer) {
            Ok(Some(arguments)) => self.start(arguments, turn.now.instant, context),
            Ok(None) => return false,
            Err(error) => {
                self.refuse(&[], error.reply());
                if error.is_final() {
                    self.core.closing = true;
                    return false;
                }
            }
        }
        turn.commands += 1;
        true
    }

    fn write_or_defer(&mut self, context: &mut Context) {
        let is_short = self.core.pipeline.batch.is_done() && self.core.output.buffer.len() <= MAX_DEFERRED_OUTPUT_BYTES;
        if read_batching::has_many_clients() && is_short {
            // With many clients, all are read before the first is answered, which saves wake-ups.
            self.is_in_loop = true;
            self.session_loop.write_soon(self.core.client.id);
        } else if !self.try_settle() {
            self.settle(context);
        }
    }
}
