//! What a node that belongs to no mesh yet asks, and what it is told.

use serde::{Deserialize, Serialize};

use crate::ownership::{Candidate, MeshSettings};
use keyval_types::{MeshId, NodeId, Term};

/// Asked by a node that belongs to no mesh yet, at an address, in a connection of its own after the handshake.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JoinMessage {
    /// Which mesh is this, and may I join it?
    Ask(Candidate),
    /// What the asked node says.
    Answer(JoinAnswer),
}

/// What a node answers to one that wants to join.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JoinAnswer {
    /// You are on the roster of this mesh. Keep its id; the log will reach you.
    Admitted {
        /// Its id.
        mesh: MeshId,
        /// Its settings.
        settings: MeshSettings,
    },
    /// Ask there: the commander's peer address.
    Elsewhere {
        /// As host:port.
        peer: String,
        /// In this term.
        term: Term,
    },
    /// There is a mesh, but nobody commands it now, or it is busy: ask again.
    Later {
        /// Its id.
        mesh: MeshId,
    },
    /// I belong to no mesh myself.
    NoMesh,
    /// Never, under this id or with these settings; why.
    Refused(String),
    /// I belong to no mesh either, and shall found one if I find none. Of two such nodes the one with the lower id does.
    Founding {
        /// Who.
        node: NodeId,
    },
}
