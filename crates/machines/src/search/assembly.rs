//! Merges the heads' results on the client's node.

use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_search::{Budget, Merge, Query, Rows};
use keyval_wire::codec;

use super::protocol::unreadable;

/// The units of a [`Budget`] for decoding a byte.
const BYTE_WORK: usize = 8;

/// Decodes and merges the parts of a result, in slices.
#[derive(Debug)]
pub struct Assembly {
    encoded: Vec<Bytes>,
    merge: Merge,
}

impl Assembly {
    /// `parts` must be all those of a search.
    pub fn new(query: Arc<Query>, parts: Vec<Bytes>) -> Self {
        Self { encoded: parts, merge: Merge::new(query) }
    }

    /// Does some of the work, and returns the rows once they are complete.
    ///
    /// # Errors
    /// The client's error.
    pub fn step(&mut self, budget: &mut Budget) -> Result<Option<Rows>, Reply> {
        while let Some(part) = self.encoded.pop() {
            self.merge.add(codec::decode(&part).map_err(|_| unreadable())?);
            budget.spend(BYTE_WORK * part.len());
            if budget.is_spent() {
                return Ok(None);
            }
        }
        self.merge.step(budget).map_err(|error| Reply::error(error.to_string()))
    }
}

/// A reply of the search library as one of the server.
pub fn to_reply(reply: keyval_search::Reply) -> Reply {
    use keyval_search::Reply::{Array, Bulk, Double, Integer, Map, Null};
    match reply {
        Null => Reply::Null,
        Integer(number) => Reply::Integer(number),
        Double(number) => Reply::Double(number),
        Bulk(bytes) => Reply::Bulk(bytes),
        Array(items) => Reply::Array(items.into_iter().map(to_reply).collect()),
        Map(pairs) => Reply::Map(pairs.into_iter().map(|(name, value)| (to_reply(name), to_reply(value))).collect()),
    }
}
