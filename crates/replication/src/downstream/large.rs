//! Sends a value that is larger than a chunk to a joining replica in pieces, which bounds the size of each frame and the time spent
//! on it.
//!
//! All pieces come from the value as it was when the first was sent. Before each piece, all writes so far have been sent on the
//! same connection. So if the key has been overwritten or deleted, the remaining pieces are skipped: the joining replica has
//! received that as a write. A change of the TTL alone has no effect there, because the key does not exist until its last piece. So
//! the last piece carries the current expiry.

use bytes::Bytes;

use keyval_engine::keyspace::{Keyspace, RecordKey};
use keyval_messages::chain::{ChainMessage, Change};

/// A long string or collection element that is being sent to a joining replica in pieces.
#[derive(Clone, Debug)]
pub(super) struct LargeValue {
    record: RecordKey,
    data: Bytes,
    sent: usize,
}

/// A piece of a large value.
#[derive(Clone, Debug)]
pub(crate) struct Piece {
    /// The value's key. It is sent with the first piece only and is empty in the others, because a key may be long too.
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

    /// The next piece, and what is left to send after it. None if the value has since been overwritten or deleted.
    pub fn next(mut self, keyspace: &Keyspace, limit: usize) -> Option<(Piece, Option<Self>)> {
        let expires_ms = self.current_expiry(keyspace)?;
        let (from, until) = (self.sent, self.data.len().min(self.sent + limit));
        self.sent = until;
        let end = (until == self.data.len()).then_some(expires_ms);
        let key = if from == 0 { self.record.key.clone() } else { Bytes::new() };
        let (data, size, is_element) = (self.data.slice(from..until), self.data.len() as u64, self.record.is_element);
        Some((Piece { key, offset: from as u64, data, end, size, is_element }, end.is_none().then_some(self)))
    }

    /// The current expiry of the key or element. The outer None means that the value has been overwritten or deleted.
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
