//! Tests of several brokers that exchange their messages without loss, unless a test holds them back.

use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_dictionary::test_support::candidate;
use keyval_messages::pubsub::{Announcement, LogId, WritePosition};
use keyval_types::{MeshId, RangeId, Sequence, ShardId};

use super::*;

const PATIENCE: Duration = Duration::from_secs(2);
const NOW: Instant = Instant(1);

struct Network {
    brokers: Vec<Broker>,
    pushes: Vec<(u64, Push)>,
    disconnected: Vec<u64>,
    /// The nodes to which messages were sent.
    announced_to: Vec<usize>,
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64)
}

fn mesh(nodes: usize) -> Mesh {
    let alive = (0..nodes).map(|node| (id(node), Incarnation(1))).collect();
    Mesh { is_enabled: true, up: (0..nodes).map(id).collect(), alive, patience: PATIENCE }
}

fn names(text: &'static str) -> Vec<Bytes> {
    text.split(' ').map(Bytes::from).collect()
}

fn publication(channel: &'static str) -> Publication {
    Publication { is_sharded: false, channel: channel.into(), message: "m".into() }
}

fn changed(keys: &'static str, writer: Option<(NodeId, u64)>) -> [Announcement; 1] {
    [Announcement::Changed { keys: names(keys), writer }]
}

impl Network {
    fn new(nodes: usize) -> Self {
        let brokers = (0..nodes).map(|node| Broker::new(id(node), Incarnation(1))).collect();
        let mut network = Self { brokers, pushes: Vec::new(), disconnected: Vec::new(), announced_to: Vec::new() };
        for node in 0..nodes {
            network.at(node, |broker, effects| broker.set_mesh(NOW, mesh(nodes), effects));
            for peer in (0..nodes).filter(|peer| *peer != node) {
                network.at(node, |broker, effects| broker.link_up(NOW, id(peer), effects));
            }
        }
        network
    }

    fn at<T>(&mut self, node: usize, act: impl FnOnce(&mut Broker, &mut Vec<Effect>) -> T) -> T {
        let mut effects = Vec::new();
        let result = act(&mut self.brokers[node], &mut effects);
        self.perform(node, effects);
        result
    }

    fn perform(&mut self, node: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Push(client, push) => self.pushes.push((client, push)),
                Effect::PushToAll(clients, push) => self.pushes.extend(clients.iter().map(|it| (*it, push.clone()))),
                Effect::Disconnect(client) => self.disconnected.push(client),
                Effect::Request(to, message) | Effect::Respond(to, message) => {
                    let to = to.0 as usize;
                    self.announced_to.extend(matches!(message, BrokerMessage::Messages { .. }).then_some(to));
                    self.at(to, |broker, effects| broker.on_peer(NOW, (id(node), Incarnation(1)), message, effects));
                }
            }
        }
    }

    fn subscribe(&mut self, node: usize, client: u64, topic: Topic, text: &'static str) {
        self.at(node, |broker, effects| broker.subscribe(NOW, client, (topic, &names(text)), effects)).unwrap();
        self.pushes.clear();
    }

    /// Breaks the connection on which `from` sends its messages to `to`.
    fn disconnect(&mut self, from: usize, to: usize) {
        self.at(to, |broker, effects| broker.link_down(id(from), effects));
        self.at(from, |broker, effects| broker.forget_peer(NOW, id(to), effects));
    }

    fn reconnect(&mut self, from: usize, to: usize) {
        self.at(to, |broker, effects| broker.link_up(NOW, id(from), effects));
    }

    fn announce(&mut self, node: usize, announcement: Announcement) {
        self.at(node, |broker, effects| broker.announce(&[announcement], effects));
    }

    fn take_receivers(&mut self) -> Vec<u64> {
        self.take_pushes().into_iter().map(|(client, _)| client).collect()
    }

    fn take_pushes(&mut self) -> Vec<(u64, Push)> {
        std::mem::take(&mut self.pushes)
    }
}

#[test]
fn a_message_goes_only_to_nodes_with_subscribers_and_counts_them_all() {
    let mut network = Network::new(3);
    network.subscribe(1, 7, Topic::Channel, "news");
    network.subscribe(1, 8, Topic::Pattern, "n*");
    network.subscribe(2, 9, Topic::ShardChannel, "news");
    assert_eq!(network.at(0, |broker, effects| broker.publish(publication("news"), effects)), 2);
    assert_eq!(network.announced_to, [1]);
    let message = |pattern: Option<&'static str>| Push::Message(publication("news"), pattern.map(Bytes::from));
    assert_eq!(network.take_pushes(), [(7, message(None)), (8, message(Some("n*")))]);
    [7, 8].into_iter().for_each(|client| network.at(1, |it, effects| it.forget(NOW, client, &Topic::ALL, effects)));
    assert_eq!([false, true].map(|is_sharded| network.brokers[0].receivers(is_sharded, b"news")), [0, 1]);
    assert_eq!((network.brokers[1].stats(), network.brokers[1].bytes), (Stats::default(), 0));
}

#[test]
fn a_subscription_waits_for_each_peer_but_not_for_ever() {
    let (mut network, mut held) = (Network::new(2), Vec::new());
    network.brokers[0].subscribe(NOW, 1, (Topic::Channel, &names("a")), &mut held).unwrap();
    let version = network.brokers[0].version();
    assert_eq!(network.brokers[0].unconfirmed_for(NOW, version), Some(PATIENCE));
    assert_eq!(network.brokers[0].unconfirmed_for(NOW + PATIENCE, version), None);
    network.perform(0, held);
    assert_eq!(network.brokers[0].unconfirmed_for(NOW, version), None);
}

#[test]
fn a_new_connection_replaces_the_interests_of_the_old_one() {
    let (mut network, mut late) = (Network::new(2), Vec::new());
    network.subscribe(0, 1, Topic::Channel, "old");
    network.brokers[0].subscribe(NOW, 1, (Topic::Channel, &names("late")), &mut late).unwrap();
    network.at(0, |broker, effects| broker.link_down(id(1), effects));
    network.brokers[1].forget_peer(NOW, id(0), &mut Vec::new());
    assert!(!network.brokers[1].knows_peers(NOW) && network.brokers[1].knows_peers(NOW + PATIENCE));
    network.at(0, |broker, effects| broker.unsubscribe(NOW, 1, (Topic::Channel, &[]), effects));
    network.subscribe(0, 1, Topic::Channel, "new");
    network.at(0, |broker, effects| broker.link_up(NOW, id(1), effects));
    network.perform(0, late);
    assert!(network.brokers[1].knows_peers(NOW));
    assert_eq!(network.brokers[1].names(Topic::Channel, Scope::Mesh).collect::<Vec<_>>(), ["new"]);
}

#[test]
fn nothing_is_sent_without_a_dictionary() {
    let mut broker = Broker::new(id(0), Incarnation(1));
    let mut effects = Vec::new();
    broker.set_mesh(NOW, Mesh { is_enabled: false, ..mesh(2) }, &mut effects);
    broker.link_up(NOW, id(1), &mut effects);
    assert_eq!(effects, []);
    broker.set_mesh(NOW, mesh(2), &mut effects);
    assert!(matches!(effects[..], [Effect::Request(_, BrokerMessage::Interests { is_complete: true, .. })]));
}

#[test]
fn a_read_key_is_invalidated_once_and_a_prefix_every_time() {
    let mut network = Network::new(3);
    network.subscribe(1, 7, Topic::ReadKeys, "");
    network.subscribe(2, 8, Topic::Prefix, "a");
    assert!(network.brokers[0].has_trackers());
    network.at(1, |broker, effects| broker.track(7, names("ab").iter(), effects));
    let invalidate = |client| (client, Push::Invalidate(Some(names("ab"))));
    for expected in [vec![invalidate(7), invalidate(8)], vec![invalidate(8)]] {
        network.at(0, |broker, effects| broker.announce(&changed("ab b", None), effects));
        assert_eq!(network.take_pushes(), expected);
    }
    network.at(1, |broker, effects| broker.link_down(id(0), effects));
    assert_eq!(network.take_pushes(), [(7, Push::Invalidate(None))]);
}

#[test]
fn noloop_spares_a_writer_and_keeps_tracking_its_key() {
    let mut network = Network::new(2);
    network.subscribe(1, 7, Topic::ReadKeys, "");
    network.brokers[1].set_no_loop(7, true);
    network.at(1, |broker, effects| broker.track(7, names("k").iter(), effects));
    for (node, pushes) in [(1, 0), (0, 1)] {
        network.at(0, |broker, effects| broker.announce(&changed("k", Some((id(node), 7))), effects));
        assert_eq!(network.take_pushes().len(), pushes);
    }
}

#[test]
fn a_full_table_invalidates_the_keys_that_it_drops() {
    let mut network = Network::new(1);
    network.subscribe(0, 7, Topic::ReadKeys, "");
    let keys = [1, 2, 3].map(|byte| Bytes::from(vec![byte; read_keys::MAX_BYTES / 3]));
    network.at(0, |broker, effects| broker.track(7, keys.iter(), effects));
    assert!(network.take_pushes() == [(7, Push::Invalidate(Some(keys[..1].to_vec())))]);
    assert_eq!(network.brokers[0].stats().tracked_keys, 2);
}

#[test]
fn a_lowered_key_limit_is_reached_in_steps_and_outlasts_a_flush() {
    let mut network = Network::new(1);
    network.subscribe(0, 7, Topic::ReadKeys, "");
    let step = read_keys::EVICTIONS_PER_STEP;
    let keys: Vec<Bytes> = (0..step + 5).map(|number| number.to_string().into()).collect();
    network.at(0, |broker, effects| broker.track(7, keys.iter(), effects));
    for expected in [(false, step), (true, 3), (true, 0)] {
        let is_reached = network.at(0, |broker, effects| broker.limit_tracked_keys(Some(2), effects));
        assert_eq!((is_reached, network.take_pushes().len()), expected);
    }
    network.at(0, |broker, effects| broker.flush_caches(effects));
    network.at(0, |broker, effects| broker.track(7, keys.iter(), effects));
    assert_eq!(network.brokers[0].stats().tracked_keys, 2);
}

#[test]
fn a_key_that_changed_while_a_script_ran_is_invalidated_instead_of_tracked() {
    let mut network = Network::new(2);
    network.subscribe(1, 7, Topic::ReadKeys, "");
    network.brokers[1].set_no_loop(7, true);
    network.brokers[1].change_mark();
    network.at(0, |broker, effects| broker.announce(&changed("earlier", None), effects));
    let since = network.brokers[1].change_mark();
    network.at(0, |broker, effects| broker.announce(&changed("both foreign", None), effects));
    network.at(0, |broker, effects| broker.announce(&changed("both own", Some((id(1), 7))), effects));
    let read = names("both earlier foreign own untouched");
    network.at(1, |broker, effects| broker.track_since(7, Some(&read[..]), since, effects));
    assert_eq!(network.take_pushes(), ["both", "foreign"].map(|key| (7, Push::Invalidate(Some(names(key))))));
    assert_eq!(network.brokers[1].stats().tracked_keys, 3);
}

#[test]
fn a_key_matches_each_of_its_prefixes_among_many() {
    let mut network = Network::new(2);
    for (client, prefix) in (1..).zip(["", "a", "aa", "ab", "abb", "abc", "abcde", "b"]) {
        network.subscribe(1, client, Topic::Prefix, prefix);
    }
    let many: Vec<Bytes> = (0..=MAX_PATTERNS).map(|number| format!("abc{number}:").into()).collect();
    network.at(1, |broker, effects| broker.subscribe(NOW, 9, (Topic::Prefix, &many), effects)).unwrap();
    network.at(0, |broker, effects| broker.announce(&changed("abcd", None), effects));
    assert_eq!(network.take_pushes(), [1, 2, 4, 6].map(|client| (client, Push::Invalidate(Some(names("abcd"))))));
}

#[test]
fn subscriptions_beyond_a_limit_are_refused_as_a_whole() {
    let mut broker = Broker::new(id(0), Incarnation(1));
    let mut effects = Vec::new();
    let longest = Bytes::from(vec![0; MAX_NAME_BYTES]);
    let cases = [
        (Topic::Channel, vec!["a".into(), vec![0; MAX_NAME_BYTES + 1].into()]),
        (Topic::Pattern, (0..=MAX_PATTERNS).map(|number| number.to_string().into()).collect()),
        (Topic::Channel, vec![longest; MAX_TOTAL_BYTES / MAX_NAME_BYTES]),
    ];
    for (topic, names) in cases {
        assert!(broker.subscribe(NOW, 1, (topic, &names), &mut effects).is_err());
    }
    assert_eq!((broker.stats(), effects), (Stats::default(), Vec::new()));
}

/// Makes node 0 the primary of all slots.
fn adopt_single_primary(network: &mut Network) {
    let settings = keyval_messages::ownership::MeshSettings { ranges: 16, ..Default::default() };
    let dictionary = Arc::new(Dictionary::bootstrap(MeshId(1), settings, candidate(0, 1)));
    network.brokers.iter_mut().for_each(|broker| _ = broker.slot_events.adopt(&dictionary, broker.me));
}

#[test]
fn a_cluster_client_receives_only_the_keyspace_events_of_its_primary_and_all_other_messages() {
    let mut network = Network::new(2);
    adopt_single_primary(&mut network);
    for (node, client) in [(0, 1), (1, 2), (1, 3)] {
        network.subscribe(node, client, Topic::Pattern, "*");
    }
    network.brokers[0].limit_to_own_slots(1, Arc::default());
    network.brokers[1].limit_to_own_slots(2, Arc::default());
    let mut receivers = |channel: &'static str| {
        network.announce(0, Announcement::Published(publication(channel)));
        network.take_receivers()
    };
    for channel in ["__keyspace@0__:k", "__keyspace@0__:", "__keyevent@0__:set"] {
        assert_eq!(receivers(channel), [1, 3], "{channel}");
    }
    for channel in ["news", "__keyspace@", "__keyspace@__:k", "__keyspace@0", "__keyother@0__:k"] {
        assert_eq!(receivers(channel), [1, 2, 3], "{channel}");
    }
}

#[test]
fn a_cluster_client_keeps_its_first_slots_until_their_new_primary_has_a_subscriber() {
    let mut network = Network::new(2);
    adopt_single_primary(&mut network);
    let channel = "__keyevent@0__:set";
    for (node, client) in [(1, 7), (0, 8)] {
        network.subscribe(node, client, Topic::Channel, channel);
        network.brokers[node].limit_to_own_slots(client, Arc::new((0..16).map(RangeId).collect()));
        network.announce(0, Announcement::Published(publication(channel)));
        assert_eq!(network.take_receivers(), [client]);
    }
}

fn write(sequence: u64) -> WritePosition {
    WritePosition { log: LogId::new(ShardId::starting_at(RangeId(0)), 1), sequence: Sequence(sequence) }
}

fn written(sequence: u64, channel: &'static str) -> Announcement {
    Announcement::Written(write(sequence), vec![publication(channel)])
}

fn repeated(node: usize, announcement: Announcement) -> Announcement {
    Announcement::Repeated((id(node), Incarnation(1)), Box::new(announcement))
}

#[test]
fn a_new_connection_brings_each_missing_message_once() {
    let mut network = Network::new(2);
    network.subscribe(1, 7, Topic::Channel, "a");
    network.subscribe(1, 8, Topic::Channel, "b");
    network.announce(0, written(1, "a"));
    network.brokers[0].publish(publication("b"), &mut Vec::new());
    network.disconnect(0, 1);
    network.announce(0, written(2, "a"));
    assert_eq!((network.take_receivers(), network.brokers[0].receivers(false, b"a")), (vec![7], 0));
    for expected in [&[8, 7][..], &[]] {
        network.reconnect(0, 1);
        assert_eq!(network.take_receivers(), expected);
        network.disconnect(0, 1);
    }
    assert!(network.disconnected.is_empty());
}

#[test]
fn a_full_backlog_disconnects_only_the_subscribers_of_what_it_has_given_up() {
    let mut network = Network::new(3);
    for (client, channel) in [(6, "early"), (7, "large"), (8, "late"), (9, "quiet")] {
        network.subscribe(1, client, Topic::Channel, channel);
    }
    network.announce(0, written(1, "early"));
    network.disconnect(0, 1);
    let large = Publication { message: vec![0; backlog::MAX_BACKLOG_BYTES].into(), ..publication("large") };
    network.announce(0, Announcement::Written(write(2), vec![large]));
    let addressees = network.brokers[0].addressees(write(3), &[publication("late")]);
    assert!(matches!(&addressees[..], [addressee] if addressee.messages.is_none()));
    network.announce(0, written(3, "late"));
    network.reconnect(0, 1);
    network.announce(2, repeated(1, Announcement::Forgotten(write(3))));
    assert_eq!((network.take_receivers(), network.disconnected), (vec![6, 8], vec![7]));
}

#[test]
fn a_later_head_repeats_no_message_and_disconnects_only_for_a_write_that_is_missing() {
    let mut network = Network::new(3);
    network.subscribe(2, 7, Topic::Channel, "a");
    network.subscribe(2, 8, Topic::ReadKeys, "");
    network.announce(0, written(1, "a"));
    for announcement in [Announcement::Forgotten(write(1)), written(1, "a"), written(2, "a")] {
        network.announce(1, repeated(2, announcement));
    }
    network.announce(0, written(2, "a"));
    assert_eq!((network.take_receivers(), network.disconnected.len()), (vec![7, 7], 0));
    network.announce(1, repeated(2, Announcement::Forgotten(write(3))));
    assert_eq!(network.disconnected, [7]);
}

#[test]
fn a_client_that_has_subscribed_unheard_is_disconnected_if_a_write_has_published_meanwhile() {
    let mut network = Network::new(2);
    network.subscribe(1, 7, Topic::Channel, "old");
    for (client, channel, publishes) in [(8, "first", false), (9, "second", true)] {
        network.disconnect(0, 1);
        network.subscribe(1, client, Topic::Channel, channel);
        if publishes {
            network.announce(0, written(1, channel));
        }
        network.reconnect(0, 1);
    }
    assert_eq!(network.disconnected, [9]);
}

#[test]
fn a_client_that_has_subscribed_unheard_is_disconnected_if_the_head_fails_before_it_hears_of_that() {
    let mut network = Network::new(3);
    network.subscribe(1, 7, Topic::Channel, "old");
    network.disconnect(0, 1);
    network.subscribe(1, 8, Topic::Channel, "new");
    for (channels, is_kept) in [(&["old"][..], true), (&["new"], false), (&["old", "new"], false)] {
        let messages: Vec<_> = channels.iter().copied().map(publication).collect();
        let addressees = network.brokers[0].addressees(write(1), &messages);
        assert!(matches!(&addressees[..], [it] if it.messages.is_some() == is_kept), "{channels:?}");
    }
    network.announce(2, repeated(1, Announcement::Forgotten(write(1))));
    assert!(network.disconnected.contains(&8));
}

#[test]
fn a_node_that_was_declared_dead_disconnects_its_subscribers_before_they_get_a_later_message() {
    let mut network = Network::new(2);
    network.subscribe(1, 7, Topic::Channel, "a");
    network.disconnect(0, 1);
    network.at(0, |broker, effects| broker.set_mesh(NOW, mesh(1), effects));
    network.announce(0, written(1, "a"));
    network.reconnect(0, 1);
    assert_eq!((network.take_receivers().len(), network.disconnected), (0, vec![7]));
}
