//! An accept loop with a limit on concurrent connections.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::io::streams::{Listener, Stream};

/// The pause after a failed accept. The usual cause is the open file limit, which clears as connections close.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Spawns `serve` for each connection. A connection counts toward `limit` until its permit is dropped; further ones
/// wait in the kernel's backlog. Returns only if the listener cannot be registered with the runtime.
pub async fn accept_loop<F: Future<Output = ()> + 'static>(
    listener: Listener,
    limit: usize,
    on_error: impl Fn(io::Error),
    serve: impl Fn(Stream, OwnedSemaphorePermit) -> F,
) -> io::Error {
    let mut listener = match listener.open() {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    let permits = Arc::new(Semaphore::new(limit));
    loop {
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        match listener.accept().await {
            Ok((stream, _)) => drop(actix_rt::spawn(serve(stream, permit))),
            Err(error) => {
                on_error(error);
                sleep(ACCEPT_RETRY_DELAY).await; // not a guess: retry delay
            }
        }
    }
}
