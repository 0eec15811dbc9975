//! Reads from the client's socket, mostly into the worker's shared buffer, so that an idle connection needs none of its own.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context as Task, Poll, ready};

use actix::{ActorContext, ActorFuture};
use bytes::{BufMut, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::task::yield_now;

use super::read_ahead::ReadAhead;
use crate::actors::client::session::actor::{Context, SessionActor};
use crate::actors::client::session::{STALL_TIMEOUT, Session};
use crate::actors::runtime::read_buffer::reserve_for_read;
use crate::io::streams::Reader;

/// The most bytes taken from the socket in one read.
const MAX_READ_BYTES: usize = 64 << 10;

/// An incomplete command up to this size is copied to the shared buffer before the next read. A longer one is completed in
/// the session's own buffer.
const MAX_COPIED_BYTES: usize = 20 << 10;

/// The most reads before the session yields to the other tasks of its thread.
const MAX_READS_PER_TURN: usize = 16;

/// The future that reads from the socket while the session accepts input.
pub struct Reading {
    /// None only once the session has moved, and the future has ended.
    reader: Option<Reader>,
}

/// The result of one read.
enum ReadResult {
    /// The read completed a command, or a large part of a very long one, so the session yields to other clients before reading again.
    Commands,
    /// The read completed no command, or the input is discarded because the session is closing.
    Bytes,
    /// The client has closed its side.
    End,
}

impl ActorFuture<SessionActor> for Reading {
    type Output = ();

    fn poll(
        mut self: Pin<&mut Self>,
        actor: &mut SessionActor,
        context: &mut Context,
        task: &mut Task<'_>,
    ) -> Poll<()> {
        let session = &mut *actor.0.borrow_mut();
        session.is_watching_socket = false;
        if session.core.must_buffer_input() {
            let has_more = self.buffer_input(session, context, task);
            if !has_more || session.input.read_ahead.held() >= session.core.node.settings.client.query_limit / 2 {
                session.core.pipeline.batch.on_input_buffered();
                session.input.read_ahead.mark();
            }
            // Wake the future that writes the replies, or else go on reading.
            task.waker().wake_by_ref();
            return Poll::Pending;
        }
        // Yield to the thread's other sessions after one buffer of commands, or a few parts of a long command.
        let mut had_turn = false;
        for _ in 0..MAX_READS_PER_TURN {
            if let Some(reader) = self.reader.take_if(|_| session.is_ready_to_move() && context.state().alive()) {
                session.move_away(reader, context);
                return Poll::Ready(());
            }
            if session.input.is_unparsed && session.accepts_commands() {
                if had_turn {
                    break;
                }
                had_turn = session.process_input(context);
                continue;
            }
            let needs_socket = session.input.read_ahead.is_empty() && !session.core.input_closed;
            if !session.accepts_commands() && session.core.output.is_open() {
                let watches = session.blocking.is_blocked() && !session.core.closing;
                let reads =
                    !session.core.input_closed && (watches || session.reads_ahead() || session.watches_for_departure());
                if reads && self.buffer_input(session, context, task) {
                    break;
                }
                // The next input then wakes the actor, and the worker's loop need not when it has replied.
                session.is_watching_socket = !reads && needs_socket && self.reader().poll_read_ready(task).is_pending();
                return Poll::Pending;
            }
            // A read that finds nothing costs no more than this check, unless it has to copy earlier input.
            let checks_first = needs_socket && (had_turn || !session.input.buffer.is_empty());
            let ready = if checks_first { ready!(self.reader().poll_read_ready(task)) } else { Ok(()) };
            if had_turn {
                break;
            }
            match ready!(
                ready.map_or_else(|error| Poll::Ready(Err(error)), |()| self.read_once(session, context, task))
            ) {
                Ok(ReadResult::Commands) => had_turn = true,
                Ok(ReadResult::Bytes) => {}
                // The client has finished sending, but may still read its replies.
                Ok(ReadResult::End) if session.core.output.is_open() => {
                    (session.core.closing, session.core.input_closed) = (true, true);
                    session.settle(context);
                    return Poll::Ready(());
                }
                Ok(ReadResult::End) | Err(_) => {
                    context.stop();
                    return Poll::Ready(());
                }
            }
        }
        // Yield until the runtime has polled for I/O. Otherwise clients that never pause would get many turns before others got one.
        let _ = pin!(yield_now()).poll(task);
        Poll::Pending
    }
}

impl Reading {
    pub fn new(reader: Reader) -> Self {
        Self { reader: Some(reader) }
    }

    #[inline]
    fn reader(&mut self) -> &mut Reader {
        self.reader.as_mut().expect("a future that has ended is not polled")
    }

    /// Reads once, and passes the input to the session.
    fn read_once(
        &mut self,
        session: &mut Session,
        context: &mut Context,
        task: &mut Task<'_>,
    ) -> Poll<io::Result<ReadResult>> {
        let result_of = |is_whole| if is_whole { ReadResult::Commands } else { ReadResult::Bytes };
        if session.core.input_closed && session.input.read_ahead.is_empty() {
            return Poll::Ready(Ok(ReadResult::End));
        }
        let is_discarding = !session.core.output.is_open();
        if is_discarding {
            session.input.buffer.clear();
        }
        // Input beyond the mark has arrived after any failed write was reported.
        let (is_new, is_in_command) = (
            !session.input.read_ahead.is_before_mark(),
            !session.input.buffer.is_empty() || session.input.parser.held_bytes() > 0,
        );
        let note_input = |session: &mut Session| {
            if is_new {
                session.core.pipeline.batch.on_new_input(is_in_command);
            }
        };
        if session.input.buffer.len() > MAX_COPIED_BYTES {
            let wanting = session.input.parser.bytes_needed(&session.input.buffer);
            reserve_for_read(&mut session.input.buffer, wanting);
            let read = self.read(&mut session.input.read_ahead, &mut session.input.buffer, task);
            return read.map_ok(|count| match count {
                0 => ReadResult::End,
                _ => {
                    note_input(session);
                    result_of(session.process_input(context))
                }
            });
        }
        let mut buffer = session.core.worker.buffers.lend_input(MAX_COPIED_BYTES + MAX_READ_BYTES);
        buffer.extend_from_slice(&session.input.buffer);
        let read = self.read(&mut session.input.read_ahead, &mut buffer, task).map_ok(|count| match count {
            0 => ReadResult::End,
            _ => {
                note_input(session);
                result_of(!is_discarding && session.process_shared_input(&buffer, context))
            }
        });
        session.core.worker.buffers.return_input(buffer);
        read
    }

    /// Reads a bounded amount of input into `read_ahead` without executing it, and returns whether the future must be polled again,
    /// because there may be more input or a blocking command may have ended.
    fn buffer_input(&mut self, session: &mut Session, context: &mut Context, task: &mut Task<'_>) -> bool {
        let (mut buffer, mut reads, before) =
            (session.core.worker.buffers.lend_input(MAX_READ_BYTES), 0, session.input.read_ahead.held());
        let mut has_ended = false;
        while reads < MAX_READS_PER_TURN
            && let Poll::Ready(result) = self.receive(&mut buffer, task)
        {
            has_ended = !matches!(result, Ok(1..));
            if has_ended {
                break;
            }
            session.input.read_ahead.put(&buffer);
            buffer.clear();
            reads += 1;
        }
        session.core.worker.buffers.return_input(buffer);
        // At the limit the session stops reading, and could no longer notice that a blocked client has gone, so it closes.
        let is_over_limit = session.input.read_ahead.held() >= session.core.node.settings.client.query_limit;
        if has_ended {
            session.note_end_of_input(context);
        } else if session.blocking.is_blocked() && is_over_limit {
            session.core.closing = true;
            session.settle(context);
        }
        // The client is making real progress in sending, so extend its deadline, unless its unread replies exceed the limit.
        if session.input.read_ahead.held() > before {
            session.report_memory(context);
            let timeout = session.progress_timeout();
            if timeout.is_some_and(|timeout| timeout >= STALL_TIMEOUT) {
                session.core.set_timeout(timeout);
            }
        }
        has_ended || reads == MAX_READS_PER_TURN
    }

    /// Reads the client's next bytes: first from `read_ahead`, then from the socket.
    fn read(
        &mut self,
        read_ahead: &mut ReadAhead,
        buffer: &mut BytesMut,
        task: &mut Task<'_>,
    ) -> Poll<io::Result<usize>> {
        read_ahead.take(buffer).map_or_else(|| self.receive(buffer, task), |count| Poll::Ready(Ok(count)))
    }

    fn receive(&mut self, buffer: &mut BytesMut, task: &mut Task<'_>) -> Poll<io::Result<usize>> {
        pin!(self.reader().read_buf(&mut buffer.limit(MAX_READ_BYTES))).poll(task)
    }
}
