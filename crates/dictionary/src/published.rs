//! What the control plane of a node publishes to its data plane.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_messages::election::Membership;
use keyval_types::{Incarnation, Instant, NodeId, Term, Version};

use crate::Dictionary;

/// The consensus state of this node. It is published whole on every change, so that the data plane can read it without a request.
#[derive(Clone, Debug, PartialEq)]
pub struct Published {
    /// The dictionary, as of the last log entry that this node has applied.
    pub dictionary: Arc<Dictionary>,
    /// The newest term that is durable on this node.
    pub term: Term,
    /// The commander of `term`, if known.
    pub commander: Option<NodeId>,
    /// Whether this node is the commander and has committed an entry in its own term. Only then may it act as commander.
    pub commanding: bool,
    /// The Raft voters and learners, as of the last log entry that this node has applied.
    pub seats: Membership,
}

/// A lease that this node holds. It is valid for a range if the range's chain has not changed after dictionary version `version`,
/// and this node has adopted at least that version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The incarnation of the node that granted the lease. The lease is valid only if the chain lists that incarnation.
    pub giver: Incarnation,
    /// The dictionary version that the granting node had when it granted the lease.
    pub version: Version,
    /// When the lease expires, by this node's clock.
    pub until: Instant,
}

/// All leases this node holds. A new set replaces the old.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leases {
    /// The lease that the commander has granted to this node. It covers the ranges of which this node is the only serving replica.
    pub commander: Option<Lease>,
    /// The leases from other chain members, for ranges that this node heads. Each grantor's recent leases are kept, oldest first,
    /// because an older one may cover a range that a newer one does not.
    pub members: BTreeMap<NodeId, Vec<Lease>>,
    /// After this instant this node neither serves clients nor grants leases, unless a commander grants it a new lease (guard G24).
    /// None if `replication.give_up` sets no time limit.
    pub silent_after: Option<Instant>,
}

/// The committed cluster state that this node now acts on, with the expiry of the leases that it has granted. Stores receive these
/// in version order.
#[derive(Clone, Debug, PartialEq)]
pub struct Adoption {
    /// The committed dictionary, and the current term and commander.
    pub published: Arc<Published>,
    /// For each head that this node has granted a lease, until when this node must not replace it as head. A replica that moves to
    /// a new epoch must wait until then for the head of the epoch that it knew before (guard G13).
    pub promises: BTreeMap<NodeId, Instant>,
}
