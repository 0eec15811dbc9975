//! A blocking socket, with or without TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use keyval_tls::Connector;
use rustls::{CertificateError, ClientConnection, Error, StreamOwned};

pub(crate) enum Transport {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Transport {
    /// Runs the TLS handshake with the node at `address`, if there is a connector.
    pub fn new(mut socket: TcpStream, address: &str, tls: Option<&Connector>, timeout: Duration) -> io::Result<Self> {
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

fn explain(error: io::Error) -> io::Error {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => "; pass the node's CA with --cacert",
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => "; see --tls-name",
        Some(Error::InvalidMessage(_)) | None => "; does the node use TLS?",
        Some(_) => "",
    };
    io::Error::new(error.kind(), format!("TLS handshake failed: {error}{advice}"))
}
