//! The lanes and the handshake of the peer protocol.

use std::fmt;

use serde::{Deserialize, Serialize};

use keyval_types::{FeatureLevel, Incarnation, MeshId, NodeId, Version};

/// The first bytes of every peer connection.
pub const MAGIC: [u8; 4] = *b"KVL1";

/// The versions of the peer protocol that this build supports, oldest and newest: one for each feature level.
pub const PROTOCOL: (u16, u16) =
    (FeatureLevel::OLDEST_LIVE.protocol_version(), FeatureLevel::HIGHEST.protocol_version());

/// A class of traffic between two nodes: control, data or bulk. Each lane has its own connection, so that a heartbeat never waits
/// behind a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Lane {
    /// Heartbeats, Raft messages and orders.
    Control,
    /// Forwarded client commands, replicated writes and their acknowledgements.
    Data,
    /// Snapshots and chunks of ranges.
    Bulk,
}

/// The first handshake message, from the node that dialled (the caller). No other traffic is accepted until the handshake has
/// succeeded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Greeting {
    /// The oldest and newest protocol versions that the caller supports.
    pub versions: (u16, u16),
    /// The caller's mesh. None while it asks to join one.
    pub mesh: Option<MeshId>,
    /// The id of the node that dialled.
    pub node: NodeId,
    /// The caller's incarnation.
    pub incarnation: Incarnation,
    /// The node that the caller expects to reach. None while it asks to join, because it knows only an address.
    pub to: Option<NodeId>,
    /// The class of traffic that the connection will carry: control, data or bulk.
    pub lane: Lane,
    /// Fresh random bytes, for the proof that the other side knows the mesh secret.
    pub nonce: [u8; 16],
    /// The caller's dictionary version. A node with an older version may have missed the caller's admission, so it cannot
    /// conclude that the caller is not on the roster.
    pub version: Version,
}

/// The handshake messages of the node that accepted the connection (the called node).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HandshakeReply {
    /// Identifies the called node, and challenges the caller to prove that it knows the mesh secret.
    Challenge {
        /// The chosen protocol version: the newest that both support.
        version: u16,
        /// The mesh of the called node; none while it has none itself.
        mesh: Option<MeshId>,
        /// The id of the node that accepted the connection.
        node: NodeId,
        /// The called node's incarnation.
        incarnation: Incarnation,
        /// Fresh random bytes of the called side.
        nonce: [u8; 16],
        /// An HMAC over both nonces and both identities, which proves that the called node knows the mesh secret.
        proof: [u8; 32],
    },
    /// The handshake has succeeded, and messages may follow.
    Welcome,
    /// The called node refuses the caller, and closes the connection.
    Refused(PeerRefusal),
    /// Completes the handshake with a caller that has proved that it knows a [`PeerKey`]. Sent only in reply to [`Credentials::Keyed`].
    KeyedWelcome {
        /// An HMAC which proves that the called node knows the same peer key as the caller.
        proof: [u8; 32],
        /// Whether the called node refuses peers that cannot prove that they know a peer key.
        is_required: bool,
    },
}

/// The caller's proof that it knows the mesh secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proof(pub [u8; 32]);

/// The caller's reply to a challenge.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Credentials {
    /// Proves only that the caller knows the mesh secret, without any peer key.
    Secret(Proof),
    /// Proves that the caller knows the mesh secret and its peer keys. Sent only if both sides support [`FeatureLevel::SECURITY`].
    Keyed {
        /// The proof that the caller knows the mesh secret. If none is configured, the empty secret is used.
        secret: Proof,
        /// One proof for each [`PeerKey`] that the caller has.
        keys: Vec<Proof>,
    },
}

/// A key with which the nodes of a mesh without `mesh.secret` authenticate each other: the random one in the dictionary, or one
/// derived from `client.password`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerKey(pub [u8; 32]);

impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// Why a peer is refused. Each reason has a stable code, which is sent to the peer and appears in both nodes' logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRefusal {
    /// The first bytes are not those of this protocol.
    BadMagic,
    /// The two nodes have no protocol version in common.
    BadVersion {
        /// The oldest and newest versions that the refusing side supports.
        mine: (u16, u16),
    },
    /// The caller belongs to another mesh.
    WrongMesh {
        /// The mesh of the refusing side.
        mine: Option<MeshId>,
    },
    /// The address belongs to a different node than the caller expects.
    WrongNode {
        /// The id of the node that actually answered at the dialled address.
        mine: NodeId,
    },
    /// Another running process has this node id, so a data directory was copied or is used twice.
    NodeIdInUse,
    /// The caller is not on the roster of this dictionary version.
    NotOnRoster {
        /// The dictionary version of the refusing node.
        version: Version,
        /// True if the caller was removed from the roster. It will not be admitted under this id again.
        removed: bool,
    },
    /// The proof of the mesh secret or of a peer key is wrong or missing.
    BadSecret,
    /// A frame could not be read, or was larger than allowed.
    Malformed(String),
    /// A message is not allowed at this point, such as other traffic before the handshake has succeeded.
    Unexpected,
    /// The mesh removed the caller because it was absent, so it may join again as a new node.
    Expired {
        /// The dictionary version of the refusing side.
        version: Version,
    },
    /// The peer has proved nothing, and `client.protected` does not admit its address.
    Protected,
    /// The peer has proved nothing, and the mesh's users deny a client without a login full access.
    SecretRequired,
}

impl PeerRefusal {
    /// The refusing side's dictionary version, if the caller was refused because it was removed from the roster.
    pub fn removed_as_of(&self) -> Option<Version> {
        match self {
            Self::NotOnRoster { version, removed: true } | Self::Expired { version } => Some(*version),
            _ => None,
        }
    }

    /// The stable code that logs and docs/errors.md use.
    pub fn code(&self) -> &'static str {
        match self {
            Self::BadMagic => "BadMagic",
            Self::BadVersion { .. } => "BadVersion",
            Self::WrongMesh { .. } => "WrongMesh",
            Self::WrongNode { .. } => "WrongNode",
            Self::NodeIdInUse => "NodeIdInUse",
            Self::NotOnRoster { .. } | Self::Expired { .. } => "NotOnRoster",
            Self::BadSecret => "BadSecret",
            Self::Malformed(_) => "Malformed",
            Self::Unexpected => "Unexpected",
            Self::Protected => "Protected",
            Self::SecretRequired => "SecretRequired",
        }
    }
}

impl fmt::Display for PeerRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = self.code();
        match self {
            Self::BadMagic => write!(
                f,
                "{code}: this is the peer port of a keyval node; clients connect to the client port or the cluster port"
            ),
            Self::BadVersion { mine } => {
                let (lowest, highest) =
                    (FeatureLevel::of_protocol_version(mine.0), FeatureLevel::of_protocol_version(mine.1));
                write!(
                    f,
                    "{code}: no common feature level: this node needs at least level {lowest} and supports up to {highest} (peer protocol {} to {}); upgrade the older node",
                    mine.0, mine.1
                )
            }
            Self::WrongMesh { mine: Some(mine) } => write!(f, "{code}: this node belongs to mesh {mine}"),
            Self::WrongMesh { mine: None } => write!(f, "{code}: this node belongs to no mesh yet"),
            Self::WrongNode { mine } => write!(f, "{code}: node {mine} answers at this address"),
            Self::NodeIdInUse => {
                write!(f, "{code}: another running process has this node id; was a data directory copied?")
            }
            Self::NotOnRoster { version, removed: true } => write!(
                f,
                "{code}: this node was removed from the mesh (dictionary version {version}); to join as a new node, start it with node.rejoin_after_drop = true or with an empty data directory"
            ),
            Self::Expired { version } => {
                write!(
                    f,
                    "{code}: this node was removed from the mesh while it was absent (dictionary version {version})"
                )
            }
            Self::NotOnRoster { version, removed: false } => {
                write!(f, "{code}: not on the roster of dictionary version {version}")
            }
            Self::BadSecret => write!(
                f,
                "{code}: mesh.secret differs between the two nodes, or client.password does in a mesh without a secret"
            ),
            Self::Malformed(what) => write!(f, "{code}: {what}"),
            Self::Unexpected => write!(f, "{code}: no other message is accepted before the handshake has succeeded"),
            Self::Protected => write!(
                f,
                "{code}: a node without a secret or a password accepts a new peer only at the addresses that client.protected admits, by default on loopback; set the same mesh.secret or client.password on every node, or on a trusted network client.protected = \"private\""
            ),
            Self::SecretRequired => write!(
                f,
                "{code}: the mesh's default user has a password or is restricted, so a new node must authenticate; set the same mesh.secret or client.password on every node"
            ),
        }
    }
}

impl std::error::Error for PeerRefusal {}
