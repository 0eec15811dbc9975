//! A value of any data type, where the keyspace holds it.

use super::registry::{Variant, with_type};
use super::{DataType, Kind, Value};
use crate::keyspace::{Collection, Entry, Keyspace};
use crate::rdb::{self, Encoder};

/// A read-only view of a key's value, whatever its type.
#[derive(Clone, Copy, Debug)]
pub struct StoredValue<'a> {
    /// The key's record.
    pub entry: Entry<'a>,
    /// Its collection. Only a plain string has none.
    pub elements: Option<Collection<'a>>,
}

impl<'a> StoredValue<'a> {
    /// The value of an entry of this keyspace.
    pub fn of(keyspace: &'a Keyspace, entry: Entry<'a>) -> Self {
        Self { entry, elements: keyspace.collection(entry) }
    }

    /// The collection of a value that is not a string.
    pub(super) fn collection(self) -> Collection<'a> {
        self.elements.expect("only a string is stored without a collection")
    }

    /// The value's data type.
    pub fn kind(self) -> Kind {
        self.elements.map_or(Kind::String, Collection::kind)
    }

    /// Copies the value, with the items that have expired and are not deleted yet.
    pub fn to_value(self) -> Value {
        with_type!(self.kind(), T => T::to_value(T::read(self)))
    }

    /// What `OBJECT ENCODING` replies.
    pub fn encoding(self) -> &'static str {
        with_type!(self.kind(), T => T::encoding(self))
    }

    /// What `STRLEN`, `XLEN`, `HLEN` and their relatives reply.
    pub fn length(self) -> usize {
        with_type!(self.kind(), T => T::stored_length(self))
    }

    /// The payload that `DUMP` replies.
    pub fn dump(self) -> Vec<u8> {
        let mut encoder = Encoder::default();
        let version = with_type!(self.kind(), T => T::dump(self, &mut encoder));
        rdb::add_footer(encoder.output, version.number())
    }
}
