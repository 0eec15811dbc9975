//! Takes the keys out of a keyspace as plain values.

use keyval_engine::keyspace::{self, Keyspace, readers};
use keyval_engine::values::StoredValue;

use super::Failure;
use super::scalars::Blob;
use super::value::Key;

/// Fails if a key has a type that this release does not know.
pub fn check_types(keyspace: &Keyspace) -> Result<(), Failure> {
    match keyspace.keys().find(|entry| !readers::has_known_type(*entry)) {
        Some(entry) => Err(Failure::Input(format!(
            "the key {} has an unknown type; use a newer keyval",
            Blob::copy_of(entry.key())
        ))),
        None => Ok(()),
    }
}

/// All keys, including those that have expired and were not deleted yet.
pub fn keys(keyspace: &Keyspace) -> impl Iterator<Item = Key> {
    keyspace.keys().map(|entry| key(keyspace, entry))
}

pub fn key(keyspace: &Keyspace, entry: keyspace::Entry<'_>) -> Key {
    Key { name: entry.to_key(), value: StoredValue::of(keyspace, entry).to_value(), expires_ms: entry.expires_ms }
}

#[cfg(test)]
mod tests {
    use keyval_messages::chain::{Change, Value};

    use super::*;

    #[test]
    fn an_unknown_type_is_an_error() {
        let mut keyspace = Keyspace::new();
        keyspace.apply(&Change::Put("string".into(), Value { data: "\x3f".into(), expires_ms: None }));
        assert!(check_types(&keyspace).is_ok());
        keyspace.apply(&Change::PutCollection("later".into(), Value { data: "\x3f".into(), expires_ms: None }));
        assert!(check_types(&keyspace).is_err_and(|failure| failure.to_string().contains("`later`")));
    }
}
