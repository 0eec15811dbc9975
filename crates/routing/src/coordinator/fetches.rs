//! Moves the keys that read-only transactions have found at their sources, ahead of the sweep.
//!
//! A read does not move its keys itself, so that it cannot fail as a write can. Without a fetch, every `MGET` of a hot key would be a
//! transaction until the sweep reached that key. A coordinator runs one fetch at a time. Nothing relies on its success.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_types::{Address, Database};

/// The most keys of one fetch. Further ones are dropped, and come back if they are read again.
const MAX_KEYS: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Fetches {
    wanted: BTreeSet<Bytes>,
    is_running: bool,
}

impl Fetches {
    pub fn want(&mut self, keys: &[Bytes]) {
        let room = MAX_KEYS - self.wanted.len();
        self.wanted.extend(keys.iter().take(room).cloned());
    }

    /// The transaction that is to start now, if any. Call [`Fetches::on_end`] when it is over.
    pub fn start(&mut self) -> Option<RangeRequest> {
        if self.is_running || self.wanted.is_empty() {
            return None;
        }
        self.is_running = true;
        let pull = RangeOperation::Pull(std::mem::take(&mut self.wanted).into_iter().collect());
        Some(RangeRequest::without_command(Address::Coordinator(Database::ZERO), pull, true))
    }

    pub fn on_end(&mut self) {
        self.is_running = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bounded_fetch_runs_at_a_time() {
        let keys: Vec<Bytes> = (0..2 * MAX_KEYS).map(|number| number.to_string().into()).collect();
        let (mut fetches, length) = (Fetches::default(), |request: RangeRequest| request.contents().len());
        fetches.want(&keys);
        assert_eq!(fetches.start().map(length), Some(MAX_KEYS));
        fetches.want(&keys[..1]);
        fetches.want(&keys[..1]);
        assert!(fetches.start().is_none());
        fetches.on_end();
        assert_eq!(fetches.start().map(length), Some(1));
    }
}
