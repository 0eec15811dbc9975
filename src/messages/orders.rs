//! What operators order, on its way to the commander.

use serde::{Deserialize, Serialize};

use crate::config::ConfigChange;
use crate::scripts::ScriptChange;
use keyval_types::{Incarnation, NodeId, Version};

/// What operators can order. Each is acknowledged, and doing it twice does no harm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// The commander hands over, to a named node if wished.
    StepDown {
        /// To whom.
        to: Option<NodeId>,
    },
    /// The operator vouches that this node's process has ended: off the roster at once.
    Drop {
        /// Whom.
        node: NodeId,
    },
    /// Clients' writes wait from now on, in the whole mesh; reads go on.
    Pause {
        /// When that was asked, in milliseconds since 1970.
        since_ms: u64,
        /// For how long at most, in milliseconds; none: until they are let go on.
        #[serde(default)]
        for_ms: Option<u64>,
    },
    /// Clients' writes go on.
    Resume,
    /// This node gives away all it holds, then leaves the roster.
    Drain {
        /// Which.
        node: NodeId,
    },
    /// A node that drains stays after all.
    Abort {
        /// Which.
        node: NodeId,
    },
    /// Nothing is done: which moves would a drain of this node make, or which are outstanding?
    Preview {
        /// Which node would be drained, if any.
        drain: Option<NodeId>,
    },
    /// Moves that were put off, for a head that was busy or for nodes that did not reach each other, are tried at once.
    Rebalance,
    /// This node votes, as soon as it has the whole log; if there is no seat for it, instead of another.
    Promote {
        /// Which.
        node: NodeId,
    },
    /// This node does not vote.
    Demote {
        /// Which.
        node: NodeId,
    },
    /// A node says that its process is about to end, and will be back: nobody shall wait for it meanwhile.
    Rest {
        /// Which.
        node: NodeId,
        /// In which life.
        incarnation: Incarnation,
    },
    /// This node takes such a share of the data from now on, whatever its own settings say.
    Weigh {
        /// Which.
        node: NodeId,
        /// Its weight; none: as it says itself.
        weight: Option<u32>,
    },
    /// This node is in this zone, whatever its own settings say.
    Zone {
        /// Which.
        node: NodeId,
        /// Its zone, empty for none; none: as it says itself.
        zone: Option<String>,
    },
    /// Clients' writes go on if they were paused for a while; what waits for an operator's word stays paused.
    GoOn,
    /// A majority of the voters is lost for good: the asked node goes on alone, with this version of the dictionary. Carried out there.
    TakeOver {
        /// The version that it must know.
        version: Version,
    },
    /// A setting of the whole mesh is this from now on.
    Configure {
        /// Its key, as in config/default.toml.
        key: String,
        /// Its value, as there.
        value: String,
    },
    /// Commits a change of the scripts, or only waits for the earlier ones. The answer is their revision. Needs feature level 5.
    Scripts(Option<ScriptChange>),
    /// Commits the changes of one `CONFIG SET`. The answer is a dictionary version that has them. Needs feature level 5.
    Config(Vec<ConfigChange>),
    /// Commits a change of the users, or only asks. The answer is their revision. Needs feature level 6.
    Users(Option<keyval_acl::UserChange>),
}
