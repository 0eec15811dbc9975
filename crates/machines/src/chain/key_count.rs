//! The request with which `INFO` asks a head for the size of its range. It needs feature level 7, and no client can send it.

use keyval_messages::client::{CommandArgs, Reply};

use crate::chain::RangeReplica;

pub(super) const KEY_COUNT: &[u8] = b"KEYCOUNT";

/// The arguments of the `KEYCOUNT` request. Its reply is the number of keys, as for `DBSIZE`, and the number of those with an expiry.
pub fn key_count_request() -> CommandArgs {
    std::iter::once(bytes::Bytes::from_static(KEY_COUNT)).collect()
}

impl RangeReplica {
    /// The reply to a [`key_count_request`].
    pub(super) fn key_count_reply(&self) -> Reply {
        Reply::Array([self.keyspace.len(), self.keyspace.expiring()].map(|count| Reply::Integer(count as i64)).into())
    }
}
