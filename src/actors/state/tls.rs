//! The node's certificate: loading it, reloading it, and the handshakes that use it.
//!
//! A reload affects new connections only.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock, Weak};
use std::thread;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_os::clock;
use keyval_settings::{TlsMode, TlsSettings};
use keyval_tls::{FileError, HANDSHAKE_BYTE, NodeConfig, NodeFiles};
use keyval_types::NodeId;
use keyval_types::time_text::format_time;
use rustls::{ClientConnection, InvalidMessage, ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::actors::runtime::sync::{read, write};
use crate::actors::state::health::Latest;
use crate::io::handshake_thread::HandshakeThread;
use crate::io::streams::Stream;

/// How often the certificate, key and CA files are checked for changes.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// With `tls.mode = "optional"`, a connection that is silent for this long is taken to be plain.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(5);

/// How much is read from a client without TLS before it is refused. Closing with its first request unread would reset the connection.
const DISCARDED_BYTES: usize = 4 << 10;

/// The kinds of listener, which differ in the certificate that they demand.
#[derive(Clone, Copy, Debug)]
pub enum Port {
    Client,
    Console,
    Peer,
}

pub struct Tls {
    pub mode: TlsMode,
    /// Why the last reload of the TLS files failed, in which case the previous certificate is still in use.
    pub reload_error: Latest<Option<FileError>>,
    pub failed_handshakes: AtomicU64,
    requires_client_cert: bool,
    files: NodeFiles,
    config: RwLock<Arc<NodeConfig>>,
    client_thread: HandshakeThread,
    /// Runs the TLS handshakes of peers. It is separate from `client_thread`, so that peers do not wait behind a crowd of clients.
    peer_thread: HandshakeThread,
    /// The second in which a failed handshake was last logged.
    logged_at: AtomicU64,
}

impl Tls {
    /// Loads the files and starts watching them. None if TLS is off.
    pub fn open(settings: &TlsSettings) -> Result<Option<Arc<Self>>, FileError> {
        let Some(files) = keyval_settings::tls_files(settings) else { return Ok(None) };
        let contents = files.contents();
        let start = |name| HandshakeThread::start(name).expect("a thread can be spawned at startup");
        let tls = Arc::new(Self {
            mode: settings.mode,
            reload_error: Latest::default(),
            failed_handshakes: AtomicU64::new(0),
            requires_client_cert: settings.require_client_cert,
            config: RwLock::new(Arc::new(files.load()?)),
            files,
            client_thread: start("tls-clients"),
            peer_thread: start("tls-peers"),
            logged_at: AtomicU64::new(0),
        });
        let watched = Arc::downgrade(&tls);
        let watcher = thread::Builder::new().name("tls-files".into()).spawn(move || watch(&watched, contents));
        watcher.expect("a thread can be spawned at startup");
        Ok(Some(tls))
    }

    pub fn config(&self) -> Arc<NodeConfig> {
        read(&self.config).clone()
    }

    /// Runs the handshake on an inbound connection, which the caller limits in time. A plain connection is returned as it is if TLS is
    /// optional; otherwise it is sent `refusal`.
    pub async fn accept(&self, stream: Stream, port: Port, refusal: &[u8]) -> io::Result<Stream> {
        let is_optional = self.mode == TlsMode::Optional;
        let first_byte = match timeout(FIRST_BYTE_TIMEOUT, stream.peek()).await {
            Ok(byte) => byte?.ok_or(io::ErrorKind::UnexpectedEof)?,
            Err(_) if is_optional => return Ok(stream),
            Err(_) => stream.peek().await?.ok_or(io::ErrorKind::UnexpectedEof)?,
        };
        let accepted = match first_byte {
            HANDSHAKE_BYTE => {
                let session = ServerConnection::new(self.server_config(port)).map_err(io::Error::other)?;
                let thread = if matches!(port, Port::Peer) { &self.peer_thread } else { &self.client_thread };
                thread.accept(stream, session).await
            }
            _ if is_optional => Ok(stream),
            _ => refuse(stream, refusal).await.and(Err(io::Error::other("the other side does not use TLS"))),
        };
        accepted.inspect_err(|error| self.record_failure(port, error))
    }

    /// Runs the handshake on a connection to a peer. None if the peer has no TLS and a new, plain connection may be tried.
    pub async fn connect(&self, stream: Stream, me: NodeId) -> io::Result<Option<Stream>> {
        let session = ClientConnection::new(self.config().to_peers.clone(), keyval_tls::server_name_for(me.0));
        match stream.start_tls(session.map_err(io::Error::other)?.into()).await {
            Ok(stream) => Ok(Some(stream)),
            Err(error) if !is_plain_reply(&error) => Err(io::Error::new(error.kind(), format!("TLS: {error}"))),
            Err(_) if self.mode == TlsMode::Optional => Ok(None),
            Err(_) => Err(io::Error::other("the peer does not use TLS, and tls.mode is \"required\"")),
        }
    }

    /// Whether the client port would have refused this connection for lack of a certificate.
    pub fn lacks_client_certificate(&self, stream: &Stream) -> bool {
        self.requires_client_cert && matches!(stream, Stream::Tls(stream) if !stream.has_peer_certificate())
    }

    fn server_config(&self, port: Port) -> Arc<ServerConfig> {
        let config = self.config();
        match port {
            Port::Client if self.requires_client_cert => config.for_certified_clients.clone(),
            // Health checks need no certificate, so the console checks for one per request.
            Port::Console if self.requires_client_cert => config.for_optional_certificates.clone(),
            Port::Client | Port::Console => config.for_anyone.clone(),
            Port::Peer => config.for_peers.clone(),
        }
    }

    /// Counts a failed TLS handshake. Logs at most one a second, because anyone who can connect can cause them.
    fn record_failure(&self, port: Port, error: &io::Error) {
        self.failed_handshakes.fetch_add(1, Ordering::Relaxed);
        let second = clock::wall_ms() / 1000;
        if self.logged_at.swap(second, Ordering::Relaxed) != second {
            tracing::info!(?port, "TLS handshake failed: {error}");
        }
    }

    fn reload(&self) {
        let loaded = self.files.load();
        let error = loaded.as_ref().err().cloned();
        match loaded {
            Ok(config) => {
                tracing::info!(expires = %format_time(config.valid_until), "reloaded the TLS files");
                *write(&self.config) = Arc::new(config);
            }
            Err(_) if error == self.reload_error.get() => {}
            Err(error) => tracing::warn!("keeping the old certificate: {error}"),
        }
        self.reload_error.set(error);
    }
}

/// Reloads once the files have changed and then stayed the same for an interval, since a certificate and its key are rarely replaced
/// together. A failed reload is retried, because a certificate may become valid later.
fn watch(tls: &Weak<Tls>, mut previous: Vec<Result<Vec<u8>, FileError>>) {
    let mut has_changed = false;
    loop {
        thread::sleep(WATCH_INTERVAL); // polling interval
        let Some(tls) = tls.upgrade() else { return };
        let contents = tls.files.contents();
        if contents != previous {
            (previous, has_changed) = (contents, true);
        } else if std::mem::take(&mut has_changed) || tls.reload_error.get().is_some() {
            tls.reload();
        }
    }
}

async fn refuse(mut stream: Stream, refusal: &[u8]) -> io::Result<()> {
    stream.read_buf(&mut Vec::with_capacity(DISCARDED_BYTES)).await?;
    stream.write_all(refusal).await?;
    stream.shutdown().await
}

/// Whether the peer answered with something other than a TLS record, as a node without a certificate does.
fn is_plain_reply(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}
