//! The keys that a connection watches, with the tokens that their heads gave it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_engine::commands::transaction::{WatchToken, unwatch_request};
use keyval_messages::client::{Reply, Request};
use keyval_types::RangeId;

use crate::errors;

pub(super) const MAX_KEYS: usize = 10_000;
const MAX_KEY_BYTES: usize = 4 << 20;

/// The memory of a watched key besides its name.
const KEY_OVERHEAD: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Watches {
    /// A key has no token if its `WATCH` timed out.
    keys: BTreeMap<(RangeId, Bytes), Option<WatchToken>>,
    bytes: usize,
    releases: Vec<Request>,
}

impl Watches {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    #[inline]
    pub fn memory(&self) -> usize {
        self.bytes + self.keys.len() * KEY_OVERHEAD
    }

    pub fn keys(&self) -> impl Iterator<Item = &(RangeId, Bytes)> {
        self.keys.keys()
    }

    /// Whether a `WATCH` has timed out. A client that has pipelined it must not commit unguarded.
    pub fn has_failed(&self) -> bool {
        self.keys.values().any(Option::is_none)
    }

    /// Those of the keys that have no token yet, each once. They are copied, so that they do not keep an input buffer alive.
    pub fn unwatched(&self, range: RangeId, keys: &[Bytes]) -> Result<Vec<Bytes>, Reply> {
        let is_new = |key: &&Bytes| self.keys.get(&(range, (*key).clone())).is_none_or(Option::is_none);
        let new: BTreeSet<&Bytes> = keys.iter().filter(is_new).collect();
        let bytes = self.bytes + new.iter().map(|key| key.len()).sum::<usize>();
        if self.len() + new.len() > MAX_KEYS || bytes > MAX_KEY_BYTES {
            let mib = MAX_KEY_BYTES >> 20;
            return Err(Reply::error(format!(
                "ERR too many watched keys: a connection watches at most {MAX_KEYS} keys of {mib} MiB together"
            )));
        }
        Ok(new.into_iter().map(|key| Bytes::copy_from_slice(key)).collect())
    }

    /// Takes the head's reply to a `WATCH`, and returns the client's.
    pub fn record(&mut self, range: RangeId, keys: Vec<Bytes>, reply: Reply) -> Reply {
        let token = if let Reply::Bulk(token) = &reply { WatchToken::parse(token) } else { None };
        if token.is_some() || errors::is_for_waiting(&reply) {
            for key in keys {
                let length = key.len();
                self.bytes += if self.keys.insert((range, key), token).is_none() { length } else { 0 };
            }
        }
        if token.is_some() { Reply::ok() } else { reply }
    }

    /// Stops watching, and returns the keys with their tokens by range.
    pub fn take(&mut self) -> BTreeMap<RangeId, Vec<(Bytes, WatchToken)>> {
        let mut ranges: BTreeMap<RangeId, Vec<_>> = BTreeMap::new();
        for ((range, key), token) in std::mem::take(&mut self.keys) {
            if let Some(token) = token {
                ranges.entry(range).or_default().push((key, token));
            }
        }
        self.bytes = 0;
        ranges
    }

    /// Stops watching, and prepares the requests that tell the heads.
    pub fn release(&mut self) {
        for (range, watched) in self.take() {
            self.releases.push(Request { range, words: unwatch_request(watched), write: false, session: 0 });
        }
    }

    pub fn take_releases(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.releases)
    }
}
