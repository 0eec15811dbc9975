//! When a session reads, and into which memory: mostly into a buffer that serves all of its thread, so that a connection needs none.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context as Task, Poll, ready};

use actix::{ActorContext, ActorFuture, Context};
use bytes::{BufMut, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::task::yield_now;

use super::ahead::Ahead;
use super::{STALLED, Session};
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
enum Came {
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
            if session.heard || session.announced && had_turn {
                task.waker().wake_by_ref();
                return Poll::Pending;
            }
            if session.unparsed && session.hears() {
                if had_turn {
                    break;
                }
                had_turn = session.process_input(context);
                continue;
            }
            if !session.hears() && session.writer.is_some() {
                if session.hears_ahead() && self.hear_ahead(session, context, task) {
                    break;
                }
                return Poll::Pending;
            }
            let ready = if session.ahead.is_empty() { ready!(self.0.poll_read_ready(task)) } else { Ok(()) };
            if had_turn {
                break;
            }
            match ready!(ready.map_or_else(|error| Poll::Ready(Err(error)), |()| self.hear(session, context, task))) {
                Ok(Came::Commands) => had_turn = true,
                Ok(Came::Bytes) => {}
                // The client has said all it wanted; it may still read.
                Ok(Came::End) if session.writer.is_some() => {
                    (session.closing, session.deserted) = (true, true);
                    session.settle(context);
                    return Poll::Ready(());
                }
                Ok(Came::End) | Err(_) => {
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
    fn hear(
        &mut self,
        session: &mut Session,
        context: &mut Context<Session>,
        task: &mut Task<'_>,
    ) -> Poll<io::Result<Came>> {
        let came = |is_whole| if is_whole { Came::Commands } else { Came::Bytes };
        let goodbye = session.writer.is_none();
        if goodbye {
            session.input.clear();
        }
        if session.input.len() > BEGUN {
            let wanting = session.parser.wanting(&session.input);
            reserve_for_read(&mut session.input, wanting);
            let read = self.read(&mut session.ahead, &mut session.input, task);
            return read.map_ok(|count| if count == 0 { Came::End } else { came(session.process_input(context)) });
        }
        let mut buffer = session.worker.borrow(Use::Input, BEGUN + READ);
        buffer.extend_from_slice(&session.input);
        let read = self.read(&mut session.ahead, &mut buffer, task).map_ok(|count| match count {
            0 => Came::End,
            _ => came(!goodbye && session.process_shared_input(&buffer, context)),
        });
        session.worker.give_back(Use::Input, buffer);
        read
    }

    /// Keeps what has come, a turn's worth. True: there may be more. That the connection has ended is seen again when all this was carried out,
    /// or by who writes.
    fn hear_ahead(&mut self, session: &mut Session, context: &mut Context<Session>, task: &mut Task<'_>) -> bool {
        let (mut buffer, mut reads, before) = (session.worker.borrow(Use::Input, READ), 0, session.ahead.held());
        while reads < READS
            && let Poll::Ready(Ok(1..)) = self.receive(&mut buffer, task)
        {
            session.ahead.put(&buffer);
            buffer.clear();
            reads += 1;
        }
        session.worker.give_back(Use::Input, buffer);
        // It gets on, and by more than a word now and then. That does not help one that has left too much unread.
        if session.ahead.held() > before {
            session.count_held(context);
            if session.patience() == Some(STALLED) {
                session.wait_for(Some(STALLED));
            }
        }
        reads == READS
    }

    /// The next bytes that the client has said.
    fn read(&mut self, ahead: &mut Ahead, buffer: &mut BytesMut, task: &mut Task<'_>) -> Poll<io::Result<usize>> {
        ahead.take(buffer).map_or_else(|| self.receive(buffer, task), |count| Poll::Ready(Ok(count)))
    }

    fn receive(&mut self, buffer: &mut BytesMut, task: &mut Task<'_>) -> Poll<io::Result<usize>> {
        pin!(self.0.read_buf(&mut buffer.limit(READ))).poll(task)
    }
}
