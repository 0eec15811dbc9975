//! What the commander expects from the nodes' loads. Its heartbeats carry that to every node, for
//! operators.

use serde::{Deserialize, Serialize};

/// The commander's findings. Each is a clause for a status line, and absent unless it applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Forecast {
    /// Why a packed mesh is close to spreading, and what that will cost.
    pub will_spread: Option<String>,
    /// Why a packed mesh does not use further drones or workers.
    pub stays_packed: Option<String>,
    /// Which drones lack the memory for copies that are missing now.
    pub repair_waits: Option<String>,
    /// Which drone would lack the memory for its copies if another were lost.
    pub cannot_repair: Option<String>,
}
