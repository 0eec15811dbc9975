//! Sends a value that is larger than a chunk to a joiner in pieces, which bounds the size of each frame and the length of each step.
//!
//! All pieces come from the value as it was when the first was sent. Before each piece, all writes so far have been sent on the same lane.
//! So if the key has been overwritten or deleted, the remaining pieces are skipped: the joiner has received that as a write. A change of the
//! TTL alone has no effect at the joiner, which lacks the key until then. So the last piece carries the current expiry.

use bytes::Bytes;

use crate::chain::{Context, RangeReplica};
use keyval_engine::keyspace::{Keyspace, RecordKey};
use keyval_messages::chain::{ChainMessage, Change, ChangeRef, DataRef, RecordKind};

/// The most memory reserved up front for a value. No client can write a larger one.
const MAX_RESERVED_BYTES: u64 = 512 << 20;

/// A long string or element on its way to a joiner.
#[derive(Clone, Debug)]
pub(super) struct LargeValue {
    record: RecordKey,
    data: Bytes,
    sent: usize,
}

/// A piece of a large value.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    /// Empty except in the first piece, because a key may be long too.
    pub key: Bytes,
    /// The offset of `data` in the value.
    pub offset: u64,
    pub data: Bytes,
    /// Set in the last piece only: the key's expiry, if it has one.
    pub end: Option<Option<u64>>,
    /// The length of the whole value, or 0 if the sender did not give it.
    pub size: u64,
    pub is_element: bool,
}

/// A large value that a joiner is reassembling from its pieces.
#[derive(Clone, Debug)]
pub(super) struct PartialValue {
    key: Bytes,
    data: Vec<u8>,
}

impl LargeValue {
    /// The value of a change, if it is a string or an element and exceeds the limit. Collection records are never long.
    pub fn of(change: &Change, limit: usize) -> Option<Self> {
        let (Change::Put(key, value) | Change::PutElement(key, value)) = change else { return None };
        let record = RecordKey { key: key.clone(), is_element: matches!(change, Change::PutElement(..)) };
        (value.data.len() > limit).then(|| Self { record, data: value.data.clone(), sent: 0 })
    }

    pub fn record(&self) -> &RecordKey {
        &self.record
    }

    /// The next piece, and what is left after it. None if the record has another value by now.
    pub fn next(mut self, keyspace: &Keyspace, limit: usize) -> Option<(Piece, Option<Self>)> {
        let expires_ms = self.current_expiry(keyspace)?;
        let (from, until) = (self.sent, self.data.len().min(self.sent + limit));
        self.sent = until;
        let end = (until == self.data.len()).then_some(expires_ms);
        let key = if from == 0 { self.record.key.clone() } else { Bytes::new() };
        let (data, size, is_element) = (self.data.slice(from..until), self.data.len() as u64, self.record.is_element);
        Some((Piece { key, offset: from as u64, data, end, size, is_element }, end.is_none().then_some(self)))
    }

    /// The expiry of the record, if it still has this value.
    fn current_expiry(&self, keyspace: &Keyspace) -> Option<Option<u64>> {
        let RecordKey { key, is_element } = &self.record;
        match is_element {
            true => keyspace.element(key).filter(|it| it.still_holds(&self.data)).map(|it| it.expires_ms),
            false => keyspace
                .peek(key)
                .filter(|it| !it.is_collection() && it.still_holds(&self.data))
                .map(|it| it.expires_ms),
        }
    }
}

impl Piece {
    pub fn into_message(self, streaming: u32, part: u32) -> ChainMessage {
        let Self { key, offset, data, end, size, is_element } = self;
        let (last, expires_ms) = (end.is_some(), end.flatten());
        match is_element {
            true => ChainMessage::ElementPiece { streaming, part, key, offset, data, last, expires_ms, size },
            false => ChainMessage::Piece { streaming, part, key, offset, data, last, expires_ms, size },
        }
    }
}

impl RangeReplica {
    /// Handles a piece of a large value from the source.
    pub(super) fn on_piece(&mut self, streaming: u32, part: u32, piece: Piece, ctx: &mut Context) {
        if self.serves() || !self.is_next_part(streaming, part, ctx) {
            return;
        }
        let Some(predecessor) = &mut self.predecessor else { return };
        if piece.offset == 0 {
            // Reserve all the memory at once. A growing buffer would be copied repeatedly while clients wait.
            let data = Vec::with_capacity(piece.size.min(MAX_RESERVED_BYTES) as usize);
            predecessor.assembling = Some(Box::new(PartialValue { key: piece.key.clone(), data }));
        }
        let fits = |it: &&mut PartialValue| it.data.len() as u64 == piece.offset;
        // A piece out of order is ignored and not confirmed, so the source eventually restarts the transfer.
        let Some(assembling) = predecessor.assembling.as_deref_mut().filter(fits) else { return };
        assembling.data.extend_from_slice(&piece.data);
        if let Some(expires_ms) = piece.end {
            let (key, mut data) = (assembling.key.clone(), std::mem::take(&mut assembling.data));
            data.shrink_to_fit();
            predecessor.assembling = None;
            self.keyspace.tick(ctx.instant().seconds());
            let kind = if piece.is_element { RecordKind::Element } else { RecordKind::String };
            self.apply(ChangeRef::put(kind, &key, DataRef::Alone(&data.into()), expires_ms), ctx);
        }
        self.finish_part(false, ctx);
    }

    /// Discards a partly received value, because the source has moved on to other keys.
    pub(super) fn forget_pieces(&mut self) {
        if let Some(predecessor) = &mut self.predecessor {
            predecessor.assembling = None;
        }
    }
}
