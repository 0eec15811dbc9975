//! The role that each endpoint has for cluster clients.
//!
//! A drone heads some ranges and follows in others, but cluster clients give an endpoint one role,
//! and remember it. So the roles are independent of placement:
//!
//! - Every cluster port is a primary, with or without slots.
//! - Every drone's *replica port* is a replica. It forwards what it cannot answer itself, so it is
//!   never behind. The dictionary says which primary it follows.

use keyval_control::availability::Availability;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, Member};
use keyval_types::NodeId;

use super::host_and_port;
use crate::view::{PortKind, View};

/// The replication offset of a primary and of all its replicas. Clients take a replica at offset 0
/// for one that is still loading.
const OFFSET: i64 = 1;

/// The address of a drone's replica port.
pub(super) fn replica_address(dictionary: &Dictionary, node: NodeId) -> Option<&str> {
    let address = dictionary.operations().replica_port(node)?;
    host_and_port(address).is_some().then_some(address)
}

/// Whether clients should connect to a node's ports. One that leaves closes them soon after its last slot has moved.
pub(super) fn is_offered(dictionary: &Dictionary, member: &Member) -> bool {
    dictionary.is_steady(member) || member.serves() && dictionary.has_slots(member.node.id)
}

/// An endpoint that is shown as a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replica<'a> {
    /// The node that listens on it.
    pub member: &'a Member,
    pub address: &'a str,
    /// The node whose cluster port it follows.
    pub primary: &'a Member,
}

fn replica_ports(dictionary: &Dictionary) -> Vec<Replica<'_>> {
    let pairs = dictionary.replica_pairs().into_iter();
    pairs
        .filter_map(|(member, primary)| {
            Some(Replica { member, address: replica_address(dictionary, member.node.id)?, primary })
        })
        .collect()
}

/// The roles of all endpoints, as the asked one reports them.
pub(crate) struct Roles<'a> {
    published: &'a Published,
    me: NodeId,
    /// Whether or not their nodes are up.
    pub replicas: Vec<Replica<'a>>,
    /// Whether the client is connected to this node's replica port.
    pub is_on_replica_port: bool,
}

impl<'a> Roles<'a> {
    /// None while the node knows no mesh.
    pub fn of(view: &'a View) -> Option<Self> {
        let published = view.published.as_deref()?;
        let dictionary = &*published.dictionary;
        let replicas = replica_ports(dictionary);
        // A view for the replica port has that port's address in place of the cluster port's.
        let is_on_replica_port = replica_address(dictionary, view.me.node) == Some(&view.me.addresses.cluster);
        Some(Self { published, me: view.me.node, replicas, is_on_replica_port })
    }

    /// The roles for `ROLE`, `INFO` and `HELLO`. On the client port every node is a primary.
    pub fn of_port(view: &'a View) -> Option<Self> {
        if view.door == PortKind::Cluster { Self::of(view) } else { None }
    }

    /// The primary of the asked endpoint, if that is a replica.
    pub fn own_primary(&self) -> Option<&'a Member> {
        let own = self.replicas.iter().find(|it| self.is_on_replica_port && it.member.node.id == self.me)?;
        Some(own.primary)
    }

    /// The replicas of a node's cluster port.
    pub fn replicas_of(&self, primary: NodeId) -> impl Iterator<Item = Replica<'a>> {
        self.replicas.iter().copied().filter(move |replica| replica.primary.node.id == primary)
    }

    /// The replication offset of every endpoint.
    pub fn offset(&self) -> i64 {
        if self.replicas.is_empty() { 0 } else { OFFSET }
    }

    /// The replicas that the asked primary reports as connected. Clients expect `WAIT` to count as
    /// many, so each must stand for a copy.
    pub fn connected_replicas(&self) -> Vec<Replica<'a>> {
        let availability = Availability::new(self.published, false);
        let dictionary = &self.published.dictionary;
        let copies = |chain: &'a Chain| chain.serving().filter(|holder| availability.is_reachable(holder));
        let replicas = self.replicas_of(self.me);
        let is_replicated = dictionary.chains.iter().all(|chain| copies(chain).count() > 1);
        replicas.filter(|_| is_replicated).collect()
    }
}

/// The host and port of a member's cluster port.
pub(crate) fn endpoint(member: &Member) -> (&str, u16) {
    host_and_port(&member.node.addresses.cluster).unwrap_or_default()
}

/// `ROLE`
pub(crate) fn role(view: &View) -> Reply {
    let Some(roles) = Roles::of_port(view) else {
        return Reply::Array(vec![Reply::text("master"), Reply::Integer(0), Reply::Array(Vec::new())]);
    };
    let offset = Reply::Integer(roles.offset());
    if let Some(primary) = roles.own_primary() {
        let (host, port) = endpoint(primary);
        let link = Reply::text(if primary.serves() { "connected" } else { "connect" });
        return Reply::Array(vec![Reply::text("slave"), Reply::text(host), Reply::Integer(port.into()), link, offset]);
    }
    let describe = |replica: Replica<'_>| {
        let (host, port) = host_and_port(replica.address).unwrap_or_default();
        Reply::Array(vec![Reply::text(host), Reply::text(port.to_string()), Reply::text(OFFSET.to_string())])
    };
    let replicas = roles.connected_replicas().into_iter().map(describe).collect();
    Reply::Array(vec![Reply::text("master"), offset, Reply::Array(replicas)])
}
