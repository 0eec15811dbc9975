//! A digest of a key's logical content: the same however a node stores the key, and in whichever order it was built.
//!
//! Manifests record these digests, so they never change. That of a string equals the keyspace's, which `keyval ctl verify` prints.

use super::value::Key;

/// The digest of one key, with its value and expiry. The digest of a mesh is the wrapping sum of those of its keys.
pub fn of(key: &Key) -> u64 {
    key.value.digest(&key.name, key.expires_ms)
}
