//! Accepts connections, and bounds how many are in their handshake at once.
//!
//! At the limit, the oldest connection is closed for the new one, so connections that stall cannot lock others out.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use actix_rt::time::{Instant, sleep, timeout};
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;

use crate::io::streams::{Listener, Stream};

/// The pause after a failed accept. The usual cause is the open file limit, which clears as connections close.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A handshake gets at least this long before it is cancelled for a newer connection, so that a burst of connections waits in the
/// kernel's backlog instead.
const MIN_HANDSHAKE_TIME: Duration = Duration::from_millis(100);

/// The connections that are in their handshake.
#[derive(Default)]
pub struct Handshakes {
    /// The start time and cancellation handle of each handshake, in order of arrival. Dropping a sender cancels the handshake.
    pending: RefCell<BTreeMap<u64, (Instant, oneshot::Sender<()>)>>,
    last_id: Cell<u64>,
    finished: Notify,
}

/// Allows one connection to run its handshake. It counts toward the limit on concurrent handshakes until it is dropped.
pub struct Permit {
    handshakes: Rc<Handshakes>,
    id: u64,
    cancelled: oneshot::Receiver<()>,
}

impl Handshakes {
    /// Waits until fewer than `limit` handshakes are running, cancelling the oldest if necessary. `limit` must be at least 1.
    pub async fn admit(self: &Rc<Self>, limit: usize) -> Permit {
        while let Some(age) = self.age_of_oldest_if_full(limit) {
            if age < MIN_HANDSHAKE_TIME {
                let _ = timeout(MIN_HANDSHAKE_TIME - age, self.finished.notified()).await;
            } else {
                self.pending.borrow_mut().pop_first();
                // Lets the cancelled task close its socket.
                yield_now().await;
            }
        }
        let (id, (cancel, cancelled)) = (self.last_id.get() + 1, oneshot::channel());
        self.last_id.set(id);
        self.pending.borrow_mut().insert(id, (Instant::now(), cancel));
        Permit { handshakes: self.clone(), id, cancelled }
    }

    fn age_of_oldest_if_full(&self, limit: usize) -> Option<Duration> {
        let pending = self.pending.borrow();
        pending.values().next().filter(|_| pending.len() >= limit).map(|(since, _)| since.elapsed())
    }
}

impl Permit {
    /// Runs a handshake. None if it was cancelled for a newer connection.
    pub async fn run<T>(mut self, handshake: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = handshake => Some(result),
            _ = &mut self.cancelled => None,
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.handshakes.pending.borrow_mut().remove(&self.id);
        self.handshakes.finished.notify_waiters();
    }
}

/// Spawns `serve` for each connection. A connection counts toward `limit` until [`Permit::run`] returns. Returns only if the listener
/// cannot be registered with the runtime.
pub async fn accept_loop<F: Future<Output = ()> + 'static>(
    listener: Listener,
    limit: usize,
    on_error: impl Fn(io::Error),
    serve: impl Fn(Stream, SocketAddr, Permit) -> F,
) -> io::Error {
    let mut listener = match listener.open() {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    let handshakes = Rc::new(Handshakes::default());
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let permit = handshakes.admit(limit).await;
                actix_rt::spawn(serve(stream, from, permit));
            }
            Err(error) => {
                on_error(error);
                sleep(ACCEPT_RETRY_DELAY).await; // deliberate delay: before a retry
            }
        }
    }
}
