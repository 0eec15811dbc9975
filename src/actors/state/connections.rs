//! Who can be spoken to, and by which connection: for all threads.
//!
//! The exchange keeps one link for each peer and lane; whoever has something to say finds its outbox here, encodes the frame
//! on its own thread and puts it in. A peer that is not on the roster as we know it has no link; but when it has called us
//! (we have just joined and wait for the log), what we say goes back by its own connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use tokio::sync::Notify;

use crate::actors::state::outbox::{Kind, LinkState, Outbox, SendError};
use crate::messages::client::RelayMessage;
use crate::messages::peer::{Lane, PeerMessage};
use crate::types::{Incarnation, Instant, NodeId};
use crate::wire::frame;

/// The outboxes of one peer's three lanes.
#[derive(Clone, Debug)]
pub struct Lanes {
    /// Beacons, votes, the log, orders.
    pub control: Arc<Outbox>,
    /// Clients' commands, forwards, acknowledgements.
    pub data: Arc<Outbox>,
    /// Snapshots and chunks.
    pub bulk: Arc<Outbox>,
}

impl Lanes {
    /// The one of a lane.
    pub fn of(&self, lane: Lane) -> &Arc<Outbox> {
        match lane {
            Lane::Control => &self.control,
            Lane::Data => &self.data,
            Lane::Bulk => &self.bulk,
        }
    }
}

/// A connection by which a peer has called us.
#[derive(Clone, Debug)]
pub struct Call {
    /// In which life.
    pub incarnation: Incarnation,
    /// What leaves on it.
    pub back: Arc<Outbox>,
    /// When something last came by it.
    pub heard: Arc<Heard>,
}

/// The instant at which something last came by a connection.
#[derive(Debug)]
pub struct Heard(AtomicU64);

impl Heard {
    /// Now.
    pub fn new(now: Instant) -> Self {
        Self(AtomicU64::new(now.0))
    }

    /// Again.
    pub fn again(&self, now: Instant) {
        self.0.store(now.0, Ordering::Relaxed);
    }

    /// When.
    pub fn at(&self) -> Instant {
        Instant(self.0.load(Ordering::Relaxed))
    }
}

/// All connections by which something can be said.
#[derive(Debug, Default)]
pub struct ConnectionTable {
    links: RwLock<BTreeMap<NodeId, Linked>>,
    /// The connections by which a peer has called us, lane by lane, the newest last. A peer has several for a moment, such as when it
    /// asks who is at an address (`introductions`).
    calls: RwLock<BTreeMap<(NodeId, Lane), Vec<Call>>>,
    /// Where members were found other than where the roster says.
    found: RwLock<BTreeMap<NodeId, SocketAddr>>,
}

#[derive(Debug)]
struct Linked {
    lanes: Lanes,
    hurry: Arc<Notify>,
}

impl ConnectionTable {
    /// Says something to a peer, by the lane it belongs to.
    ///
    /// # Errors
    /// When no connection takes it: then no byte of it will leave.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> Result<(), SendError> {
        let outbox = self.way(to, &message).ok_or(SendError::Down)?;
        push(&outbox, &message)
    }

    /// Says frames of chains, and leaves the list empty. Those for one connection leave in their order, and are put there together: each lock
    /// waits for all that the thread has written to memory before.
    pub fn send_frames(&self, frames: &mut Vec<(NodeId, PeerMessage)>) {
        let connection = |(to, frame): &(NodeId, PeerMessage)| (*to, frame.lane());
        frames.sort_by_key(connection);
        for together in frames.chunk_by(|one, next| connection(one) == connection(next)) {
            let (to, first) = &together[0];
            let Some(outbox) = self.way(*to, first) else { continue };
            outbox.push_in_order(together.iter().map(|(_, said)| |bytes: &mut _| frame::push_message(said, bytes)));
        }
        frames.clear();
    }

    /// Where this waits for a peer.
    fn way(&self, to: NodeId, message: &PeerMessage) -> Option<Arc<Outbox>> {
        let lane = message.lane();
        let link = read(&self.links).get(&to).map(|linked| linked.lanes.of(lane).clone());
        // One that came back at another address must hear who commands before the roster can say where it is. Nothing else is said so: a node
        // that nobody can dial is not to seem fit for anything.
        let serves =
            |link: &Arc<Outbox>| !matches!(message, PeerMessage::Election(_)) || link.standing() == LinkState::Up;
        match link {
            Some(link) if serves(&link) => Some(link),
            link => self.called_by(to, lane).or(link),
        }
    }

    /// The way back to a peer that has called us.
    fn called_by(&self, peer: NodeId, lane: Lane) -> Option<Arc<Outbox>> {
        read(&self.calls).get(&(peer, lane))?.last().map(|call| call.back.clone())
    }

    /// Takes back commands that wait for a peer, by their numbers.
    pub fn take_back(&self, peer: NodeId, is_meant: impl Fn(u64) -> bool) -> Vec<u64> {
        let link = read(&self.links).get(&peer).map(|linked| linked.lanes.data.clone());
        link.map(|link| link.take_back(is_meant)).unwrap_or_default()
    }

    /// A peer has links now; `hurry` ends their pauses.
    pub fn link(&self, peer: NodeId, lanes: Lanes, hurry: Arc<Notify>) {
        write(&self.links).insert(peer, Linked { lanes, hurry });
    }

    /// A peer has none any more.
    pub fn unlink(&self, peer: NodeId) {
        write(&self.links).remove(&peer);
    }

    /// A peer has called: it is there, and need not be waited for.
    pub fn called(&self, peer: NodeId, lane: Lane, call: Call) {
        write(&self.calls).entry((peer, lane)).or_default().push(call);
        if let Some(linked) = read(&self.links).get(&peer) {
            linked.hurry.notify_waiters();
        }
    }

    /// A caller's connection has ended. True: it was the newest of its lane.
    pub fn hung_up(&self, peer: NodeId, lane: Lane, back: &Arc<Outbox>) -> bool {
        let mut all = write(&self.calls);
        let Some(calls) = all.get_mut(&(peer, lane)) else { return false };
        let is_this = |call: &Call| Arc::ptr_eq(&call.back, back);
        let newest = calls.last().is_some_and(is_this);
        calls.retain(|call| !is_this(call));
        if calls.is_empty() {
            all.remove(&(peer, lane));
        }
        newest
    }

    /// A member was met at this address.
    pub fn found(&self, peer: NodeId, place: SocketAddr) {
        write(&self.found).insert(peer, place);
        if let Some(linked) = read(&self.links).get(&peer) {
            linked.hurry.notify_waiters();
        }
    }

    /// Where a member was met.
    pub fn found_at(&self, peer: NodeId) -> Option<SocketAddr> {
        read(&self.found).get(&peer).copied()
    }

    /// Who has called us and has been heard on the control lane since then, and in which life.
    pub fn heard_since(&self, since: Instant) -> BTreeMap<NodeId, Incarnation> {
        read(&self.calls)
            .iter()
            .filter(|((_, lane), _)| *lane == Lane::Control)
            .flat_map(|((node, _), calls)| calls.iter().map(|call| (*node, call)))
            .filter(|(_, call)| call.heard.at() >= since)
            .map(|(node, call)| (node, call.incarnation))
            .collect()
    }

    /// Which peers have a link on this lane that stands.
    pub fn standing(&self, lane: Lane) -> Vec<NodeId> {
        let links = read(&self.links);
        let up = links.iter().filter(|(_, linked)| linked.lanes.of(lane).standing() == LinkState::Up);
        up.map(|(node, _)| *node).collect()
    }
}

// A poisoned lock is no reason to stop here: what it guards is only ever replaced whole.
fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

/// Encodes a message and puts it into an outbox.
///
/// # Errors
/// When it is not taken: then no byte of it will leave.
pub fn push(outbox: &Outbox, message: &PeerMessage) -> Result<(), SendError> {
    outbox.push(kind(message), |bytes| frame::push_message(message, bytes))
}

fn kind(message: &PeerMessage) -> Kind {
    match message {
        PeerMessage::Election(_) | PeerMessage::Heartbeat(_) | PeerMessage::Ownership(_) => Kind::Word,
        PeerMessage::Relay(RelayMessage::Carry { id, .. }) => Kind::Carry(*id),
        PeerMessage::Relay(RelayMessage::Carried { .. }) => Kind::Answer,
        PeerMessage::Chain(_) => Kind::InOrder,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::peer::link_manager::outbox;
    use crate::actors::state::outbox::Bundle;
    use crate::messages::chain::{ChainFrame, ChainMessage};
    use crate::messages::election::{ElectionMessage, MessageKind};
    use crate::types::{Epoch, RangeId, Term};

    fn call(heard: u64) -> Call {
        let back = outbox(Lane::Control, LinkState::Up);
        Call { incarnation: Incarnation(1), back, heard: Arc::new(Heard::new(Instant(heard))) }
    }

    #[test]
    fn a_call_that_has_ended_leaves_the_one_before_it() {
        let (connections, peer) = (ConnectionTable::default(), NodeId(2));
        let (link, introduction) = (call(5), call(7));
        connections.called(peer, Lane::Control, link.clone());
        connections.called(peer, Lane::Control, introduction.clone());
        assert!(connections.hung_up(peer, Lane::Control, &introduction.back), "it was the newest");
        let back = connections.called_by(peer, Lane::Control).expect("the link still stands");
        assert!(Arc::ptr_eq(&back, &link.back));
        assert_eq!(connections.heard_since(Instant(5)), BTreeMap::from([(peer, Incarnation(1))]));
        assert!(connections.hung_up(peer, Lane::Control, &link.back));
        assert!(connections.called_by(peer, Lane::Control).is_none() && connections.heard_since(Instant(0)).is_empty());
    }

    #[test]
    fn an_older_call_may_end_first() {
        let (connections, peer) = (ConnectionTable::default(), NodeId(2));
        let (older, newer) = (call(1), call(2));
        connections.called(peer, Lane::Data, older.clone());
        connections.called(peer, Lane::Data, newer.clone());
        assert!(!connections.hung_up(peer, Lane::Data, &older.back));
        assert!(connections.called_by(peer, Lane::Data).is_some());
    }

    #[test]
    fn one_that_came_back_elsewhere_hears_who_commands() {
        let (connections, peer) = (ConnectionTable::default(), NodeId(2));
        let [control, data, bulk] = [Lane::Control, Lane::Data, Lane::Bulk].map(|lane| outbox(lane, LinkState::Down));
        connections.link(peer, Lanes { control: control.clone(), data, bulk }, Arc::default());
        let said = || PeerMessage::Election(beat());
        assert_eq!(connections.send(peer, said()), Err(SendError::Down));
        let call = call(1);
        connections.called(peer, Lane::Control, call.clone());
        assert_eq!(connections.send(peer, said()), Ok(()));
        assert!(!call.back.was_idle() && control.was_idle());
        control.stand(LinkState::Up);
        assert_eq!(connections.send(peer, said()), Ok(()));
        assert!(!control.was_idle());
    }

    #[test]
    fn frames_that_are_said_together_keep_their_order_on_each_connection() {
        let (connections, mut said, mut ways) = (ConnectionTable::default(), Vec::new(), Vec::new());
        for peer in [NodeId(2), NodeId(3)] {
            let [control, data, bulk] = [Lane::Control, Lane::Data, Lane::Bulk].map(|lane| outbox(lane, LinkState::Up));
            ways.extend([(peer, Lane::Data, data.clone()), (peer, Lane::Bulk, bulk.clone())]);
            connections.link(peer, Lanes { control, data, bulk }, Arc::default());
        }
        // One has no link: what is for it keeps nobody else from theirs.
        for (part, peer) in (0..300).zip([3, 1, 2].into_iter().cycle()) {
            let message = match part % 2 {
                0 => ChainMessage::Received { streaming: 1, part },
                _ => ChainMessage::Chunk { streaming: 1, part, entries: Vec::new(), complete: None },
            };
            said.push((NodeId(peer), PeerMessage::Chain(ChainFrame { range: RangeId(1), epoch: Epoch(1), message })));
        }
        let mut left = said.clone();
        connections.send_frames(&mut left);
        assert!(left.is_empty());
        for (peer, lane, outbox) in ways {
            let (mut expected, mut bundle) = (bytes::BytesMut::new(), Bundle::default());
            for (_, message) in said.iter().filter(|(to, message)| (*to, message.lane()) == (peer, lane)) {
                frame::push_message(message, &mut expected).expect("it is short");
            }
            assert!(!outbox.was_idle(), "nothing waits for {peer} on {lane:?}");
            actix_rt::System::new().block_on(outbox.take(&mut bundle));
            assert!(bundle.bytes() == expected, "{peer} on {lane:?}");
        }
    }

    fn beat() -> ElectionMessage {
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
