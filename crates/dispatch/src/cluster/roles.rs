//! The role that each node has for cluster clients.
//!
//! Cluster clients give a node one role, and remember only the nodes that head slots and their
//! replicas. So:
//!
//! - While several nodes head slots, every node is a primary, because a drone heads some ranges and
//!   follows in others. A client that loses one of them asks another. Only `CLUSTER SLOTS` lists
//!   a drone that heads no slot yet as a replica of every primary: phpredis fails if a primary
//!   without replicas redirects it to a node that it has not heard of.
//! - While one node heads all slots, as in a packed mesh, every other node is its replica. That
//!   includes a drone without a copy, because the head may move there. A replica forwards what it
//!   cannot answer itself, so it is never behind.

use keyval_control::availability::Availability;
use keyval_control::dictionary::Dictionary;
use keyval_control::election::Published;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Member, Role};
use keyval_types::{NodeId, RangeId};

use super::host_and_port;
use crate::view::{PortKind, View};

/// The replication offset of a primary and of all its replicas. Clients take a replica at offset 0
/// for one that is still loading.
pub(crate) const OFFSET: i64 = 1;

/// Whether all slots have the same head, or none has one.
pub fn has_single_head(dictionary: &Dictionary) -> bool {
    let mut heads = dictionary.sharded().map(|(_, chain)| chain.head().map(|head| head.node));
    let first = heads.next();
    heads.all(|head| Some(head) == first)
}

/// Whether the node heads at least one slot.
pub fn heads_a_slot(dictionary: &Dictionary, node: NodeId) -> bool {
    dictionary.sharded().any(|(_, chain)| chain.head().is_some_and(|head| head.node == node))
}

/// The drones that are up and head no slot, but may soon.
pub(super) fn future_primaries(dictionary: &Dictionary) -> Vec<&Member> {
    let is_available = |member: &&Member| member.node.role == Role::Drone && member.serves() && !member.drains;
    let drones = dictionary.roster.values().filter(is_available);
    drones.filter(|member| !heads_a_slot(dictionary, member.node.id)).collect()
}

/// The node that heads all slots, and its replicas.
pub(crate) struct Roles<'a> {
    published: &'a Published,
    me: NodeId,
    pub primary: &'a Member,
    /// The other drones that have an address, whether or not they are up.
    pub replicas: Vec<&'a Member>,
}

impl<'a> Roles<'a> {
    /// None if every node is a primary.
    pub fn of(view: &'a View) -> Option<Self> {
        let published = view.published.as_deref()?;
        let dictionary = &published.dictionary;
        if !has_single_head(dictionary) {
            return None;
        }
        let has_address = |member: &&Member| host_and_port(&member.node.addresses.cluster).is_some();
        let head = dictionary.chain(RangeId(0)).head()?;
        let primary = dictionary.member(head.node).filter(has_address)?;
        let is_replica = |member: &&Member| member.node.role == Role::Drone && member.node.id != primary.node.id;
        let replicas = dictionary.roster.values().filter(is_replica).filter(has_address).collect();
        let roles = Self { published, me: view.me.node, primary, replicas };
        (roles.is_replica() || !roles.replicas.is_empty()).then_some(roles)
    }

    /// The roles for `ROLE`, `INFO` and `HELLO`. On the client port every node is a primary.
    pub fn of_port(view: &'a View) -> Option<Self> {
        if view.door == PortKind::Cluster { Self::of(view) } else { None }
    }

    /// Whether the asked node is a replica.
    pub fn is_replica(&self) -> bool {
        self.primary.node.id != self.me
    }

    /// The replicas to which a client may connect.
    pub fn available_replicas(&self) -> impl Iterator<Item = &'a Member> {
        self.replicas.iter().copied().filter(|replica| replica.serves())
    }

    /// The replicas that have a copy. Clients expect `WAIT` to count as many as the primary
    /// reports.
    pub fn connected_replicas(&self) -> Vec<&'a Member> {
        let availability = Availability::new(self.published, false);
        let chain = self.published.dictionary.chain(RangeId(0));
        let has_copy = |member: &&Member| {
            chain.serving().any(|holder| holder.node == member.node.id && availability.is_reachable(holder))
        };
        self.replicas.iter().copied().filter(has_copy).collect()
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
    let offset = Reply::Integer(OFFSET);
    if roles.is_replica() {
        let (host, port) = endpoint(roles.primary);
        let link = Reply::text(if roles.primary.serves() { "connected" } else { "connect" });
        return Reply::Array(vec![Reply::text("slave"), Reply::text(host), Reply::Integer(port.into()), link, offset]);
    }
    let describe = |replica: &Member| {
        let (host, port) = endpoint(replica);
        Reply::Array(vec![Reply::text(host), Reply::text(port.to_string()), Reply::text(OFFSET.to_string())])
    };
    let replicas = roles.connected_replicas().into_iter().map(describe).collect();
    Reply::Array(vec![Reply::text("master"), offset, Reply::Array(replicas)])
}
