//! The reply with which a head tells `INFO` the size of its range.

use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;

/// The number of keys, as for `DBSIZE`, and the number of those with an expiry.
pub(super) fn key_count_reply(keyspace: &Keyspace) -> Reply {
    Reply::Array([keyspace.len(), keyspace.expiring()].map(|count| Reply::Integer(count as i64)).into())
}
