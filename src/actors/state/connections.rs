//! The connection table: finds the send queue (`Outbox`) through which a message reaches a peer.
//!
//! Each peer has three outbound connections, called lanes: control, data and bulk. A sender encodes its frame on its own thread, into
//! the outbox for that peer and lane. A peer that is not on the known roster has no outbound connection, as happens while a new node
//! waits for the log. Messages to it use its inbound connection.
//!
//! A worker may also have a data connection of its own to each peer, for its replication frames and its forwarded commands.
//! Without one, or while it is down, they use the shared one.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use bytes::{Bytes, BytesMut};
use keyval_messages::batch::BatchMessage;
use keyval_messages::chain::ChainFrame;
use keyval_messages::node::{ControlMessage, NodeMessage, lane_of};
use keyval_messages::peer::Lane;
use keyval_messages::request::RelayMessage;
use keyval_types::{Incarnation, Instant, NodeId};
use keyval_wire::frame::FrameError;
use keyval_wire::{acks, envelope};
use tokio::sync::Notify;

use crate::actors::runtime::sync::{read, write};
use crate::actors::state::outbox::{FrameKind, LinkState, Outbox, SendError};

/// Makes a keepalive larger than an Ethernet frame, so that a path which drops large packets stalls an idle connection too.
static PADDING: [u8; 1_500] = [0; 1_500];

/// This many keepalives of a new connection are padded, and after them one in this many.
const PADDED_KEEPALIVES: u64 = 20;

/// The send queues of the three outbound connections (lanes) to one peer.
#[derive(Clone, Debug)]
pub struct Lanes {
    /// The send queue for heartbeats, votes, the Raft log and requests to the commander.
    pub control: Arc<Outbox>,
    /// The send queue for forwarded commands, replicated writes and acknowledgements.
    pub data: Arc<Outbox>,
    /// The send queue for snapshots and full-sync chunks.
    pub bulk: Arc<Outbox>,
}

impl Lanes {
    pub fn of(&self, lane: Lane) -> &Arc<Outbox> {
        match lane {
            Lane::Control => &self.control,
            Lane::Data => &self.data,
            Lane::Bulk => &self.bulk,
        }
    }
}

/// A connection that a peer has opened to this node.
#[derive(Clone, Debug)]
pub struct Inbound {
    pub incarnation: Incarnation,
    pub replies: Arc<Outbox>,
    pub last_received: Arc<LastReceived>,
}

/// When a control connection last received data.
#[derive(Debug)]
pub struct LastReceived(AtomicU64);

impl LastReceived {
    pub fn new(now: Instant) -> Self {
        Self(AtomicU64::new(now.0))
    }

    pub fn record(&self, now: Instant) {
        self.0.store(now.0, Ordering::Relaxed);
    }

    pub fn at(&self) -> Instant {
        Instant(self.0.load(Ordering::Relaxed))
    }
}

#[derive(Debug, Default)]
pub struct ConnectionTable {
    links: RwLock<BTreeMap<NodeId, Links>>,
    /// The inbound connections by peer and lane (control, data or bulk), oldest first. There can briefly be several, for example
    /// during discovery.
    inbound: RwLock<BTreeMap<(NodeId, Lane), Vec<Inbound>>>,
    /// The addresses at which discovery has found members.
    discovered: RwLock<BTreeMap<NodeId, SocketAddr>>,
    /// The IP address from which each authenticated peer has last connected, to this node or
    /// another.
    origins: RwLock<BTreeMap<NodeId, IpAddr>>,
}

#[derive(Debug)]
struct Links {
    lanes: Lanes,
    /// The data connections of single workers.
    of_workers: BTreeMap<usize, Arc<Outbox>>,
    peer_seen: Arc<Notify>,
}

impl ConnectionTable {
    /// Queues a message on the peer connection for its kind (control, data or bulk). After an error, no byte of it will be sent.
    pub fn send(&self, to: NodeId, message: NodeMessage) -> Result<(), SendError> {
        let is_election = matches!(message, NodeMessage::Control(ControlMessage::Election(_)));
        let outbox = self.outbox_for(to, message.lane(), is_election).ok_or(SendError::Down)?;
        push(&outbox, &message)
    }

    /// The queue for a worker's replication frames and forwarded commands to a peer.
    pub fn outbox_of_worker(&self, to: NodeId, worker: usize) -> Option<Arc<Outbox>> {
        let link = read(&self.links).get(&to).map(|links| {
            links
                .of_workers
                .get(&worker)
                .filter(|own| own.state() == LinkState::Up)
                .unwrap_or(&links.lanes.data)
                .clone()
        });
        link.or_else(|| self.inbound_outbox(to, Lane::Data))
    }

    /// Sends a worker's replication frames and leaves the list empty. The frames for one connection keep their order and are queued
    /// under one lock, because taking a lock stalls until the thread's pending memory writes have completed.
    /// Consecutive acknowledgements share a frame. `on_send` sees each queue that is used.
    pub fn send_frames(&self, frames: &mut Vec<(NodeId, ChainFrame)>, worker: usize, on_send: impl Fn(&Outbox)) {
        let is_joined = |(_, frame): &(NodeId, ChainFrame)| acks::holds(frame);
        let connection = |(to, frame): &(NodeId, ChainFrame)| (*to, lane_of(frame));
        frames.sort_by_key(connection);
        for group in frames.chunk_by(|one, next| connection(one) == connection(next)) {
            let (to, lane) = connection(&group[0]);
            let outbox =
                if lane == Lane::Data { self.outbox_of_worker(to, worker) } else { self.outbox_for(to, lane, false) };
            let Some(outbox) = outbox else { continue };
            on_send(&outbox);
            let runs = group.chunk_by(|one, next| is_joined(one) && is_joined(next));
            outbox.push_chain_frames(runs.map(|run| {
                let are_acks = is_joined(&run[0]);
                move |bytes: &mut BytesMut| encode_run(run, are_acks, bytes)
            }));
        }
        frames.clear();
    }

    fn outbox_for(&self, to: NodeId, lane: Lane, is_election: bool) -> Option<Arc<Outbox>> {
        let link = read(&self.links).get(&to).map(|links| links.lanes.of(lane).clone());
        // A peer with a new address must learn of the commander before the roster can be updated, so election messages
        // fall back to its inbound connection. Other messages do not, or a node that cannot be dialled would look
        // healthy.
        match link {
            Some(link) if !is_election || link.state() == LinkState::Up => Some(link),
            link => self.inbound_outbox(to, lane).or(link),
        }
    }

    fn inbound_outbox(&self, peer: NodeId, lane: Lane) -> Option<Arc<Outbox>> {
        read(&self.inbound).get(&(peer, lane))?.last().map(|entry| entry.replies.clone())
    }

    /// Sends a keepalive on each data connection to a peer.
    pub fn keep_alive(&self, peer: NodeId) {
        let links = read(&self.links);
        let Some(links) = links.get(&peer) else { return };
        for outbox in links.of_workers.values().chain([&links.lanes.data]) {
            outbox.push_keepalive(|count, bytes| {
                let is_padded = count < PADDED_KEEPALIVES || count.is_multiple_of(PADDED_KEEPALIVES);
                let padding = if is_padded { Bytes::from_static(&PADDING) } else { Bytes::new() };
                envelope::push(&NodeMessage::KeepAlive(padding), bytes)
            });
        }
    }

    /// The peers for which commands or replies were queued or refused since the last call.
    pub fn take_used_peers(&self) -> Vec<NodeId> {
        let mut used = Vec::new();
        for (peer, links) in read(&self.links).iter() {
            let outboxes = links.of_workers.values().chain([&links.lanes.data]);
            if outboxes.filter(|outbox| outbox.take_use()).count() > 0 {
                used.push(*peer);
            }
        }
        used
    }

    /// Tells all outbound connections whether data from their peer arrives.
    pub fn set_heard_peers(&self, heard: &[NodeId]) {
        for (peer, Links { lanes, of_workers, .. }) in read(&self.links).iter() {
            let outboxes = of_workers.values().chain([&lanes.control, &lanes.data, &lanes.bulk]);
            outboxes.for_each(|outbox| outbox.set_peer_heard(heard.contains(peer)));
        }
    }

    /// Removes the matching command batches that are queued for a peer, and returns their ids.
    pub fn cancel_forwards(&self, peer: NodeId, matches: impl Fn(u64) -> bool) -> Vec<u64> {
        let link = read(&self.links).get(&peer).map(|links| links.lanes.data.clone());
        link.map(|link| link.cancel_forwards(matches)).unwrap_or_default()
    }

    /// Registers the outbound connections to a peer. `peer_seen` is notified when they should redial without delay.
    pub fn add_links(&self, peer: NodeId, lanes: Lanes, peer_seen: Arc<Notify>) {
        write(&self.links).insert(peer, Links { lanes, of_workers: BTreeMap::new(), peer_seen });
    }

    /// Registers a worker's data connection to a peer.
    pub fn add_worker_link(&self, peer: NodeId, worker: usize, outbox: Arc<Outbox>) {
        if let Some(links) = write(&self.links).get_mut(&peer) {
            links.of_workers.insert(worker, outbox);
        }
    }

    pub fn remove_links(&self, peer: NodeId) {
        write(&self.links).remove(&peer);
        write(&self.discovered).remove(&peer);
        write(&self.origins).remove(&peer);
    }

    pub fn add_inbound(&self, peer: NodeId, lane: Lane, entry: Inbound) {
        write(&self.inbound).entry((peer, lane)).or_default().push(entry);
        self.redial(peer);
    }

    /// Cuts the backoff of the links to a peer short.
    fn redial(&self, peer: NodeId) {
        if let Some(links) = read(&self.links).get(&peer) {
            links.peer_seen.notify_waiters();
        }
    }

    /// Unregisters an inbound connection. Returns whether it was the peer's newest of its kind (control, data or bulk).
    pub fn remove_inbound(&self, peer: NodeId, lane: Lane, replies: &Arc<Outbox>) -> bool {
        let mut all = write(&self.inbound);
        let Some(inbound) = all.get_mut(&(peer, lane)) else { return false };
        let is_this = |entry: &Inbound| Arc::ptr_eq(&entry.replies, replies);
        let newest = inbound.last().is_some_and(is_this);
        inbound.retain(|entry| !is_this(entry));
        if inbound.is_empty() {
            all.remove(&(peer, lane));
        }
        newest
    }

    pub fn record_address(&self, peer: NodeId, address: SocketAddr) {
        write(&self.discovered).insert(peer, address);
        self.redial(peer);
    }

    pub fn record_origin(&self, peer: NodeId, origin: IpAddr) {
        let origin = origin.to_canonical();
        let previous = write(&self.origins).insert(peer, origin);
        if previous != Some(origin) {
            self.redial(peer);
        }
    }

    /// The origins of the peers that this node reaches, as text.
    pub fn current_origins(&self) -> Vec<(NodeId, String)> {
        let connected = self.connected_peers(Lane::Control);
        let origins = read(&self.origins);
        connected.into_iter().filter_map(|peer| Some((peer, origins.get(&peer)?.to_string()))).collect()
    }

    /// Where a peer may be if its `announced` address does not lead to it. Its origin counts only
    /// if it announces a name, because a peer corrects a numeric address on the roster itself.
    pub fn other_addresses(&self, peer: NodeId, announced: &str) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        if let Some(port) = port_of_name(announced) {
            addresses.extend(read(&self.origins).get(&peer).map(|origin| SocketAddr::new(*origin, port)));
        }
        addresses.extend(read(&self.discovered).get(&peer));
        addresses.dedup();
        addresses
    }

    /// The peers whose inbound control connections have received data since `since`.
    pub fn active_since(&self, since: Instant) -> BTreeMap<NodeId, Incarnation> {
        read(&self.inbound)
            .iter()
            .filter(|((_, lane), _)| *lane == Lane::Control)
            .flat_map(|((node, _), inbound)| inbound.iter().map(|entry| (*node, entry)))
            .filter(|(_, entry)| entry.last_received.at() >= since)
            .map(|(node, entry)| (node, entry.incarnation))
            .collect()
    }

    /// The peers to which the outbound connection of this kind (control, data or bulk) is up.
    pub fn connected_peers(&self, lane: Lane) -> Vec<NodeId> {
        let links = read(&self.links);
        let up = links.iter().filter(|(_, links)| links.lanes.of(lane).state() == LinkState::Up);
        up.map(|(node, _)| *node).collect()
    }
}

/// The port of `host:port`, if the host is a name and not an IP address.
pub fn port_of_name(address: &str) -> Option<u16> {
    if address.parse::<SocketAddr>().is_ok() {
        return None;
    }
    address.rsplit_once(':')?.1.parse().ok()
}

/// Encodes a message into an outbox. After an error, no byte of the message will be sent.
pub fn push(outbox: &Outbox, message: &NodeMessage) -> Result<(), SendError> {
    outbox.push(kind(message), |bytes| envelope::push(message, bytes))
}

/// Encodes one frame, for a run of acknowledgements or for any single message.
fn encode_run(run: &[(NodeId, ChainFrame)], are_acks: bool, bytes: &mut BytesMut) -> Result<(), FrameError> {
    if are_acks {
        acks::push_all(run.iter().map(|(_, ack)| ack), bytes)
    } else {
        envelope::push_chain(&run[0].1, bytes)
    }
}

fn kind(message: &NodeMessage) -> FrameKind {
    match message {
        NodeMessage::Control(_) | NodeMessage::Service(_) | NodeMessage::KeepAlive(_) => FrameKind::Control,
        NodeMessage::Relay(RelayMessage::Carry { id, .. }) => FrameKind::Forward(*id),
        NodeMessage::Batch(BatchMessage::Commands(batch)) => FrameKind::Batch(batch.id),
        NodeMessage::Relay(RelayMessage::Carried { .. }) | NodeMessage::Batch(BatchMessage::Replies(_)) => {
            FrameKind::Reply
        }
        // Like a reply, these are dropped without closing the connection.
        NodeMessage::Batch(BatchMessage::Memory(_)) | NodeMessage::Watches(_) => FrameKind::Reply,
        // Pub/sub messages are queued like replication frames: they are valid on one connection only, and must not be lost unnoticed.
        NodeMessage::Chain(_) | NodeMessage::Rewind(_) | NodeMessage::Broker(_) => FrameKind::Chain,
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::chain::ChainMessage;
    use keyval_messages::election::{ElectionMessage, MessageKind};
    use keyval_types::{Epoch, RangeId, Sequence, Term};

    use super::*;
    use crate::actors::state::outbox::FrameBuffer;

    fn entry(last_received: u64) -> Inbound {
        let replies = Outbox::for_lane(Lane::Control, LinkState::Up);
        Inbound {
            incarnation: Incarnation(1),
            replies,
            last_received: Arc::new(LastReceived::new(Instant(last_received))),
        }
    }

    #[test]
    fn closing_the_newest_inbound_connection_falls_back_to_the_previous() {
        let (connections, peer) = (ConnectionTable::default(), NodeId(2));
        let (link, probe) = (entry(5), entry(7));
        connections.add_inbound(peer, Lane::Control, link.clone());
        connections.add_inbound(peer, Lane::Control, probe.clone());
        assert!(connections.remove_inbound(peer, Lane::Control, &probe.replies), "it was the newest");
        let replies = connections.inbound_outbox(peer, Lane::Control).expect("the older connection is still open");
        assert!(Arc::ptr_eq(&replies, &link.replies));
        assert_eq!(connections.active_since(Instant(5)), BTreeMap::from([(peer, Incarnation(1))]));
        assert!(connections.remove_inbound(peer, Lane::Control, &link.replies));
        assert!(
            connections.inbound_outbox(peer, Lane::Control).is_none()
                && connections.active_since(Instant(0)).is_empty()
        );
    }

    #[test]
    fn an_older_inbound_connection_may_close_first() {
        let (connections, peer) = (ConnectionTable::default(), NodeId(2));
        let (older, newer) = (entry(1), entry(2));
        connections.add_inbound(peer, Lane::Data, older.clone());
        connections.add_inbound(peer, Lane::Data, newer.clone());
        assert!(!connections.remove_inbound(peer, Lane::Data, &older.replies));
        assert!(connections.inbound_outbox(peer, Lane::Data).is_some());
    }

    #[test]
    fn a_peer_at_a_new_address_receives_election_messages() {
        let (connections, peer) = (ConnectionTable::default(), NodeId(2));
        let [control, data, bulk] =
            [Lane::Control, Lane::Data, Lane::Bulk].map(|lane| Outbox::for_lane(lane, LinkState::Down));
        connections.add_links(peer, Lanes { control: control.clone(), data, bulk }, Arc::default());
        let message = || ControlMessage::Election(raft_heartbeat()).into();
        assert_eq!(connections.send(peer, message()), Err(SendError::Down));
        let entry = entry(1);
        connections.add_inbound(peer, Lane::Control, entry.clone());
        assert_eq!(connections.send(peer, message()), Ok(()));
        assert!(!entry.replies.was_idle() && control.was_idle());
        control.set_state(LinkState::Up);
        assert_eq!(connections.send(peer, message()), Ok(()));
        assert!(!control.was_idle());
    }

    #[test]
    fn frames_sent_together_keep_their_order_on_each_connection() {
        let (connections, mut sent, mut outboxes) = (ConnectionTable::default(), Vec::new(), Vec::new());
        for peer in [NodeId(2), NodeId(3)] {
            let [control, data, bulk] =
                [Lane::Control, Lane::Data, Lane::Bulk].map(|lane| Outbox::for_lane(lane, LinkState::Up));
            outboxes.extend([(peer, Lane::Data, data.clone()), (peer, Lane::Bulk, bulk.clone())]);
            connections.add_links(peer, Lanes { control, data, bulk }, Arc::default());
        }
        // Node 1 has no connection. Dropping its frames must not affect those for the other nodes.
        for (part, peer) in (0..300).zip([3, 1, 2].into_iter().cycle()) {
            let message = match part % 2 {
                0 => ChainMessage::Received { streaming: 1, part },
                _ => ChainMessage::Chunk { streaming: 1, part, entries: Vec::new(), complete: None },
            };
            sent.push((NodeId(peer), ChainFrame { range: RangeId(1), epoch: Epoch(1), message }));
        }
        let mut left = sent.clone();
        connections.send_frames(&mut left, 0, |_| {});
        assert!(left.is_empty());
        for (peer, lane, outbox) in outboxes {
            let (mut expected, mut buffer) = (BytesMut::new(), FrameBuffer::default());
            for (_, message) in sent.iter().filter(|(to, message)| (*to, lane_of(message)) == (peer, lane)) {
                envelope::push_chain(message, &mut expected).expect("it is short");
            }
            assert!(!outbox.was_idle(), "nothing is queued for {peer} on {lane:?}");
            actix_rt::System::new().block_on(outbox.take(&mut buffer));
            assert!(buffer.bytes() == expected, "{peer} on {lane:?}");
        }
    }

    #[test]
    fn consecutive_acknowledgements_share_a_frame() {
        let (connections, peer) = (ConnectionTable::default(), NodeId(2));
        let [control, data, bulk] =
            [Lane::Control, Lane::Data, Lane::Bulk].map(|lane| Outbox::for_lane(lane, LinkState::Up));
        connections.add_links(peer, Lanes { control, data: data.clone(), bulk }, Arc::default());
        let to_peer = |range: u16| {
            let ack = ChainMessage::Ack { sequence: Sequence(1), unkept: 0 };
            let message = if range == 3 { ChainMessage::Released } else { ack };
            (peer, ChainFrame { range: RangeId(range), epoch: Epoch(1), message })
        };
        let mut sent: Vec<_> = (0..6).map(to_peer).collect();
        let mut buffer = FrameBuffer::default();
        connections.send_frames(&mut sent, 0, |_| {});
        actix_rt::System::new().block_on(data.take(&mut buffer));
        assert_eq!(buffer.kinds_from(0).count(), 3);
    }

    #[test]
    fn a_worker_uses_the_shared_connection_while_its_own_is_down() {
        let connections = ConnectionTable::default();
        let peer = NodeId(2);
        let [control, data, bulk, up] = [(); 4].map(|()| Outbox::for_lane(Lane::Data, LinkState::Up));
        connections.add_links(peer, Lanes { control, data: data.clone(), bulk }, Arc::default());
        let is_used = |worker, outbox| Arc::ptr_eq(&connections.outbox_of_worker(peer, worker).unwrap(), outbox);
        assert!(is_used(1, &data));
        connections.add_worker_link(peer, 0, Outbox::for_lane(Lane::Data, LinkState::Dialling));
        connections.add_worker_link(peer, 1, up.clone());
        assert!(is_used(0, &data) && is_used(1, &up));
    }

    fn raft_heartbeat() -> ElectionMessage {
        ElectionMessage {
            kind: MessageKind::Heartbeat,
            term: Term(1),
            log_term: 0,
            index: 0,
            entries: Vec::new(),
            commit: 0,
            commit_term: 0,
            snapshot: None,
            reject: false,
            reject_hint: 0,
            context: Vec::new(),
            priority: 0,
        }
    }
}
