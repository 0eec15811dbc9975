//! Limits the keyspace notifications of cluster clients to their node's slots. Such a client subscribes on every node, and expects each
//! event once.
//!
//! - Most events arise at the head of their key's slot. That node reports them whatever its dictionary says by then, so an event is
//!   neither lost nor repeated while the slot moves.
//! - The others arise elsewhere, as in a pinned database or a key group. The node that heads the key's slot reports those.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyval_messages::pubsub::Publication;
use keyval_types::{Database, NodeId, RangeId};

use super::Broker;
use keyval_dictionary::Dictionary;

/// The events that may arise at a replica other than the head, or that a coordinator of 0.6.0 has another range send.
const DISPLACED_EVENTS: [&[u8]; 3] = [b"rename_from", b"move_from", b"keymiss"];

/// The node at which a message has arisen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    ThisNode,
    Peer,
}

#[derive(Debug, Default)]
pub(super) struct SlotEvents {
    /// The clients that receive only the events of this node's slots.
    clients: BTreeSet<u64>,
    pub dictionary: Option<Arc<Dictionary>>,
}

impl SlotEvents {
    pub fn forget(&mut self, client: u64) {
        self.clients.remove(&client);
    }

    /// The clients of node `me` that must not receive this message.
    pub fn excluded(&self, publication: &Publication, origin: Origin, me: NodeId) -> Option<&BTreeSet<u64>> {
        if self.clients.is_empty() {
            return None;
        }
        let event = Event::parse(publication)?;
        let is_own = match self.dictionary.as_deref().filter(|dictionary| event.is_displaced(dictionary)) {
            Some(dictionary) => {
                let range = RangeId::of_key(event.key, dictionary.sharded_ranges());
                dictionary.chain(range).head().is_some_and(|head| head.node == me)
            }
            None => origin == Origin::ThisNode,
        };
        (!is_own).then_some(&self.clients)
    }
}

/// A keyspace notification.
struct Event<'a> {
    is_in_database_zero: bool,
    name: &'a [u8],
    key: &'a [u8],
}

impl<'a> Event<'a> {
    /// Reads a message on `__keyspace@<db>__:<key>` or `__keyevent@<db>__:<event>`.
    fn parse(publication: &'a Publication) -> Option<Self> {
        let (prefix, rest) = publication.channel.split_at_checked("__keyspace@".len())?;
        let (database, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let (subject, message) = (rest.strip_prefix(b"__:")?, &publication.message[..]);
        let (name, key) = match prefix {
            _ if publication.is_sharded || database.is_empty() => return None,
            b"__keyspace@" => (message, subject),
            b"__keyevent@" => (subject, message),
            _ => return None,
        };
        Some(Self { is_in_database_zero: database == b"0", name, key })
    }

    /// Whether the event may arise at another node than the head of its key's slot.
    fn is_displaced(&self, dictionary: &Dictionary) -> bool {
        let is_pinned = !self.is_in_database_zero || dictionary.key_map(Database::ZERO).is_pinned();
        is_pinned || DISPLACED_EVENTS.contains(&self.name) || dictionary.groups().find(self.key).is_some()
    }
}

impl Broker {
    /// Gives a client only the keyspace notifications of this node's slots, until its subscriptions are forgotten.
    pub fn limit_to_own_slots(&mut self, client: u64) {
        self.slot_events.clients.insert(client);
    }
}
