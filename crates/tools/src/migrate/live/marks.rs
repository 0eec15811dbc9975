//! The keys whose commands must not be replayed.
//!
//! A *stale* key may be wrong in the mesh, and waits to be copied from the source. The copy comes with the offset at which it was
//! read. Until the stream reaches that offset the key is *ahead*: its copy already contains the commands that arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;

/// A key of the source: its database number and its name.
pub type Key = (u64, Bytes);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The mesh has the value that the source had just before the command, so the command can be replayed.
    InStep,
    Stale,
    /// The key was copied after the source ran the command, so the command must be skipped.
    Ahead,
}

#[derive(Default)]
pub struct Marks {
    stale: BTreeSet<Key>,
    /// The copied keys that are newer than the replay, each with the shard and replication offset at which it was read.
    ahead: BTreeMap<Key, (usize, u64)>,
    stale_since: Option<Instant>,
}

impl Marks {
    /// The state of a key for the command that ends at `offset` in the stream of `shard`.
    pub fn state(&self, key: &Key, shard: usize, offset: u64) -> State {
        match self.ahead.get(key) {
            _ if self.stale.contains(key) => State::Stale,
            Some(&(copied_from, copied_at)) if copied_from == shard && offset <= copied_at => State::Ahead,
            _ => State::InStep,
        }
    }

    pub fn mark(&mut self, key: &Key) {
        if !self.stale.contains(key) {
            self.ahead.remove(key);
            // Copy the name: it is a slice of a whole batch of commands, which it would otherwise keep in memory.
            self.stale.insert((key.0, Bytes::copy_from_slice(&key.1)));
            self.stale_since.get_or_insert_with(Instant::now);
        }
    }

    /// Schedules the keys whose copy is newer than the replay to be copied again, if `filter` accepts their database and shard.
    pub fn mark_ahead(&mut self, filter: impl Fn(u64, usize) -> bool) {
        let keys = self.ahead.iter().filter(|(key, (shard, _))| filter(key.0, *shard)).map(|(key, _)| key.clone());
        keys.collect::<Vec<_>>().iter().for_each(|key| self.mark(key));
    }

    pub fn record_copy(&mut self, key: Key, shard: usize, offset: u64) {
        self.stale.remove(&key);
        self.ahead.insert(key, (shard, offset));
        if self.stale.is_empty() {
            self.stale_since = None;
        }
    }

    /// Notes that a shard's replay has reached `offset`, so commands are replayed again for keys that were copied up to there.
    pub fn advance(&mut self, shard: usize, offset: u64) {
        self.ahead.retain(|_, (copied_from, copied_at)| *copied_from != shard || *copied_at > offset);
    }

    /// The keys that wait to be copied again, by database.
    pub fn stale(&self) -> BTreeMap<u64, Vec<Bytes>> {
        let mut keys: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
        self.stale.iter().for_each(|(database, name)| keys.entry(*database).or_default().push(name.clone()));
        keys
    }

    /// Since when some key has been waiting to be copied again. `None` if none is.
    pub fn stale_since(&self) -> Option<Instant> {
        self.stale_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_covers_the_commands_of_its_shard_up_to_its_offset() {
        let (mut marks, key) = (Marks::default(), (0, Bytes::from("k")));
        marks.mark(&key);
        assert_eq!(marks.state(&key, 0, 1), State::Stale);
        marks.record_copy(key.clone(), 0, 10);
        marks.advance(0, 9);
        assert_eq!([10, 11].map(|offset| marks.state(&key, 0, offset)), [State::Ahead, State::InStep]);
        assert_eq!(marks.stale_since(), None);
        marks.mark_ahead(|_, shard| shard == 0);
        assert_eq!(marks.state(&key, 0, 11), State::Stale);
    }
}
