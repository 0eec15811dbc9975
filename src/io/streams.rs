//! Listeners and connections that are either real sockets or, in tests, simulated ones.
//!
//! A production build has only the TCP and TLS variants. The tests in `actor_sim` run a whole mesh on one thread. There a
//! connection is a pair of in-memory pipes, and the simulated network decides which bytes arrive and when.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

#[cfg(test)]
use tokio::io::DuplexStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
#[cfg(test)]
use tokio::sync::mpsc::UnboundedReceiver;

use super::sockets;
use super::tls::{self, TlsReader, TlsStream, TlsWriter};

/// The accept queue of a simulated listener: each connection with its remote address.
#[cfg(test)]
pub type AcceptQueue = UnboundedReceiver<(Stream, SocketAddr)>;

/// A bound port that is not registered with a runtime yet, so it can move to another thread.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Socket(TcpListener),
    /// A simulated listener.
    #[cfg(test)]
    Simulated(AcceptQueue),
}

/// A listener that accepts connections on the current thread.
#[derive(Debug)]
pub enum ActiveListener {
    /// A TCP listener.
    Socket(tokio::net::TcpListener),
    /// A simulated listener.
    #[cfg(test)]
    Simulated(AcceptQueue),
}

/// A connection that is not split into halves yet, as handshakes need it.
#[derive(Debug)]
pub enum Stream {
    /// A plain TCP socket.
    Socket(TcpStream),
    /// A socket with TLS.
    Tls(Box<TlsStream>),
    /// A simulated connection.
    #[cfg(test)]
    Pipe(Pipe),
}

/// A connection that is detached from its runtime, so that it can move to another thread.
#[derive(Debug)]
pub enum DetachedStream {
    /// A plain TCP socket.
    Socket(std::net::TcpStream),
    /// A socket with TLS.
    Tls(Box<TlsStream<std::net::TcpStream>>),
    /// A simulated connection.
    #[cfg(test)]
    Pipe(Pipe),
}

/// One end of a simulated connection. Each direction is its own pipe, so that dropping one half-closes the connection.
#[cfg(test)]
#[derive(Debug)]
pub struct Pipe {
    /// The inbound direction.
    pub reader: DuplexStream,
    /// The outbound direction.
    pub writer: DuplexStream,
    /// The address of this end.
    pub local: SocketAddr,
}

/// The reading half of a connection.
#[derive(Debug)]
pub enum Reader {
    /// A plain TCP socket.
    Socket(OwnedReadHalf),
    /// A socket with TLS.
    Tls(TlsReader),
    /// A simulated connection.
    #[cfg(test)]
    Pipe(DuplexStream),
}

/// The writing half of a connection. Dropping it closes that direction.
#[derive(Debug)]
pub enum Writer {
    /// A plain TCP socket.
    Socket(OwnedWriteHalf),
    /// A socket with TLS.
    Tls(TlsWriter),
    /// A simulated connection.
    #[cfg(test)]
    Pipe(DuplexStream),
}

impl Listener {
    /// Registers the listener with the current thread's runtime.
    ///
    /// # Errors
    /// When the runtime cannot register the socket.
    pub fn open(self) -> io::Result<ActiveListener> {
        match self {
            Self::Socket(listener) => tokio::net::TcpListener::from_std(listener).map(ActiveListener::Socket),
            #[cfg(test)]
            Self::Simulated(callers) => Ok(ActiveListener::Simulated(callers)),
        }
    }
}

impl ActiveListener {
    /// Waits for the next connection, and returns it with its remote address.
    ///
    /// # Errors
    /// When accepting this connection failed. The listener remains usable.
    pub async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Socket(listener) => listener.accept().await.map(|(stream, from)| (Stream::Socket(stream), from)),
            #[cfg(test)]
            Self::Simulated(callers) => match callers.recv().await {
                Some(caller) => Ok(caller),
                None => std::future::pending().await,
            },
        }
    }
}

impl Stream {
    /// The address of this end.
    ///
    /// # Errors
    /// When the connection is already gone.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Socket(stream) => stream.local_addr(),
            Self::Tls(stream) => stream.socket().local_addr(),
            #[cfg(test)]
            Self::Pipe(pipe) => Ok(pipe.local),
        }
    }

    /// Sets the socket options of a client connection.
    ///
    /// # Errors
    /// When the connection is already gone.
    pub fn tune_client(&self) -> io::Result<()> {
        match self {
            Self::Socket(stream) => sockets::tune_client(stream),
            Self::Tls(stream) => sockets::tune_client(stream.socket()),
            #[cfg(test)]
            Self::Pipe(_) => Ok(()),
        }
    }

    /// Sets the socket options of a peer connection; see [`sockets::tune_peer`].
    ///
    /// # Errors
    /// When the connection is already gone.
    pub fn tune_peer(&self, ack_timeout: Duration) -> io::Result<()> {
        match self {
            Self::Socket(stream) => sockets::tune_peer(stream, ack_timeout),
            Self::Tls(stream) => sockets::tune_peer(stream.socket(), ack_timeout),
            #[cfg(test)]
            Self::Pipe(_) => Ok(()),
        }
    }

    /// Waits for the first byte of a plain socket, without consuming it. None if the socket was closed first.
    ///
    /// # Errors
    /// When the connection is gone.
    pub async fn peek(&self) -> io::Result<Option<u8>> {
        let Self::Socket(stream) = self else { return Err(io::ErrorKind::Unsupported.into()) };
        let mut byte = [0];
        Ok((stream.peek(&mut byte).await? > 0).then_some(byte[0]))
    }

    /// Runs a TLS handshake on a plain socket.
    ///
    /// # Errors
    /// When the handshake fails. The error wraps that of rustls, if there is one.
    pub async fn start_tls(self, session: rustls::Connection) -> io::Result<Self> {
        let Self::Socket(stream) = self else { return Err(io::ErrorKind::Unsupported.into()) };
        stream.set_nodelay(true)?;
        TlsStream::handshake(stream, session).await.map(|stream| Self::Tls(Box::new(stream)))
    }

    /// Splits the connection into its reading and writing halves.
    pub fn split(self) -> (Reader, Writer) {
        match self {
            Self::Socket(stream) => {
                let (reader, writer) = stream.into_split();
                (Reader::Socket(reader), Writer::Socket(writer))
            }
            Self::Tls(stream) => {
                let (reader, writer) = tls::split(*stream);
                (Reader::Tls(reader), Writer::Tls(writer))
            }
            #[cfg(test)]
            Self::Pipe(pipe) => (Reader::Pipe(pipe.reader), Writer::Pipe(pipe.writer)),
        }
    }

    /// The inverse of [`Stream::split`], except for the local address of a simulated connection.
    pub(crate) fn join(reader: Reader, writer: Writer) -> Self {
        match (reader, writer) {
            (Reader::Socket(reader), Writer::Socket(writer)) => {
                Self::Socket(reader.reunite(writer).expect("both halves are of one connection"))
            }
            (Reader::Tls(reader), Writer::Tls(writer)) => Self::Tls(Box::new(tls::join(reader, writer))),
            #[cfg(test)]
            (Reader::Pipe(reader), Writer::Pipe(writer)) => {
                Self::Pipe(Pipe { reader, writer, local: SocketAddr::from(([0; 4], 0)) })
            }
            _ => unreachable!("both halves are of one connection"),
        }
    }

    /// Detaches the connection from the current thread's runtime.
    ///
    /// # Errors
    /// When the connection is already gone.
    pub fn detach(self) -> io::Result<DetachedStream> {
        match self {
            Self::Socket(stream) => stream.into_std().map(DetachedStream::Socket),
            Self::Tls(stream) => stream.map_socket(TcpStream::into_std).map(DetachedStream::Tls),
            #[cfg(test)]
            Self::Pipe(pipe) => Ok(DetachedStream::Pipe(pipe)),
        }
    }
}

impl DetachedStream {
    /// Registers the connection with the current thread's runtime.
    ///
    /// # Errors
    /// When the connection is already gone.
    pub fn attach(self) -> io::Result<Stream> {
        match self {
            Self::Socket(stream) => TcpStream::from_std(stream).map(Stream::Socket),
            Self::Tls(stream) => stream.map_socket(TcpStream::from_std).map(Stream::Tls),
            #[cfg(test)]
            Self::Pipe(pipe) => Ok(Stream::Pipe(pipe)),
        }
    }
}

impl Reader {
    /// See [`sockets::delay_acks`].
    pub fn delay_acks(&self) {
        match self {
            Self::Socket(reader) => sockets::delay_acks(reader.as_ref()),
            Self::Tls(reader) => sockets::delay_acks(reader.stream().socket()),
            #[cfg(test)]
            Self::Pipe(_) => {}
        }
    }

    /// Ready when input may have arrived, so that an idle connection needs no buffer. A simulated connection is always ready.
    pub fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Socket(reader) => reader.as_ref().poll_read_ready(context),
            Self::Tls(reader) => reader.stream().poll_read_ready(context),
            #[cfg(test)]
            Self::Pipe(_) => Poll::Ready(Ok(())),
        }
    }
}

impl Writer {
    /// Changes the timeout of [`sockets::tune_peer`]. This fails only if the connection is gone, which the next write reports.
    pub(crate) fn set_ack_timeout(&self, timeout: Duration) {
        match self {
            Self::Socket(writer) => drop(sockets::tune_peer(writer.as_ref(), timeout)),
            Self::Tls(writer) => drop(sockets::tune_peer(writer.stream().socket(), timeout)),
            #[cfg(test)]
            Self::Pipe(_) => {}
        }
    }

    /// The bytes that were not reported as written, although the other side may have received them.
    pub(crate) fn unconfirmed(&self) -> usize {
        if let Self::Tls(writer) = self { writer.stream().unconfirmed() } else { 0 }
    }

    /// Writes what can be written without waiting. After `WouldBlock`, the next write must start with the same bytes.
    ///
    /// # Errors
    /// `WouldBlock` if the send buffer is full, and another error if the connection is gone.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Socket(writer) => writer.try_write(bytes),
            Self::Tls(writer) => writer.stream().try_write(bytes),
            #[cfg(test)]
            Self::Pipe(writer) => {
                match Pin::new(writer).poll_write(&mut Context::from_waker(std::task::Waker::noop()), bytes) {
                    Poll::Ready(written) => written,
                    Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
                }
            }
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(stream) => Pin::new(stream).poll_read(context, into),
            Self::Tls(stream) => stream.poll_read(context, into),
            #[cfg(test)]
            Self::Pipe(pipe) => Pin::new(&mut pipe.reader).poll_read(context, into),
        }
    }
}

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(reader) => Pin::new(reader).poll_read(context, into),
            Self::Tls(reader) => reader.stream().poll_read(context, into),
            #[cfg(test)]
            Self::Pipe(reader) => Pin::new(reader).poll_read(context, into),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Socket(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => stream.poll_write(context, bytes),
            #[cfg(test)]
            Self::Pipe(pipe) => Pin::new(&mut pipe.writer).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(_) => Poll::Ready(Ok(())),
            #[cfg(test)]
            Self::Pipe(pipe) => Pin::new(&mut pipe.writer).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Poll::Ready(stream.shut_down()),
            #[cfg(test)]
            Self::Pipe(pipe) => Pin::new(&mut pipe.writer).poll_shutdown(context),
        }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Socket(writer) => Pin::new(writer).poll_write(context, bytes),
            Self::Tls(writer) => writer.stream().poll_write(context, bytes),
            #[cfg(test)]
            Self::Pipe(writer) => Pin::new(writer).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(writer) => Pin::new(writer).poll_flush(context),
            Self::Tls(_) => Poll::Ready(Ok(())),
            #[cfg(test)]
            Self::Pipe(writer) => Pin::new(writer).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Socket(writer) => Pin::new(writer).poll_shutdown(context),
            Self::Tls(writer) => Poll::Ready(writer.stream().shut_down()),
            #[cfg(test)]
            Self::Pipe(writer) => Pin::new(writer).poll_shutdown(context),
        }
    }
}
