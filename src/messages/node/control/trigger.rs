//! What starts an incident. Snapshots store it.

use serde::{Deserialize, Serialize};

/// What happened to a node, as far as the mesh knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    /// Its connections closed.
    Exited,
    /// It stopped answering, with its connections open.
    Silent,
    /// It ran, but could not reach another node.
    Link,
    /// Its archive failed.
    Archive,
    /// It could not write or apply the Raft log.
    Disk,
    /// It was back as a new process before it was missed.
    Restarted,
    /// An operator dropped it before it was missed.
    Dropped,
    /// It lost the leadership without handing it over.
    Commander,
    /// It joined the mesh.
    Join,
    /// An operator drained it.
    Drain,
    /// It left its chains in order to shut down.
    Shutdown,
    /// It handed the leadership over.
    Handover,
    /// Ranges moved for another reason.
    Rebalance,
}
