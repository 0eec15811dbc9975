//! The compressed strings and packed collections of one keyspace.
//!
//! Such a value is a [`Prefix`] and a zstd frame. The prefix has all that scans, expiry, eviction and
//! deletion need, so those decompress nothing.

use std::sync::Arc;

use bytes::Bytes;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::DataRef;

use super::copies::Copies;
use super::{Codebook, Sizes};
use crate::keyspace::{Entry, Hint, Keyspace};

/// Marks in the encoded length that an expiry follows.
const EXPIRY_BIT: u32 = 1 << 23;

/// Encoded as the first byte, the codebook, three bytes of length, and eight of expiry if there is one.
#[derive(Clone, Copy, Debug)]
pub(in crate::keyspace) struct Prefix {
    /// Of the plain value. It stays first, because it has a collection's kind.
    first_byte: u8,
    /// An index into the keyspace's codebooks.
    codebook: u8,
    /// Of the plain value.
    pub length: usize,
    /// When the first field of a packed hash expires.
    pub field_expiry: Option<u64>,
}

impl Prefix {
    /// The prefix and the frame of a compressed value.
    pub fn split(stored: &[u8]) -> (Self, &[u8]) {
        let (&[first_byte, codebook, low, middle, high], mut frame) =
            stored.split_first_chunk().expect("a compressed value has a prefix");
        let length = u32::from_le_bytes([low, middle, high, 0]);
        let mut field_expiry = None;
        if length & EXPIRY_BIT != 0 {
            let (expiry, rest) = frame.split_first_chunk().expect("the expiry follows");
            field_expiry = Some(u64::from_le_bytes(*expiry));
            frame = rest;
        }
        (Self { first_byte, codebook, length: (length & !EXPIRY_BIT) as usize, field_expiry }, frame)
    }

    fn join(self, frame: &[u8]) -> Vec<u8> {
        let length = self.length as u32 | if self.field_expiry.is_some() { EXPIRY_BIT } else { 0 };
        let [low, middle, high, _] = length.to_le_bytes();
        let expiry = self.field_expiry.map(u64::to_le_bytes);
        [&[self.first_byte, self.codebook, low, middle, high], expiry.as_slice().as_flattened(), frame].concat()
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::keyspace) struct CompressedValues {
    /// Only the walk changes the list, so an index stays valid throughout a transaction.
    codebooks: Vec<Option<UsedCodebook>>,
    sizes: Sizes,
    copies: Copies<Bytes>,
}

#[derive(Clone, Debug)]
struct UsedCodebook {
    codebook: Arc<Codebook>,
    values: usize,
}

impl CompressedValues {
    pub fn sizes(&self) -> Sizes {
        self.sizes
    }

    /// The plain form of a value, which stays until the copies are released.
    #[inline(never)]
    pub fn copy_of(&self, stored: &[u8]) -> &Bytes {
        self.copies.get_or_make(stored, Prefix::split(stored).0.length, || self.decompress(stored).into())
    }

    pub fn decompress(&self, stored: &[u8]) -> Vec<u8> {
        let (prefix, frame) = Prefix::split(stored);
        self.codebook_of(stored).decompress(frame, prefix.length)
    }

    pub fn codebook_of(&self, stored: &[u8]) -> &Arc<Codebook> {
        let used = self.codebooks[usize::from(Prefix::split(stored).0.codebook)].as_ref();
        &used.expect("a codebook stays while a value uses it").codebook
    }

    pub fn release_copies(&mut self) {
        self.copies.release();
    }

    /// Counts a value that is being stored.
    pub fn add(&mut self, stored: &[u8]) {
        let (prefix, _) = Prefix::split(stored);
        *self.users_of(prefix) += 1;
        self.sizes += Sizes { plain: prefix.length, stored: stored.len() };
    }

    /// Counts a value that is being replaced or deleted.
    pub fn remove(&mut self, stored: &[u8]) {
        let (prefix, _) = Prefix::split(stored);
        *self.users_of(prefix) -= 1;
        self.sizes -= Sizes { plain: prefix.length, stored: stored.len() };
    }

    fn users_of(&mut self, prefix: Prefix) -> &mut usize {
        &mut self.codebooks[usize::from(prefix.codebook)].as_mut().expect("the codebook is listed").values
    }

    /// Lists a codebook, and returns its index. None if all indexes are in use.
    pub(super) fn index_of(&mut self, codebook: &Arc<Codebook>) -> Option<u8> {
        let is_same = |used: &UsedCodebook| Arc::ptr_eq(&used.codebook, codebook) || planted::is(Bug::WrongCodebook);
        if let Some(index) = self.codebooks.iter().position(|used| used.as_ref().is_some_and(is_same)) {
            return Some(index as u8);
        }
        let free = self.codebooks.iter().position(Option::is_none).unwrap_or(self.codebooks.len());
        let index = u8::try_from(free).ok()?;
        self.codebooks.resize(self.codebooks.len().max(free + 1), None);
        self.codebooks[free] = Some(UsedCodebook { codebook: codebook.clone(), values: 0 });
        Some(index)
    }

    pub(super) fn drop_unused_codebooks(&mut self) {
        for used in &mut self.codebooks {
            used.take_if(|used| used.values == 0);
        }
    }
}

/// The stored form of a plain entry that was compressed into `frame`.
pub(super) fn stored_form(plain: Entry<'_>, codebook: u8, frame: &[u8]) -> Vec<u8> {
    let data = plain.data();
    Prefix { first_byte: data[0], codebook, length: data.len(), field_expiry: plain.expiries().field }.join(frame)
}

/// A compressed value that a transaction has replaced, and keeps for a rollback.
#[derive(Clone, Debug)]
pub(crate) struct SavedValue {
    stored: Bytes,
    expires_ms: Option<u64>,
    is_collection: bool,
}

impl SavedValue {
    /// None if the entry is plain.
    #[inline]
    pub fn of(entry: Entry<'_>) -> Option<Box<Self>> {
        let Entry { raw_value, expires_ms, is_collection, .. } = entry;
        entry.is_compressed().then(|| Box::new(Self { stored: raw_value.to_bytes(), expires_ms, is_collection }))
    }

    /// Puts the value back into the keyspace that it came from.
    pub fn restore(&self, keyspace: &mut Keyspace, hint: Hint, key: &[u8]) {
        // Storing an entry reads only its prefix, and the keyspace's own codebooks cannot be lent meanwhile.
        let no_codebooks = CompressedValues::default();
        let plain = Entry::plain(key, DataRef::Alone(&self.stored), self.expires_ms, self.is_collection);
        keyspace.put(hint, Entry { compressed: Some(&no_codebooks), ..plain });
        keyspace.compressed.as_mut().expect("only the walk drops codebooks").add(&self.stored);
    }
}
