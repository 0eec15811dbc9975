//! The request with which `INFO` asks a head for the size of its range. It needs feature level 7, and no client can send it.

use keyval_messages::client::{CommandArgs, Reply, Request};

use crate::chain::RangeReplica;

const NAME: &[u8] = b"KEYCOUNT";

/// The arguments of the `KEYCOUNT` request. Its reply is the number of keys, as for `DBSIZE`, and the number of those with an expiry.
pub fn key_count_request() -> CommandArgs {
    std::iter::once(bytes::Bytes::from_static(NAME)).collect()
}

impl RangeReplica {
    /// The reply, if the request is a [`key_count_request`].
    pub(super) fn key_count_reply(&self, request: &Request) -> Option<Reply> {
        let counts = || [self.keyspace.len(), self.keyspace.expiring()].map(|count| Reply::Integer(count as i64));
        (*request.words == [NAME]).then(|| Reply::Array(counts().into()))
    }
}
