//! When a session reads, and into which memory: mostly into a buffer that serves all of its thread, so that a connection needs none.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context as Task, Poll, ready};

use actix::{ActorContext, ActorFuture, Context};
use bytes::{BufMut, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::task::yield_now;

use super::Session;
use crate::actors::connection::make_room;
use crate::actors::worker::Use;
use crate::io::streams::Reader;

/// A read takes at most so much.
const READ: usize = 64 << 10;

/// The beginning of a command is copied in front of the next read, up to so much; behind a longer one the rest is read where it lies.
const BEGUN: usize = 20 << 10;

/// Reads as long as the session hears.
pub(super) struct Reading(pub Reader);

/// What came of one read.
enum Came {
    /// At least one command is whole.
    Commands,
    /// None is yet, or nobody listens any more.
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
        for _ in 0..16 {
            // It goes on when the others have been heard, and before more is read.
            if session.heard || session.announced && had_turn {
                task.waker().wake_by_ref();
                return Poll::Pending;
            }
            if session.unparsed && session.hears() {
                if had_turn {
                    break;
                }
                had_turn = session.digest(context);
                continue;
            }
            if !session.hears() && session.writer.is_some() {
                return Poll::Pending;
            }
            let ready = ready!(self.0.poll_read_ready(task));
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
            make_room(&mut session.input, wanting);
            let read = self.read(&mut session.input, task);
            return read.map_ok(|count| if count == 0 { Came::End } else { came(session.digest(context)) });
        }
        let mut buffer = session.worker.borrow(Use::Input, BEGUN + READ);
        buffer.extend_from_slice(&session.input);
        let read = self.read(&mut buffer, task).map_ok(|count| match count {
            0 => Came::End,
            _ => came(!goodbye && session.digest_from(&buffer, context)),
        });
        session.worker.give_back(Use::Input, buffer);
        read
    }

    fn read(&mut self, buffer: &mut BytesMut, task: &mut Task<'_>) -> Poll<io::Result<usize>> {
        pin!(self.0.read_buf(&mut buffer.limit(READ))).poll(task)
    }
}
