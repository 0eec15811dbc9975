//! Pub/sub and cache invalidation between nodes. All of it needs feature level 5.
//!
//! A node sends its clients' subscriptions (its *interests*) over the data connection that it has dialled, and receives the matching
//! messages over the same connection.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use keyval_types::{Incarnation, NodeId, Sequence, ShardId};

/// The kinds of subscription that a client can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    /// One pub/sub channel, as in `SUBSCRIBE`.
    Channel,
    /// The channels that match a pattern.
    Pattern,
    /// One shard channel, as in `SSUBSCRIBE`.
    ShardChannel,
    /// Invalidations for all keys with a prefix, as in `CLIENT TRACKING` with `BCAST`.
    Prefix,
    /// Invalidations for the keys that a client has read (`CLIENT TRACKING`). Only the client's node knows which those are, so it is
    /// sent all key changes. The subscription's name is empty.
    ReadKeys,
    /// The commands that all nodes run, for `MONITOR`. The subscription's name is empty. Needs feature level 7.
    Monitor,
}

impl Topic {
    /// All topics. Each stands at the index `topic as usize`.
    pub const ALL: [Self; 6] =
        [Self::Channel, Self::Pattern, Self::ShardChannel, Self::Prefix, Self::ReadKeys, Self::Monitor];
}

/// A node's subscription to one channel, pattern or key prefix, with the number of its clients that subscribe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interest {
    /// The kind of subscription, which determines whether `name` is a channel, a pattern or a key prefix.
    pub topic: Topic,
    /// The channel, pattern or prefix.
    pub name: Bytes,
    /// How many of the node's clients subscribe. Zero cancels the node's subscription.
    pub clients: u32,
}

/// A message for the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// Whether the channel is a shard channel (`SPUBLISH`). Those are a separate namespace, and never match a pattern subscription.
    pub is_sharded: bool,
    /// The name of the channel that the message was published to.
    pub channel: Bytes,
    /// The message body that subscribers receive.
    pub message: Bytes,
}

impl Publication {
    /// The length of the channel and the message, in bytes.
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.message.len()
    }
}

/// Names a sequence of writes in which no sequence number is used twice. It has 31 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId(pub(crate) u32);

impl LogId {
    /// The log of a shard. `restarts` must change whenever its sequence numbers may have gone back.
    pub fn new(shard: ShardId, restarts: u64) -> Self {
        Self((restarts as u32 & 0x7fff) << 16 | u32::from(shard.first_range().0))
    }
}

/// The write that has published some messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WritePosition {
    /// The log of the shard in which it was made.
    pub log: LogId,
    /// Its last entry there.
    pub sequence: Sequence,
}

/// A node that must receive messages of a write, even if the head fails before it has sent them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addressee {
    /// The node's process.
    pub node: (NodeId, Incarnation),
    /// The node has confirmed the messages of that log up to this write.
    pub confirmed: Sequence,
    /// The messages that match its subscriptions. None if they are not worth keeping, or the head does not know which they are.
    pub messages: Option<Vec<Publication>>,
}

/// What is sent to subscribed clients on any node: a pub/sub message, a cache invalidation or a `MONITOR` line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Announcement {
    /// A published message or a keyspace notification that belongs to no write.
    Published(Publication),
    /// Invalidates the keys that one write has changed, for client-side caching.
    Changed {
        /// The changed keys, without duplicates.
        keys: Vec<Bytes>,
        /// The node and the id of the client that wrote, if they are known.
        writer: Option<(NodeId, u64)>,
    },
    /// Invalidates all client-side caches, because any key may have changed.
    Flushed,
    /// A line of `MONITOR`. Needs feature level 7.
    Command(Bytes),
    /// The messages and notifications of one write. A node delivers them only if it has seen no later write of that log. Needs feature
    /// level 14.
    Written(WritePosition, Vec<Publication>),
    /// The messages of the writes up to this one were not kept. Needs feature level 14.
    Forgotten(WritePosition),
    /// A `Written` or `Forgotten` for one node, which an earlier head may not have delivered. It is not sent between nodes.
    Repeated((NodeId, Incarnation), Box<Announcement>),
}

impl Announcement {
    /// The total length of the announcement's channel, keys and payload, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Published(publication) => publication.bytes(),
            Self::Changed { keys, .. } => keys.iter().map(Bytes::len).sum(),
            Self::Flushed | Self::Forgotten(_) => 0,
            Self::Written(_, messages) => messages.iter().map(Publication::bytes).sum(),
            Self::Repeated(_, announcement) => announcement.bytes(),
            Self::Command(line) => line.len(),
        }
    }
}
