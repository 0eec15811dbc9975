//! Flushes between three brokers. A session of `CLIENT` has had `HEAD` publish to a subscriber on `THIRD`.

use bytes::Bytes;
use keyval_messages::pubsub::{Announcement, Publication, Topic};
use keyval_types::Incarnation;

use super::*;
use crate::Mesh;

const PATIENCE: Duration = Duration::from_secs(2);
const CLIENT: NodeId = NodeId(0);
const HEAD: NodeId = NodeId(1);
const THIRD: NodeId = NodeId(2);
const ALL: [NodeId; 3] = [CLIENT, HEAD, THIRD];

struct Network {
    now: Instant,
    brokers: [Broker; 3],
    /// The messages on their way, each with its sender and its receiver.
    in_transit: Vec<(NodeId, NodeId, BrokerMessage)>,
    /// The sender and the receiver between which nothing is delivered.
    stalled: Option<(NodeId, NodeId)>,
    steps: Vec<FlushStep>,
    /// How many published messages the subscribers have received.
    received: usize,
}

fn mesh(up: &[NodeId]) -> Mesh {
    Mesh { is_enabled: true, up: up.iter().copied().collect(), alive: BTreeMap::new(), patience: PATIENCE }
}

fn publication() -> Publication {
    Publication { is_sharded: false, channel: "news".into(), message: "m".into() }
}

impl Network {
    fn new(subscribers: &[NodeId]) -> Self {
        let brokers = ALL.map(|node| Broker::new(node, Incarnation(1)));
        let mut network =
            Self { now: Instant(1), brokers, in_transit: Vec::new(), stalled: None, steps: Vec::new(), received: 0 };
        for node in ALL {
            network.at(node, |broker, now, effects| broker.set_mesh(now, mesh(&ALL), effects));
            for peer in ALL.into_iter().filter(|peer| *peer != node) {
                network.at(node, |broker, now, effects| broker.link_up(now, peer, effects));
            }
        }
        let names = [Bytes::from("news")];
        for node in subscribers {
            network.at(*node, |it, now, effects| it.subscribe(now, 7, (Topic::Channel, &names[..]), effects)).unwrap();
        }
        network.deliver();
        network
    }

    /// The head's message is stuck on its way to the subscriber.
    fn stalled() -> Self {
        let mut network = Self::new(&[THIRD]);
        network.stalled = Some((HEAD, THIRD));
        network.announce();
        network
    }

    fn at<T>(&mut self, node: NodeId, act: impl FnOnce(&mut Broker, Instant, &mut Vec<Effect>) -> T) -> T {
        let mut effects = Vec::new();
        let result = act(&mut self.brokers[node.0 as usize], self.now, &mut effects);
        for effect in effects {
            match effect {
                Effect::PushToAll(clients, _) => self.received += clients.len(),
                Effect::Push(..) | Effect::Disconnect(_) => {}
                Effect::Request(to, message) | Effect::Respond(to, message) => {
                    if let BrokerMessage::Flush(step) = &message {
                        self.steps.push(*step);
                    }
                    self.in_transit.push((node, to, message));
                }
            }
        }
        result
    }

    fn deliver(&mut self) {
        while let Some(next) = self.in_transit.iter().position(|(from, to, _)| Some((*from, *to)) != self.stalled) {
            let (from, to, message) = self.in_transit.remove(next);
            self.at(to, |broker, now, effects| broker.on_peer(now, (from, Incarnation(1)), message, effects));
        }
    }

    fn heal(&mut self) {
        self.stalled = None;
        self.deliver();
    }

    fn announce(&mut self) {
        self.at(HEAD, |broker, _, effects| broker.announce(&[Announcement::Published(publication())], effects));
    }

    fn flush(&mut self, source: Option<NodeId>) -> Option<Flush> {
        self.at(CLIENT, |broker, now, effects| broker.flush(now, source, effects))
    }

    fn wait_for(&mut self, flush: Flush) -> Option<Duration> {
        self.deliver();
        self.brokers[CLIENT.0 as usize].unflushed_for(self.now, flush)
    }
}

#[test]
fn a_flush_ends_when_the_messages_of_its_source_have_arrived() {
    for source in [Some(HEAD), None] {
        let mut network = Network::stalled();
        let flush = network.flush(source).unwrap();
        assert_eq!((network.wait_for(flush), network.received), (Some(PATIENCE), 0));
        network.heal();
        assert_eq!((network.wait_for(flush), network.received), (None, 1));
    }
}

#[test]
fn a_flush_of_the_own_node_asks_only_the_nodes_with_new_messages() {
    let mut network = Network::new(&[THIRD]);
    network.at(CLIENT, |broker, _, effects| broker.publish(publication(), effects));
    let flush = network.flush(Some(CLIENT)).unwrap();
    assert_eq!((network.wait_for(flush), network.received), (None, 1));
    assert!(network.flush(Some(CLIENT)).is_none());
    assert_eq!(network.steps, [FlushStep::Marker(1), FlushStep::Receipt(1)]);
}

#[test]
fn a_flush_does_not_wait_for_other_sources() {
    let mut network = Network::stalled();
    let (slow, fast) = (network.flush(Some(HEAD)).unwrap(), network.flush(Some(THIRD)).unwrap());
    assert_eq!((network.wait_for(slow), network.wait_for(fast)), (Some(PATIENCE), None));
}

#[test]
fn concurrent_flushes_share_their_steps() {
    let mut network = Network::stalled();
    let flushes: Vec<Flush> = (0..1000).map(|_| network.flush(Some(HEAD)).unwrap()).collect();
    network.heal();
    assert!(flushes.into_iter().all(|flush| network.wait_for(flush).is_none()));
    let first = [FlushStep::Request(1), FlushStep::Marker(1), FlushStep::Receipt(1), FlushStep::Report(1)];
    assert_eq!(network.steps[..4], first);
    assert_eq!(network.steps[4..], [FlushStep::Request(1000), FlushStep::Report(1000)]);
}

#[test]
fn an_earlier_receipt_does_not_cover_a_later_message() {
    let mut network = Network::new(&[THIRD]);
    network.stalled = Some((THIRD, HEAD));
    network.announce();
    let first = network.flush(Some(HEAD)).unwrap();
    network.deliver();
    network.stalled = Some((HEAD, THIRD));
    network.announce();
    let second = network.flush(Some(HEAD)).unwrap();
    assert_eq!((network.wait_for(first), network.wait_for(second), network.received), (None, Some(PATIENCE), 1));
}

#[test]
fn a_silent_node_delays_only_the_first_flush() {
    let mut network = Network::stalled();
    let flush = network.flush(Some(HEAD)).unwrap();
    network.deliver();
    network.now = network.now + PATIENCE;
    assert_eq!(network.wait_for(flush), None);
    assert!(network.flush(Some(HEAD)).is_none());
    network.deliver();
    // The head has given up on the silent node, and reports at once.
    network.announce();
    let flush = network.flush(Some(HEAD)).unwrap();
    assert_eq!(network.wait_for(flush), None);
}

#[test]
fn a_flush_ends_when_a_peer_is_suspected_or_disconnected() {
    type Loss = fn(&mut Broker, Instant, &mut Vec<Effect>);
    let losses: [(NodeId, Loss); 4] = [
        (HEAD, |broker, now, effects| broker.set_mesh(now, mesh(&[CLIENT, HEAD]), effects)),
        (HEAD, |broker, now, effects| broker.forget_peer(now, THIRD, effects)),
        (CLIENT, |broker, now, effects| broker.set_mesh(now, mesh(&[CLIENT, THIRD]), effects)),
        (CLIENT, |broker, _, effects| broker.link_down(HEAD, effects)),
    ];
    for (node, loss) in losses {
        let mut network = Network::stalled();
        let flush = network.flush(None).unwrap();
        assert_eq!(network.wait_for(flush), Some(PATIENCE));
        network.at(node, loss);
        assert_eq!(network.wait_for(flush), None);
    }
}

#[test]
fn nothing_is_flushed_without_subscribers_or_a_dictionary() {
    let mut old = Network::stalled();
    old.at(CLIENT, |broker, now, effects| broker.set_mesh(now, Mesh { is_enabled: false, ..mesh(&ALL) }, effects));
    for mut network in [old, Network::new(&[])] {
        assert!(network.flush(None).is_none() && network.steps.is_empty());
    }
}

#[test]
fn a_flush_step_confirms_no_subscription() {
    let mut network = Network::new(&[]);
    let (broker, effects) = (&mut network.brokers[0], &mut Vec::new());
    broker.subscribe(network.now, 7, (Topic::Channel, &[Bytes::from("news")]), effects).unwrap();
    for peer in [HEAD, THIRD] {
        let marker = BrokerMessage::Flush(FlushStep::Marker(100));
        broker.on_peer(network.now, (peer, Incarnation(1)), marker, effects);
    }
    assert_eq!(broker.unconfirmed_for(network.now, broker.version()), Some(PATIENCE));
}
