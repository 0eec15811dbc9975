//! What a session could not write at once: its client has to read first, or others have their turn.

use std::pin::{Pin, pin};
use std::task::{Context as Task, Poll, ready};
use std::time::Duration;

use actix::{ActorContext, ActorFuture, Context};
use tokio::io::AsyncWrite;
use tokio::task::yield_now;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::Session;

/// So often what is held for a client that does not read is counted anew: a value may lose its key meanwhile.
const COUNTING: Duration = Duration::from_secs(1);

/// Writes on until the output is empty.
pub(super) struct Draining(Interval);

impl Default for Draining {
    fn default() -> Self {
        let mut counting = interval_at(Instant::now() + COUNTING, COUNTING);
        counting.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self(counting)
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
        while self.0.poll_tick(task).is_ready() {
            session.count_held(context);
        }
        let Some(writer) = &mut session.writer else { return Poll::Ready(()) };
        let Ok(count) = ready!(Pin::new(writer).poll_write(task, &session.output)) else {
            context.stop();
            return Poll::Ready(());
        };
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
