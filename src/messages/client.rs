//! What clients ask and what they are told, whatever door they came in by, and how it travels between nodes.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use smallvec::SmallVec;

use crate::chain::COPIED;
use keyval_types::{Epoch, RangeId};

/// One command for one range: the words as the client sent them, name first. Keyless commands that concern a range
/// (`FLUSHALL`, `DBSIZE`, `SCAN`) are sent once a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Where its keys lie.
    pub range: RangeId,
    /// Name and arguments.
    pub words: Words,
    /// Whether it may change a key: then an unknown outcome must be called so.
    pub write: bool,
    /// Names the session that asks, at the node whose door it came by; the door fills it in. A head that holds some commands
    /// lets those of other sessions pass.
    #[serde(default)]
    pub session: u64,
}

impl Request {
    /// A bit of [`Request::session`] that marks the requests of a client in `CLIENT NO-TOUCH` mode. An older head ignores it.
    pub const NO_TOUCH: u64 = 1 << 62;
}

/// The words of a command. Copies share them: a door keeps what it sends on, and they may be a million. No words take no memory.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<Bytes>")]
pub struct Words(Option<Arc<WordList>>);

/// The words of a command while one alone has them. Most have three at most, and need no memory for the list.
pub type WordList = SmallVec<[Bytes; 3]>;

impl From<WordList> for Words {
    fn from(words: WordList) -> Self {
        Self((!words.is_empty()).then(|| Arc::new(words)))
    }
}

impl From<Vec<Bytes>> for Words {
    fn from(words: Vec<Bytes>) -> Self {
        WordList::from(words).into()
    }
}

impl FromIterator<Bytes> for Words {
    fn from_iter<I: IntoIterator<Item = Bytes>>(words: I) -> Self {
        WordList::from_iter(words).into()
    }
}

impl Deref for Words {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        self.0.as_deref().map_or(&[], WordList::as_slice)
    }
}

impl Serialize for Words {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self[..].serialize(serializer)
    }
}

impl fmt::Debug for Words {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(formatter)
    }
}

/// An answer, in the terms of RESP3; the encoder puts it into RESP2 where the client speaks that.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// `+OK` and its like.
    Simple(std::borrow::Cow<'static, str>),
    /// An error: first its code word, then the text.
    Error(std::borrow::Cow<'static, str>),
    /// A whole number.
    Integer(i64),
    /// Bytes.
    Bulk(Bytes),
    /// Nothing.
    Null,
    /// A sequence.
    Array(Vec<Reply>),
    /// Pairs; in RESP2 a flat array.
    Map(Vec<(Reply, Reply)>),
    /// In RESP2 an array.
    Set(Vec<Reply>),
    /// In RESP2 bytes.
    Double(f64),
    /// In RESP2 1 or 0.
    Boolean(bool),
    /// Text for people; in RESP2 bytes.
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
    /// `+OK`.
    pub fn ok() -> Self {
        Self::Simple("OK".into())
    }

    /// Bytes from anything that is bytes.
    pub fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    /// Bytes from text.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(Bytes::from(text.into()))
    }

    /// An error; `text` begins with its code word.
    pub fn error(text: impl Into<std::borrow::Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    /// How many bytes of values are in it.
    #[inline]
    pub fn weight(&self) -> usize {
        match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(all) | Self::Set(all) => all.iter().map(Self::weight).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => {
                pairs.iter().map(|(key, value)| key.weight() + value.weight()).sum()
            }
            _ => 0,
        }
    }

    /// About how many bytes of memory would be free without it: a long value that it shares with its key is not among them.
    pub fn footprint(&self) -> usize {
        let own = match self {
            Self::Bulk(bytes) if bytes.len() <= COPIED || bytes.is_unique() => bytes.len(),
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

/// Between the node that a client asked and the node that heads the range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RelayMessage {
    /// Carry these out, in this order. Answered whole.
    Carry {
        /// Names the batch on this link; never used again by the sender.
        id: u64,
        /// The commands.
        requests: Vec<Request>,
    },
    /// What became of them, in the same order. May come in several parts: `from` is the place of the first.
    Carried {
        /// Which batch.
        id: u64,
        /// Place in the batch of the first outcome here.
        from: u32,
        /// One a command.
        outcomes: Vec<Outcome>,
    },
}

/// What became of a command at the node that should head its range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// Carried out; or refused for a reason that is the client's own.
    Replied(Reply),
    /// Surely not applied, and may be sent on: the reason says what the node knew.
    NotApplied(NotApplied),
    /// Numbered by a head that was dropped before the chain had it: it may or may not have happened.
    Uncertain,
}

/// Why a node did not carry out a command. In each case nothing of it happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotApplied {
    /// This node does not head the range in the epoch it knows.
    NotHead(Epoch),
    /// It heads the range, but could not answer in the time that commands are held.
    Held,
    /// Its queues are full.
    Busy,
}
