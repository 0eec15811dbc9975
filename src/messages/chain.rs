//! Replication of one range between the members of its chain.
//!
//! Each frame carries the sender's epoch of the range. The receiver accepts it only at the same epoch, and only from a chain
//! neighbour in the incarnation that the chain lists (guard G4 in docs/internals/protocol.md). The sender's incarnation comes from the
//! connection.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::writes::Writes;
use keyval_types::{Epoch, NodeId, RangeId, Sequence, Stamp};

/// The keyspace copies keys and values up to this size, so they may be slices of a shared buffer. It keeps longer ones by reference, so
/// they need their own allocation. For a one-kilobyte value, that takes less memory than storing it inline.
pub const MAX_COPIED_BYTES: usize = 960;

/// A replication message for one range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChainFrame {
    /// The range that is being replicated.
    pub range: RangeId,
    /// The sender's epoch of the range.
    pub epoch: Epoch,
    /// The content of the frame.
    pub message: ChainMessage,
}

impl ChainFrame {
    /// Whether the frame goes over the connection for bulk data. Everything for a joining replica does until that replica has caught
    /// up, so that it arrives in order (guard G8).
    pub fn is_bulk(&self) -> bool {
        use ChainMessage::{Chunk, ElementPiece, Piece, Records, Streamed};
        matches!(&self.message, Chunk { .. } | Piece { .. } | Streamed { .. } | Records { .. } | ElementPiece { .. })
    }
}

/// The messages between the members of a chain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ChainMessage {
    /// To the predecessor: reports the sender's last applied write. Sent on each new link and epoch, and repeated until answered.
    Hello {
        /// The epoch and sequence number of the sender's last applied write, or zero if its copy is empty.
        applied: Stamp,
        /// The number of the newest full copy that the sender has abandoned in this epoch, so that the predecessor starts another.
        /// Zero for none.
        refused: u32,
    },
    /// To the successor: writes to apply after `previous`. With no writes, it checks that `previous` is the successor's last write.
    Forward {
        /// The epoch and sequence number of the write just before `writes`.
        previous: Stamp,
        /// The writes to apply, in sequence order.
        writes: Writes,
    },
    /// To the predecessor: the sender and all its successors have applied the writes up to `sequence`.
    Ack {
        /// The last acknowledged write.
        sequence: Sequence,
        /// From a joining replica that must archive its copy before it may serve: how many of the last writes are not archived yet.
        #[serde(default)]
        unkept: u64,
    },
    /// To a joining replica: the next keys of a full copy, in the order in which the source read them. The first chunk clears the
    /// replica.
    Chunk {
        /// Numbers the attempts to copy the range, from 1 in each epoch, so that late messages of an earlier attempt are recognized.
        streaming: u32,
        /// This message's position in the copy, from 0. `Chunk`, `Piece` and `Streamed` messages share the counter.
        part: u32,
        /// The keys and their values.
        entries: Vec<(Bytes, Value)>,
        /// Set in the last chunk: the epoch and sequence number of the write up to which the copy is now complete.
        complete: Option<Stamp>,
    },
    /// To a joining replica: a piece of a value that is too large for one chunk. The last piece sets the key.
    Piece {
        /// Which attempt to copy the range this message belongs to, counted from 1 in each epoch.
        streaming: u32,
        /// This message's position among the messages of the range copy, from 0.
        part: u32,
        /// The key whose value is being sent in pieces.
        key: Bytes,
        /// The piece's offset in the value.
        offset: u64,
        /// The bytes of the value from `offset` on that this piece carries.
        data: Bytes,
        /// Whether this is the value's last piece.
        last: bool,
        /// The key's current expiry.
        expires_ms: Option<u64>,
        /// The length of the whole value, or 0 from a build that does not send it.
        #[serde(default)]
        size: u64,
    },
    /// To a joining replica: writes made while the range is being copied. They use the same connection as the copy's chunks, so that
    /// a chunk cannot overwrite a newer value (guard G8). A copy that begins with this message continues the previous one, at the
    /// frame's range (guard G18).
    Streamed {
        /// Which attempt to copy the range this message belongs to, counted from 1 in each epoch.
        streaming: u32,
        /// This message's position among the messages of the range copy, from 0.
        part: u32,
        /// The epoch and sequence number of the write just before `writes`.
        previous: Stamp,
        /// The writes to apply, in sequence order.
        writes: Writes,
    },
    /// From a joining replica: acknowledges messages of a range copy, so that the source may send more (flow control).
    Received {
        /// Which attempt to copy the range is acknowledged, counted from 1 in each epoch.
        streaming: u32,
        /// The position of the last message of the copy that the joining replica has applied.
        part: u32,
    },
    /// From a head that is handing its range over, to the other replicas: it will never serve the range again in this epoch, so the
    /// next head need not wait for the sender's lease to expire (guard G21).
    Released,
    /// To a serving successor, for `MESH VERIFY`: report a digest of a keyspace interval to `asker`, and pass this message on. It
    /// travels in order with the writes, so all replicas compute their digests after the same write.
    Mark {
        /// The node that compares the digests.
        asker: NodeId,
        /// The id that the comparing node (`asker`) gave the request.
        id: u64,
        /// The scan cursor at which the interval of keys to digest starts.
        from: u64,
        /// The scan cursor at which the interval of keys to digest ends. None for the end of the keyspace.
        to: Option<u64>,
    },
    /// Like [`ChainMessage::Chunk`], for records that are not all strings. Feature level 4.
    Records {
        /// Which attempt to copy the range this message belongs to, counted from 1 in each epoch.
        streaming: u32,
        /// This message's position among the messages of the range copy, from 0.
        part: u32,
        /// The copied keys or collection elements, each as the change that sets it.
        records: Vec<Change>,
        /// Set in the last message of a copy: the epoch and sequence number of the write up to which the copy is complete.
        complete: Option<Stamp>,
    },
    /// Like [`ChainMessage::Piece`], for the value of an element. Feature level 4.
    ElementPiece {
        /// Which attempt to copy the range this message belongs to, counted from 1 in each epoch.
        streaming: u32,
        /// This message's position among the messages of the range copy, from 0.
        part: u32,
        /// The key of the collection element whose value is being sent. Empty in all pieces but the first.
        key: Bytes,
        /// The piece's offset in the value.
        offset: u64,
        /// The bytes of the value from `offset` on that this piece carries.
        data: Bytes,
        /// Whether this is the value's last piece.
        last: bool,
        /// The element's current expiry.
        expires_ms: Option<u64>,
        /// The length of the whole value.
        size: u64,
    },
}

/// A summary of the keys that a replica has in an interval of its keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IntervalDigest {
    /// The number of keys in the interval.
    pub keys: u64,
    /// The sum of the digests of each key with its value and expiry. A sum does not depend on the order of the keys.
    pub digest: u64,
}

impl IntervalDigest {
    /// Adds the summary of another interval.
    pub fn add(&mut self, more: Self) {
        self.keys += more.keys;
        self.digest = self.digest.wrapping_add(more.digest);
    }
}

/// A serving replica's summary of one keyspace interval, for `MESH VERIFY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaDigest {
    /// The range whose keys were summarized.
    pub range: RangeId,
    /// The replica's epoch of the range.
    pub epoch: Epoch,
    /// The last write that the replica had applied.
    pub applied: Stamp,
    /// The scan cursor at which the summarized interval ends. None for the end of the keyspace.
    pub to: Option<u64>,
    /// The number of keys in the interval, and their digest.
    pub contents: IntervalDigest,
}

/// One replicated write, as the changes that it made to a range.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The write's changes to keys. Empty on the wire if the command (`recipe`) is replicated instead.
    pub changes: Vec<Change>,
    /// The command that reproduces the changes on a replica that has all earlier writes.
    #[serde(default)]
    pub recipe: Option<ReplicatedCommand>,
}

/// A command that a replica runs to reproduce a write of the head (command replication).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicatedCommand {
    /// The command's name and arguments.
    pub words: Vec<Bytes>,
    /// The head's wall clock when it ran the command.
    pub wall_ms: u64,
    /// A digest of the changes that the command made on the head.
    pub digest: u64,
}

/// One effect of a write. A change is idempotent, and can be applied without reading the existing data.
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
    /// Sets a key to a whole small (packed) collection, or to the header of a large one. Needs feature level 4.
    PutCollection(Bytes, Value),
    /// Sets an element of a large collection. Feature level 4.
    PutElement(Bytes, Value),
    /// Deletes an element of a large collection. Feature level 4. From level 12 on, the prefix that
    /// the keys of a collection's elements share deletes them all.
    DeleteElement(Bytes),
}

/// The kinds of records in a keyspace: string keys, collection keys, and elements of large collections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordKind {
    /// A key with a string.
    String,
    /// A key that holds a whole small (packed) collection, or the header of a large one.
    Collection,
    /// An element of a large collection.
    Element,
}

impl Change {
    /// Builds the `Put`, `PutCollection` or `PutElement` change that stores a record of this kind.
    pub fn put(kind: RecordKind, key: Bytes, value: Value) -> Self {
        match kind {
            RecordKind::String => Self::Put(key, value),
            RecordKind::Collection => Self::PutCollection(key, value),
            RecordKind::Element => Self::PutElement(key, value),
        }
    }
}

/// A stored value with its expiry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Value {
    /// A string's bytes, an encoded collection, or an element's value.
    pub data: Bytes,
    /// The expiry, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

/// A borrowed [`Change`].
#[derive(Clone, Copy, Debug)]
pub enum ChangeRef<'a> {
    /// Sets a key to a string, with an optional expiry.
    Put(&'a [u8], DataRef<'a>, Option<u64>),
    /// Deletes a key.
    Delete(&'a [u8]),
    /// Sets or removes a key's expiry.
    Expire(&'a [u8], Option<u64>),
    /// Deletes all keys of the range.
    Clear,
    /// Sets a key to a whole small collection or to the header of a large one, with an optional expiry.
    PutCollection(&'a [u8], DataRef<'a>, Option<u64>),
    /// Sets an element of a large collection, with an optional expiry.
    PutElement(&'a [u8], DataRef<'a>, Option<u64>),
    /// Deletes an element of a large collection.
    DeleteElement(&'a [u8]),
}

/// The borrowed bytes of a value.
#[derive(Clone, Copy, Debug)]
pub enum DataRef<'a> {
    /// A slice of a larger buffer, which must be copied to be kept.
    Among(&'a [u8]),
    /// A separate allocation, which can be shared by reference counting.
    Alone(&'a Bytes),
}

impl<'a> ChangeRef<'a> {
    /// Builds the `Put`, `PutCollection` or `PutElement` change that stores a record of this kind.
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

    /// Whether the change is to an element of a large collection, and not to a key.
    #[inline]
    pub fn is_element(self) -> bool {
        matches!(self, Self::PutElement(..) | Self::DeleteElement(_))
    }

    /// Whether the change involves a collection, which needs feature level 4.
    #[inline]
    pub fn needs_data_types(self) -> bool {
        self.is_element() || matches!(self, Self::PutCollection(..))
    }

    /// The total length of the change's key and value, in bytes.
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

    /// Converts the borrowed change to an owned `Change`.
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
    /// Borrows `bytes`. A later `to_bytes` copies them if they are at most [`MAX_COPIED_BYTES`] long, and otherwise shares them.
    pub fn of(bytes: &'a Bytes) -> Self {
        if bytes.len() > MAX_COPIED_BYTES { Self::Alone(bytes) } else { Self::Among(bytes) }
    }

    /// The value as a byte slice, whichever way it is borrowed.
    pub fn slice(self) -> &'a [u8] {
        match self {
            Self::Among(slice) => slice,
            Self::Alone(bytes) => bytes,
        }
    }

    /// An owned value: a copy of a slice, or another reference to a separate allocation.
    pub fn to_bytes(self) -> Bytes {
        match self {
            Self::Among(slice) => Bytes::copy_from_slice(slice),
            Self::Alone(bytes) => bytes.clone(),
        }
    }
}
