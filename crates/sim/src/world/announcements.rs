//! Shows the checkers each value of the test counter (`LEDGER`) that a store publishes, with what the replicas hold at that instant.

use std::time::Duration;

use keyval_messages::config::ConfigChange;
use keyval_messages::orders::Order;
use keyval_messages::ownership::Chain;
use keyval_messages::pubsub::{Announcement, Publication};
use keyval_resp as resp;
use keyval_types::{KeyspaceEvents, RangeId};

use super::World;
use crate::checker::{AnnouncedEntry, Fact};
use crate::client::teller::LEDGER;

const EVENTS: KeyspaceEvents = KeyspaceEvents::KEYEVENT.and(KeyspaceEvents::STRING);

impl World {
    /// Asks the commander to enable keyspace notifications, unless they are already on.
    pub(super) fn turn_notifications_on(&mut self) {
        let dictionary = self.newest_dictionary();
        // A move that was taken for a write would notify `del`.
        let events = if self.has_untouched_keys() { EVENTS.and(KeyspaceEvents::GENERIC) } else { EVENTS };
        let events = if self.pressure.is_used() { events.and(KeyspaceEvents::EVICTED) } else { events };
        if dictionary.is_some_and(|dictionary| dictionary.config.keyspace_events != events)
            && let Some(host) = self.commander().map(|commander| commander.host)
        {
            self.order(host, Order::Config(vec![ConfigChange::KeyspaceEvents(events)]), Duration::from_secs(2));
        }
    }

    pub(super) fn on_announced(&mut self, range: RangeId, chain: &Chain, announcements: &[Announcement]) {
        let messages = announcements.iter().flat_map(|announcement| match announcement {
            Announcement::Published(message) => std::slice::from_ref(message),
            Announcement::Written(_, messages) => messages,
            _ => &[],
        });
        for Publication { channel, message, .. } in messages {
            self.check_notification(channel, message);
            self.check_eviction(range, channel, message);
            // The checker follows the counter within one range, and pinning moves it to another.
            if self.groups.was_pinned() {
                continue;
            }
            let Some(number) = message.strip_prefix(LEDGER.as_bytes()).and_then(resp::integer) else { continue };
            self.tellers[0].notifications += u64::from(channel.starts_with(b"__keyevent@"));
            let entry = AnnouncedEntry { channel, number, chain, shortest_ledger: self.shortest_ledger(range, chain) };
            self.checkers.observe(self.queue.now(), &Fact::Announced(&entry));
        }
    }

    /// The lowest value of the test counter on any running, serving replica. None if the range may have lost writes since `chain`.
    fn shortest_ledger(&self, range: RangeId, chain: &Chain) -> Option<i64> {
        let newest = self.newest_chain(range).filter(|newest| AnnouncedEntry::continues(newest, chain))?;
        let nodes = self.places.iter().filter_map(|place| place.node.as_ref());
        let replicas = nodes.filter(|node| newest.serving().any(|it| (it.node, it.incarnation) == node.me()));
        let keyspaces = replicas.filter_map(|node| node.store_of(range).keyspace(range));
        keyspaces.map(|keys| keys.peek(LEDGER.as_bytes()).and_then(|it| resp::integer(it.data())).unwrap_or(0)).min()
    }
}
