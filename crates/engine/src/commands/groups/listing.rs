//! The listing of the keys that must leave a range.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_types::RangeId;

/// The reply to [`RangeOperation::ListMoving`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// Where the next request continues. Zero at the end of the range.
    pub cursor: u64,
    /// The keys that must leave, among those that the head has looked at.
    pub keys: Vec<Bytes>,
}

impl Listing {
    /// The request for the keys from `cursor` on, under this version of the table.
    pub fn request(range: RangeId, version: u64, cursor: u64, count: usize) -> RangeRequest {
        RangeRequest::without_command(range, RangeOperation::ListMoving { cursor, count }, false).planned_by(version)
    }

    /// The listing as a head sends it.
    pub fn into_reply(self) -> Reply {
        Reply::Array(
            std::iter::once(Reply::Integer(self.cursor as i64)).chain(self.keys.into_iter().map(Reply::Bulk)).collect(),
        )
    }

    /// The listing in a head's reply.
    ///
    /// # Errors
    /// Any other reply, such as an error.
    pub fn from_reply(reply: Reply) -> Result<Self, Reply> {
        let Reply::Array(items) = &reply else { return Err(reply) };
        let key = |item: &Reply| if let Reply::Bulk(key) = item { Some(key.clone()) } else { None };
        let listing = match items.split_first() {
            Some((Reply::Integer(cursor), keys)) => {
                keys.iter().map(key).collect::<Option<_>>().map(|keys| Self { cursor: *cursor as u64, keys })
            }
            _ => None,
        };
        listing.ok_or(reply)
    }
}
