//! The messages with which a new node asks to join a mesh.

use serde::{Deserialize, Serialize};

use crate::ownership::{MeshSettings, NodeDescriptor};
use keyval_types::{MeshId, NodeId, Term};

/// The join exchange. The new node opens a separate connection to a peer address, and sends its request after the handshake.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JoinMessage {
    /// The request to join the receiver's mesh.
    Ask(NodeDescriptor),
    /// The reply to a request to join.
    Answer(JoinAnswer),
}

/// The reply to a join request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JoinAnswer {
    /// The requester is now on the roster. It stores the mesh's id, and waits for the Raft log.
    Admitted {
        /// The mesh's id.
        mesh: MeshId,
        /// The mesh-wide settings, on which all nodes must agree.
        settings: MeshSettings,
    },
    /// The contacted node is not the commander, and redirects the requester to it.
    Elsewhere {
        /// The commander's peer address, as `host:port`.
        peer: String,
        /// The commander's term.
        term: Term,
    },
    /// The mesh has no commander at the moment, or the commander is busy. The requester should retry.
    Later {
        /// The mesh's id.
        mesh: MeshId,
    },
    /// The contacted node belongs to no mesh, so it cannot admit the requester.
    NoMesh,
    /// The requester can never join with this id or these settings. Carries the reason.
    Refused(String),
    /// The contacted node has no mesh yet, and will found one if it finds none. Of two such nodes, the one with the lower id founds it.
    Founding {
        /// The id of the node that intends to found a mesh.
        node: NodeId,
    },
}
