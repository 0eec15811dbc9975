//! Opens and accepts peer connections, and runs the handshake on them.
//!
//! `wire::handshake` decides who is accepted. This module moves its bytes within the time limit, and sends a refusal
//! before it closes the connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use bytes::BytesMut;
use keyval_messages::peer::{HandshakeReply, Lane, MAGIC, PeerRefusal};
use keyval_settings::Secret;
use keyval_types::NodeId;
use keyval_wire::frame;
use keyval_wire::handshake::{Called, Caller, LocalState, Peer, Refused, Side, TIME_LIMIT};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, lookup_host};

use crate::actors::state::node::Node;
use crate::actors::state::secrets::Authentication;
use crate::actors::state::tls::Port;
use crate::io::streams::Stream;

/// The time limit for the TCP connect, which precedes the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no reply within {0:?}")]
    Timeout(Duration),
    #[error("connection closed during the handshake")]
    Closed,
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error("the name resolves to no address")]
    NoAddress,
}

impl ConnectError {
    /// Whether the peer's host answered that nothing listens on the port.
    pub fn is_port_closed(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// The peer's reason, if the peer refused this node.
    pub fn refusal_by_peer(&self) -> Option<&PeerRefusal> {
        match self {
            Self::Refused(Refused { by: Side::Theirs, why }) => Some(why),
            _ => None,
        }
    }
}

/// A connection whose handshake has succeeded.
pub struct Established {
    /// Its `shares_key` is also set if both sides have proved a mesh secret, which takes the place of the peer keys.
    pub peer: Peer,
    pub authentication: Authentication,
    pub stream: Stream,
    /// Bytes that were read past the end of the handshake.
    pub input: BytesMut,
}

impl Established {
    fn new(mut peer: Peer, authentication: Authentication, stream: Stream, input: BytesMut) -> Self {
        peer.shares_key |= authentication.secret.is_set();
        Self { peer, authentication, stream, input }
    }
}

/// An address to dial, by where this node has it from.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// From `mesh.join`. It is dialled as a client would dial it, and so is admitted as a client would be.
    Configured(SocketAddr),
    /// From the mesh. Nodes announce their host's outside address, at which protected mode would refuse
    /// even a new member of the same host. So one of this host is dialled from loopback.
    Announced(SocketAddr),
}

/// Resolves `host:port` to sorted, distinct addresses.
pub async fn resolve(address: &str) -> Result<Vec<SocketAddr>, ConnectError> {
    let found = timeout(CONNECT_TIMEOUT * 2, lookup_host(address))
        .await
        .map_err(|_| ConnectError::Timeout(CONNECT_TIMEOUT * 2))??;
    let mut addresses: Vec<SocketAddr> = found.collect();
    addresses.sort_unstable();
    addresses.dedup();
    if addresses.is_empty() { Err(ConnectError::NoAddress) } else { Ok(addresses) }
}

/// Connects to a node, trying each address in turn. Returns the last error if all fail.
pub async fn connect(
    node: &Arc<Node>,
    addresses: &[SocketAddr],
    to: NodeId,
    lane: Lane,
) -> Result<Established, ConnectError> {
    let mut last_error = ConnectError::NoAddress;
    for address in addresses {
        match connect_to_address(node, Target::Announced(*address), Some(to), lane).await {
            Ok(established) => return Ok(established),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Connects to one address. With `to` set, only that node is accepted.
pub async fn connect_to_address(
    node: &Arc<Node>,
    target: Target,
    to: Option<NodeId>,
    lane: Lane,
) -> Result<Established, ConnectError> {
    open(node, target, |known| known, to, lane).await
}

/// Authenticates the node at `address`, whichever mesh it belongs to, by connecting as a node without a mesh.
pub async fn identify(node: &Arc<Node>, address: SocketAddr) -> Result<Peer, ConnectError> {
    // Offer every protocol version of this build, because the other mesh may use one that this node's mesh no longer allows.
    let without_mesh = |known: LocalState| LocalState { mesh: None, versions: node.environment.versions(), ..known };
    Ok(open(node, Target::Configured(address), without_mesh, None, Lane::Control).await?.peer)
}

async fn open(
    node: &Arc<Node>,
    target: Target,
    adjust: impl Fn(LocalState) -> LocalState,
    to: Option<NodeId>,
    lane: Lane,
) -> Result<Established, ConnectError> {
    let (mut stream, address) = dial(node, target).await?;
    if let Some(tls) = &node.tls {
        let secured = timeout(TIME_LIMIT, tls.connect(stream, node.me.id)).await;
        stream = match secured.map_err(|_| ConnectError::Timeout(TIME_LIMIT))?? {
            Some(secured) => secured,
            None => dial(node, target).await?.0,
        };
    }
    let known_under = |secret: &Secret| adjust(node.known_under(secret, address));
    timeout(TIME_LIMIT, initiate(node, stream, known_under, to, lane))
        .await
        .map_err(|_| ConnectError::Timeout(TIME_LIMIT))?
}

/// Returns the connection, and the address by which protected mode judges the peer.
async fn dial(node: &Node, target: Target) -> Result<(Stream, IpAddr), ConnectError> {
    let connecting = async {
        let (Target::Configured(address) | Target::Announced(address)) = target;
        let stream = node.environment.connect(address).await?;
        let needs_loopback = matches!(target, Target::Announced(_))
            && !node.settings.mesh.secret.is_set()
            && node.keyless_refusal(address.ip()) == Some(PeerRefusal::Protected)
            && stream.local_addr()?.ip() == address.ip();
        if needs_loopback { dial_from_loopback(address).await } else { Ok((stream, address.ip())) }
    };
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let (stream, address) = connected.map_err(|_| ConnectError::Timeout(CONNECT_TIMEOUT))??;
    stream.tune_peer(node.peer_ack_timeout())?;
    Ok((stream, address))
}

async fn dial_from_loopback(address: SocketAddr) -> io::Result<(Stream, IpAddr)> {
    let (socket, loopback) = match address {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, IpAddr::from(Ipv4Addr::LOCALHOST)),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, IpAddr::from(Ipv6Addr::LOCALHOST)),
    };
    socket.bind((loopback, 0).into())?;
    Ok((Stream::Socket(socket.connect(address).await?), loopback))
}

async fn initiate(
    node: &Arc<Node>,
    mut stream: Stream,
    known_under: impl Fn(&Secret) -> LocalState,
    to: Option<NodeId>,
    lane: Lane,
) -> Result<Established, ConnectError> {
    let mut output = BytesMut::new();
    let mut input = BytesMut::with_capacity(512);
    let secrets: Vec<Secret> = node.secrets.accepted();
    let accepted: Vec<LocalState> = secrets.iter().map(known_under).collect();
    let mut caller = Caller::new(&accepted[0], to, lane, node.environment.random(), &mut output);
    loop {
        stream.write_all_buf(&mut output).await?;
        if stream.read_buf(&mut input).await? == 0 {
            return Err(ConnectError::Closed);
        }
        let result = caller.receive_any(&accepted, &mut input, &mut output);
        if let Some(peer) = result? {
            stream.write_all_buf(&mut output).await?;
            let (binding, index) = caller.binding().expect("the handshake has succeeded");
            let authentication = Authentication { binding, secret: secrets[index].clone() };
            return Ok(Established::new(peer, authentication, stream, input));
        }
    }
}

/// Runs the handshake on an inbound connection.
pub async fn accept(node: &Arc<Node>, stream: Stream, from: IpAddr) -> Result<Established, ConnectError> {
    stream.tune_peer(node.peer_ack_timeout())?;
    timeout(TIME_LIMIT, respond(node, stream, from)).await.map_err(|_| ConnectError::Timeout(TIME_LIMIT))?
}

/// The reply to a caller without TLS, in a form that every release can log.
fn tls_required() -> BytesMut {
    let refusal = PeerRefusal::Malformed("this node requires TLS; set tls.cert, tls.key and tls.ca".into());
    let mut output = BytesMut::from(&MAGIC[..]);
    frame::push(&HandshakeReply::Refused(refusal), frame::HANDSHAKE_LIMIT, &mut output)
        .expect("a refusal fits in a frame");
    output
}

async fn respond(node: &Arc<Node>, mut stream: Stream, from: IpAddr) -> Result<Established, ConnectError> {
    if let Some(tls) = &node.tls {
        stream = tls.accept(stream, Port::Peer, &tls_required()).await?;
    }
    let mut output = BytesMut::new();
    let mut input = BytesMut::with_capacity(512);
    // Read the node's state once, because both sides' authentication proofs sign the state at the start of the handshake.
    let secret = node.secrets.current();
    let known = node.known_under(&secret, from);
    let mut called = Called::new(node.environment.random());
    loop {
        if stream.read_buf(&mut input).await? == 0 {
            return Err(ConnectError::Closed);
        }
        let result = called.receive(&known, &mut input, &mut output);
        stream.write_all_buf(&mut output).await?;
        match result {
            Ok(None) => {}
            Ok(Some(peer)) => {
                let binding = called.binding(&known).expect("the handshake has succeeded");
                return Ok(Established::new(peer, Authentication { binding, secret }, stream, input));
            }
            Err(refused) => {
                let _ = stream.shutdown().await;
                return Err(refused.into());
            }
        }
    }
}
