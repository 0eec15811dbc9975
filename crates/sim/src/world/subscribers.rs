//! A subscriber on each node, and the rule that they check:
//!
//! - `subscribers`: a client that was never disconnected has the message and the notification of
//!   each value of the test counter (`LEDGER`) since it subscribed, once and in order.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_broker::Scope;
use keyval_dictionary::TAKE_OVER_JUMP;
use keyval_messages::pubsub::{Publication, Topic};
use keyval_resp as resp;
use keyval_types::{FeatureLevel, Generation, KeyspaceEvents, RangeId};

use super::World;
use crate::client::teller::LEDGER;
use crate::clock::Time;
use crate::network::Host;
use crate::node::Node;

const CHANNEL: &str = "entries";
const EVENTS: &str = "__keyevent@*__:set";

/// After the counter may have gone back, messages with its old values can be resent for this long.
const QUARANTINE: Duration = Duration::from_secs(40);

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    pub are_used: bool,
    /// By their client ids.
    connected: BTreeMap<u64, Subscriber>,
    /// The counter's range, generation and number of takeovers. Its values never go back while these stay the same.
    era: Option<(RangeId, Generation, u64)>,
    unchecked_until: Time,
}

#[derive(Debug)]
struct Subscriber {
    host: Host,
    process: u64,
    /// The highest value of the counter when all nodes knew of the subscriber. None until then.
    start: Option<i64>,
    /// The last value in a message, and in a notification.
    last: [Option<i64>; 2],
}

/// A channel whose only subscriber is this client. A node that knows it also knows the client's earlier subscriptions.
fn own_channel(client: u64) -> Bytes {
    format!("subscriber:{client}").into()
}

impl World {
    /// Gives each node a subscriber, and begins to check those that all nodes know.
    pub(super) fn tend_subscribers(&mut self) {
        let hosts: Vec<Host> = self.hosts().collect();
        if !std::mem::replace(&mut self.subscribers.are_used, true) {
            hosts.iter().for_each(|host| self.call_process(*host, self.places[host.0].process, Node::enable_pubsub));
        }
        self.update_subscribers();
        for host in hosts {
            if self.places[host.0].runs() && !self.subscribers.connected.values().any(|it| it.host == host) {
                self.subscribe(host);
            }
        }
        let unchecked = self.subscribers.connected.iter().filter(|(_, it)| it.start.is_none());
        let known = unchecked.filter(|(client, it)| self.is_known_everywhere(**client, it.host));
        for client in known.map(|(client, _)| *client).collect::<Vec<_>>() {
            let start = Some(self.longest_ledger());
            self.subscribers.connected.entry(client).and_modify(|it| it.start = start);
        }
    }

    /// Forgets the subscribers whose nodes have exited, and what the others have seen before a loss of data.
    fn update_subscribers(&mut self) {
        let range = self.range_of(LEDGER.as_bytes());
        let era = self.newest_chain(range).map(|chain| (range, chain.generation, chain.epoch.0 / TAKE_OVER_JUMP));
        let now = self.now();
        let subscribers = &mut self.subscribers;
        let places = &self.places;
        subscribers
            .connected
            .retain(|_, it| places[it.host.0].node.is_some() && places[it.host.0].process == it.process);
        if std::mem::replace(&mut subscribers.era, era).is_some_and(|before| Some(before) != era) {
            subscribers.unchecked_until = now + QUARANTINE;
            subscribers.connected.values_mut().for_each(|it| (it.start, it.last) = (None, [None; 2]));
        }
    }

    fn subscribe(&mut self, host: Host) {
        let client = self.next_id();
        let process = self.places[host.0].process;
        self.subscribers.connected.insert(client, Subscriber { host, process, start: None, last: [None; 2] });
        self.log(host, || format!("gets subscriber {client}"));
        self.call_process(host, process, |node, now, out| {
            node.pubsub.with(out, |broker, effects| {
                let channels = [CHANNEL.into(), own_channel(client)];
                for subscription in [(Topic::Pattern, &[EVENTS.into()][..]), (Topic::Channel, &channels)] {
                    broker.subscribe(now.instant, client, subscription, effects).expect("no limit is near");
                }
            });
        });
    }

    fn is_known_everywhere(&self, client: u64, host: Host) -> bool {
        let Some((id, incarnation)) = self.places[host.0].node.as_ref().map(Node::me) else { return false };
        let knows = |node: &Node| {
            let Some(dictionary) = &node.pubsub.dictionary else { return false };
            dictionary.feature_level() >= FeatureLevel::KEPT_MESSAGES
                && dictionary.config.keyspace_events != KeyspaceEvents::default()
                && dictionary.member(id).is_some_and(|member| member.node.incarnation == incarnation)
                && node.pubsub.broker().listeners(Topic::Channel, &own_channel(client), Scope::Mesh) > 0
        };
        self.now() >= self.subscribers.unchecked_until
            && !self.groups.was_pinned()
            && self.places.iter().filter_map(|place| place.node.as_ref()).all(knows)
    }

    /// The highest value of the counter on any running node.
    fn longest_ledger(&self) -> i64 {
        let range = self.range_of(LEDGER.as_bytes());
        self.places.iter().filter_map(|place| ledger_at(place.node.as_ref()?, range)).max().unwrap_or(0)
    }

    pub(super) fn on_delivered(&mut self, client: u64, Publication { channel, message, .. }: &Publication) {
        let Some(number) = message.strip_prefix(LEDGER.as_bytes()).and_then(resp::integer) else { return };
        self.update_subscribers();
        let Some(Subscriber { start: Some(start), last, .. }) = self.subscribers.connected.get_mut(&client) else {
            return;
        };
        let start = *start;
        let before = last[usize::from(channel != CHANNEL)].replace(number);
        let expected = before.unwrap_or(start).max(start) + 1;
        self.count("subscriber_messages_checked");
        if !self.groups.was_pinned() && (before >= Some(number) || number > expected) {
            let what = format!("subscriber {client} since {start} has got {number} after {before:?} on {channel:?}");
            self.checkers.violate(self.queue.now(), "subscribers", what);
        }
    }

    pub(super) fn on_subscriber_disconnected(&mut self, client: u64) {
        let Some(Subscriber { host, process, .. }) = self.subscribers.connected.remove(&client) else { return };
        self.log(host, || format!("disconnects subscriber {client}"));
        self.count("subscriber_disconnects");
        self.call_process(host, process, |node, now, out| {
            node.pubsub.with(out, |broker, effects| broker.forget(now.instant, client, &Topic::ALL, effects));
        });
    }

    /// Checks that the subscribers of an idle mesh have the last value too.
    pub(crate) fn check_subscribers(&mut self) {
        if !self.subscribers.are_used || self.groups.was_pinned() {
            return;
        }
        self.update_subscribers();
        let range = self.range_of(LEDGER.as_bytes());
        let head = self.newest_chain(range).and_then(|chain| self.find_host(chain.head()?.node));
        let Some(value) = head.and_then(|host| ledger_at(self.places[host.0].node.as_ref()?, range)) else { return };
        let lacks_it = |it: &Subscriber| it.start.is_some_and(|start| start < value) && it.last != [Some(value); 2];
        if let Some((client, subscriber)) = self.subscribers.connected.iter().find(|(_, it)| lacks_it(it)) {
            let what = format!("subscriber {client} lacks entry {value}: {subscriber:?}");
            self.checkers.violate(self.queue.now(), "subscribers", what);
        }
    }
}

fn ledger_at(node: &Node, range: RangeId) -> Option<i64> {
    resp::integer(node.store_of(range).keyspace(range)?.peek(LEDGER.as_bytes())?.data())
}
