//! A link: the outbound connection to one peer on one lane (control, data or bulk). It dials, reconnects, and reports when it is up
//! or down.
//!
//! A broken connection is redialled at once. If that fails, a control link reports it to the heartbeat state machine, queued
//! commands return to the routers, and the link retries with backoff. An inbound connection from the peer cuts the
//! backoff short. It also restarts an unanswered dial, which TCP would retry only seconds after a partition heals.
//!
//! A firewall may forget a connection and drop its packets. The kernel notices that if other connections to the peer work
//! (`connection`). If none does, the control link tries whether a new one would, and then has all links dial again.
//!
//! Stores and routers learn of every break and reconnection of the data lane, in order. The link of a single worker concerns only that
//! worker's store and sessions.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use actix_rt::time::sleep;
use bytes::BytesMut;
use keyval_broker::Broker;
use keyval_control::{election, heartbeat};
use keyval_messages::node::DataLink;
use keyval_messages::peer::Lane;
use keyval_store::router::raw::RawInput;
use keyval_store::{router, store};
use keyval_types::{FeatureLevel, NodeId};
use keyval_wire::frame;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;

use crate::actors::peer::connection::{CloseReason, Connection, Remote};
use crate::actors::peer::dispatcher::Dispatcher;
use crate::actors::peer::handshake::{ConnectError, Established, connect, resolve};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::connections::LastReceived;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::{FrameKind, LinkState, Outbox};

const MIN_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A connection attempt is restarted after this long without an answer, if the peer has meanwhile shown that it is reachable.
const REDIAL_AFTER: Duration = Duration::from_millis(100);

/// How long the address on the roster is dialled alone, before any other address of the peer is
/// too.
const HEAD_START: Duration = Duration::from_millis(50);

/// A peer that probes this node and answers its probes is never silent for this many heartbeat intervals.
const SILENT_INTERVALS: u32 = 3;

/// A bulk connection, which carries snapshots and full syncs, is closed after this long without traffic.
const BULK_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A peer's address on the roster, shared by the outbound connections to it. They are woken in FIFO order when it changes.
#[derive(Debug)]
pub struct PeerAddress {
    address: Mutex<Option<String>>,
    changed: Notify,
    /// Notified when the network has forgotten all connections to the address.
    forgotten: Notify,
}

impl PeerAddress {
    pub fn new(address: String) -> Self {
        Self { address: Mutex::new(Some(address)), changed: Notify::new(), forgotten: Notify::new() }
    }

    /// Updates the peer's address. `None` means that the peer has left the roster, which stops the connections to it.
    pub fn set(&self, address: Option<&str>) {
        let mut known = lock(&self.address);
        if known.as_deref() != address {
            *known = address.map(str::to_owned);
            drop(known);
            self.changed.notify_waiters();
        }
    }

    fn get(&self) -> Option<String> {
        lock(&self.address).clone()
    }

    async fn cleared(&self) {
        self.wait_until(|address| address.is_none()).await;
    }

    async fn changed_from(&self, known: &str) {
        self.wait_until(|address| address != Some(known)).await;
    }

    async fn wait_until(&self, condition: impl Fn(Option<&str>) -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition(lock(&self.address).as_deref()) {
                return;
            }
            changed.await;
        }
    }
}

/// The actor that maintains the outbound connection to one peer on one lane (control, data or bulk).
pub struct Link {
    pub node: Arc<Node>,
    pub peer: NodeId,
    pub lane: Lane,
    /// `Shared` for the other lanes too.
    pub role: DataLink,
    pub address: Arc<PeerAddress>,
    pub outbox: Arc<Outbox>,
    /// Notified when the peer connects to this node or is found at another address.
    pub peer_seen: Arc<Notify>,
    pub dispatcher: Dispatcher,
}

impl Actor for Link {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        let task = LinkTask {
            node: self.node.clone(),
            peer: self.peer,
            lane: self.lane,
            role: self.role,
            address: self.address.clone(),
            dialled: String::new(),
            outbox: self.outbox.clone(),
            peer_seen: self.peer_seen.clone(),
            dispatcher: self.dispatcher.clone(),
            was_connected: false,
            has_lost_frames: false,
            logged_error: None,
        };
        context.spawn(task.run().into_actor(self).map(|(), _, context| context.stop()));
    }
}

struct LinkTask {
    node: Arc<Node>,
    peer: NodeId,
    lane: Lane,
    role: DataLink,
    address: Arc<PeerAddress>,
    /// The address that was dialled last.
    dialled: String,
    outbox: Arc<Outbox>,
    peer_seen: Arc<Notify>,
    dispatcher: Dispatcher,
    /// Whether the previous attempt ended with a broken connection.
    was_connected: bool,
    /// Whether replication frames may have been lost since the last connection. If so, the stores are told of the next connection, so
    /// that they resynchronise.
    has_lost_frames: bool,
    /// The last connection error that was logged, to avoid repeating it.
    logged_error: Option<String>,
}

impl LinkTask {
    /// Connects and reconnects until the peer leaves the roster.
    async fn run(mut self) {
        let mut backoff = MIN_BACKOFF;
        loop {
            let address = self.address.clone();
            let is_removed = tokio::select! {
                biased;
                () = address.cleared() => true,
                () = self.connect_once(&mut backoff) => false,
            };
            if is_removed {
                break;
            }
        }
        self.return_to_routers(self.outbox.set_state(LinkState::Down));
        self.report_down();
    }

    /// Dials the peer and serves the connection until it ends. If dialling fails, waits for the backoff instead.
    async fn connect_once(&mut self, backoff: &mut Duration) {
        if self.lane == Lane::Bulk && !self.was_connected && !self.has_lost_frames {
            self.outbox.set_state(LinkState::Idle);
            self.outbox.wait_for_demand().await;
        } else {
            self.outbox.set_state(LinkState::Dialling);
        }
        self.dialled = self.address.get().unwrap_or_default();
        let dialled = tokio::select! {
            biased;
            dialled = self.dial(&self.dialled) => Some(dialled),
            () = self.peer_dialled_in() => None,
        };
        let dialled = match dialled {
            Some(dialled) => dialled,
            // The peer connected to us while our dial went unanswered, so dial again. Do that only once, or two nodes that dial each
            // other could keep cancelling their attempts.
            None => {
                self.dialled = self.address.get().unwrap_or_default();
                self.dial(&self.dialled).await
            }
        };
        match dialled {
            Ok(established) => {
                *backoff = MIN_BACKOFF;
                self.serve(established).await;
            }
            Err(error) => {
                self.on_failure(&error);
                self.back_off(*backoff).await;
                *backoff = (*backoff * 2).min(MAX_BACKOFF);
            }
        }
    }

    /// Completes once the peer has proved reachable and `REDIAL_AFTER` has passed, so that an unanswered dial can be restarted.
    async fn peer_dialled_in(&self) {
        let redial = sleep(REDIAL_AFTER); // deliberate delay: the time allowed for an answer
        self.peer_seen.notified().await;
        redial.await;
    }

    /// Connects, and tells the peer which data connection this is.
    async fn dial(&self, address: &str) -> Result<Established, ConnectError> {
        let mut established = self.connect(address).await?;
        if self.lane == Lane::Data {
            let mut role = BytesMut::new();
            frame::push(&self.role, frame::HANDSHAKE_LIMIT, &mut role).expect("a role fits in a frame");
            established.stream.write_all_buf(&mut role).await?;
            established.stream.flush().await?;
        }
        Ok(established)
    }

    /// Dials the address on the roster, and beside it those at which the peer has been seen. A name
    /// may resolve to a peer's former address for a long time, and a dial there is not even
    /// refused. If all fail, the error is that of the roster's address.
    async fn connect(&self, address: &str) -> Result<Established, ConnectError> {
        let resolved = resolve(address).await;
        let mut others = self.node.connections.other_addresses(self.peer, address);
        if let Ok(resolved) = &resolved {
            others.retain(|other| !resolved.contains(other));
        }
        let mut announced = pin!(async { connect(&self.node, &resolved?, self.peer, self.lane).await });
        if others.is_empty() {
            return announced.await;
        }
        let mut elsewhere = pin!(async {
            sleep(HEAD_START).await; // deliberate delay: the roster's address is preferred
            connect(&self.node, &others, self.peer, self.lane).await
        });
        tokio::select! {
            biased;
            result = &mut announced => match result {
                Ok(established) => Ok(established),
                Err(error) => elsewhere.await.map_err(|_| error),
            },
            result = &mut elsewhere => match result {
                Ok(established) => Ok(established),
                Err(_) => announced.await,
            },
        }
    }

    async fn serve(&mut self, established: Established) {
        let Established { peer, authentication, stream, input } = established;
        tracing::debug!(peer = %self.peer, lane = ?self.lane, incarnation = %peer.incarnation, "link up");
        self.logged_error = None;
        let level = FeatureLevel::of_protocol_version(peer.version);
        let remote = Remote { node: peer.node, incarnation: peer.incarnation, lane: self.lane };
        if let (Lane::Control, Some(election)) = (self.lane, self.node.election()) {
            deliver(election, election::Input::PeerLevel { node: peer.node, incarnation: peer.incarnation, level });
        }
        self.outbox.set_state(LinkState::Up);
        // Tell the stores of every data connection, but of a bulk connection (full syncs) only if frames were lost before it.
        if self.lane == Lane::Data || std::mem::take(&mut self.has_lost_frames) {
            self.report_up();
        }
        let last_received = Arc::new(LastReceived::new(self.node.now().instant));
        let connection =
            Connection { remote, stream, input, outbox: self.outbox.clone(), last_received, has_read: Arc::default() };
        let superseded = self.node.superseded(remote.node, remote.incarnation);
        let (why, mut unsent) = tokio::select! {
            biased;
            result = connection.run(&self.dispatcher) => result,
            () = self.address.changed_from(&self.dialled) => (CloseReason::Superseded, Vec::new()),
            () = superseded => (CloseReason::Superseded, Vec::new()),
            () = self.node.secrets.revoked(peer.node, authentication) => (CloseReason::SecretRemoved, Vec::new()),
            () = self.forgotten() => (CloseReason::Forgotten, Vec::new()),
            () = self.idle() => (CloseReason::Idle, Vec::new()),
        };
        let idle = matches!(why, CloseReason::Idle);
        self.was_connected = !idle;
        tracing::debug!(peer = %self.peer, lane = ?self.lane, %why, "link down");
        unsent.extend(self.outbox.set_state(LinkState::Down));
        let interrupted = !idle || !unsent.is_empty();
        self.return_to_routers(unsent);
        if interrupted {
            self.has_lost_frames = true;
            self.report_loss();
        }
    }

    /// Completes when the peer has fallen silent on all connections, and yet answers a new one.
    async fn forgotten(&self) {
        if self.lane != Lane::Control {
            return self.address.forgotten.notified().await;
        }
        let mut was_heard = false;
        loop {
            let interval = self.node.timing().heartbeat_interval();
            sleep(interval / 2).await; // polling interval
            let is_silent = || {
                let since = self.node.now().instant - interval * SILENT_INTERVALS;
                !self.outbox.is_peer_heard() && !self.node.connections.active_since(since).contains_key(&self.peer)
            };
            was_heard |= self.outbox.is_peer_heard();
            if !was_heard || !is_silent() {
                continue;
            }
            was_heard = false;
            if self.connect(&self.dialled).await.is_err() {
                continue;
            }
            sleep(interval / 4).await; // deliberate delay: a peer that was paused sends its heartbeats now
            if is_silent() {
                return self.address.forgotten.notify_waiters();
            }
        }
    }

    /// Completes when a bulk connection (snapshots and full syncs) has become idle. Never completes for a control or data connection.
    async fn idle(&self) {
        loop {
            sleep(BULK_IDLE_TIMEOUT).await; // deliberate delay: the idle timeout
            if self.lane == Lane::Bulk && self.outbox.was_idle() {
                return;
            }
        }
    }

    fn on_failure(&mut self, error: &ConnectError) {
        let waiting = self.outbox.set_state(LinkState::Down);
        let has_lost_frames = waiting.contains(&FrameKind::Chain);
        self.return_to_routers(waiting);
        if has_lost_frames && !std::mem::replace(&mut self.has_lost_frames, true) {
            self.report_loss();
        }
        // Report only a control connection that had been up. A peer that never answered is detected by its missing heartbeats.
        if std::mem::take(&mut self.was_connected) && self.lane == Lane::Control {
            deliver(&self.node.actors().heartbeat, heartbeat::Input::LinkBroken(self.peer));
        }
        if self.lane == Lane::Control && error.is_port_closed() {
            deliver(&self.node.actors().heartbeat, heartbeat::Input::PortClosed(self.peer));
            if let Some(election) = self.node.election() {
                deliver(election, election::Input::PortClosed(self.peer));
            }
        }
        let cause = error.to_string();
        if self.lane == Lane::Control && self.logged_error.as_ref() != Some(&cause) {
            tracing::info!(peer = %self.node.name_of(self.peer), at = self.dialled, "cannot connect to peer: {cause}");
            self.logged_error = Some(cause);
        }
        if let Some(refusal) = error.refusal_by_peer() {
            self.node.on_refusal(refusal);
        }
    }

    async fn back_off(&mut self, backoff: Duration) {
        tokio::select! {
            biased;
            () = self.address.changed_from(&self.dialled) => {}
            () = self.peer_seen.notified() => {}
            () = sleep(backoff) => {} // deliberate delay: backoff
        }
    }

    /// Returns unsent commands to their routers and sessions, which route them elsewhere or hold them for a retry.
    fn return_to_routers(&self, frames: Vec<FrameKind>) {
        let workers = self.node.workers as u64;
        for kind in frames {
            match kind {
                FrameKind::Forward(number) | FrameKind::Batch(number) => {
                    let router = &self.node.actors().routers[(number % workers) as usize];
                    deliver(router, router::Input::NotSent { peer: self.peer, id: number / workers });
                }
                FrameKind::Control | FrameKind::Reply | FrameKind::Chain => {}
            }
        }
    }

    /// Tells the stores that frames to the peer may have been lost. A bulk connection (full syncs) reports `LinkUp` rather than
    /// `LinkDown`, so that the stores resynchronise at once, without waiting for it to reconnect.
    fn report_loss(&self) {
        if self.lane == Lane::Bulk { self.report_up() } else { self.report_down() }
    }

    fn report_up(&self) {
        if self.lane == Lane::Control {
            return;
        }
        if let DataLink::Worker { worker, .. } = self.role {
            return self.dispatcher.notify_store(worker, store::Input::LinkUp(self.peer));
        }
        self.dispatcher.notify_stores(|| store::Input::LinkUp(self.peer));
        if self.lane == Lane::Data {
            self.node.lost_peers.link_up(self.peer);
            self.node.pubsub.link_up(self.node.now().instant, self.peer, &self.outbox);
            for router in &self.node.actors().routers {
                deliver(router, router::Input::LinkUp(self.peer));
            }
        }
    }

    fn report_down(&self) {
        if let DataLink::Worker { worker, .. } = self.role {
            deliver(&self.node.actors().routers[worker], router::Input::Raw(RawInput::LinkDown(self.peer)));
            // The store resynchronises at once, over the shared connection.
            return self.report_up();
        }
        if self.lane == Lane::Control {
            // Invalidations from the peer may be lost, so flush the caches of `CLIENT TRACKING` clients. This is done for the control
            // connection because its heartbeats reveal a partition, which an idle data connection may never notice.
            if self.node.pubsub.has_trackers.load(Ordering::Relaxed) {
                let pubsub = self.node.pubsub.clone();
                self.node.actors().threads[0].spawn(async move { pubsub.with(Broker::flush_caches) });
            }
            return;
        }
        if self.lane == Lane::Data {
            self.node.lost_peers.link_down(self.peer, self.node.now().instant);
            self.node.pubsub.link_down(self.peer);
            for router in &self.node.actors().routers {
                deliver(router, router::Input::LinkDown(self.peer));
            }
        }
        self.dispatcher.notify_stores(|| store::Input::LinkDown(self.peer));
    }
}
