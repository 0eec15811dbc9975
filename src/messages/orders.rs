//! Administrative orders, which any node accepts and forwards to the commander.

use serde::{Deserialize, Serialize};

use crate::config::ConfigChange;
use crate::scripts::ScriptChange;
use keyval_types::{Incarnation, NodeId, RangeId, Version};

/// An administrative order. Each is acknowledged and idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Makes the commander transfer leadership.
    StepDown {
        /// The successor, if the operator chose one.
        to: Option<NodeId>,
    },
    /// Removes a node from the roster at once. The operator guarantees that its process has exited.
    Drop {
        /// The node to remove.
        node: NodeId,
    },
    /// Pauses client writes in the whole mesh. Reads continue.
    Pause {
        /// When the pause was requested, in milliseconds since the Unix epoch.
        since_ms: u64,
        /// The longest duration of the pause, in milliseconds. None pauses until writes are resumed.
        #[serde(default)]
        for_ms: Option<u64>,
    },
    /// Resumes client writes.
    Resume,
    /// Moves all ranges off a node, and then removes it from the roster.
    Drain {
        /// The node to drain.
        node: NodeId,
    },
    /// Cancels a drain.
    Abort {
        /// The draining node.
        node: NodeId,
    },
    /// A dry run: lists the moves that draining a node would cause, or those that are outstanding.
    Preview {
        /// The node that would be drained, if any.
        drain: Option<NodeId>,
    },
    /// Retries at once the moves that were postponed because a head was busy or two nodes could not reach each other.
    Rebalance,
    /// Makes a node a voter once it has the whole log. If the number of voters is at its limit, the node replaces another.
    Promote {
        /// The node to promote.
        node: NodeId,
    },
    /// Makes a node a learner.
    Demote {
        /// The node to demote.
        node: NodeId,
    },
    /// Sent by a node that is about to restart, so that the mesh stops depending on it and does not wait for it while it is down.
    Rest {
        /// The restarting node.
        node: NodeId,
        /// The incarnation that is about to exit.
        incarnation: Incarnation,
    },
    /// Overrides the weight in a node's own settings.
    Weigh {
        /// The node whose placement weight is overridden.
        node: NodeId,
        /// The new weight. None removes the override.
        weight: Option<u32>,
    },
    /// Overrides the zone in a node's own settings.
    Zone {
        /// The node whose zone is overridden.
        node: NodeId,
        /// The new zone, or an empty string for no zone. None removes the override.
        zone: Option<String>,
    },
    /// Ends a write pause early if it has a time limit. A pause without a limit stays in effect until [`Order::Resume`].
    GoOn,
    /// Makes the receiving node continue alone after a majority of voters is permanently lost. It is executed locally, not by a
    /// commander.
    TakeOver {
        /// The takeover is refused unless the receiving node's dictionary has this version.
        version: Version,
    },
    /// Changes a mesh-wide setting.
    Configure {
        /// The setting's key, as in config/default.toml.
        key: String,
        /// The new value, in the TOML syntax of config/default.toml.
        value: String,
    },
    /// Commits a change of the stored Lua scripts or, with None, only waits for earlier changes. The reply is the revision number
    /// of the scripts. Needs feature level 5.
    Scripts(Option<ScriptChange>),
    /// Commits the changes of one `CONFIG SET`. The reply is a dictionary version that includes them. Needs feature level 5.
    Config(Vec<ConfigChange>),
    /// Commits a change of the ACL users, or with None changes nothing. The reply is the revision number of the users. Needs
    /// feature level 6.
    Users(Option<keyval_acl::UserChange>),
    /// Lets these damaged ranges be served, without their keys.
    AcceptLoss(Vec<RangeId>),
}
