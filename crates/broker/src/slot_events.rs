//! Limits the keyspace notifications of a cluster client to the slots of its endpoint. Such a client subscribes on every primary, and
//! expects each event once.
//!
//! Slots move when a drone joins or returns, and a client may not notice. So it keeps the slots that its endpoint had when it
//! subscribed, until their new primary has as many subscribers of that channel or pattern.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyval_dictionary::Dictionary;
use keyval_messages::pubsub::Publication;
use keyval_types::{NodeId, RangeId};

use super::{Broker, Listeners};

#[derive(Debug, Default)]
pub(super) struct SlotEvents {
    /// The clients that receive only the events of some slots, each with the ranges that its endpoint had at first.
    clients: BTreeMap<u64, Arc<Vec<RangeId>>>,
    /// The clients of the replica port.
    pub replica_clients: BTreeSet<u64>,
    dictionary: Option<Arc<Dictionary>>,
    /// The primary of the replica port.
    followed: Option<NodeId>,
}

impl SlotEvents {
    /// Returns the previous dictionary.
    pub fn adopt(&mut self, dictionary: &Arc<Dictionary>, me: NodeId) -> Option<Arc<Dictionary>> {
        self.followed = Some(dictionary.followed_by(me));
        self.dictionary.replace(Arc::clone(dictionary))
    }

    pub fn forget(&mut self, client: u64) {
        self.clients.remove(&client);
        self.replica_clients.remove(&client);
    }

    /// The listening clients of node `me` that receive a message. None for all.
    pub fn receivers(&self, publication: &Publication, listeners: &Listeners, me: NodeId) -> Option<BTreeSet<u64>> {
        let dictionary = self.dictionary.as_deref().filter(|_| !self.clients.is_empty())?;
        let range = RangeId::of_key(key_of_event(publication)?, dictionary.sharded_ranges());
        let primary = dictionary.primary_of(range)?;
        // An owner may be back in the slot map before it learns of that.
        let owner = dictionary.slot_owners().map(|owners| owners.ranges[usize::from(range.0)]);
        let at_primary = listeners.nodes.get(&primary).map_or(0, |clients| *clients as usize);
        let is_unattended = primary != me && at_primary < listeners.clients.len();
        let receives = |client: &u64| {
            let Some(first_ranges) = self.clients.get(client) else { return true };
            let own = if self.replica_clients.contains(client) { self.followed } else { Some(me) };
            own == Some(primary) || own == owner || is_unattended && first_ranges.binary_search(&range).is_ok()
        };
        Some(listeners.clients.iter().copied().filter(receives).collect())
    }
}

/// The key of a message on `__keyspace@<db>__:<key>` or `__keyevent@<db>__:<event>`.
fn key_of_event(publication: &Publication) -> Option<&[u8]> {
    let (prefix, rest) = publication.channel.split_at_checked("__keyspace@".len())?;
    let (database, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let subject = rest.strip_prefix(b"__:")?;
    match prefix {
        _ if publication.is_sharded || database.is_empty() => None,
        b"__keyspace@" => Some(subject),
        b"__keyevent@" => Some(&publication.message),
        _ => None,
    }
}

impl Broker {
    /// Gives a client only the keyspace notifications of its endpoint, which now has these `ranges`.
    pub fn limit_to_own_slots(&mut self, client: u64, ranges: Arc<Vec<RangeId>>) {
        self.slot_events.clients.insert(client, ranges);
    }

    /// Notes that a client is connected to the replica port.
    pub fn add_replica_client(&mut self, client: u64) {
        self.slot_events.replica_clients.insert(client);
    }
}
