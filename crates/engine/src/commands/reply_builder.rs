//! Builds a [`Reply`] value from the flat sequence of elements that a handler writes.
//!
//! It asks the memory meter before it allocates. Once that has failed, it drops what it is given.

use bytes::{Bytes, BytesMut};
use keyval_messages::client::Reply;
use keyval_meter as meter;

/// An aggregate reserves room for at most this many elements before they are written.
const MAX_RESERVED_ELEMENTS: usize = 1024;

/// Strings up to this size inside an aggregate share allocations.
const MAX_SHARED_BYTES: usize = 256;

/// The largest allocation that strings share.
const MAX_CHUNK_BYTES: usize = 64 << 10;

/// The meter is asked each time that the reply has grown by this many bytes.
const METERED_BYTES: usize = 16 << 10;

/// The kinds of reply that contain other replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aggregate {
    Array,
    Set,
    Map,
    Pairs,
    NestedMap,
}

impl Aggregate {
    fn of(self, elements: Vec<Reply>) -> Reply {
        match self {
            Self::Array => Reply::Array(elements),
            Self::Set => Reply::Set(elements),
            Self::Map => Reply::Map(pair_up(elements)),
            Self::Pairs => Reply::Pairs(pair_up(elements)),
            Self::NestedMap => Reply::NestedMap(pair_up(elements)),
        }
    }
}

fn pair_up(elements: Vec<Reply>) -> Vec<(Reply, Reply)> {
    let mut pairs = Vec::with_capacity(elements.len() / 2);
    let mut elements = elements.into_iter();
    pairs.extend(std::iter::from_fn(|| elements.next().zip(elements.next())));
    pairs
}

#[derive(Debug)]
struct OpenAggregate {
    kind: Aggregate,
    elements: Vec<Reply>,
    /// The final number of elements. A pair counts as two.
    length: usize,
}

/// The aggregates of a reply that are not complete yet.
#[derive(Debug, Default)]
pub(super) struct ReplyBuilder {
    /// Outermost first.
    open: Vec<OpenAggregate>,
    /// The unused rest of the allocation that small strings share.
    chunk: BytesMut,
    shared_bytes: usize,
    /// The size of the reply so far, and the size at which the meter has last admitted it.
    bytes: usize,
    admitted_bytes: usize,
}

impl ReplyBuilder {
    /// Begins an aggregate of `length` pairs or elements. Returns the whole reply if that completes it.
    pub(super) fn begin(&mut self, kind: Aggregate, length: usize) -> Option<Reply> {
        if length == 0 {
            return self.push(kind.of(Vec::new()));
        }
        let length = if matches!(kind, Aggregate::Array | Aggregate::Set) { length } else { length.saturating_mul(2) };
        // Counting all elements now refuses a reply with too many before any is written.
        if self.grow(length.saturating_mul(size_of::<Reply>())) {
            let elements = Vec::with_capacity(length.min(MAX_RESERVED_ELEMENTS));
            self.open.push(OpenAggregate { kind, elements, length });
        }
        None
    }

    /// Counts further bytes of the reply. Returns whether it has room for them.
    #[inline]
    fn grow(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        self.bytes - self.admitted_bytes < METERED_BYTES || self.ask_meter()
    }

    #[cold]
    fn ask_meter(&mut self) -> bool {
        let has_room = meter::check_reply(self.bytes, false).is_ok();
        if has_room {
            self.admitted_bytes = self.bytes;
        } else {
            self.open.clear();
        }
        has_room
    }

    /// Adds an element and closes the aggregates that it completes. Returns the whole reply once it is complete.
    pub(super) fn push(&mut self, mut reply: Reply) -> Option<Reply> {
        while let Some(open) = self.open.last_mut() {
            open.elements.push(reply);
            if open.elements.len() < open.length {
                return None;
            }
            reply = open.kind.of(std::mem::take(&mut open.elements));
            self.open.pop();
        }
        Some(reply)
    }

    /// Copies a small string into the shared allocation. None for a large one, which the caller provides.
    pub(super) fn share(&mut self, bytes: &[u8]) -> Option<Bytes> {
        if bytes.len() > MAX_SHARED_BYTES {
            return (!self.grow(bytes.len())).then(Bytes::new);
        }
        if self.chunk.capacity() < bytes.len() {
            self.chunk = BytesMut::with_capacity(self.shared_bytes.clamp(MAX_SHARED_BYTES, MAX_CHUNK_BYTES));
            self.grow(self.chunk.capacity());
        }
        self.shared_bytes += bytes.len();
        self.chunk.extend_from_slice(bytes);
        Some(self.chunk.split().freeze())
    }
}
