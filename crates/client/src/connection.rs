//! A blocking RESP connection to one node. Every wait has a timeout.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use serde::de::DeserializeOwned;

use keyval_messages::client::Reply;
use keyval_resp as resp;
use keyval_tls::Connector;

use crate::transport::Transport;

const MAX_LINE_BYTES: usize = 64 << 10;

/// Why a command did not return the expected reply.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The node cannot be reached, or the connection broke.
    #[error("{at}: {error}{}", hint(.error))]
    Io {
        /// The address of the node.
        at: String,
        /// The operating system's error.
        error: io::Error,
    },
    /// The reply is malformed or unexpected: the server is probably not a keyval node.
    #[error("{at}: this is not the client port of a keyval node: {why}")]
    Stranger {
        /// The address of the node.
        at: String,
        /// What was wrong with its answer.
        why: String,
    },
    /// The node replied with this error.
    #[error("{0}")]
    Refused(String),
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => {
            " (is a node running there? Use --at to choose another)"
        }
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => " (timed out)",
        _ => "",
    }
}

/// A connection to one node.
pub struct Client {
    at: String,
    stream: Transport,
    input: BytesMut,
    timeout: Duration,
}

impl Client {
    /// Connects, and authenticates if there is a password. `timeout` limits the connection attempt and each reply.
    ///
    /// # Errors
    /// When the node cannot be reached or refuses the password.
    pub fn connect(at: &str, password: Option<&str>, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_with(crate::tls::connector().as_ref(), at, password, timeout)
    }

    /// Like [`Self::connect`], with this TLS configuration instead of the process's.
    ///
    /// # Errors
    /// As [`Self::connect`], and when the TLS handshake fails.
    pub fn connect_with(
        tls: Option<&Connector>,
        at: &str,
        password: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        Self::connect_as(tls, at, crate::user::user(), password, timeout)
    }

    /// Like [`Self::connect_with`], as this user instead of the process's.
    ///
    /// # Errors
    /// As [`Self::connect_with`].
    pub fn connect_as(
        tls: Option<&Connector>,
        at: &str,
        user: Option<String>,
        password: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let failed = |error| ClientError::Io { at: at.to_owned(), error };
        let stream = Transport::connect(at, tls, timeout).map_err(failed)?;
        let mut client = Self { at: at.to_owned(), stream, input: BytesMut::new(), timeout };
        if let Some(login) = crate::user::login_command(user, password) {
            client.call(&login.iter().map(String::as_str).collect::<Vec<_>>())?;
        }
        Ok(client)
    }

    /// Uses a connected, blocking socket, without logging in. `at` names the node in errors.
    pub fn over(socket: UnixStream, at: &str, timeout: Duration) -> Self {
        let stream = Transport::Plain(OwnedFd::from(socket).into());
        Self { at: at.to_owned(), stream, input: BytesMut::new(), timeout }
    }

    /// Sends a command and returns its reply.
    ///
    /// # Errors
    /// As [`Self::ask`], and when the reply is an error.
    pub fn call(&mut self, arguments: &[&str]) -> Result<Reply, ClientError> {
        match self.ask(arguments)? {
            Reply::Error(why) => Err(ClientError::Refused(why.into_owned())),
            reply => Ok(reply),
        }
    }

    /// Sends a command and returns its reply as text.
    ///
    /// # Errors
    /// As [`Self::call`], and when the reply is not text.
    pub fn text(&mut self, arguments: &[&str]) -> Result<String, ClientError> {
        match self.call(arguments)? {
            Reply::Bulk(bytes) => String::from_utf8(bytes.into()).map_err(|error| self.stranger(&error)),
            Reply::Verbatim(text) => Ok(text),
            other => Err(self.stranger(&format_args!("{other:?} is not text"))),
        }
    }

    /// Sends a command and parses its reply as JSON.
    ///
    /// # Errors
    /// As [`Self::text`], and when the JSON does not match `T`.
    pub fn json<T: DeserializeOwned>(&mut self, arguments: &[&str]) -> Result<T, ClientError> {
        let text = self.text(arguments)?;
        serde_json::from_str(&text).map_err(|error| self.stranger(&error))
    }

    /// Sends a command and returns its reply, which may be an error reply.
    ///
    /// # Errors
    /// As [`Self::receive`]. Drop the connection afterwards: a late reply would be taken for that of the next command.
    pub fn ask(&mut self, arguments: &[&str]) -> Result<Reply, ClientError> {
        self.send(&command(arguments))?;
        self.receive()
    }

    /// Sends encoded commands (see [`command`]) without waiting. Read each reply with [`Self::receive`].
    ///
    /// # Errors
    /// When the connection breaks.
    pub fn send(&mut self, commands: &[u8]) -> Result<(), ClientError> {
        self.stream.socket().set_write_timeout(Some(self.timeout)).map_err(|error| self.failed(error))?;
        self.stream.write_all(commands).map_err(|error| self.failed(error))
    }

    /// Waits for the next reply.
    ///
    /// # Errors
    /// When the connection breaks or times out, or the reply is malformed.
    pub fn receive(&mut self) -> Result<Reply, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let mut decoder = resp::Decoder::default();
        loop {
            match decoder.decode(&mut self.input) {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => self.read_before(deadline)?,
                Err(error) => return Err(self.stranger(&error)),
            }
        }
    }

    /// Waits for the next line, such as the header of a reply that is then read in parts. The line break is removed.
    ///
    /// # Errors
    /// When the connection breaks or times out, or the line is longer than 64 KiB.
    pub fn receive_line(&mut self) -> Result<String, ClientError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.input.iter().position(|byte| *byte == b'\n') {
                Some(end) => return Ok(String::from_utf8_lossy(&self.input.split_to(end + 1)).trim_end().to_owned()),
                None if self.input.len() > MAX_LINE_BYTES => return Err(self.stranger(&"a line is too long")),
                None => self.read_before(deadline)?,
            }
        }
    }

    /// Takes up to `limit` bytes as they arrive, without decoding them. Returns none if nothing arrives within `wait`.
    ///
    /// # Errors
    /// When the connection breaks.
    pub fn receive_bytes(&mut self, limit: usize, wait: Duration) -> Result<BytesMut, ClientError> {
        use io::ErrorKind::{TimedOut, WouldBlock};
        if self.input.is_empty() {
            match self.read_before(Instant::now() + wait) {
                Err(ClientError::Io { error, .. }) if matches!(error.kind(), TimedOut | WouldBlock) => {}
                result => result?,
            }
        }
        Ok(self.input.split_to(limit.min(self.input.len())))
    }

    fn read_before(&mut self, deadline: Instant) -> Result<(), ClientError> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(self.failed(io::ErrorKind::TimedOut.into()));
        }
        let mut piece = [0; 16 << 10];
        let read = self.stream.socket().set_read_timeout(Some(left)).and_then(|()| self.stream.read(&mut piece));
        match read {
            Ok(0) => Err(self.failed(io::ErrorKind::UnexpectedEof.into())),
            Ok(length) => {
                self.input.put_slice(&piece[..length]);
                Ok(())
            }
            // A signal handler ran. A read with a timeout is not restarted by the system.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(self.failed(error)),
        }
    }

    fn failed(&self, error: io::Error) -> ClientError {
        ClientError::Io { at: self.at.clone(), error }
    }

    fn stranger(&self, why: &dyn std::fmt::Display) -> ClientError {
        ClientError::Stranger { at: self.at.clone(), why: why.to_string() }
    }
}

/// Encodes a command as RESP.
pub fn command(arguments: &[impl AsRef<[u8]>]) -> Vec<u8> {
    // Room for a header of up to five digits, and a line break after the argument.
    const FRAMING_BYTES: usize = 10;
    let length: usize = arguments.iter().map(|argument| argument.as_ref().len() + FRAMING_BYTES).sum();
    let mut bytes = BytesMut::with_capacity(FRAMING_BYTES + length);
    resp::encode_array(arguments.len(), &mut bytes);
    for argument in arguments {
        resp::encode_bytes(Some(argument.as_ref()), resp::Protocol::Resp2, &mut bytes);
    }
    bytes.into()
}
