//! Accepts client connections, and passes new and moving ones to the workers that should serve them.
//!
//! Each worker has a gateway that owns the sessions of its thread. The first gateway also listens on the client,
//! cluster and replica ports, and on the Unix socket. Once a second, each looks for sessions past their deadline: no first command,
//! an incomplete command, or unread replies. It also checks how long they have waited for the mesh.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::{Actor, ActorContext, Addr, AsyncContext, Context, Handler, Message, WrapFuture};
use actix_rt::time::{sleep, timeout};
use keyval_control::service;
use keyval_control::workers::WorkerLoad;
use keyval_dispatch::errors;
use keyval_messages::client::Reply;
use keyval_resp::{self as resp, Protocol};
use keyval_types::Now;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, oneshot};

use crate::actors::client::acl_actions;
use crate::actors::client::announcer;
use crate::actors::client::balancer;
use crate::actors::client::load_meter::LoadMeter;
use crate::actors::client::mesh_clients;
use crate::actors::client::replica_port;
use crate::actors::client::router::Router;
use crate::actors::client::sentinel;
use crate::actors::client::session::{
    CutOff, CutOffSince, IdleTimeoutChanged, Overdue, Place, PortableState, ReplyCache, Session, SessionActor,
    SessionLoop,
};
use crate::actors::runtime::accept::{ACCEPT_RETRY_DELAY, Handshakes};
use crate::actors::runtime::environment::Thread;
use crate::actors::runtime::mailbox::{deliver, offer};
use crate::actors::state::addresses::GatewayAddress;
use crate::actors::state::clients::{Client, Endpoint};
use crate::actors::state::messages::{Close, UsersChanged, WorkersChanged};
use crate::actors::state::node::Node;
use crate::actors::state::tls::{Port, Tls};
use crate::actors::store::worker::Worker;
use crate::io::streams::{DetachedStream, Listener, Stream};
use crate::io::unix_socket::UnixSocket;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The most connections per port that are being rejected at once. They use file descriptors of the node's reserve.
const MAX_REJECTIONS: usize = 16;

const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const TLS_REQUIRED: &[u8] = b"-ERR this port requires TLS; connect with --tls or a rediss:// URL\r\n";

/// Hands a connection to the gateway actor of the worker that will serve it.
#[derive(Message)]
#[rtype(result = "()")]
struct Connected {
    stream: DetachedStream,
    client: Arc<Client>,
    origin: Origin,
}

/// Where a connection comes from.
enum Origin {
    Tcp,
    UnixSocket,
    OtherWorker(Box<PortableState>),
}

/// A session of this worker has stopped, to go on at another worker.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Departed {
    pub stream: DetachedStream,
    pub client: Arc<Client>,
    pub state: Box<PortableState>,
}

/// Asks for the load of the gateway's worker since the previous request.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct MeasureLoad(pub oneshot::Sender<WorkerLoad>);

/// Starts accepting connections and distributing them over `gateways`.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Open {
    listeners: Vec<(Listener, Endpoint)>,
    socket: Option<UnixSocket>,
    gateways: Vec<Addr<Gateway>>,
}

/// The session of the client with this id has ended.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Ended(pub u64);

pub struct Gateway {
    node: Arc<Node>,
    worker: usize,
    router: Addr<Router>,
    sessions: BTreeMap<u64, (Arc<Client>, Addr<SessionActor>)>,
    /// The gateways of all workers, once they have started.
    gateways: Arc<OnceLock<Vec<Addr<Gateway>>>>,
    load: LoadMeter,
    sweeping: bool,
    /// Since when every sweep has found the node cut off from the majority.
    cut_off_since: Option<Now>,
    /// The idle timeout setting when the sessions' deadlines were last checked, to detect a change.
    idle_timeout: Option<Duration>,
    /// Encoded replies to `COMMAND` and the slot map commands, shared by the sessions of this worker.
    reply_cache: Rc<RefCell<ReplyCache>>,
    session_loop: Rc<SessionLoop>,
}

impl Gateway {
    /// Starts a gateway on each worker, then starts accepting connections.
    pub fn start_all(
        node: &Arc<Node>,
        routers: &[Addr<Router>],
        client: Option<Listener>,
        cluster: Option<Listener>,
        socket: Option<UnixSocket>,
    ) -> Vec<Addr<Self>> {
        let all = Arc::new(OnceLock::new());
        let start = |(worker, thread): (usize, &Thread)| {
            let node = node.clone();
            let router = routers[worker].clone();
            let gateways = Arc::clone(&all);
            thread.start(move |_| Self {
                idle_timeout: node.server.idle_timeout(),
                load: LoadMeter::new(&node.environment),
                session_loop: SessionLoop::start(Worker::find(&node, worker).expect("stores start before gateways")),
                gateways,
                node,
                worker,
                router,
                sessions: BTreeMap::new(),
                sweeping: false,
                cut_off_since: None,
                reply_cache: Rc::default(),
            })
        };
        let gateways: Vec<Addr<Self>> = node.actors().threads.iter().enumerate().map(start).collect();
        all.get_or_init(|| gateways.clone());
        let address = |gateway: &Addr<Self>| GatewayAddress {
            close: gateway.clone().recipient(),
            users_changed: gateway.clone().recipient(),
            workers_changed: gateway.clone().recipient(),
        };
        node.set_gateways(gateways.iter().map(address).collect());
        let ports = [(client, Endpoint::Client), (cluster, Endpoint::Cluster)];
        let listeners = ports.into_iter().filter_map(|(listener, kind)| Some((listener?, kind))).collect();
        deliver(&gateways[0], Open { listeners, socket, gateways: gateways.clone() });
        actix_rt::spawn(balancer::run(node.clone(), gateways.clone()));
        gateways
    }

    fn forget(&mut self, client: u64) {
        self.sessions.remove(&client);
        self.load.remove_client(client);
        self.publish_connections();
    }

    fn publish_connections(&self) {
        self.node.stats[self.worker].connections.store(self.sessions.len() as u64, Ordering::Relaxed);
    }

    fn sweep(&mut self, context: &mut Context<Self>) {
        let now = self.node.now().instant;
        let idle_timeout = self.node.server.idle_timeout();
        let has_changed = std::mem::replace(&mut self.idle_timeout, idle_timeout) != idle_timeout;
        for (client, session) in self.sessions.values() {
            if has_changed {
                deliver(session, IdleTimeoutChanged);
            } else if client.deadline().is_some_and(|deadline| deadline <= now) {
                offer(session, Overdue);
            }
        }
        self.check_waits();
        self.sweeping = !self.sessions.is_empty();
        if self.sweeping {
            context.run_later(SWEEP_INTERVAL, Self::sweep);
        }
    }

    /// Publishes the longest wait of a write, and sends clients away if the node stays cut off.
    fn check_waits(&mut self) {
        let node = &self.node;
        let now = node.now();
        let is_cut_off = !self.sessions.is_empty()
            && node
                .adopted()
                .is_some_and(|published| service::is_cut_off(&published, node.me.id, &node.health.problems.get()));
        self.cut_off_since = is_cut_off.then(|| self.cut_off_since.unwrap_or(now));
        let is_serving = node.health.is_serving.load(Ordering::Relaxed);
        let cut_off = self.cut_off_since.map(|since| CutOffSince { since, is_serving });
        let (oldest_write, stranded) = self.session_loop.check_waits(now.instant, cut_off);
        node.stats[self.worker].oldest_waiting_write.set(oldest_write);
        if !stranded.is_empty() {
            tracing::warn!(
                clients = stranded.len(),
                "this node stays cut off from the majority, and closes the connections that have no write in doubt"
            );
        }
        for (_, session) in stranded.iter().filter_map(|client| self.sessions.get(client)) {
            deliver(session, CutOff);
        }
    }
}

async fn listen(
    node: Arc<Node>,
    listener: Listener,
    port: Endpoint,
    gateways: Rc<[Addr<Gateway>]>,
    handshakes: Rc<Handshakes>,
) {
    let mut listener = match listener.open() {
        Ok(listener) => listener,
        Err(error) => return node.fail(format!("cannot listen on a client port: {error}")),
    };
    let rejections = Arc::new(Semaphore::new(MAX_REJECTIONS));
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                pause_after(error).await;
                continue;
            }
        };
        if let Some(tls) = node.tls.clone() {
            // Allow as many TLS handshakes at once as there are unused client connections, plus the reserve for rejections.
            let free = node.server.max_clients().saturating_sub(node.clients.count());
            let permit = handshakes.admit(free + MAX_REJECTIONS).await;
            let accepting = accept_tls(node.clone(), tls, stream, from, port, gateways.clone());
            actix_rt::spawn(permit.run(timeout(TLS_HANDSHAKE_TIMEOUT, accepting)));
        } else if let Some(refusal) = refusal(&node, from) {
            start_rejection(&rejections, stream, refusal).await;
        } else {
            hand_over(&node, stream, from, port, &gateways);
        }
    }
}

async fn listen_as_replica(node: Arc<Node>, gateways: Rc<[Addr<Gateway>]>, handshakes: Rc<Handshakes>) {
    if let Some(listener) = replica_port::open(&node).await {
        listen(node, listener, Endpoint::Replica, gateways, handshakes).await;
    }
}

/// Serves the Unix socket like the client port, but without TLS: the permissions of its file decide who may connect.
async fn listen_on_socket(node: Arc<Node>, socket: UnixSocket, gateways: Rc<[Addr<Gateway>]>) {
    let listener = match UnixListener::from_std(socket.listener) {
        Ok(listener) => listener,
        Err(error) => return node.fail(format!("cannot listen on client.socket: {error}")),
    };
    // Declared after the listener, so that it is dropped first.
    let file = socket.file;
    let address: Arc<str> = format!("{}:0", file.path().display()).into();
    // Protected mode and the logs take such a client for one on the loopback interface.
    let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let rejections = Arc::new(Semaphore::new(MAX_REJECTIONS));
    loop {
        let stream = match listener.accept().await.and_then(|(stream, _)| detach_unix(stream)) {
            Ok(stream) => stream,
            Err(error) => {
                pause_after(error).await;
                continue;
            }
        };
        if let Some(refusal) = refusal(&node, from) {
            let Ok(stream) = stream.attach() else { continue };
            start_rejection(&rejections, stream, refusal).await;
        } else {
            let client = node.clients.register(node.me.id, from, from, Endpoint::Client, node.now().wall_ms);
            client.socket_address.get_or_init(|| address.clone());
            send_to_worker(&node, &gateways, Connected { stream, client, origin: Origin::UnixSocket });
        }
    }
}

/// A session only reads, writes and closes its socket, which works for any address family.
fn detach_unix(stream: UnixStream) -> io::Result<DetachedStream> {
    Ok(DetachedStream::Socket(OwnedFd::from(stream.into_std()?).into()))
}

async fn pause_after(error: io::Error) {
    tracing::warn!(%error, "cannot accept a client connection");
    // Deliberate delay: `accept` may keep failing, for example without free file descriptors.
    sleep(ACCEPT_RETRY_DELAY).await;
}

/// Rejects a connection in the background, once `rejections` has a permit.
async fn start_rejection(rejections: &Arc<Semaphore>, stream: Stream, refusal: Reply) {
    let permit = rejections.clone().acquire_owned().await.expect("the semaphore is never closed");
    actix_rt::spawn(async move {
        reject(stream, refusal).await;
        drop(permit);
    });
}

async fn accept_tls(
    node: Arc<Node>,
    tls: Arc<Tls>,
    stream: Stream,
    from: SocketAddr,
    port: Endpoint,
    gateways: Rc<[Addr<Gateway>]>,
) {
    let Ok(stream) = tls.accept(stream, Port::Client, TLS_REQUIRED).await else { return };
    match refusal(&node, from) {
        Some(refusal) => reject(stream, refusal).await,
        None if node.is_closing() => {}
        None => hand_over(&node, stream, from, port, &gateways),
    }
}

/// Registers a client, and passes its connection to the gateway of its worker.
fn hand_over(node: &Node, stream: Stream, from: SocketAddr, port: Endpoint, gateways: &[Addr<Gateway>]) {
    let local = stream.local_addr().unwrap_or(from);
    let Ok(stream) = stream.detach() else { return };
    let client = node.clients.register(node.me.id, from, local, port, node.now().wall_ms);
    send_to_worker(node, gateways, Connected { stream, client, origin: Origin::Tcp });
}

fn send_to_worker(node: &Node, gateways: &[Addr<Gateway>], connected: Connected) {
    deliver(&gateways[node.active_workers.worker_for(connected.client.id)], connected);
}

/// Starts an ordinary session on behalf of the client at `from`, and returns the client's end of its connection.
///
/// # Errors
/// The reply with which the client port would reject that client.
pub fn connect_in_process(
    node: &Node,
    gateways: &[Addr<Gateway>],
    from: SocketAddr,
    local: SocketAddr,
) -> Result<UnixStream, Reply> {
    if node.is_closing() {
        return Err(Reply::error("TRYAGAIN this node is shutting down"));
    }
    if let Some(refusal) = refusal(node, from) {
        return Err(refusal);
    }
    let pair = UnixStream::pair().and_then(|(ours, theirs)| Ok((ours, detach_unix(theirs)?)));
    let (ours, stream) = pair.map_err(|error| Reply::error(format!("TRYAGAIN cannot open a session: {error}")))?;
    let client = node.clients.register(node.me.id, from, local, Endpoint::Client, node.now().wall_ms);
    send_to_worker(node, gateways, Connected { stream, client, origin: Origin::UnixSocket });
    Ok(ours)
}

/// Starts a session for the node's own work, and returns the blocking end of its connection. The session needs no login, may run
/// every command, and is exempt from `client.max_clients` and `client.idle_timeout`.
///
/// # Errors
/// When the node is shutting down, or has no free file descriptors.
pub fn connect_internal(node: &Node, gateways: &[Addr<Gateway>]) -> io::Result<std::os::unix::net::UnixStream> {
    if node.is_closing() {
        return Err(io::Error::other("it is shutting down"));
    }
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    theirs.set_nonblocking(true)?;
    let stream = DetachedStream::Socket(OwnedFd::from(theirs).into());
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let client = node.clients.register(node.me.id, address, address, Endpoint::Client, node.now().wall_ms);
    node.clients.mark_internal(&client);
    send_to_worker(node, gateways, Connected { stream, client, origin: Origin::UnixSocket });
    Ok(ours)
}

/// The error with which to reject a new connection, if any.
fn refusal(node: &Node, from: SocketAddr) -> Option<Reply> {
    if node.clients.count() >= node.server.max_clients() {
        node.clients.record_refusal();
        return Some(errors::max_clients());
    }
    is_protected_from(node, from).then(errors::protected)
}

/// Whether protected mode refuses a client at this address.
pub fn is_protected_from(node: &Node, from: SocketAddr) -> bool {
    !node.settings.client.protected.admits(from.ip()) && !node.known_users().require_login(node.password())
}

async fn reject(mut stream: Stream, refusal: Reply) {
    let mut output = bytes::BytesMut::new();
    resp::encode(&refusal, Protocol::Resp2, &mut output);
    let _ = stream.write_all(&output).await;
    let _ = stream.shutdown().await;
}

impl Actor for Gateway {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.set_mailbox_capacity(self.node.environment.mailbox_capacity());
    }

    fn stopped(&mut self, _context: &mut Context<Self>) {
        if !self.node.is_closing() {
            self.node.fail("the gateway actor stopped");
        }
    }
}

impl Handler<Open> for Gateway {
    type Result = ();

    fn handle(&mut self, Open { listeners, socket, gateways }: Open, context: &mut Context<Self>) {
        let (gateways, handshakes) = (Rc::<[_]>::from(gateways), Rc::new(Handshakes::default()));
        context.spawn(acl_actions::load_at_start(self.node.clone()).into_actor(self));
        for (listener, port) in listeners {
            let listening = listen(self.node.clone(), listener, port, gateways.clone(), handshakes.clone());
            context.spawn(listening.into_actor(self));
        }
        let listening = listen_as_replica(self.node.clone(), gateways.clone(), handshakes);
        context.spawn(listening.into_actor(self));
        if let Some(socket) = socket {
            context.spawn(listen_on_socket(self.node.clone(), socket, gateways.clone()).into_actor(self));
        }
        context.spawn(announcer::run(self.node.clone()).into_actor(self));
        context.spawn(mesh_clients::serve(self.node.clone()).into_actor(self));
        context.spawn(sentinel::announce_switches(self.node.clone()).into_actor(self));
        context.spawn(sentinel::record_primary(self.node.clone()).into_actor(self));
    }
}

impl Handler<Connected> for Gateway {
    type Result = ();

    fn handle(&mut self, Connected { stream, client, origin }: Connected, context: &mut Context<Self>) {
        let mut stream = stream.attach();
        if matches!(origin, Origin::Tcp) {
            stream = stream.and_then(|stream| stream.tune_client().map(|()| stream));
        }
        let stream =
            stream.inspect_err(|error| tracing::debug!(%error, "a client disconnected before its session started"));
        let state = match origin {
            Origin::Tcp | Origin::UnixSocket => PortableState::new(&self.node, &client),
            Origin::OtherWorker(state) => *state,
        };
        let place = Place {
            node: self.node.clone(),
            worker: Worker::find(&self.node, self.worker).expect("stores start before gateways"),
            router: self.router.clone(),
            gateway: context.address(),
            reply_cache: self.reply_cache.clone(),
            session_loop: self.session_loop.clone(),
        };
        let session = SessionActor::start(|address| Session::new(place, address, client.clone(), stream.ok(), state));
        self.load.add_client(&client);
        self.sessions.insert(client.id, (client, session));
        self.publish_connections();
        if !self.sweeping {
            self.sweeping = true;
            context.run_later(SWEEP_INTERVAL, Self::sweep);
        }
    }
}

impl Handler<Ended> for Gateway {
    type Result = ();

    fn handle(&mut self, Ended(id): Ended, _context: &mut Context<Self>) {
        self.forget(id);
        self.node.clients.unregister(id);
    }
}

impl Handler<Departed> for Gateway {
    type Result = ();

    fn handle(&mut self, Departed { stream, client, state }: Departed, _context: &mut Context<Self>) {
        self.forget(client.id);
        let gateways = self.gateways.get().expect("all gateways have started before a connection is accepted");
        send_to_worker(&self.node, gateways, Connected { stream, client, origin: Origin::OtherWorker(state) });
    }
}

impl Handler<WorkersChanged> for Gateway {
    type Result = ();

    fn handle(&mut self, changed: WorkersChanged, _context: &mut Context<Self>) {
        for (id, (_, session)) in &self.sessions {
            if self.node.active_workers.worker_for(*id) != self.worker {
                deliver(session, changed);
            }
        }
    }
}

impl Handler<MeasureLoad> for Gateway {
    type Result = ();

    fn handle(&mut self, MeasureLoad(answer): MeasureLoad, _context: &mut Context<Self>) {
        let _ = answer.send(self.load.measure(&self.node.environment));
    }
}

impl Handler<UsersChanged> for Gateway {
    type Result = ();

    fn handle(&mut self, changed: UsersChanged, _context: &mut Context<Self>) {
        self.sessions.values().for_each(|(_, session)| deliver(session, changed));
    }
}

impl Handler<Close> for Gateway {
    type Result = ();

    fn handle(&mut self, close: Close, context: &mut Context<Self>) {
        for (_, session) in self.sessions.values() {
            deliver(session, close.clone());
        }
        // Stopping drops the listeners.
        context.stop();
    }
}
