//! A TLS session on a socket.
//!
//! Unlike tokio-rustls, it reports bytes as written only once the kernel has all their ciphertext. Callers therefore need no flush, and
//! their limits on unread output keep their meaning. After a write that would block, the next one must start with the same bytes.

use std::future::poll_fn;
use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use rustls::Connection;
use socket2::SockRef;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;

/// The most bytes taken from the socket at once.
const READ_BYTES: usize = 32 << 10;

/// The most bytes encrypted at once: four full records.
const WRITE_BYTES: usize = 64 << 10;

/// An encrypted connection. `S` is a standard socket while the connection moves between threads.
#[derive(Debug)]
pub struct TlsStream<S = TcpStream> {
    socket: S,
    session: Connection,
    /// Decrypted bytes that did not fit into the reader's buffer.
    unread: BytesMut,
    /// The length of the write whose ciphertext the kernel has not fully accepted.
    unconfirmed: usize,
    /// The other side sends nothing more.
    has_ended: bool,
}

impl<S> TlsStream<S> {
    pub(super) fn socket(&self) -> &S {
        &self.socket
    }

    pub(crate) fn has_peer_certificate(&self) -> bool {
        self.session.peer_certificates().is_some()
    }

    pub(super) fn map_socket<T>(self, convert: fn(S) -> io::Result<T>) -> io::Result<Box<TlsStream<T>>> {
        let Self { socket, session, unread, unconfirmed, has_ended } = self;
        Ok(Box::new(TlsStream { socket: convert(socket)?, session, unread, unconfirmed, has_ended }))
    }
}

impl TlsStream {
    pub(super) async fn handshake(socket: TcpStream, mut session: Connection) -> io::Result<Self> {
        // WRITE_BYTES bounds the buffer instead.
        session.set_buffer_limit(None);
        let mut stream = Self { socket, session, unread: BytesMut::new(), unconfirmed: 0, has_ended: false };
        poll_fn(|context| stream.poll_handshake(context)).await?;
        Ok(stream)
    }

    fn poll_handshake(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_send(context))?;
            if !self.session.is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            if self.has_ended {
                return Poll::Ready(Err(io::Error::new(ErrorKind::UnexpectedEof, "closed during the TLS handshake")));
            }
            ready!(self.poll_receive(context, &mut ReadBuf::new(&mut [])))?;
        }
    }

    pub(super) fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_ended || !self.unread.is_empty() {
            Poll::Ready(Ok(()))
        } else {
            self.socket.poll_read_ready(context)
        }
    }

    pub(super) fn poll_read(&mut self, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let count = self.unread.len().min(into.remaining());
            into.put_slice(&self.unread[..count]);
            self.unread.advance(count);
            if self.unread.is_empty() {
                self.unread = BytesMut::new();
            }
            return Poll::Ready(Ok(()));
        }
        let space = into.remaining();
        while space > 0 && into.remaining() == space && !self.has_ended {
            ready!(self.poll_receive(context, into))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads the socket once, and decrypts every complete record. RESP and peer frames carry their lengths, so an end without
    /// `close_notify` is an ordinary end.
    fn poll_receive(&mut self, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut space = [const { MaybeUninit::uninit() }; READ_BYTES];
        let mut received = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut received))?;
        let mut ciphertext = received.filled();
        self.has_ended |= ciphertext.is_empty();
        while !ciphertext.is_empty() && !self.has_ended {
            self.session.read_tls(&mut ciphertext)?;
            match self.session.process_new_packets() {
                Ok(state) => self.has_ended = state.peer_has_closed(),
                Err(error) => {
                    // An alert tells the other side why.
                    let _ = self.try_send();
                    return Poll::Ready(Err(io::Error::new(ErrorKind::InvalidData, error)));
                }
            }
            self.take_plaintext(into);
        }
        Poll::Ready(Ok(()))
    }

    fn take_plaintext(&mut self, into: &mut ReadBuf<'_>) {
        let mut reader = self.session.reader();
        while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
            let length = chunk.len();
            let (fitting, rest) = chunk.split_at(length.min(into.remaining()));
            into.put_slice(fitting);
            self.unread.extend_from_slice(rest);
            reader.consume(length);
        }
    }

    pub(super) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unconfirmed == 0 {
            self.unconfirmed = self.session.writer().write(&bytes[..bytes.len().min(WRITE_BYTES)])?;
        }
        assert!(self.unconfirmed <= bytes.len(), "a blocked write is repeated with the same bytes");
        self.try_send()?;
        Ok(std::mem::take(&mut self.unconfirmed))
    }

    pub(super) fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_writing(context, |stream| stream.try_write(bytes))
    }

    /// The bytes of a blocked write. The other side may have received some of them.
    pub(super) fn unconfirmed(&self) -> usize {
        self.unconfirmed
    }

    /// Closes the sending direction. `close_notify` is left out if the socket's buffer is full.
    pub(super) fn shut_down(&mut self) -> io::Result<()> {
        self.session.send_close_notify();
        let _ = self.try_send();
        SockRef::from(&self.socket).shutdown(Shutdown::Write)
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writing(context, Self::try_send)
    }

    fn poll_writing<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl Fn(&mut Self) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            ready!(self.socket.poll_write_ready(context))?;
            match write(self) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn try_send(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(&mut WithoutWaiting(&self.socket))?;
        }
        Ok(())
    }
}

/// Lets rustls write to an asynchronous socket.
struct WithoutWaiting<'a>(&'a TcpStream);

impl Write for WithoutWaiting<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            [bytes] => self.0.try_write(bytes),
            _ => self.0.try_write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The reading half of a connection. Both halves stay on one thread, so their lock is never contended.
#[derive(Debug)]
pub struct TlsReader(Arc<Mutex<TlsStream>>);

/// The writing half of a connection. Dropping it closes that direction.
#[derive(Debug)]
pub struct TlsWriter {
    shared: TlsReader,
    /// The halves are being joined, so the connection stays open.
    is_joined: bool,
}

pub(super) fn split(stream: TlsStream) -> (TlsReader, TlsWriter) {
    let shared = Arc::new(Mutex::new(stream));
    (TlsReader(shared.clone()), TlsWriter { shared: TlsReader(shared), is_joined: false })
}

/// The inverse of [`split`].
pub(super) fn join(reader: TlsReader, mut writer: TlsWriter) -> TlsStream {
    writer.is_joined = true;
    drop(writer);
    let stream = Arc::into_inner(reader.0).expect("both halves are of one connection");
    stream.into_inner().unwrap_or_else(PoisonError::into_inner)
}

impl TlsReader {
    pub(super) fn stream(&self) -> MutexGuard<'_, TlsStream> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TlsWriter {
    pub(super) fn stream(&self) -> MutexGuard<'_, TlsStream> {
        self.shared.stream()
    }
}

impl Drop for TlsWriter {
    fn drop(&mut self) {
        if !self.is_joined {
            let _ = self.stream().shut_down();
        }
    }
}
