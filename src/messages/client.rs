//! Client requests and replies, independent of the port that they use.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use smallvec::SmallVec;

use crate::chain::MAX_COPIED_BYTES;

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
    pub fn by_protocol(resp2: Self, resp3: Self) -> Self {
        Self::Pairs(vec![(Self::NullArray, resp2), (Self::NullArray, resp3)])
    }

    /// Whether [`Self::by_protocol`] has built the reply.
    #[inline]
    pub fn is_by_protocol(&self) -> bool {
        matches!(self, Self::Pairs(pairs) if matches!(pairs[..], [(Self::NullArray, _), _]))
    }

    /// What a client gets of a reply [by protocol](Self::by_protocol). Any other reply is returned as it is.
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
