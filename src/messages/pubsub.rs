//! Pub/sub and cache invalidation between nodes. All of it needs feature level 5.
//!
//! A node sends its interests over the data connection that it has dialled, and receives what matches them over the same connection.
//! The interests end with that connection, so both sides know when something may have been missed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use keyval_types::NodeId;

/// What a client can listen to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Topic {
    /// A channel.
    Channel,
    /// The channels that match a pattern.
    Pattern,
    /// A shard channel.
    ShardChannel,
    /// Changes of the keys with a prefix.
    Prefix,
    /// Changes of the keys that the client has read. Only its node knows those, so the node receives all changes. The name is empty.
    ReadKeys,
    /// The commands of all nodes, for `MONITOR`. The name is empty. Needs feature level 7.
    Monitor,
}

impl Topic {
    /// All topics. Each stands at the index `topic as usize`.
    pub const ALL: [Self; 6] =
        [Self::Channel, Self::Pattern, Self::ShardChannel, Self::Prefix, Self::ReadKeys, Self::Monitor];
}

/// How many clients of a node listen to something.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interest {
    /// What the name stands for.
    pub topic: Topic,
    /// The channel, pattern or prefix.
    pub name: Bytes,
    /// Zero ends the interest.
    pub clients: u32,
}

/// A message for the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// Shard channels have names of their own, and match no pattern.
    pub is_sharded: bool,
    /// The channel.
    pub channel: Bytes,
    /// The payload.
    pub message: Bytes,
}

/// Something that clients on any node may be listening to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Announcement {
    /// A published message or a keyspace notification.
    Published(Publication),
    /// One write has changed these keys.
    Changed {
        /// Each key once.
        keys: Vec<Bytes>,
        /// The node and the id of the client that wrote, if they are known.
        writer: Option<(NodeId, u64)>,
    },
    /// Any key may have changed.
    Flushed,
    /// A line of `MONITOR`. Needs feature level 7.
    Command(Bytes),
}

impl Announcement {
    /// The bytes of its names and payload.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Published(publication) => publication.channel.len() + publication.message.len(),
            Self::Changed { keys, .. } => keys.iter().map(Bytes::len).sum(),
            Self::Flushed => 0,
            Self::Command(line) => line.len(),
        }
    }
}

/// A message between the brokers of two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PubSubMessage {
    /// From the node that dialled.
    Interests {
        /// Rises with each such message of an incarnation.
        version: u64,
        /// The first on a connection lists all interests. Later ones list those that have changed.
        is_complete: bool,
        /// The interests.
        interests: Vec<Interest>,
    },
    /// The interests up to this version are in effect.
    Confirmed {
        /// See [`PubSubMessage::Interests`].
        version: u64,
    },
    /// What matches the receiver's interests, in order.
    Announce(Vec<Announcement>),
}
