//! Takes the commands of one read, in order, and starts each on the cheapest of three routes.
//!
//! 1. *Direct* (`direct`): a data command for a range of this worker runs from the input buffer, and replies in place.
//! 2. *Bundled* (`round`, `bundles`): data commands for other workers and other nodes travel there as raw bytes, and run directly there.
//! 3. *Parsed* (`dispatch`): a connection command is answered by the session. Anything else becomes requests for the router: keys in
//!    several slots, a very large command, or a command that a store declined.
//!
//! The route is chosen per command. The one ordering rule is that a command never overtakes a request of its session for the same range.

use actix::Context;
use bytes::{Buf, BytesMut};
use keyval_engine::resp::ProtocolError;
use keyval_machines::store::PREFETCH_GROUP;
use keyval_types::Now;

use super::{MAX_BATCH_COMMANDS, MAX_UNREAD_BYTES, Session};
use crate::actors::runtime::read_batching;

/// After this much input has been parsed at once, the input buffer is reallocated, to free the memory that it grew by.
const LONG_INPUT_BYTES: usize = 128 << 10;

/// Longer output is written at once, without waiting for the other clients of the worker to be read.
const MAX_DEFERRED_OUTPUT_BYTES: usize = 16 << 10;

/// The session's progress through the commands of one socket read.
pub(super) struct Turn {
    /// The current time, taken after the input arrived.
    pub now: Now,
    /// How many commands of this socket read have been started.
    pub commands: usize,
    /// How many of the started commands took the slow path, through the full parser and `dispatch`.
    parsed_commands: usize,
    /// The id under which the store delivers the replies to this read's writes, once replicated. `waiting_writes` counts those writes.
    pub ticket: u64,
    pub waiting_writes: usize,
    /// How many commands to parse ahead and prefetch keys for. It shrinks when the store declines one, so that little parsing is wasted.
    pub lookahead: usize,
    /// No commands are bundled for other workers until `commands` reaches this number, because an attempt found too few to bundle.
    pub unbundled_until: usize,
}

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

    /// Whether there is room for one more reply.
    #[inline]
    pub(super) fn has_room(&self) -> bool {
        !self.batch.is_sealed() && self.has_room_unless_sealed()
    }

    #[inline]
    fn has_room_unless_sealed(&self) -> bool {
        self.output.len() + self.batch.held() < MAX_UNREAD_BYTES
            && self.batch.len() < MAX_BATCH_COMMANDS
            && self.held_command.is_none()
            && self.suspension.is_none()
    }

    fn begin_turn(&self) -> Turn {
        let (now, ticket) = (self.node.now(), self.worker.waiting.next_ticket());
        Turn {
            now,
            commands: 0,
            parsed_commands: 0,
            ticket,
            waiting_writes: 0,
            lookahead: PREFETCH_GROUP,
            unbundled_until: 0,
        }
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
        if self.batch.is_sealed() || self.is_controlled(turn.now.instant) {
            return 0;
        }
        let is_routed_elsewhere = self.worker.is_routed_elsewhere(self.connection.database(), input);
        let mut consumed = if is_routed_elsewhere { 0 } else { self.execute_direct(input, turn) };
        if consumed < input.len() && turn.commands >= turn.unbundled_until && self.has_room() {
            consumed += self.send_bundles(&input[consumed..], turn, context);
        }
        if consumed > 0 {
            // The parser may have read the start of the first of these commands in an earlier turn.
            self.parser.discard_partial();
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
        while !self.input.is_empty() && self.parse_next(&mut turn, context) {
            self.execute_buffered(&mut turn, context);
        }
        if self.bundles.is_none() && self.input.len() > self.node.settings.client.query_limit {
            self.reply(ProtocolError::CommandTooBig.reply());
            self.closing = true;
        }
        self.finish_direct(&turn);
        self.connection.record_activity(&self.client, turn.now.wall_ms);
        self.parsed = length - self.input.len();
        self.node.clients.record_input(turn.commands as u64, self.parsed as u64);
        if self.input.is_empty() || self.parsed > LONG_INPUT_BYTES {
            // Shrink the buffer to the remaining input, so that an idle connection holds none and a long command's memory is freed.
            self.input = BytesMut::from(&self.input[..]);
        }
        self.submit(context);
        self.write_or_defer(context);
        turn.commands > 0 || self.parser.expects_many()
    }

    /// Parses and dispatches one command. Returns false if no more commands can be started now.
    fn parse_next(&mut self, turn: &mut Turn, context: &mut Context<Self>) -> bool {
        let has_room = self.has_room_unless_sealed() && (!self.batch.is_sealed() || self.continues_series());
        let is_full = turn.parsed_commands.max(self.batch.requests()) >= MAX_BATCH_COMMANDS || !has_room;
        if self.closing || self.bundles.is_some() || is_full {
            self.unparsed = !self.closing;
            return false;
        }
        if turn.parsed_commands == 0 {
            self.connection.refresh(&self.node);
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
        turn.parsed_commands += 1;
        true
    }

    fn write_or_defer(&mut self, context: &mut Context<Self>) {
        let has_waited = std::mem::take(&mut self.announced);
        let is_short = self.batch.is_done() && self.output.len() <= MAX_DEFERRED_OUTPUT_BYTES;
        if self.bundles.is_some() {
            // Commands are out at other workers or nodes. Hold the replies so far, to write them together with theirs.
            self.set_timeout(self.progress_timeout());
            self.report_memory(context);
        } else if !has_waited && read_batching::has_many_clients() && is_short {
            // With many clients, all are read before the first is answered, which saves wake-ups.
            self.write_deferred = true;
        } else {
            self.settle(context);
        }
    }
}
