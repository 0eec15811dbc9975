//! Writes the output that a session could not write at once, as the client reads it.

use std::pin::{Pin, pin};
use std::task::{Context as Task, Poll, ready};
use std::time::Duration;

use actix::{ActorContext, ActorFuture, Context};
use tokio::io::AsyncWrite;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use super::Session;

/// So often what is held for a client that does not read is counted anew: a value may lose its key meanwhile.
const COUNTING: Duration = Duration::from_secs(1);

/// A client that has read nothing for so long may not read before it has said all. One that merely reads slowly is heard as slowly.
const STUCK: Duration = Duration::from_millis(100);

/// Writes on until the output is empty.
pub(super) struct Draining(Pin<Box<Sleep>>);

impl Default for Draining {
    fn default() -> Self {
        Self(Box::pin(sleep(STUCK))) // not a guess: a deadline, which each write puts off
    }
}

impl ActorFuture<Session> for Draining {
    type Output = ();

    fn poll(
        mut self: Pin<&mut Self>,
        session: &mut Session,
        context: &mut Context<Session>,
        task: &mut Task<'_>,
    ) -> Poll<()> {
        while self.0.as_mut().poll(task).is_ready() {
            self.0.as_mut().reset(Instant::now() + COUNTING);
            session.batch.count_anew();
            session.count_held(context);
            if !std::mem::replace(&mut session.stuck, true) {
                // For reading, which may have had its turn.
                task.waker().wake_by_ref();
            }
        }
        let Some(writer) = &mut session.writer else { return Poll::Ready(()) };
        let Ok(count) = ready!(Pin::new(writer).poll_write(task, &session.output)) else {
            context.stop();
            return Poll::Ready(());
        };
        self.0.as_mut().reset(Instant::now() + STUCK);
        session.wrote(count);
        session.settle(context);
        if session.output.is_empty() {
            session.draining = false;
            // Reading may go on.
            task.waker().wake_by_ref();
            return Poll::Ready(());
        }
        // Not before the thread has looked who else speaks.
        let _ = pin!(yield_now()).poll(task);
        Poll::Pending
    }
}
