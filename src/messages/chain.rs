//! Replication of one range between the members of its chain.
//!
//! Each frame carries the range's epoch; it is heard at an equal epoch only, between neighbours, in their listed
//! incarnations (G4). The connection knows the sender's incarnation.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::writes::Writes;
use keyval_types::{Epoch, NodeId, RangeId, Sequence, Stamp};

/// Keys and values up to so many bytes are copied by the keyspace that takes them, so they may lie among others until then. Longer ones are
/// kept where they are, and need memory of their own. For a kilobyte that is less than a place among others takes.
pub const COPIED: usize = 960;

/// One message about one range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChainFrame {
    /// Which range.
    pub range: RangeId,
    /// The sender's epoch of it.
    pub epoch: Epoch,
    /// What is said.
    pub message: ChainMessage,
}

impl ChainFrame {
    /// Whether this belongs on the bulk lane: what is streamed to a joiner before it has caught up (G8).
    pub fn is_bulk(&self) -> bool {
        use ChainMessage::{Chunk, ElementPiece, Piece, Records, Streamed};
        matches!(&self.message, Chunk { .. } | Piece { .. } | Streamed { .. } | Records { .. } | ElementPiece { .. })
    }
}

/// What members of a chain say to each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ChainMessage {
    /// To the predecessor, on each new link and epoch, and each beat until it is answered: this is the last write I applied.
    Hello {
        /// Its stamp; zero for an empty copy.
        applied: Stamp,
        /// The newest streaming of this epoch that came to nothing here: begin another. Zero for none.
        refused: u32,
    },
    /// To the successor: apply these after `previous`. Without writes it asks: is that the last you applied?
    Forward {
        /// Stamp of the write before the first.
        previous: Stamp,
        /// In order.
        writes: Writes,
    },
    /// To the predecessor: applied and acknowledged by all behind me, up to here.
    Ack {
        /// The last of them.
        sequence: Sequence,
        /// So many of the last are not in the archive of the joiner who says this, which is to have them before it may serve.
        #[serde(default)]
        unkept: u64,
    },
    /// To a joiner, in the order in which the source read them: replaces these keys. The first drops what was there.
    Chunk {
        /// Which streaming; counts from 1 in an epoch, so that what is left of an earlier one is known as such.
        streaming: u32,
        /// Counts from 0 in one streaming, chunks, pieces and streamed writes together.
        part: u32,
        /// Keys and what they hold.
        entries: Vec<(Bytes, Value)>,
        /// Set in the last chunk: the stamp up to which the copy is now complete.
        complete: Option<Stamp>,
    },
    /// To a joiner, in place of a chunk: a piece of a value that is larger than one. With the last piece it replaces the key.
    Piece {
        /// Which streaming.
        streaming: u32,
        /// Counts with the chunks.
        part: u32,
        /// Whose value.
        key: Bytes,
        /// Where in the value the piece begins.
        offset: u64,
        /// The piece.
        data: Bytes,
        /// Whether it is the last.
        last: bool,
        /// When the key ends, as of now.
        expires_ms: Option<u64>,
        /// How long the whole value is; 0 from a build that does not say.
        #[serde(default)]
        size: u64,
    },
    /// To a joiner while it is being streamed: writes that happened meanwhile, in the same lane (G8).
    Streamed {
        /// Which streaming.
        streaming: u32,
        /// Counts with the chunks.
        part: u32,
        /// Stamp of the write before the first.
        previous: Stamp,
        /// The writes, in order.
        writes: Writes,
    },
    /// From a joiner that is being streamed: I have applied parts up to here, send more.
    Received {
        /// Which streaming.
        streaming: u32,
        /// The part.
        part: u32,
    },
    /// From a parked head to the others: I never answer in this epoch again (G21).
    Released,
    /// To the successor that serves, right behind the writes sent so far: tell the asker what you hold of this interval now,
    /// and pass it on. So all of them look at the same stamp.
    Mark {
        /// Who compares.
        asker: NodeId,
        /// Its name for the asking.
        id: u64,
        /// The first place of the interval.
        from: u64,
        /// The place at which it ends; none for the end of the keyspace.
        to: Option<u64>,
    },
    /// Like [`ChainMessage::Chunk`], for records that are not all strings. Feature level 4.
    Records {
        /// The transfer.
        streaming: u32,
        /// Counts with the chunks.
        part: u32,
        /// One put for each record.
        records: Vec<Change>,
        /// In the last part: the stamp up to which the copy is complete.
        complete: Option<Stamp>,
    },
    /// Like [`ChainMessage::Piece`], for the value of an element. Feature level 4.
    ElementPiece {
        /// The transfer.
        streaming: u32,
        /// Counts with the chunks.
        part: u32,
        /// The element key. Empty in all pieces but the first.
        key: Bytes,
        /// Where in the value the piece begins.
        offset: u64,
        /// The piece.
        data: Bytes,
        /// Whether it is the last.
        last: bool,
        /// The element's current expiry.
        expires_ms: Option<u64>,
        /// The length of the whole value.
        size: u64,
    },
}

/// What a copy holds between two places of its keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Contents {
    /// How many keys.
    pub keys: u64,
    /// The sum of the digests of each with its value and end, so that their order does not matter.
    pub digest: u64,
}

impl Contents {
    /// These and those.
    pub fn add(&mut self, more: Self) {
        self.keys += more.keys;
        self.digest = self.digest.wrapping_add(more.digest);
    }
}

/// What a member that serves says of an interval of its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counted {
    /// Of which range.
    pub range: RangeId,
    /// In which epoch.
    pub epoch: Epoch,
    /// The last write it had applied.
    pub applied: Stamp,
    /// Where the interval ends; none for the end of the keyspace.
    pub to: Option<u64>,
    /// What it holds there.
    pub contents: Contents,
}

/// One write of a range: what it made of its keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// What changed. Empty on the wire where a recipe is sent instead.
    pub changes: Vec<Change>,
    /// How a member that has all that was before makes the same changes by itself.
    #[serde(default)]
    pub recipe: Option<Recipe>,
}

/// A command, to be carried out again as the head did.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    /// Name and arguments.
    pub words: Vec<Bytes>,
    /// The wall clock of the head when it did.
    pub wall_ms: u64,
    /// A digest of the changes that it made.
    pub digest: u64,
}

/// One effect of a write. Changes are blind and idempotent: applying one needs no knowledge of the data.
///
/// Keys and element keys are separate namespaces. Only the engine interprets collection values and element keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// Sets a key to a string.
    Put(Bytes, Value),
    /// Deletes a key of any type.
    Delete(Bytes),
    /// Sets or removes the expiry of a key of any type.
    Expire(Bytes, Option<u64>),
    /// Deletes all keys and elements of the range.
    Clear,
    /// Sets a key to a packed collection, or to the header of a large one. Feature level 4.
    PutCollection(Bytes, Value),
    /// Sets an element of a large collection. Feature level 4.
    PutElement(Bytes, Value),
    /// Deletes an element of a large collection. Feature level 4.
    DeleteElement(Bytes),
}

/// What a stored record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordKind {
    /// A key with a string.
    String,
    /// A key with a packed collection, or with the header of a large one.
    Collection,
    /// An element of a large collection.
    Element,
}

impl Change {
    /// The change that sets a record.
    pub fn put(kind: RecordKind, key: Bytes, value: Value) -> Self {
        match kind {
            RecordKind::String => Self::Put(key, value),
            RecordKind::Collection => Self::PutCollection(key, value),
            RecordKind::Element => Self::PutElement(key, value),
        }
    }
}

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Value {
    /// The bytes.
    pub data: Bytes,
    /// Milliseconds since 1970 at which it ends, if it does.
    pub expires_ms: Option<u64>,
}

/// A [`Change`] whose bytes belong to somebody else.
#[derive(Clone, Copy, Debug)]
pub enum ChangeRef<'a> {
    /// The key now holds this, until then if it ends.
    Put(&'a [u8], DataRef<'a>, Option<u64>),
    /// The key is gone.
    Delete(&'a [u8]),
    /// The key's expiry changed, its value did not.
    Expire(&'a [u8], Option<u64>),
    /// All keys of the range are gone.
    Clear,
    /// See [`Change::PutCollection`].
    PutCollection(&'a [u8], DataRef<'a>, Option<u64>),
    /// See [`Change::PutElement`].
    PutElement(&'a [u8], DataRef<'a>, Option<u64>),
    /// See [`Change::DeleteElement`].
    DeleteElement(&'a [u8]),
}

/// Bytes of a value: among others, or in memory of their own, which can be shared.
#[derive(Clone, Copy, Debug)]
pub enum DataRef<'a> {
    /// Among others.
    Among(&'a [u8]),
    /// In memory of their own.
    Alone(&'a Bytes),
}

impl<'a> ChangeRef<'a> {
    /// The change that sets a record.
    #[inline]
    pub fn put(kind: RecordKind, key: &'a [u8], data: DataRef<'a>, expires_ms: Option<u64>) -> Self {
        match kind {
            RecordKind::String => Self::Put(key, data, expires_ms),
            RecordKind::Collection => Self::PutCollection(key, data, expires_ms),
            RecordKind::Element => Self::PutElement(key, data, expires_ms),
        }
    }

    /// The key or element key. None for [`ChangeRef::Clear`].
    #[inline]
    pub fn key(self) -> Option<&'a [u8]> {
        match self {
            Self::Put(key, ..) | Self::PutCollection(key, ..) | Self::PutElement(key, ..) => Some(key),
            Self::Delete(key) | Self::Expire(key, _) | Self::DeleteElement(key) => Some(key),
            Self::Clear => None,
        }
    }

    /// Whether it changes an element and not a key.
    #[inline]
    pub fn is_element(self) -> bool {
        matches!(self, Self::PutElement(..) | Self::DeleteElement(_))
    }

    /// Whether it needs feature level 4.
    #[inline]
    pub fn needs_data_types(self) -> bool {
        self.is_element() || matches!(self, Self::PutCollection(..))
    }

    /// The length of its key and value.
    #[inline]
    pub fn data_bytes(self) -> usize {
        match self {
            Self::Put(key, data, _) | Self::PutCollection(key, data, _) | Self::PutElement(key, data, _) => {
                key.len() + data.slice().len()
            }
            Self::Delete(key) | Self::Expire(key, _) | Self::DeleteElement(key) => key.len(),
            Self::Clear => 0,
        }
    }

    /// An owned copy.
    pub fn to_change(self) -> Change {
        let own = Bytes::copy_from_slice;
        let value = |data: DataRef<'_>, expires_ms| Value { data: data.to_bytes(), expires_ms };
        match self {
            Self::Put(key, data, expires_ms) => Change::Put(own(key), value(data, expires_ms)),
            Self::Delete(key) => Change::Delete(own(key)),
            Self::Expire(key, expires_ms) => Change::Expire(own(key), expires_ms),
            Self::Clear => Change::Clear,
            Self::PutCollection(key, data, expires_ms) => Change::PutCollection(own(key), value(data, expires_ms)),
            Self::PutElement(key, data, expires_ms) => Change::PutElement(own(key), value(data, expires_ms)),
            Self::DeleteElement(key) => Change::DeleteElement(own(key)),
        }
    }
}

impl<'a> From<&'a Change> for ChangeRef<'a> {
    fn from(change: &'a Change) -> Self {
        match change {
            Change::Put(key, value) => Self::Put(key, DataRef::Alone(&value.data), value.expires_ms),
            Change::Delete(key) => Self::Delete(key),
            Change::Expire(key, expires_ms) => Self::Expire(key, *expires_ms),
            Change::Clear => Self::Clear,
            Change::PutCollection(key, value) => {
                Self::PutCollection(key, DataRef::Alone(&value.data), value.expires_ms)
            }
            Change::PutElement(key, value) => Self::PutElement(key, DataRef::Alone(&value.data), value.expires_ms),
            Change::DeleteElement(key) => Self::DeleteElement(key),
        }
    }
}

impl PartialEq for DataRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.slice() == other.slice()
    }
}

impl<'a> DataRef<'a> {
    /// These bytes, for who keeps them: up to [`COPIED`] to be copied, more to be shared.
    pub fn of(bytes: &'a Bytes) -> Self {
        if bytes.len() > COPIED { Self::Alone(bytes) } else { Self::Among(bytes) }
    }

    /// The bytes.
    pub fn slice(self) -> &'a [u8] {
        match self {
            Self::Among(slice) => slice,
            Self::Alone(bytes) => bytes,
        }
    }

    /// The same, to keep: copied from among others, else shared.
    pub fn to_bytes(self) -> Bytes {
        match self {
            Self::Among(slice) => Bytes::copy_from_slice(slice),
            Self::Alone(bytes) => bytes.clone(),
        }
    }
}
