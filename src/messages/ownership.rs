//! The records of the dictionary, the Raft commands that change them, and the messages about them between nodes and the commander.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::chain::ReplicaDigest;
use crate::config::ConfigChange;
use crate::events::Observations;
pub use crate::orders::Order;
use crate::scripts::ScriptChange;
use crate::tasks::Task;
use keyval_types::{Epoch, FeatureLevel, Generation, Incarnation, NodeId, RangeId, Stamp, Timing, Version};

/// The settings that all nodes of a mesh must agree on. They are stored in the dictionary, and start as the founding node's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshSettings {
    /// The number of ranges that the slots are divided into: a power of two from 16 to 16,384. Fixed at founding.
    pub ranges: u16,
    /// The timeouts that leases depend on. Fixed at founding.
    pub timing: Timing,
    /// How many replicas each range should have.
    pub factor: u8,
    /// How many Serving replicas a write needs before it is acknowledged.
    pub min_copies: u8,
    /// Whether values or commands are replicated.
    pub mode: ReplicationMode,
    /// What to do when all replicas of a range are lost.
    pub on_total_loss: OnTotalLoss,
    /// When a replica that has stopped responding is presumed dead (guard G24 in docs/internals/protocol.md).
    pub give_up: GiveUp,
    /// How long a silent node may be absent before its replicas are rebuilt elsewhere.
    #[serde(with = "keyval_types::span")]
    pub repair_after: Duration,
    /// The maximum number of voters.
    pub voters: u8,
    /// How long a node may be absent before it is removed from the roster.
    #[serde(with = "keyval_types::span")]
    pub node_expiry: Duration,
    /// After all replicas of a range have lost it from memory and one has found it in its archive: how long to wait for the other
    /// replicas, whose archives may be newer.
    #[serde(with = "keyval_types::span", default = "one_minute")]
    pub wait_for_members: Duration,
    /// The dictionary version since which any serving replica may answer reads. None if only heads do.
    #[serde(default)]
    pub read_any: Option<Version>,
    /// The dictionary version at which `read_any` was last turned off.
    #[serde(default)]
    pub read_any_until: Option<Version>,
    /// Whether database 0 is pinned (kept whole in one range) instead of sharded by slot. Needs feature level 5.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pin_zero: bool,
}

fn one_minute() -> Duration {
    Duration::from_secs(60)
}

/// When a replica that has stopped responding, but is not known to have exited, is presumed dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GiveUp {
    /// After four failure timeouts with a replication factor of one, and never with a higher one.
    ByCopies,
    /// Never: silence is not taken as proof of death.
    Never,
    /// The replica is presumed dead after it has been silent for this long.
    After(#[serde(with = "keyval_types::span")] Duration),
}

/// What the head sends down the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationMode {
    /// Replicates the values that a write produced.
    Value,
    /// Replicates the command instead of its values, if it is smaller and has the same result on every replica.
    Command,
}

/// What to do when all replicas of a range are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnTotalLoss {
    /// Continue from the newest surviving copy, or else from the archive, or else empty. An event reports the loss.
    Recover,
    /// Wait for an operator's decision.
    Wait,
}

impl Default for MeshSettings {
    fn default() -> Self {
        Self {
            ranges: 1024,
            timing: Timing::default(),
            factor: 2,
            min_copies: 1,
            mode: ReplicationMode::Value,
            on_total_loss: OnTotalLoss::Recover,
            give_up: GiveUp::ByCopies,
            repair_after: Duration::from_secs(15),
            voters: 5,
            node_expiry: Duration::from_secs(15 * 60),
            wait_for_members: one_minute(),
            read_any: None,
            read_any_until: None,
            pin_zero: false,
        }
    }
}

impl MeshSettings {
    /// How long a node's process must be silent before it may be presumed dead. None for never.
    pub fn give_up_after(&self) -> Option<Duration> {
        match self.give_up {
            GiveUp::Never => None,
            GiveUp::After(span) => Some(span),
            GiveUp::ByCopies if self.factor <= 1 => Some(self.timing.sole_lease()),
            GiveUp::ByCopies => None,
        }
    }
}

/// A node's role in the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// Holds data, votes, and may become commander.
    Drone,
    /// A witness only votes in Raft. It holds no data and never stands for election.
    Witness,
}

/// A node's advertised addresses, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Addresses {
    /// The address to which other nodes connect.
    pub peer: String,
    /// The address for ordinary Redis clients.
    pub client: String,
    /// The address for Redis Cluster clients.
    pub cluster: String,
    /// The address of the HTTP console.
    pub console: String,
}

/// A node's description of itself, sent when it asks to join and after each restart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeDescriptor {
    /// The node's id.
    pub id: NodeId,
    /// The node's current incarnation.
    pub incarnation: Incarnation,
    /// The node's display name. It is unique on the roster: the commander appends the end of the id if necessary.
    pub name: String,
    /// The node's advertised addresses.
    pub addresses: Addresses,
    /// The node's zone, or empty for none. The replicas of a range go to different zones if there are enough.
    pub zone: String,
    /// The node's share of the data, relative to the other nodes' weights. The default is 100.
    pub weight: u32,
    /// Whether the node is a drone or a witness.
    pub role: Role,
    /// Whether the node archives its ranges, and reloads them after a restart.
    #[serde(default)]
    pub archives: bool,
    /// Whether the node's archive is shared by all drones, so that any of them can load what this node stored.
    #[serde(default)]
    pub shares: bool,
    /// The machine that the node runs on, or empty if it is unknown. It is the failure domain below the zone.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
}

/// A node on the roster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// A short index that stands for the node in encoded chains. It is not reused while the node is on the roster.
    pub index: u16,
    /// The node's description of itself at its latest admission.
    pub node: NodeDescriptor,
    /// Whether the node is joining, up, suspect or draining.
    pub standing: MemberState,
    /// The newest incarnation known to be dead (guards G22 and G24). Chain entries for it, or for an older one, do not count as
    /// replicas.
    pub dead: Option<Incarnation>,
    /// Whether an operator has ordered the node to drain. The order outlasts restarts.
    #[serde(default)]
    pub drains: bool,
    /// Whether an operator has promoted or demoted the node.
    #[serde(default)]
    pub franchise: VoterPreference,
    /// The operator's overrides of the node's own weight and zone.
    #[serde(default)]
    pub part: PlacementOverrides,
}

/// An operator's overrides of a node's placement settings. Where a field is None, the node's own setting applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementOverrides {
    /// The node's share of the data, relative to the other nodes' weights.
    pub weight: Option<u32>,
    /// The node's zone, or empty for none.
    pub zone: Option<String>,
}

impl Member {
    /// A newly admitted node.
    pub fn new(index: u16, node: NodeDescriptor, standing: MemberState) -> Self {
        Self {
            index,
            node,
            standing,
            dead: None,
            drains: false,
            franchise: VoterPreference::Any,
            part: PlacementOverrides::default(),
        }
    }

    /// Whether the commander can reach this incarnation of the node, so that the ranges it heads are served.
    pub fn serves(&self) -> bool {
        self.standing != MemberState::Suspect && !self.is_dead()
    }

    /// Whether this incarnation is known to be dead, so that the node must rejoin with a new one.
    pub fn is_dead(&self) -> bool {
        self.dead.is_some_and(|dead| self.node.incarnation <= dead)
    }

    /// The node's effective weight: the operator's override, or else its own.
    pub fn weight(&self) -> u32 {
        self.part.weight.unwrap_or(self.node.weight)
    }

    /// The node's effective zone: the operator's override, or else its own. Empty for none.
    pub fn zone(&self) -> &str {
        self.part.zone.as_deref().unwrap_or(&self.node.zone)
    }
}

/// An operator's choice of whether a node is a Raft voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum VoterPreference {
    /// No preference: the node votes if a voter is needed.
    #[default]
    Any,
    /// The node is preferred as a voter.
    Votes,
    /// The node is always a learner.
    Learns,
}

/// The state of a node on the roster. docs/internals/protocol.md lists one more state, `gone`, for a node that was removed from the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberState {
    /// Admitted, but not yet in contact with the commander.
    Joining,
    /// In contact with the commander.
    Up,
    /// The node failed to answer the commander's probe. Its ranges move to other nodes, as far as that is safe (docs/internals/protocol.md).
    Suspect,
    /// Moving its ranges to other nodes before it leaves.
    Draining,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Draining => "draining",
        })
    }
}

/// The state of a replica in its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Still receiving its copy. It gets writes, but serves no reads.
    Loading,
    /// Has every acknowledged write.
    Serving,
    /// The replica still serves, but will be removed once its replacement serves.
    Leaving,
}

impl ReplicaState {
    /// Whether the replica has every acknowledged write. A Leaving replica counts as Serving in all safety checks (guard G19).
    pub fn serves(self) -> bool {
        self != Self::Loading
    }
}

impl fmt::Display for ReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loading => "loading",
            Self::Serving => "serving",
            Self::Leaving => "leaving",
        })
    }
}

/// A member of a chain: one incarnation of a node (guard G1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    /// The node that holds the replica.
    pub node: NodeId,
    /// The node's incarnation. Any other incarnation of the same node is not a member.
    pub incarnation: Incarnation,
    /// Whether the replica is loading, serving or leaving.
    pub state: ReplicaState,
}

/// The replicas of one range, in replication order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// Rises with each change of this chain.
    pub epoch: Epoch,
    /// Rises when the range is reinitialized after the loss of all its replicas (guard G23).
    pub generation: Generation,
    /// The dictionary version of the last change.
    pub changed: Version,
    /// The replicas, head first. At most one is Loading, and it comes last.
    pub holders: Vec<Replica>,
    /// Former members whose copies may survive, the most recent first (guard G22). Cleared once the range is fully replicated.
    pub former: Vec<FormerReplica>,
    /// The epoch in which the range last started empty. Earlier writes are considered lost, even if some node still has them.
    pub begun: Epoch,
    /// The node whose surviving copy the range was last reinitialized from, or None if it restarted empty. On seeing a higher
    /// `generation`, every other node drops its copy (guards G22 and G23). `cause` cannot carry this, because a node may skip an
    /// epoch and never see that epoch's cause.
    pub revived: Option<NodeId>,
    /// Why the chain last changed.
    pub cause: Cause,
}

/// A former member of a chain, which may still have a copy that it does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerReplica {
    /// The node that used to hold a replica.
    pub node: NodeId,
    /// The incarnation that was a member.
    pub incarnation: Incarnation,
    /// The last epoch in which the node was a Serving member of the chain.
    pub until: Epoch,
}

impl Chain {
    /// The head: the first member, if it serves. None while no listed member has the data.
    pub fn head(&self) -> Option<&Replica> {
        self.holders.first().filter(|holder| holder.state.serves())
    }

    /// The chain's entry for this incarnation of a node.
    pub fn replica(&self, node: NodeId, incarnation: Incarnation) -> Option<&Replica> {
        self.holders.iter().find(|holder| holder.node == node && holder.incarnation == incarnation)
    }

    /// Whether a copy whose last write is `until` is from before the range was last reinitialized as empty, and so must not be used.
    pub fn predates_reset(&self, until: Stamp) -> bool {
        until != Stamp::default() && until.epoch < self.begun
    }

    /// The replicas that have every acknowledged write: all but one that is still loading.
    pub fn serving(&self) -> impl Iterator<Item = &Replica> {
        self.holders.iter().filter(|holder| holder.state.serves())
    }
}

/// What a node knows of its copies of shards that it has served before its restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyHealth {
    /// The shards of which the node has kept every write that it has acknowledged, because its host has not lost power since.
    pub intact: Vec<RangeId>,
    /// The ranges that are damaged in its archive, and that no other replica could supply.
    pub damaged: Vec<RangeId>,
}

impl CopyHealth {
    fn is_empty(&self) -> bool {
        self.intact.is_empty() && self.damaged.is_empty()
    }
}

/// Why a chain or the roster changed. It is stored with the change, and shown by `explain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The mesh was founded.
    Founded,
    /// Rebalancing: a node was admitted, or had less than its share.
    Placement,
    /// A member became unreachable.
    Lost {
        /// The lost node.
        node: NodeId,
        /// Why the node was judged unreachable, as text for operators: the failure reports, the probe and its result.
        evidence: String,
    },
    /// A member restarted and lost its copy.
    Restarted(NodeId),
    /// A member was silent for so long that it was presumed dead (guard G24).
    Expired(NodeId),
    /// The operator dropped a node.
    Dropped(NodeId),
    /// A joining replica caught up.
    CaughtUp(NodeId),
    /// A head handed the range over to another member.
    HandedOver {
        /// The old head.
        from: NodeId,
        /// The new head.
        to: NodeId,
    },
    /// A planned handover of the range to another head was cancelled.
    CalledOff,
    /// A Leaving replica was removed.
    Left(NodeId),
    /// All replicas were lost, and the range was reinitialized from a surviving copy, or empty.
    BegunAnew {
        /// The node whose copy survived, if any.
        from: Option<NodeId>,
        /// The lost nodes.
        lost: Vec<NodeId>,
        /// The ranges that were damaged in every archive. They are not served until the operator accepts the loss. Needs feature level 14.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        damaged: Vec<RangeId>,
    },
    /// A draining node has handed off all its ranges.
    Drained(NodeId),
    /// All replicas lost the range from memory, and it was recovered from the archive of one of them.
    Recalled {
        /// The node whose archive was used.
        from: NodeId,
        /// The nodes that last served the range.
        lost: Vec<NodeId>,
        /// The ranges that were damaged in every archive. They are not served until the operator accepts the loss. Needs feature level 14.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        damaged: Vec<RangeId>,
        /// Whether the copy is known to have every acknowledged write (guard D6). Needs feature level 14.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_intact: bool,
    },
    /// The range was created for a pinned database, which keeps all its keys in one range.
    Created,
}

/// The commands of the Raft log, which are the only way to change the dictionary. A command that names a chain's epoch has no effect
/// if the chain is at another epoch (guard G2).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Add a node to the roster, or record its new incarnation and addresses.
    Admit(NodeDescriptor),
    /// Set a node's state.
    Stand {
        /// The node whose state changes.
        node: NodeId,
        /// The node's incarnation. The command has no effect if the node has restarted since.
        incarnation: Incarnation,
        /// The node's new state: joining, up, suspect or draining.
        standing: MemberState,
        /// Why the node's state changes, as text for operators.
        evidence: String,
    },
    /// Permanently mark an incarnation of a node as dead, because it is known to have exited or was silent too long (guards G22
    /// and G24).
    Bury {
        /// The node whose incarnation is declared dead.
        node: NodeId,
        /// The dead incarnation. All earlier ones are dead too.
        incarnation: Incarnation,
        /// Why the incarnation is dead: [`Cause::Expired`], [`Cause::Dropped`] or [`Cause::Restarted`].
        cause: Cause,
    },
    /// Remove a node from the roster. Refused while a chain lists it, unless the listed incarnation is dead.
    Remove {
        /// The node to remove from the roster.
        node: NodeId,
        /// The reason for the removal.
        cause: Cause,
    },
    /// Change chains by one step each. A change applies only if the chain still has the epoch that it was computed from.
    SetChains(#[serde(with = "crate::shared_causes")] Vec<SetChain>),
    /// Change a mesh-wide setting.
    Configure {
        /// The setting's key, as in config/default.toml.
        key: String,
        /// The new value, in the TOML syntax of config/default.toml.
        value: String,
    },
    /// Pause client writes in the whole mesh, or resume them with `None`.
    Pause(Option<Pause>),
    /// Start or cancel the drain of a node.
    Drain {
        /// The node whose drain starts or is cancelled. The command applies even if the node has restarted.
        node: NodeId,
        /// True starts the drain, and false cancels it.
        drains: bool,
    },
    /// Record an operator's choice of whether a node is a voter.
    Enfranchise {
        /// The node to promote or demote. The command applies even if the node has restarted.
        node: NodeId,
        /// Whether the operator wants the node to be a voter or a learner, or has no preference.
        franchise: VoterPreference,
    },
    /// Override a node's weight and zone.
    Assign {
        /// The node whose weight and zone are overridden. The command applies even if the node has restarted.
        node: NodeId,
        /// The operator's weight and zone for the node, which replace all earlier overrides.
        part: PlacementOverrides,
    },
    /// Commit a higher feature level. Proposed only when every node on the roster supports it.
    RaiseFeatureLevel(FeatureLevel),
    /// Append empty ranges for pinned databases, each of which keeps all its keys in one range. Needs feature level 5.
    CreateRanges {
        /// The id of the first new range. The command has no effect unless this is the next free range id.
        first: RangeId,
        /// The replicas of each new range, head first.
        chains: Vec<Vec<Replica>>,
    },
    /// Change the scripts or function libraries. Needs feature level 5.
    ChangeScripts {
        /// The revision of the stored scripts that the change was validated against. The command has no effect at any other revision.
        revision: u64,
        /// The scripts or function libraries to add or remove.
        change: ScriptChange,
    },
    /// Change parameters of `CONFIG SET`, all at once. Needs feature level 5.
    ChangeConfig(Vec<ConfigChange>),
    /// Store the key with which members authenticate each other. No effect if there is one. Needs feature level 6.
    SetPeerKey(crate::peer::PeerKey),
    /// Change the ACL users. Needs feature level 6.
    ChangeUsers(keyval_acl::UserChange),
    /// Apply a command with a timestamp, and add its events and those that nodes observed locally to the event history. From feature
    /// level 7, every Raft proposal is wrapped in this.
    Timed {
        /// The commander's time at the proposal, in milliseconds since the Unix epoch.
        wall_ms: u64,
        /// Events that nodes observed locally. They enter the event history before the events of `command`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        observations: Vec<Observations>,
        /// The wrapped dictionary command. None if the log entry only carries observed events.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        command: Option<Box<Command>>,
    },
}

impl Command {
    /// The command that changes the dictionary: this one, or the one inside [`Command::Timed`].
    pub fn untimed(&self) -> Option<&Self> {
        match self {
            Self::Timed { command, .. } => command.as_ref()?.untimed(),
            command => Some(command),
        }
    }
}

/// An operator's order to pause client writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The node that received the order.
    pub by: NodeId,
    /// When the pause began, by that node's clock, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The longest duration of the pause, in milliseconds. None pauses until writes are resumed.
    #[serde(default)]
    pub for_ms: Option<u64>,
}

/// A change of one chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetChain {
    /// The range whose chain changes.
    pub range: RangeId,
    /// The epoch that the change was computed from.
    pub expected: Epoch,
    /// The chain's new replicas, head first.
    pub holders: Vec<Replica>,
    /// Whether the range is reinitialized after losing all replicas. That raises its generation, so older copies are discarded
    /// (guard G23).
    pub anew: bool,
    /// The reason for the change.
    pub cause: Cause,
}

/// The result of applying a committed command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The command took effect, and created this dictionary version.
    Changed(Version),
    /// The command had no effect, because another change came first or the state already matched. Carries the reason; not an error.
    Nothing(String),
}

/// The messages about membership, orders and range placement, mostly between a node and the commander. They use the control connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OwnershipMessage {
    /// To the commander: admit this node, or record its new incarnation. Repeated until the roster shows it.
    Present(NodeDescriptor),
    /// An operator's order, on its way to the commander.
    Order {
        /// Identifies the order at the sender.
        id: u64,
        /// What the operator wants the commander to do.
        order: Order,
    },
    /// The reply to an order, from the commander or from a node that could not forward it to one.
    Ordered {
        /// The id of the order.
        id: u64,
        /// The output lines for the operator, or an error message.
        result: Result<Vec<String>, String>,
    },
    /// To the commander, from the replica that copies a range to a joining one: the joining replica has caught up, and writes now wait
    /// for its acknowledgement (guards G15 and G17).
    CaughtUp {
        /// The range that was copied.
        range: RangeId,
        /// The range's epoch. The commander ignores the report if the chain has changed since.
        epoch: Epoch,
        /// The joining node.
        joiner: NodeId,
        /// The joining node's incarnation.
        incarnation: Incarnation,
        /// The range's size in bytes. Zero from builds that do not report it.
        #[serde(default)]
        bytes: u64,
    },
    /// From a head that is handing over: it has parked, meaning that it accepts no more writes and all earlier ones are
    /// acknowledged (guard G20).
    Parked {
        /// The range whose head has stopped accepting writes.
        range: RangeId,
        /// The range's epoch, for the rest of which the head accepts no writes.
        epoch: Epoch,
    },
    /// To a head: stop accepting writes (park), in preparation for handing the range over to another head (guard G20).
    Park {
        /// The range that is about to be handed over.
        range: RangeId,
        /// The range's epoch, for the rest of which the head must accept no writes.
        epoch: Epoch,
    },
    /// From the commander, before it drops a replica: asks the receiver to confirm that it serves these ranges in these epochs
    /// (guard G19).
    Vouch {
        /// Identifies the request.
        id: u64,
        /// The ranges to confirm, each with the epoch in which the receiver should be serving it.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// The reply to [`OwnershipMessage::Vouch`].
    Vouched {
        /// The id of the request.
        id: u64,
        /// The requested ranges that the sender confirms it serves, in the epochs that the commander named.
        ranges: Vec<RangeId>,
    },
    /// From the commander, when all serving replicas of some ranges are gone: asks how recent the receiver's leftover copies are, so
    /// that the newest can be used.
    Recollect {
        /// Identifies the request.
        id: u64,
        /// The ranges that have lost all serving replicas, each with its current epoch.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// The reply to [`OwnershipMessage::Recollect`]. It covers only the ranges for which the sender has seen the epoch in the request.
    Recollected {
        /// The id of the request.
        id: u64,
        /// For each range, the last write of the sender's copy. None if it has no complete copy.
        copies: Vec<(RangeId, Option<Stamp>)>,
        /// What else the sender knows of these copies.
        #[serde(default, skip_serializing_if = "CopyHealth::is_empty")]
        health: CopyHealth,
    },
    /// To a head, for `MESH VERIFY`: has each replica report a digest of its keys from `from` on. The head chooses where the
    /// interval ends.
    Count {
        /// Identifies the request at the sender.
        id: u64,
        /// The range whose replicas are compared.
        range: RangeId,
        /// The range's epoch.
        epoch: Epoch,
        /// The scan cursor at which the interval of keys to digest starts.
        from: u64,
    },
    /// One replica's reply to [`OwnershipMessage::Count`].
    Counted {
        /// The id of the request.
        id: u64,
        /// The replica's key count and digest for the requested interval of the keyspace.
        counted: ReplicaDigest,
    },
    /// To the commander: create this range of a pinned (unsharded) database, because client commands wait for it. Needs feature
    /// level 5.
    CreateRange(RangeId),
    /// Asks any node to perform a task, such as syncing its archive for `SAVE`, on behalf of a client of the sender. Needs
    /// feature level 5.
    Task {
        /// Identifies the task at the sender.
        id: u64,
        /// The work that the receiving node should do.
        task: Task,
    },
    /// The outcome of a task.
    TaskDone {
        /// The id of the task.
        id: u64,
        /// Success, or the reason why the task failed.
        result: Result<(), String>,
    },
}
