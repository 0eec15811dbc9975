//! Merges the heads' results on the client's node.

use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_search::{Budget, Completion, Merge, Query, Rows};
use keyval_wire::codec;

use super::protocol::unreadable;

/// The units of a [`Budget`] for decoding a byte.
const BYTE_WORK: usize = 8;

/// Decodes the parts of a result and makes rows of them, in slices.
#[derive(Debug)]
pub struct Assembly {
    encoded: Vec<Bytes>,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Merge(Box<Merge>),
    Completion(Box<Completion>),
}

/// A merge that has all its rows already.
impl From<Merge> for Assembly {
    fn from(merge: Merge) -> Self {
        Self { encoded: Vec::new(), work: Work::Merge(Box::new(merge)) }
    }
}

impl Assembly {
    /// `parts` must be all those of a search.
    pub fn new(query: Arc<Query>, parts: Vec<Bytes>) -> Self {
        Self { encoded: parts, work: Work::Merge(Box::new(Merge::new(query))) }
    }

    /// `parts` must be all those of the search that has loaded the missing keys of `page`.
    pub fn completing(page: Rows, parts: Vec<Bytes>) -> Self {
        Self { encoded: parts, work: Work::Completion(Box::new(Completion::new(page))) }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        let decoded = match &self.work {
            Work::Merge(merge) => merge.memory(),
            Work::Completion(completion) => completion.memory(),
        };
        decoded + self.encoded.iter().map(Bytes::len).sum::<usize>()
    }

    /// Does some of the work, and returns the rows once they are complete.
    ///
    /// # Errors
    /// The client's error.
    pub fn step(&mut self, budget: &mut Budget) -> Result<Option<Rows>, Reply> {
        while let Some(part) = self.encoded.pop() {
            let partial = codec::decode(&part).map_err(|_| unreadable())?;
            match &mut self.work {
                Work::Merge(merge) => merge.add(partial),
                Work::Completion(completion) => completion.add(partial),
            }
            budget.spend(BYTE_WORK * part.len());
            if budget.is_spent() {
                return Ok(None);
            }
        }
        let outcome = match &mut self.work {
            Work::Merge(merge) => merge.step(budget),
            Work::Completion(completion) => completion.step(budget),
        };
        outcome.map_err(|error| Reply::error(error.to_string()))
    }

    /// Frees a part of an assembly that has failed or is abandoned. Returns true once little is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        self.encoded.clear();
        match &mut self.work {
            Work::Merge(merge) => merge.reclaim(budget),
            Work::Completion(completion) => completion.reclaim(budget),
        }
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
