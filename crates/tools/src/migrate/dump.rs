//! A key as the source dumps it.

use bytes::Bytes;
use keyval_engine::rdb::{self, Value};
use keyval_messages::client::Reply;

/// A key as `DUMP` returns it.
pub struct Dump {
    pub name: Bytes,
    /// The serialized value. `None` if the key does not exist.
    pub payload: Option<Bytes>,
    pub expires_ms: Option<u64>,
}

impl Dump {
    /// Builds a dump from the replies to `DUMP` and `PEXPIRETIME`.
    pub fn new(name: Bytes, payload: Reply, expiry: &Reply) -> Self {
        match (payload, expiry) {
            (Reply::Bulk(payload), Reply::Integer(time @ -1..)) => {
                Self { name, payload: Some(payload), expires_ms: u64::try_from(*time).ok() }
            }
            _ => Self { name, payload: None, expires_ms: None },
        }
    }

    pub fn decode(&self) -> Result<Option<Value>, rdb::DecodeError> {
        self.payload.as_ref().map(|payload| rdb::decode_payload(payload, usize::MAX)).transpose()
    }
}
