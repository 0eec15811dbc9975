//! Writes the output that a session could not write at once, as the client reads it.

use std::pin::{Pin, pin};
use std::task::{Context as Task, Poll, ready};
use std::time::Duration;

use actix::ActorFuture;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use super::Core;
use super::actor::{Context, SessionActor};

/// How often the memory of unread replies is recounted. It grows when a key is deleted and a reply becomes its value's only owner.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// A client that reads no replies for this long may be blocked sending a long pipeline, so the session buffers its input to avoid
/// a deadlock. A client that only reads slowly gets backpressure instead.
const STUCK_AFTER: Duration = Duration::from_millis(100);

/// The future that writes until the output is empty.
pub(super) struct Draining(Pin<Box<Sleep>>);

impl Default for Draining {
    fn default() -> Self {
        Self(Box::pin(sleep(STUCK_AFTER))) // deliberate delay: a deadline, which each write puts off
    }
}

impl ActorFuture<SessionActor> for Draining {
    type Output = ();

    fn poll(
        mut self: Pin<&mut Self>,
        actor: &mut SessionActor,
        context: &mut Context,
        task: &mut Task<'_>,
    ) -> Poll<()> {
        let session = &mut *actor.0.borrow_mut();
        while self.0.as_mut().poll(task).is_ready() {
            self.0.as_mut().reset(Instant::now() + RECOUNT_INTERVAL);
            session.core.pipeline.batch.recount_memory();
            session.report_memory(context);
            if !std::mem::replace(&mut session.core.output.is_stuck, true) {
                // Wake the reading future, which may already have been polled in this turn.
                task.waker().wake_by_ref();
            }
        }
        let Core { node, client, output, .. } = &mut session.core;
        if !output.is_open() {
            return Poll::Ready(());
        }
        let has_written = ready!(output.poll_write(node, client, task));
        self.0.as_mut().reset(Instant::now() + STUCK_AFTER);
        if !has_written {
            session.lose_output(context);
        }
        session.settle(context);
        if session.core.output.buffer.is_empty() {
            session.core.output.is_draining = false;
            // The output is written, so wake the future that reads the client's next commands.
            task.waker().wake_by_ref();
            return Poll::Ready(());
        }
        // Yield until the runtime has polled for I/O, so that other clients get a turn.
        let _ = pin!(yield_now()).poll(task);
        Poll::Pending
    }
}
