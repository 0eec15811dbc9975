//! Accepts connections on the peer port. Control connections stay on the control thread; data and bulk connections move to a worker.
//!
//! A refused caller is sent the reason and disconnected. A node without a mesh may send one join request. Any other
//! connection is served until it breaks or its peer restarts or leaves the roster.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use actix_rt::time::timeout;
use bytes::BytesMut;
use keyval_messages::joining::{JoinAnswer, JoinMessage};
use keyval_messages::node::DataLink;
use keyval_messages::ownership::NodeDescriptor;
use keyval_messages::peer::{Lane, PeerRefusal};
use keyval_store::store;
use keyval_types::NodeId;
use keyval_wire::frame::{self, Frames, HANDSHAKE_LIMIT};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

use crate::actors::peer::connection::{CloseReason, Connection, Remote};
use crate::actors::peer::dispatcher::Dispatcher;
use crate::actors::peer::handshake::{ConnectError, Established, accept};
use crate::actors::runtime::accept::{Permit, accept_loop};
use crate::actors::runtime::mailbox::offer;
use crate::actors::state::connections::{Inbound, LastReceived};
use crate::actors::state::messages::JoinRequest;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::{LinkState, Outbox};
use crate::actors::state::secrets::Authentication;
use crate::actors::store::addresses::Stores;
use crate::io::streams::{Listener, Stream};

/// The limit on concurrent handshakes.
const MAX_HANDSHAKES: usize = 512;

const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(2);
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

pub struct PeerListener {
    node: Arc<Node>,
    stores: Stores,
    listener: Option<Listener>,
}

impl PeerListener {
    pub fn new(node: Arc<Node>, stores: Stores, listener: Listener) -> Self {
        Self { node, stores, listener: Some(listener) }
    }
}

impl Actor for PeerListener {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        let listener = self.listener.take().expect("started once");
        let listening = listen(self.node.clone(), self.stores.clone(), listener);
        context.spawn(listening.into_actor(self).map(|(), _, context| context.stop()));
    }

    fn stopped(&mut self, _context: &mut Context<Self>) {
        self.node.fail("the peer listener stopped");
    }
}

async fn listen(node: Arc<Node>, stores: Stores, listener: Listener) {
    let serve = |stream, from: SocketAddr, permit: Permit| {
        let (node, stores) = (node.clone(), stores.clone());
        async move {
            let Some(handshake) = permit.run(accept(&node, stream, from.ip())).await else { return };
            on_handshake(node, stores, from.ip(), handshake).await;
        }
    };
    let on_error = |error| tracing::warn!(%error, "cannot accept a peer connection");
    let error = accept_loop(listener, MAX_HANDSHAKES, on_error, serve).await;
    tracing::error!(%error, "cannot listen on the peer port");
}

async fn on_handshake(node: Arc<Node>, stores: Stores, origin: IpAddr, handshake: Result<Established, ConnectError>) {
    match handshake {
        Ok(inbound) if inbound.peer.joining => {
            if let Err(error) = answer_join(&node, origin, inbound).await {
                tracing::debug!(%error, "cannot answer a join request");
            }
        }
        Ok(mut inbound) => match read_role(&mut inbound).await {
            Some(role) => {
                node.connections.record_origin(inbound.peer.node, origin);
                spawn_connection(node, stores, inbound, role);
            }
            None => tracing::debug!("an inbound data connection has not said whose it is"),
        },
        // A caller that has reached the wrong mesh or node keeps redialling, and logs that itself.
        // It may also be this node, because a name in `mesh.join` can lead to all nodes.
        Err(ConnectError::Refused(refused))
            if matches!(refused.why, PeerRefusal::WrongMesh { .. } | PeerRefusal::WrongNode { .. }) =>
        {
            tracing::debug!("inbound peer handshake failed: {refused}");
        }
        Err(error @ ConnectError::Refused(_)) => tracing::info!("inbound peer handshake failed: {error}"),
        Err(error) => tracing::debug!("inbound peer handshake failed: {error}"),
    }
}

/// Answers one join request and closes the connection.
async fn answer_join(node: &Arc<Node>, origin: IpAddr, inbound: Established) -> Result<(), ConnectError> {
    let Established { peer, mut stream, mut input, .. } = inbound;
    let request = timeout(FIRST_FRAME_TIMEOUT, read_first_frame(&mut stream, &mut input))
        .await
        .map_err(|_| ConnectError::Timeout(FIRST_FRAME_TIMEOUT))?;
    let Some(JoinMessage::Ask(candidate)) = request? else { return Err(ConnectError::Closed) };
    let answer = if node.mesh().is_none() {
        let settings = &node.settings.mesh;
        let founds = settings.found || settings.join.is_empty();
        if founds { JoinAnswer::Founding { node: node.me.id } } else { JoinAnswer::NoMesh }
    } else if peer.version < node.peer_versions().0 {
        // The mesh's feature level was raised after the handshake, so the joining node's protocol version is now too old.
        JoinAnswer::Refused(PeerRefusal::BadVersion { mine: node.peer_versions() }.to_string())
    } else if let Some(refusal) = node.keyless_refusal(dialled_at(&candidate, origin)).filter(|_| !peer.shares_key) {
        JoinAnswer::Refused(refusal.to_string())
    } else if !peer.shares_key && node.published().is_none_or(|it| node.awaits_acl_file(&it.dictionary)) {
        // The users, which decide whether the joining node needs a key, are not known yet.
        JoinAnswer::Later { mesh: node.mesh().expect("checked above") }
    } else {
        let (sender, receiver) = oneshot::channel();
        offer(&node.actors().joins, JoinRequest { candidate, answer: sender });
        match timeout(ADMISSION_TIMEOUT, receiver).await {
            Ok(Ok(answer)) => answer,
            _ => JoinAnswer::Later { mesh: node.mesh().expect("checked above") },
        }
    };
    if matches!(answer, JoinAnswer::Admitted { .. }) {
        node.connections.record_origin(peer.node, origin);
    }
    let mut output = BytesMut::new();
    frame::push(&JoinMessage::Answer(answer), frame::CONTROL_LIMIT, &mut output)
        .expect("a join answer fits in a frame");
    stream.write_all_buf(&mut output).await?;
    stream.shutdown().await?;
    Ok(())
}

/// The address at which the commander will dial a joining node to bring it the mesh's key, as far as it is known. A node
/// that is not admitted there would stay on the roster without ever being reached.
fn dialled_at(candidate: &NodeDescriptor, origin: IpAddr) -> IpAddr {
    match candidate.addresses.peer.parse::<SocketAddr>() {
        Ok(announced) if !origin.to_canonical().is_loopback() => announced.ip(),
        _ => origin,
    }
}

async fn read_role(inbound: &mut Established) -> Option<DataLink> {
    if inbound.peer.lane != Lane::Data {
        return Some(DataLink::Shared);
    }
    timeout(FIRST_FRAME_TIMEOUT, read_first_frame(&mut inbound.stream, &mut inbound.input)).await.ok()?.ok()?
}

/// None if the frame is malformed.
async fn read_first_frame<T: DeserializeOwned>(
    stream: &mut Stream,
    input: &mut BytesMut,
) -> Result<Option<T>, ConnectError> {
    loop {
        match Frames::new(HANDSHAKE_LIMIT).next(input) {
            Ok(Some(frame)) => return Ok(frame::value(&frame).ok()),
            Ok(None) => {}
            Err(_) => return Ok(None),
        }
        if stream.read_buf(input).await? == 0 {
            return Err(ConnectError::Closed);
        }
    }
}

/// An inbound connection after its handshake.
struct Caller {
    remote: Remote,
    role: DataLink,
    authentication: Authentication,
}

/// Serves a control connection on this thread, and any other on a worker.
fn spawn_connection(node: Arc<Node>, stores: Stores, inbound: Established, role: DataLink) {
    let Established { peer, authentication, stream, input } = inbound;
    let remote = Remote { node: peer.node, incarnation: peer.incarnation, lane: peer.lane };
    let caller = Caller { remote, role, authentication };
    if remote.lane == Lane::Control {
        actix_rt::spawn(serve(node, stores, None, caller, stream, input));
        return;
    }
    let stream = match stream.detach() {
        Ok(stream) => stream,
        Err(error) => return tracing::warn!(%error, "cannot move a peer connection to a worker"),
    };
    let worker = match role {
        DataLink::Shared => node.worker_for_peer(remote.node.0),
        DataLink::Worker { worker, .. } => worker % node.workers,
    };
    node.actors().threads[worker].clone().spawn(async move {
        match stream.attach() {
            Ok(stream) => serve(node, stores, Some(worker), caller, stream, input).await,
            Err(error) => tracing::warn!(%error, "cannot move a peer connection to a worker"),
        }
    });
}

async fn serve(
    node: Arc<Node>,
    stores: Stores,
    worker: Option<usize>,
    caller: Caller,
    stream: Stream,
    input: BytesMut,
) {
    let Caller { remote, role, authentication } = caller;
    let dispatcher = Dispatcher::new(node.clone(), stores, worker);
    let replies = Outbox::for_lane(remote.lane, LinkState::Up);
    worker.into_iter().for_each(|worker| replies.set_worker(worker));
    let last_received = Arc::new(LastReceived::new(node.now().instant));
    if role == DataLink::Shared {
        let entry =
            Inbound { incarnation: remote.incarnation, replies: replies.clone(), last_received: last_received.clone() };
        node.connections.add_inbound(remote.node, remote.lane, entry);
        notify_stores(&dispatcher, remote, store::Input::LinkUp);
    }
    let has_read = Arc::new(AtomicBool::new(false));
    if remote.lane == Lane::Data {
        node.data_flows.add(remote.node, role, has_read.clone());
    }
    let connection =
        Connection { remote, stream, input, outbox: replies.clone(), last_received, has_read: has_read.clone() };
    let superseded = node.superseded(remote.node, remote.incarnation);
    let reason = tokio::select! {
        biased;
        (reason, _) = connection.run(&dispatcher) => reason,
        () = superseded => CloseReason::Superseded,
        () = node.secrets.revoked(remote.node, authentication) => CloseReason::SecretRemoved,
    };
    replies.set_state(LinkState::Down);
    if remote.lane == Lane::Data {
        node.data_flows.remove(remote.node, role, &has_read);
        node.pubsub.inbound_closed(node.now().instant, remote.node, &replies);
    }
    let peer = node.name_of(remote.node);
    match reason {
        CloseReason::Closed | CloseReason::Io(_) | CloseReason::Superseded => {
            tracing::debug!(peer, lane = ?remote.lane, "inbound peer connection closed: {reason}")
        }
        _ => tracing::warn!(peer, lane = ?remote.lane, "inbound peer connection closed: {reason}"),
    }
    // A worker goes on over the shared connection, so the stores that had its frames resynchronise at once.
    match role {
        DataLink::Worker { worker, workers } if workers == node.workers => {
            dispatcher.notify_store(worker % workers, store::Input::LinkUp(remote.node));
        }
        DataLink::Worker { .. } => notify_stores(&dispatcher, remote, store::Input::LinkUp),
        DataLink::Shared if node.connections.remove_inbound(remote.node, remote.lane, &replies) => {
            notify_stores(&dispatcher, remote, store::Input::LinkDown);
        }
        DataLink::Shared => {}
    }
}

/// Tells the stores that an inbound data connection has opened or closed, because the peer's replication frames can be lost with it.
fn notify_stores(dispatcher: &Dispatcher, remote: Remote, event: fn(NodeId) -> store::Input) {
    if remote.lane == Lane::Data {
        dispatcher.notify_stores(|| event(remote.node));
    }
}
