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
        use ChainMessage::{Chunk, Piece, Streamed};
        matches!(&self.message, Chunk { .. } | Piece { .. } | Streamed { .. })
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

/// What a write made of the keyspace, in a form that gives the same on every member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// The key now holds this.
    Put(Bytes, Value),
    /// The key is gone.
    Delete(Bytes),
    /// The key's expiry changed, its value did not.
    Expire(Bytes, Option<u64>),
    /// All keys of the range are gone.
    Clear,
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
    /// Which key it is about; none if about all.
    pub fn key(self) -> Option<&'a [u8]> {
        match self {
            Self::Put(key, ..) | Self::Delete(key) | Self::Expire(key, _) => Some(key),
            Self::Clear => None,
        }
    }

    /// How many bytes its key and its value have.
    pub fn data_bytes(self) -> usize {
        let value = if let Self::Put(_, data, _) = self { data.slice().len() } else { 0 };
        self.key().map_or(0, <[u8]>::len) + value
    }

    /// The same, to keep.
    pub fn to_change(self) -> Change {
        let own = Bytes::copy_from_slice;
        match self {
            Self::Put(key, data, expires_ms) => Change::Put(own(key), Value { data: data.to_bytes(), expires_ms }),
            Self::Delete(key) => Change::Delete(own(key)),
            Self::Expire(key, expires_ms) => Change::Expire(own(key), expires_ms),
            Self::Clear => Change::Clear,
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
