//! Client requests and replies, independent of the port that they use.
//!
//! `RelayMessage`, `Outcome` and `NotApplied` are the forms of feature level 9. A node works with those of `request`.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use smallvec::SmallVec;

use crate::chain::MAX_COPIED_BYTES;
use keyval_types::{Epoch, RangeId};

pub use crate::deprecated::client::*;

/// One command for one range. Keyless commands that concern all ranges (`FLUSHALL`, `DBSIZE`, `SCAN`) are sent once per range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The range of the command's keys.
    pub range: RangeId,
    /// The command's name and arguments, as the client sent them.
    pub words: CommandArgs,
    /// Whether the command may change a key. If so, an unknown outcome is reported as `UNCERTAIN` instead of being retried.
    pub write: bool,
    /// Identifies the client's session on the node that it is connected to; the router fills it in. A head that has to delay a command
    /// uses this to delay only that session's later commands, and not those of other clients.
    #[serde(default)]
    pub session: u64,
}

impl Request {
    /// A bit of [`Request::session`] that marks the requests of a client in `CLIENT NO-TOUCH` mode. An older head ignores it.
    pub const NO_TOUCH: u64 = 1 << 62;
}

/// A command's name and arguments. Clones share them, because the router keeps what it forwards and a command may have a million
/// arguments. An empty list does not allocate.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<Bytes>")]
pub struct CommandArgs(Option<Arc<CommandArgsVec>>);

/// A command's name and arguments before they are shared. Most commands have at most three, which are stored inline.
pub type CommandArgsVec = SmallVec<[Bytes; 3]>;

impl From<CommandArgsVec> for CommandArgs {
    fn from(words: CommandArgsVec) -> Self {
        Self((!words.is_empty()).then(|| Arc::new(words)))
    }
}

impl From<Vec<Bytes>> for CommandArgs {
    fn from(words: Vec<Bytes>) -> Self {
        CommandArgsVec::from(words).into()
    }
}

impl FromIterator<Bytes> for CommandArgs {
    fn from_iter<I: IntoIterator<Item = Bytes>>(words: I) -> Self {
        CommandArgsVec::from_iter(words).into()
    }
}

impl Deref for CommandArgs {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        self.0.as_deref().map_or(&[], CommandArgsVec::as_slice)
    }
}

impl Serialize for CommandArgs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self[..].serialize(serializer)
    }
}

impl fmt::Debug for CommandArgs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(formatter)
    }
}

/// A reply in RESP3 types. The encoder converts it for clients that use RESP2.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// A simple string, such as `+OK`.
    Simple(std::borrow::Cow<'static, str>),
    /// An error: its code, then its message.
    Error(std::borrow::Cow<'static, str>),
    /// A RESP integer reply.
    Integer(i64),
    /// A bulk string.
    Bulk(Bytes),
    /// The null reply; in RESP2 a null bulk string.
    Null,
    /// An array of nested replies.
    Array(Vec<Reply>),
    /// A map; in RESP2 a flat array.
    Map(Vec<(Reply, Reply)>),
    /// A set; in RESP2 an array.
    Set(Vec<Reply>),
    /// A double; in RESP2 a bulk string.
    Double(f64),
    /// A boolean; in RESP2 1 or 0.
    Boolean(bool),
    /// A verbatim string; in RESP2 a bulk string.
    Verbatim(String),
    /// Null, which RESP2 writes as a null array. This variant and those below need feature level 4.
    NullArray,
    /// An array of two-element arrays; in RESP2 one flat array.
    Pairs(Vec<(Reply, Reply)>),
    /// A map; in RESP2 an array of two-element arrays.
    NestedMap(Vec<(Reply, Reply)>),
    /// A double with exactly these digits; in RESP2 a bulk string.
    Decimal(String),
}

impl Reply {
    /// The simple string reply `+OK`.
    pub fn ok() -> Self {
        Self::Simple("OK".into())
    }

    /// A bulk string from bytes.
    pub fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    /// A bulk string from text.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(Bytes::from(text.into()))
    }

    /// Builds an error reply. `text` begins with the error code, such as `ERR`.
    pub fn error(text: impl Into<std::borrow::Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    /// A reply whose shape depends on the client's protocol. It needs feature level 9. It is held as two pairs that begin with a null
    /// array, as no other reply does.
    #[doc(hidden)]
    pub fn by_protocol(resp2: Self, resp3: Self) -> Self {
        Self::Pairs(vec![(Self::NullArray, resp2), (Self::NullArray, resp3)])
    }

    /// Whether [`Self::by_protocol`] has built the reply.
    #[doc(hidden)]
    #[inline]
    pub fn is_by_protocol(&self) -> bool {
        matches!(self, Self::Pairs(pairs) if matches!(pairs[..], [(Self::NullArray, _), _]))
    }

    /// What a client gets of a reply [by protocol](Self::by_protocol). Any other reply is returned as it is.
    #[doc(hidden)]
    #[inline]
    pub fn in_protocol(&self, is_resp3: bool) -> &Self {
        match self {
            Self::Pairs(pairs) if self.is_by_protocol() => &pairs[usize::from(is_resp3)].1,
            _ => self,
        }
    }

    /// The total length of the bulk strings in the reply.
    #[inline]
    pub fn bulk_bytes(&self) -> usize {
        match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(all) | Self::Set(all) => all.iter().map(Self::bulk_bytes).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => {
                pairs.iter().map(|(key, value)| key.bulk_bytes() + value.bulk_bytes()).sum()
            }
            _ => 0,
        }
    }

    /// About how much memory dropping the reply would free. A long value that it shares with the keyspace does not count.
    pub fn footprint(&self) -> usize {
        let own = match self {
            Self::Bulk(bytes) if bytes.len() <= MAX_COPIED_BYTES || bytes.is_unique() => bytes.len(),
            Self::Simple(text) | Self::Error(text) => text.len(),
            Self::Verbatim(text) | Self::Decimal(text) => text.len(),
            Self::Array(all) | Self::Set(all) => all.iter().map(Self::footprint).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => {
                pairs.iter().map(|(key, value)| key.footprint() + value.footprint()).sum()
            }
            Self::Bulk(_) | Self::Integer(_) | Self::Null | Self::NullArray | Self::Double(_) | Self::Boolean(_) => 0,
        };
        size_of::<Self>() + own
    }
}

/// Forwards commands from the node that a client is connected to, to the head of their range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RelayMessage {
    /// A batch of commands to execute in order. Every command gets an outcome.
    Carry {
        /// Identifies the batch on this link. The sender never reuses it.
        id: u64,
        /// The forwarded commands, in the order in which to execute them.
        requests: Vec<Request>,
    },
    /// The outcomes of a batch, in the order of its commands. They may be split over several messages.
    Carried {
        /// The id of the batch.
        id: u64,
        /// The index, within the batch, of the command that `outcomes[0]` belongs to.
        from: u32,
        /// One outcome per command.
        outcomes: Vec<Outcome>,
    },
}

/// The outcome of a command at the node that it was routed to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was executed, or failed with an error that is meant for the client.
    Replied(Reply),
    /// The command was certainly not applied, and may be resent.
    NotApplied(NotApplied),
    /// The head ordered the write, but was removed from the chain before all replicas had it. It may or may not take effect.
    Uncertain,
}

/// Why a node did not execute a command. In every case the command had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotApplied {
    /// The node is not the range's head. Carries the newest epoch of the range that the node knows.
    NotHead(Epoch),
    /// The node is the head, but could not serve the command within the waiting time that the setting `client.park` allows.
    Held,
    /// The node's queues are full.
    Busy,
}

// These are epochs that no range reaches, so a router that does not know them backs off and sends the command again.
impl NotApplied {
    /// The command waits for a transaction that is advancing. The router gives it more time, and sends it again at once.
    pub const LOCKED: Self = Self::NotHead(Epoch(u64::MAX));
    /// Like [`NotApplied::LOCKED`], but the head has no room for the command, so the router holds it for a while first.
    pub const LOCKED_NO_ROOM: Self = Self::NotHead(Epoch(u64::MAX - 1));
}
