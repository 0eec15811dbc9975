//! A thread for inbound TLS handshakes, whose signatures would otherwise delay commands and heartbeats when many clients connect.

use std::future::pending;
use std::{io, thread};

use rustls::ServerConnection;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::streams::Stream;

/// Runs until the process exits.
#[derive(Debug)]
pub struct HandshakeThread(Handle);

impl HandshakeThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// When the process is out of threads or file descriptors.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let handle = runtime.handle().clone();
        thread::Builder::new().name(name.into()).spawn(move || runtime.block_on(pending::<()>()))?;
        Ok(Self(handle))
    }

    /// Runs one handshake, and brings the connection back to the calling thread. Dropping the future closes the connection.
    ///
    /// # Errors
    /// As [`Stream::start_tls`].
    pub async fn accept(&self, stream: Stream, session: ServerConnection) -> io::Result<Stream> {
        let (parcel, (mut sender, receiver)) = (stream.detach()?, oneshot::channel());
        let handshake = async move { parcel.attach()?.start_tls(session.into()).await?.detach() };
        self.0.spawn(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = handshake => drop(sender.send(result)),
            }
        });
        receiver.await.map_err(io::Error::other)??.attach()
    }
}
