//! The pub/sub broker of a simulated process. It sends nothing until it is enabled, so only runs with subscribers have its messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use keyval_broker::{Broker, Effect, Push};
use keyval_dictionary::Dictionary;
use keyval_engine::commands::Audience;
use keyval_messages::node::{BrokerMessage, NodeMessage};
use keyval_messages::pubsub::{Addressee, Publication, WritePosition};
use keyval_types::{Incarnation, NodeId, Now};

use super::{Node, Output};

#[derive(Debug)]
struct SharedBroker(Mutex<Broker>);

impl SharedBroker {
    fn lock(&self) -> MutexGuard<'_, Broker> {
        self.0.lock().expect("a panic ends the run")
    }
}

impl Audience for SharedBroker {
    fn addressees(&self, write: WritePosition, messages: &[Publication]) -> Vec<Addressee> {
        self.lock().addressees(write, messages)
    }

    fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        self.lock().receivers(is_sharded, channel)
    }
}

pub(crate) struct PubSub {
    broker: Arc<SharedBroker>,
    is_enabled: bool,
    /// The dictionary that the broker has adopted.
    pub dictionary: Option<Arc<Dictionary>>,
    /// The connection over which each peer has sent its subscriptions.
    listeners: BTreeMap<NodeId, u64>,
}

impl PubSub {
    pub fn new(me: NodeId, incarnation: Incarnation) -> Self {
        let broker = Arc::new(SharedBroker(Mutex::new(Broker::new(me, incarnation))));
        Self { broker, is_enabled: false, dictionary: None, listeners: BTreeMap::new() }
    }

    pub fn broker(&self) -> MutexGuard<'_, Broker> {
        self.broker.lock()
    }

    /// Calls the broker, and routes its effects.
    pub fn with(&self, out: &mut Vec<Output>, act: impl FnOnce(&mut Broker, &mut Vec<Effect>)) {
        let mut effects = Vec::new();
        act(&mut self.broker(), &mut effects);
        self.route(effects, out);
    }

    pub fn on_peer(
        &mut self,
        (from, connection): ((NodeId, Incarnation), u64),
        message: BrokerMessage,
        now: Now,
        out: &mut Vec<Output>,
    ) {
        let mut effects = Vec::new();
        if self.broker().on_peer(now.instant, from, message, &mut effects) {
            self.listeners.insert(from.0, connection);
        }
        self.route(effects, out);
    }

    pub fn on_inbound_closed(&mut self, peer: NodeId, now: Now, out: &mut Vec<Output>) {
        if self.listeners.remove(&peer).is_some() {
            self.with(out, |broker, effects| broker.forget_peer(now.instant, peer, effects));
        }
    }

    /// Passes on a dictionary that a store has adopted, if it is the newest.
    pub fn adopt(&mut self, dictionary: &Arc<Dictionary>, now: Now, out: &mut Vec<Output>) {
        if self.is_enabled && self.dictionary.as_ref().is_none_or(|known| known.version < dictionary.version) {
            self.dictionary = Some(dictionary.clone());
            self.with(out, |broker, effects| broker.adopt(now.instant, dictionary, effects));
        }
    }

    fn route(&self, effects: Vec<Effect>, out: &mut Vec<Output>) {
        for effect in effects {
            match effect {
                Effect::Request(peer, message) => out.push(Output::Send(peer, NodeMessage::Broker(message))),
                Effect::Respond(peer, message) => {
                    let connection = self.listeners.get(&peer);
                    out.extend(
                        connection.map(|connection| Output::SendBack(*connection, NodeMessage::Broker(message))),
                    );
                }
                Effect::PushToAll(clients, Push::Message(message, _)) => {
                    out.extend(clients.iter().map(|client| Output::Delivered(*client, message.clone())));
                }
                Effect::Disconnect(client) => out.push(Output::Disconnected(client)),
                Effect::Push(..) | Effect::PushToAll(..) => {}
            }
        }
    }
}

impl Node {
    /// Connects the broker to the stores and to the peers.
    pub(crate) fn enable_pubsub(&mut self, now: Now, out: &mut Vec<Output>) {
        self.pubsub.is_enabled = true;
        self.stores.iter_mut().for_each(|store| store.set_listeners(self.pubsub.broker.clone(), Arc::default()));
        if let Some(adoption) = &self.adopted {
            self.pubsub.adopt(&adoption.published.dictionary, now, out);
        }
    }
}
