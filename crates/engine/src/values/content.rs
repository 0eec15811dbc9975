//! The shape of a value as plain data: one byte string, or a sequence of items that can be cut anywhere.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::scalars::Blob;

/// Limits for one line of an export and for one write to a mesh. A larger item gets a batch of its own.
pub(super) const MAX_BATCH_ITEMS: usize = 1_000;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The unit in which a value is exported and written, such as a field of a hash.
///
/// Its serialized form is the export format. CBOR numbers fields and variants, so add new ones only at the end.
pub trait Item: Clone + Debug + PartialEq + Serialize + DeserializeOwned + 'static {
    /// The byte strings that the item consists of, such as a hash field's name and value.
    fn blobs(&self) -> impl Iterator<Item = &Blob>;

    /// When the item expires, in Unix milliseconds.
    fn expires_ms(&self) -> Option<u64> {
        None
    }
}

impl Item for Blob {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [self].into_iter()
    }
}

/// A value as plain data, or a part of one.
pub trait Content: Clone + Debug + PartialEq + Serialize + DeserializeOwned + 'static {
    /// What it consists of.
    type Item: Item;

    /// Its items, in order.
    fn items(&self) -> &[Self::Item];

    /// Whether a value may come in several parts.
    fn has_parts(&self) -> bool;

    /// Appends the next part. Returns false if a value cannot have parts.
    fn append_part(&mut self, part: Self) -> bool;

    /// Cuts the content into parts within the limits of a batch.
    fn into_batches(self) -> Vec<Self>;
}

impl Content for Blob {
    type Item = Self;

    fn items(&self) -> &[Self] {
        std::slice::from_ref(self)
    }

    fn has_parts(&self) -> bool {
        false
    }

    fn append_part(&mut self, _part: Self) -> bool {
        false
    }

    fn into_batches(self) -> Vec<Self> {
        vec![self]
    }
}

impl<T: Item> Content for Vec<T> {
    type Item = T;

    fn items(&self) -> &[T] {
        self
    }

    fn has_parts(&self) -> bool {
        true
    }

    fn append_part(&mut self, part: Self) -> bool {
        self.extend(part);
        true
    }

    fn into_batches(self) -> Vec<Self> {
        let lengths: Vec<usize> = batches(&self).map(<[T]>::len).collect();
        let mut items = self.into_iter();
        lengths.into_iter().map(|length| items.by_ref().take(length).collect()).collect()
    }
}

/// Splits items into consecutive batches within the limits.
pub(super) fn batches<T: Item>(mut rest: &[T]) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = rest.iter().take(MAX_BATCH_ITEMS).take_while(|item| {
            bytes += item.blobs().map(|blob| blob.len()).sum::<usize>();
            bytes <= MAX_BATCH_BYTES
        });
        let length = fitting.count().max(1);
        rest.split_off(..length)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_bounded_by_count_and_by_size() {
        let lengths = |sizes: &[usize]| {
            let elements: Vec<Blob> = sizes.iter().map(|size| Blob(vec![0; *size].into())).collect();
            batches(&elements).map(<[Blob]>::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[]), [0; 0]);
        assert_eq!(lengths(&[1; 2_001]), [1_000, 1_000, 1]);
        assert_eq!(lengths(&[1, MAX_BATCH_BYTES + 1, MAX_BATCH_BYTES - 1, 1, 1]), [1, 1, 2, 1]);
    }
}
