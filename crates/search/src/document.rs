//! How the library reads the server's keys.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
pub use keyval_types::document::{Document, FieldValue};

/// The keys of a worker, from which a query reads what the index does not keep.
pub trait Source {
    /// The current document of a key.
    fn document(&self, partition: u32, key: &[u8]) -> Option<Box<dyn Document + '_>>;

    /// Whether the documents of a partition can be read now. If not, a query leaves those that it
    /// must read until later, and [`document`](Self::document) is not called.
    fn is_readable(&self, _partition: u32) -> bool {
        true
    }

    /// Whether the query is to look at a key of the index. It asks at most once for each key.
    fn includes(&self, _partition: u32, _key: &Bytes) -> bool {
        true
    }

    /// Whether [`includes`](Self::includes) may refuse a key. If not, a query may count keys
    /// without asking.
    fn is_selective(&self) -> bool {
        false
    }
}

/// Returns the document that a query is looking at. Most queries never need it, so it is read from
/// the [`Source`] on the first call.
pub(crate) type LazyDocument<'a> = &'a dyn Fn() -> Option<&'a dyn Document>;

/// A hash as plain data, for checkers and tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainHash {
    /// The values by field name.
    pub fields: BTreeMap<Bytes, Bytes>,
    /// See [`Document::expires_at`].
    pub expires_at: Option<u64>,
}

impl Document for PlainHash {
    fn values(&self, identifier: &[u8]) -> Vec<FieldValue<'_>> {
        self.fields.get(identifier).map(|value| FieldValue::Text(Cow::Borrowed(value))).into_iter().collect()
    }

    fn fields(&self) -> Vec<(Bytes, Bytes)> {
        self.fields.clone().into_iter().collect()
    }

    fn expires_at(&self) -> Option<u64> {
        self.expires_at
    }
}

/// Plain hashes by key, whatever their partition.
impl Source for BTreeMap<Bytes, PlainHash> {
    fn document(&self, _partition: u32, key: &[u8]) -> Option<Box<dyn Document + '_>> {
        Some(Box::new(self.get(key)?.clone()))
    }
}
