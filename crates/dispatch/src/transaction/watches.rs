//! The keys that a connection watches, with the tokens that their heads gave it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_engine::commands::cross_range::exec_request;
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::transaction::{WatchToken, unwatch_request};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_types::{Address, Database, RangeId};

use crate::errors;

/// The limit on the memory of a connection's watched keys, here and at their heads. It admits fewer keys than the table of one head
/// holds, because `EXEC` could never succeed with more.
const MAX_BYTES: usize = 24 << 20;

/// The memory of a watched key at its head.
const HEAD_OVERHEAD: usize = 192;

/// The memory of a watched key besides its name.
const KEY_OVERHEAD: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Watches {
    /// A key has no token if its `WATCH` timed out or was relocated.
    keys: BTreeMap<(RangeId, Bytes), Option<WatchToken>>,
    /// Whether a `WATCH` of a moving key has replied `OK` without watching it. `EXEC` must then fail, even if the key is watched again.
    was_relocated: bool,
    bytes: usize,
    releases: Vec<RangeRequest>,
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

    /// Whether a `WATCH` has timed out or was relocated. A client that has pipelined it must not commit unguarded.
    pub fn has_failed(&self) -> bool {
        self.was_relocated || self.keys.values().any(Option::is_none)
    }

    /// Those of the keys that have no token yet, each once, by range. They are copied, so that they do not keep an input buffer alive.
    pub fn unwatched(&self, locator: Locator<'_>, keys: &[Bytes]) -> Result<Vec<(RangeId, Vec<Bytes>)>, Reply> {
        let is_new = |key: &&Bytes| self.keys.get(&(locator.range_of(key), (*key).clone())).is_none_or(Option::is_none);
        let (mut new, mut bytes) = (BTreeSet::new(), self.memory() + self.len() * HEAD_OVERHEAD);
        for key in keys.iter().filter(is_new) {
            bytes += if new.insert(key) { key.len() + KEY_OVERHEAD + HEAD_OVERHEAD } else { 0 };
            if bytes > MAX_BYTES {
                return Err(too_many_keys());
            }
        }
        let mut ranges: BTreeMap<RangeId, Vec<Bytes>> = BTreeMap::new();
        new.into_iter()
            .for_each(|key| ranges.entry(locator.range_of(key)).or_default().push(Bytes::copy_from_slice(key)));
        Ok(ranges.into_iter().collect())
    }

    /// Takes the reply to a `WATCH`, which is an array if several heads were asked. `relocated` has the indexes of those that
    /// have answered that the keys are moving. Returns the client's reply.
    pub fn record_all(&mut self, ranges: Vec<(RangeId, Vec<Bytes>)>, relocated: &[u32], reply: Reply) -> Reply {
        let replies = if let Reply::Array(replies) = reply { replies } else { vec![reply; ranges.len()] };
        let answers = (0..).zip(ranges).zip(replies);
        let recorded =
            answers.map(|((index, (range, keys)), reply)| self.record(range, keys, reply, relocated.contains(&index)));
        recorded.filter(|reply| *reply != Reply::ok()).last().unwrap_or_else(Reply::ok)
    }

    fn record(&mut self, range: RangeId, keys: Vec<Bytes>, reply: Reply, is_moving: bool) -> Reply {
        let token = if let Reply::Bulk(token) = &reply { WatchToken::parse(token) } else { None };
        // The `EXEC` fails as if a key had changed. The keys are fetched meanwhile, so that the client's next try can watch them.
        self.was_relocated |= is_moving;
        self.releases.extend(is_moving.then(|| fetch(&keys)));
        if token.is_some() || errors::is_for_waiting(&reply) {
            for key in keys {
                let length = key.len();
                self.bytes += if self.keys.insert((range, key), token).is_none() { length } else { 0 };
            }
        }
        if token.is_some() || is_moving { Reply::ok() } else { reply }
    }

    /// Stops watching, and returns the keys with their tokens by range.
    pub fn take(&mut self) -> BTreeMap<RangeId, Vec<(Bytes, WatchToken)>> {
        let mut ranges: BTreeMap<RangeId, Vec<_>> = BTreeMap::new();
        for ((range, key), token) in std::mem::take(&mut self.keys) {
            if let Some(token) = token {
                ranges.entry(range).or_default().push((key, token));
            }
        }
        self.was_relocated = false;
        self.bytes = 0;
        ranges
    }

    /// Stops watching, and prepares the requests that tell the heads.
    pub fn release(&mut self) {
        let watched = self.take();
        self.add_releases(releases(watched));
    }

    pub fn add_releases(&mut self, requests: Vec<RangeRequest>) {
        self.releases.extend(requests);
    }

    pub fn take_releases(&mut self) -> Vec<RangeRequest> {
        std::mem::take(&mut self.releases)
    }
}

fn too_many_keys() -> Reply {
    let (mib, overhead) = (MAX_BYTES >> 20, KEY_OVERHEAD + HEAD_OVERHEAD);
    Reply::error(format!(
        "ERR too many watched keys: those of a connection may take {mib} MiB, with {overhead} bytes added to each"
    ))
}

/// A transaction that only uses keys of database 0, and so brings them to their destinations. Only a write does that.
fn fetch(keys: &[Bytes]) -> RangeRequest {
    let exists = std::iter::once(Bytes::from_static(b"EXISTS")).chain(keys.iter().cloned()).collect();
    let words = exec_request(Vec::new(), vec![exists]);
    RangeRequest::command(Address::Coordinator(Database::ZERO), words, true)
}

/// The requests that tell the heads of keys that are no longer watched.
pub(super) fn releases(watched: BTreeMap<RangeId, Vec<(Bytes, WatchToken)>>) -> Vec<RangeRequest> {
    let request = |(range, watched)| RangeRequest::command(range, unwatch_request(watched), false);
    watched.into_iter().map(request).collect()
}
