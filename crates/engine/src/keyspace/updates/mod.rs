//! What a mirror reads from a range with `MESH FOLLOW range KEYS request`: the present state of the keys that have changed.
//!
//! The head takes only the names of the changed keys and elements from its backlog, and their values from its keyspace. So a hot key is
//! sent once however often it was written, and each reply describes one instant. The mirror sends its position with each request, so
//! any later head can continue.
//!
//! A large collection is sent as a [`Patch`] of its changed elements. If the mirror cannot have its earlier state, it is sent whole: at
//! once if it is small, and otherwise in pages. A range has one such *copy* in progress at a time.

mod reader;

use bytes::Bytes;
use keyval_messages::chain::Value;
use keyval_types::{Epoch, Stamp};
use serde::{Deserialize, Serialize};

pub use reader::{Changed, Reader};

/// The word that precedes an encoded [`Request`] in `MESH FOLLOW`.
pub const OPTION: &[u8] = b"KEYS";

/// How much of a range a mirror has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The epoch in which the range last started empty. It changes if the range loses its data.
    pub begun: Epoch,
    /// The last write that the keys up to `cursor` reflect.
    pub applied: Stamp,
    /// Which keys the mirror has received.
    pub cursor: Cursor,
}

/// A place in the order of a range's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cursor {
    /// Before all keys.
    Start,
    /// After this key, which need not exist.
    After(Bytes),
    /// After all keys.
    End,
}

/// What a mirror asks of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// None at the first request.
    pub position: Option<Position>,
    /// The key of the copy in progress, and the [`Patch::until`] of its last patch.
    pub copy: Option<(Bytes, Bytes)>,
    /// Keys to send whole, whether or not they have changed.
    pub wanted: Vec<Bytes>,
    /// Whether to send the next page of the copy in progress, or of the keys, besides the changes.
    pub takes_page: bool,
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Response {
    /// Whether the range starts over, because it was flushed or its backlog does not reach the mirror's position. The request's copy
    /// and wanted keys are then void, and keys that the range has deleted are not reported.
    pub starts_over: bool,
    /// The keys and what to do with each, in order.
    pub updates: Vec<(Bytes, Update)>,
    /// The mirror's position once it has applied the updates.
    pub position: Position,
    /// How many of the writes since the request's position were certainly a client's, and not expiry or eviction.
    pub client_writes: u64,
    /// Whether a cross-range transaction has changes here that it has not applied yet.
    pub has_intents: bool,
}

/// The present state of a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Update {
    /// The key does not exist.
    Absent,
    /// The range does not have the key, but the key may have moved to or from a key group.
    Elsewhere,
    /// The key holds this plain string.
    String(Value),
    /// Only the expiry of a long string has changed.
    Expiry(Option<u64>),
    /// The key holds this packed collection, in its stored form.
    Packed(Value),
    /// The key holds a large collection.
    Patch(Patch),
    /// The key must be sent whole, and this reply has no room for it.
    Deferred,
}

/// The elements of a large collection that differ from what the mirror has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Patch {
    /// The key's record: the collection's type and metadata in their stored form, and the key's expiry.
    pub header: Value,
    /// What precedes a subkey in the key of an element's record.
    pub prefix: Bytes,
    /// Whether the patch starts from an empty collection.
    pub is_new: bool,
    /// While a copy is in progress, the last subkey that the mirror has, in storage order. Later elements are left out.
    pub until: Option<Bytes>,
    /// The number of elements that the mirror has after this patch. It may be too high during the
    /// copy of a sorted set.
    pub len: usize,
    /// The elements. In a collection that is sorted by subkey they are in that order, and unchanged elements separate the runs.
    pub runs: Vec<Run>,
}

/// Changed elements that have no unchanged one between them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The number of elements before the run. Zero unless the collection is sorted by subkey.
    pub rank: usize,
    /// The subkey and value of the element before the run, if `rank` is not zero.
    pub previous: Option<(Bytes, Bytes)>,
    /// May be empty at the start of a page.
    pub elements: Vec<ElementUpdate>,
}

/// The present state of an element.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ElementUpdate {
    /// What identifies the element in its collection.
    pub subkey: Bytes,
    /// Whether its first change since the mirror's position deleted it, which shows that the mirror has it. The elements of lists and the
    /// entries of streams are never overwritten, so for them the converse holds too.
    pub was_deleted: bool,
    /// None if the element does not exist.
    pub value: Option<Value>,
}

impl Patch {
    /// The elements of all runs.
    pub fn elements(&self) -> impl Iterator<Item = &ElementUpdate> {
        self.runs.iter().flat_map(|run| &run.elements)
    }
}
