//! What an archive must know of the records of collections, which otherwise only the engine interprets.
//!
//! The key of each record of a large collection begins with that collection's *serial number*, and
//! is longer. Deleting the serial number itself *drops* the collection: it deletes all those records.

use bytes::Bytes;

use crate::chain::{Change, ChangeRef};

/// Identifies a large collection within its range. It is big-endian.
pub type Serial = [u8; 7];

/// The bit in the first byte of a collection's value that marks a packed hash with expiries.
pub const EXPIRIES_BIT: u8 = 0x40;

/// The change that deletes all records of a large collection. It needs feature level 12.
pub fn drop_collection(serial: Serial) -> Change {
    Change::DeleteElement(Bytes::copy_from_slice(&serial))
}

/// The collection that a change drops.
#[inline]
pub fn dropped_by(change: ChangeRef<'_>) -> Option<Serial> {
    let ChangeRef::DeleteElement(key) = change else { return None };
    key.try_into().ok()
}

/// The collection that a change drops, or of which it puts or deletes a record.
#[inline]
pub fn serial_of(change: ChangeRef<'_>) -> Option<Serial> {
    change.key().filter(|_| change.is_element())?.first_chunk().copied()
}

/// Whether the stored value of a collection is a packed hash with expiries.
#[inline]
pub fn has_expiries(value: &[u8]) -> bool {
    value.first().is_some_and(|first| first & EXPIRIES_BIT != 0)
}

/// Whether a change puts a packed hash with expiries.
#[inline]
pub fn is_packed_with_expiries(change: ChangeRef<'_>) -> bool {
    matches!(change, ChangeRef::PutCollection(_, value, _) if has_expiries(value.slice()))
}

/// Whether a release below feature level 12 would misread a change.
#[inline]
pub fn needs_level_12(change: ChangeRef<'_>) -> bool {
    is_packed_with_expiries(change) || dropped_by(change).is_some()
}
