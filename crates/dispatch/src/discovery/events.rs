//! The events with which a Sentinel reports changes. Client libraries differ in the ones that they follow.

use keyval_dictionary::Published;
use keyval_messages::ownership::Member;
use keyval_messages::pubsub::Publication;
use keyval_types::NodeId;

use super::{Roles, SWITCH_CHANNEL, roles};
use crate::cluster::host_and_port;

/// The client addresses of the primary and the replicas.
#[derive(Debug)]
pub struct Topology {
    primary: String,
    replicas: Vec<String>,
    quorum: usize,
    has_sentinel_clients: bool,
}

impl Topology {
    /// None if node `me` names no primary.
    pub fn of(published: &Published, me: NodeId) -> Option<Self> {
        let roles = Roles::of(published, me)?;
        let address = |member: &Member| member.node.addresses.client.clone();
        Some(Self {
            primary: address(roles.primary),
            replicas: roles.replicas.into_iter().map(address).collect(),
            quorum: published.seats.voters.len() / 2 + 1,
            has_sentinel_clients: roles::is_in_use(published),
        })
    }

    /// The events of a service that lead from `old` to this topology. They also reach the patterns
    /// of applications, so a mesh without Sentinel clients publishes only `+switch-master`.
    pub fn events_since(&self, old: &Self, service: &[u8]) -> Vec<Publication> {
        let mut events = Vec::new();
        let mut add = |channel: &'static str, before: &str, after: &str| {
            let message = [before.as_bytes(), service, b" ", after.as_bytes()].concat().into();
            events.push(Publication { is_sharded: false, channel: channel.into(), message });
        };
        let is_listed = |address: &String| *address == self.primary || self.replicas.contains(address);
        let as_replica = |address: &str| format!("slave {address} {} @ ", endpoint(address));
        let former = endpoint(&old.primary);
        let primary = endpoint(&self.primary);
        for replica in old.replicas.iter().filter(|replica| !is_listed(replica)) {
            add("+sdown", &as_replica(replica), &former);
        }
        if !is_listed(&old.primary) {
            add("+sdown", "master ", &former);
            add("+odown", "master ", &format!("{former} #quorum {0}/{0}", self.quorum));
        }
        let has_switched = self.primary != old.primary;
        if has_switched {
            add(SWITCH_CHANNEL, "", &format!("{former} {primary}"));
        }
        for replica in self.replicas.iter().filter(|replica| has_switched || !old.replicas.contains(replica)) {
            add("+slave", &as_replica(replica), &primary);
        }
        events.retain(|event| self.has_sentinel_clients || event.channel == SWITCH_CHANNEL);
        events
    }
}

fn endpoint(address: &str) -> String {
    let (host, port) = host_and_port(address).unwrap_or_default();
    format!("{host} {port}")
}
