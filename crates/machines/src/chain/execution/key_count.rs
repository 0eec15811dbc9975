//! The request with which `INFO` asks a head for the size of its range. It needs feature level 7, and no client can send it.

use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::{CommandArgs, Reply};

pub(super) const KEY_COUNT: &[u8] = b"KEYCOUNT";

/// The arguments of the `KEYCOUNT` request. Its reply is the number of keys, as for `DBSIZE`, and the number of those with an expiry.
pub fn key_count_request() -> CommandArgs {
    std::iter::once(bytes::Bytes::from_static(KEY_COUNT)).collect()
}

/// The reply to a [`key_count_request`].
pub(super) fn key_count_reply(keyspace: &Keyspace) -> Reply {
    Reply::Array([keyspace.len(), keyspace.expiring()].map(|count| Reply::Integer(count as i64)).into())
}
