//! Takes the commands of one read, in order. The pipeline starts those that can run from their raw bytes. The session parses each of the
//! others, and answers it or adds requests for the router (`dispatch`).

use actix::Context;
use bytes::{Buf, BytesMut};
use keyval_messages::forwarding::MAX_BATCH_COMMANDS;
use keyval_pipeline::Turn;
use keyval_resp::{self as resp, ProtocolError};

use super::Session;
use super::host::SessionHost;
use crate::actors::runtime::read_batching;

/// A longer command is not copied just to prefetch its key together with those of other clients.
const MAX_ANNOUNCED_BYTES: usize = 2 << 10;

/// After this much input has been parsed at once, the input buffer is reallocated, to free the memory that it grew by.
const LONG_INPUT_BYTES: usize = 128 << 10;

/// Longer output is written at once, without waiting for the other clients of the worker to be read.
const MAX_DEFERRED_OUTPUT_BYTES: usize = 16 << 10;

impl Session {
    /// Executes the session's buffered input. Returns whether the session should yield to other clients, because it has handled a
    /// whole command or part of a very long one.
    pub(super) fn process_input(&mut self, context: &mut Context<Self>) -> bool {
        self.worker.prefetch_queued();
        let (mut turn, length) = (self.begin_turn(), self.input.len());
        self.execute_buffered(&mut turn, context);
        self.finish_turn(turn, length, context)
    }

    /// Like [`Session::process_input`], for input in the worker's shared buffer. Only what is left over gets copied.
    pub(super) fn process_shared_input(&mut self, buffer: &[u8], context: &mut Context<Self>) -> bool {
        self.input.clear();
        if self.announce(buffer) {
            self.input.extend_from_slice(buffer);
            (self.announced, self.unparsed) = (true, true);
            return true;
        }
        let mut turn = self.begin_turn();
        let consumed = self.execute_in_place(buffer, &mut turn, context);
        self.input.extend_from_slice(&buffer[consumed..]);
        self.finish_turn(turn, buffer.len(), context)
    }

    /// If `input` is one short command and the worker has several active clients, queues its key to be prefetched into the CPU cache
    /// together with theirs. Returns whether it did, in which case the command runs after the other clients have been read.
    fn announce(&self, input: &[u8]) -> bool {
        if input.len() > MAX_ANNOUNCED_BYTES
            || !read_batching::has_several_clients()
            || !self.connection.is_authenticated()
        {
            return false;
        }
        let Some(glance) = resp::borrow_command(input).filter(|glance| glance.length == input.len()) else {
            return false;
        };
        matches!(glance.arguments(), [_, key, rest @ ..] if self.worker.queue_prefetch(self.connection.database(), key, !rest.is_empty()))
    }

    /// Whether the session waits for something before it starts another command.
    #[inline]
    fn is_paused_by_command(&self) -> bool {
        self.held_command.is_some() || !self.suspension.is_none()
    }

    fn begin_turn(&mut self) -> Turn {
        self.pipeline.set_ordering(self.connection.ordering(&self.node));
        let mut turn = Turn::new(self.node.now(), self.worker.waiting.next_ticket());
        (turn.is_prefetched, turn.expected_reply_bytes) = (self.announced, self.last_write_bytes);
        turn
    }

    /// Starts the commands at the front of `input` that can run from their raw bytes, here or on another worker or node. Returns
    /// their length in bytes.
    fn execute_in_place(&mut self, input: &[u8], turn: &mut Turn, context: &mut Context<Self>) -> usize {
        if input.is_empty() || !self.follow_users(context) {
            return 0;
        }
        if self.closing || !self.connection.is_authenticated() || self.transaction.is_open() {
            return 0;
        }
        if self.is_paused_by_command() || self.is_controlled(turn.now.instant) {
            return 0;
        }
        self.prepare_output();
        let (store, worker) = (&mut *self.worker.store(), &mut *self.worker.pipelines.borrow_mut());
        let host = &mut SessionHost {
            node: &self.node,
            connection: &self.connection,
            login: &self.login,
            message_order: &self.message_order,
            statistics: &mut self.statistics,
            has_watches: self.transaction.watched() > 0,
            since: (turn.commands == 0).then_some(turn.now.instant),
        };
        let (client, output) = (self.connection.routing(&self.node), &mut self.output);
        let consumed =
            self.pipeline.start(input, turn, &mut keyval_pipeline::Context { store, worker, client, output, host });
        self.worker.collect_tally(store);
        if consumed > 0 {
            // The parser may have read the start of the first of these commands in an earlier turn.
            self.parser.discard_partial();
            self.connection.command = turn.last_command;
        }
        consumed
    }

    fn execute_buffered(&mut self, turn: &mut Turn, context: &mut Context<Self>) {
        let input = std::mem::take(&mut self.input);
        let consumed = self.execute_in_place(&input, turn, context);
        self.input = input;
        self.input.advance(consumed);
    }

    /// Runs the rest of the input, then submits the requests to the router and writes the replies. `length` is the size of the input
    /// before any of it ran.
    fn finish_turn(&mut self, mut turn: Turn, length: usize, context: &mut Context<Self>) -> bool {
        self.activity.record();
        self.unparsed = false;
        let mut parsed = 0;
        while !self.input.is_empty() && self.parse_next(&mut turn, parsed, context) {
            parsed += 1;
            self.execute_buffered(&mut turn, context);
        }
        if !self.pipeline.has_round() && self.input.len() > self.node.settings.client.query_limit {
            self.reply(ProtocolError::CommandTooBig.reply());
            self.closing = true;
        }
        self.finish_direct(&turn);
        self.connection.record_activity(&self.client, turn.now.wall_ms);
        self.parsed = length - self.input.len();
        if !self.client.is_internal() {
            self.node.clients.record_input(turn.commands as u64, self.parsed as u64);
        }
        self.client.meter.record_input(turn.commands as u64, self.parsed as u64);
        if self.input.is_empty() || self.parsed > LONG_INPUT_BYTES {
            // Shrink the buffer to the remaining input, so that an idle connection holds none and a long command's memory is freed.
            self.input = BytesMut::from(&self.input[..]);
        }
        self.advance(context);
        self.write_or_defer(context);
        turn.commands > 0 || self.parser.expects_many()
    }

    /// Registers for the outcomes of the direct writes that await replication, and lets the store send those writes on.
    fn finish_direct(&self, turn: &Turn) {
        if turn.waiting_writes > 0 {
            self.worker.waiting.register_session(turn.ticket, &self.reply_inbox, turn.waiting_writes);
        } else {
            self.worker.announce_before_replies();
        }
        if self.worker.store().is_unsettled() {
            self.worker.settle();
        }
    }

    /// Parses and dispatches one command, after `parsed` others of this turn. Returns false if no more can be started now.
    fn parse_next(&mut self, turn: &mut Turn, parsed: usize, context: &mut Context<Self>) -> bool {
        let has_room = parsed < MAX_BATCH_COMMANDS
            && self.pipeline.has_room_for_request(&self.output)
            && (!self.pipeline.batch.is_sealed() || self.continues_series());
        if self.closing || self.is_paused_by_command() || !has_room {
            self.unparsed = !self.closing;
            return false;
        }
        if parsed == 0 {
            self.refresh_for_batch();
        }
        match self.parser.next(&mut self.input) {
            Ok(Some(arguments)) => self.start(arguments, turn.now.instant, context),
            Ok(None) => return false,
            Err(error) => {
                self.refuse(&[], error.reply());
                if error.is_final() {
                    self.closing = true;
                    return false;
                }
            }
        }
        turn.commands += 1;
        true
    }

    fn write_or_defer(&mut self, context: &mut Context<Self>) {
        let has_waited = std::mem::take(&mut self.announced);
        let is_short = self.pipeline.batch.is_done() && self.output.len() <= MAX_DEFERRED_OUTPUT_BYTES;
        if self.pipeline.has_round() {
            // Commands are out at other workers or nodes. Hold the replies so far, to write them together with theirs.
            self.set_timeout(self.progress_timeout());
            self.report_memory(context);
            self.return_output();
        } else if !has_waited && read_batching::has_many_clients() && is_short {
            // With many clients, all are read before the first is answered, which saves wake-ups.
            self.write_deferred = true;
        } else {
            self.settle(context);
        }
    }
}
