//! A blocking socket, with or without TLS.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use keyval_tls::Connector;
use rustls::{CertificateError, ClientConnection, Error, StreamOwned};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::address::is_socket_path;

pub(crate) enum Transport {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Transport {
    /// Connects to `host:port`, with TLS if there is a connector, or to a Unix socket, which never has TLS.
    pub fn connect(address: &str, tls: Option<&Connector>, timeout: Duration) -> io::Result<Self> {
        if is_socket_path(address) {
            return dial_unix(address, timeout).map(Self::Plain);
        }
        let mut socket = dial(address, timeout)?;
        socket.set_nodelay(true)?;
        let Some(connector) = tls else { return Ok(Self::Plain(socket)) };
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let mut session = connector.start(address)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(explain)?;
        }
        Ok(Self::Tls(Box::new(StreamOwned::new(session, socket))))
    }

    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &stream.sock,
        }
    }

    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(stream) => match stream.read(buffer) {
                // RESP frames itself, so a missing close_notify hides nothing.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
                result => result,
            },
        }
    }

    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.write_all(bytes),
            Self::Tls(stream) => stream.write_all(bytes).and_then(|()| stream.flush()),
        }
    }
}

fn dial(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// A client only reads, writes and sets timeouts, which a `TcpStream` does for any address family.
fn dial_unix(path: &str, timeout: Duration) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // This also limits how long `connect` waits for a listener whose queue is full.
    socket.set_write_timeout(Some(timeout))?;
    socket.connect(&SockAddr::unix(path)?)?;
    Ok(socket.into())
}

fn explain(error: io::Error) -> io::Error {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => "; pass the node's CA with --cacert",
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. })) => {
            match presented.is_empty() {
                true => "; a common name counts only under a CA without name constraints, passed with --cacert",
                false => "; see --tls-name",
            }
        }
        Some(Error::InvalidMessage(_)) | None => "; does the node use TLS?",
        Some(_) => "",
    };
    io::Error::new(error.kind(), format!("TLS handshake failed: {error}{advice}"))
}
