//! Reads from the client's socket, mostly into the worker's shared buffer, so that an idle connection needs none of its own.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context as Task, Poll, ready};

use actix::{ActorContext, ActorFuture, Context};
use bytes::{BufMut, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::task::yield_now;

use super::read_ahead::ReadAhead;
use super::{STALL_TIMEOUT, Session};
use crate::actors::runtime::read_buffer::reserve_for_read;
use crate::actors::store::worker::Use;
use crate::io::streams::Reader;

/// A read takes at most so much.
const READ: usize = 64 << 10;

/// The beginning of a command is copied in front of the next read, up to so much; behind a longer one the rest is read where it lies.
const BEGUN: usize = 20 << 10;

/// So many reads are one turn at most.
const READS: usize = 16;

/// Reads as long as the session hears.
pub(super) struct Reading(pub Reader);

/// What came of one read.
enum ReadResult {
    /// At least one command is whole, or very many words were read.
    Commands,
    /// Neither, or nobody listens any more.
    Bytes,
    /// The client has closed its side.
    End,
}

impl ActorFuture<Session> for Reading {
    type Output = ();

    fn poll(
        mut self: Pin<&mut Self>,
        session: &mut Session,
        context: &mut Context<Session>,
        task: &mut Task<'_>,
    ) -> Poll<()> {
        // The others of this thread have their turn after one buffer of commands, or some parts of a long one.
        let mut had_turn = false;
        for _ in 0..READS {
            // It goes on when the others have been heard, and before more is read.
            if session.write_deferred || session.announced && had_turn {
                task.waker().wake_by_ref();
                return Poll::Pending;
            }
            if session.unparsed && session.accepts_commands() {
                if had_turn {
                    break;
                }
                had_turn = session.process_input(context);
                continue;
            }
            if !session.accepts_commands() && session.writer.is_some() {
                let watches = session.blocking.is_running() && !session.closing;
                if (watches || session.reads_ahead()) && self.buffer_input(session, context, task) {
                    break;
                }
                return Poll::Pending;
            }
            let ready = if session.read_ahead.is_empty() { ready!(self.0.poll_read_ready(task)) } else { Ok(()) };
            if had_turn {
                break;
            }
            match ready!(
                ready.map_or_else(|error| Poll::Ready(Err(error)), |()| self.read_once(session, context, task))
            ) {
                Ok(ReadResult::Commands) => had_turn = true,
                Ok(ReadResult::Bytes) => {}
                // The client has said all it wanted; it may still read.
                Ok(ReadResult::End) if session.writer.is_some() => {
                    (session.closing, session.input_closed) = (true, true);
                    session.settle(context);
                    return Poll::Ready(());
                }
                Ok(ReadResult::End) | Err(_) => {
                    context.stop();
                    return Poll::Ready(());
                }
            }
        }
        // Not before the thread has looked who else speaks: of many who never stop each would have many turns until then.
        let _ = pin!(yield_now()).poll(task);
        Poll::Pending
    }
}

impl Reading {
    /// Reads once, and has the session see to what came.
    fn read_once(
        &mut self,
        session: &mut Session,
        context: &mut Context<Session>,
        task: &mut Task<'_>,
    ) -> Poll<io::Result<ReadResult>> {
        let came = |is_whole| if is_whole { ReadResult::Commands } else { ReadResult::Bytes };
        let goodbye = session.writer.is_none();
        if goodbye {
            session.input.clear();
        }
        if session.input.len() > BEGUN {
            let wanting = session.parser.wanting(&session.input);
            reserve_for_read(&mut session.input, wanting);
            let read = self.read(&mut session.read_ahead, &mut session.input, task);
            return read
                .map_ok(|count| if count == 0 { ReadResult::End } else { came(session.process_input(context)) });
        }
        let mut buffer = session.worker.borrow(Use::Input, BEGUN + READ);
        buffer.extend_from_slice(&session.input);
        let read = self.read(&mut session.read_ahead, &mut buffer, task).map_ok(|count| match count {
            0 => ReadResult::End,
            _ => came(!goodbye && session.process_shared_input(&buffer, context)),
        });
        session.worker.give_back(Use::Input, buffer);
        read
    }

    /// Buffers a turn's worth of input, and returns whether there may be more. The end of the input ends a blocking command. Otherwise
    /// it is noticed again after the buffered commands, or by a write.
    fn buffer_input(&mut self, session: &mut Session, context: &mut Context<Session>, task: &mut Task<'_>) -> bool {
        let (mut buffer, mut reads, before) = (session.worker.borrow(Use::Input, READ), 0, session.read_ahead.held());
        let mut has_ended = false;
        while reads < READS
            && let Poll::Ready(result) = self.receive(&mut buffer, task)
        {
            has_ended = !matches!(result, Ok(1..));
            if has_ended {
                break;
            }
            session.read_ahead.put(&buffer);
            buffer.clear();
            reads += 1;
        }
        session.worker.give_back(Use::Input, buffer);
        // Beyond the limit, nobody would notice that a blocked client has gone.
        let is_over_limit = session.read_ahead.held() >= session.node.settings.client.query_limit;
        if session.blocking.is_running() && (has_ended || is_over_limit) {
            (session.closing, session.input_closed) = (true, has_ended);
            session.settle(context);
        }
        // It gets on, and by more than a word now and then. That does not help one that has left too much unread.
        if session.read_ahead.held() > before {
            session.count_held(context);
            if session.patience() == Some(STALL_TIMEOUT) {
                session.wait_for(Some(STALL_TIMEOUT));
            }
        }
        reads == READS
    }

    /// The next bytes that the client has said.
    fn read(
        &mut self,
        read_ahead: &mut ReadAhead,
        buffer: &mut BytesMut,
        task: &mut Task<'_>,
    ) -> Poll<io::Result<usize>> {
        read_ahead.take(buffer).map_or_else(|| self.receive(buffer, task), |count| Poll::Ready(Ok(count)))
    }

    fn receive(&mut self, buffer: &mut BytesMut, task: &mut Task<'_>) -> Poll<io::Result<usize>> {
        pin!(self.0.read_buf(&mut buffer.limit(READ))).poll(task)
    }
}
