//! No pub/sub message or keyspace notification is sent for a write that is then lost.
//!
//! Each test write increments a counter key, the *ledger*, and publishes the new value as an *entry*. All serving replicas must
//! have that value at that instant. If the write were lost later, another one would publish the same number. The check starts
//! over for a range that has lost all its replicas.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::ownership::Chain;

use super::acknowledged::{Era, era};
use super::{Checker, Fact};
use crate::clock::Time;

/// A value of the test counter (the ledger), as a head publishes it in a pub/sub message or keyspace notification.
#[derive(Clone, Copy, Debug)]
pub struct AnnouncedEntry<'a> {
    /// The channel of the message or notification.
    pub channel: &'a Bytes,
    /// The counter value that is published.
    pub number: i64,
    /// The chain of the counter's range, as the publishing head knows it.
    pub chain: &'a Chain,
    /// The lowest value of the counter on any serving replica. None if the range may have lost writes since `chain`.
    pub shortest_ledger: Option<i64>,
}

impl AnnouncedEntry<'_> {
    /// Whether `later` must have every write that `earlier` acknowledged: no forced takeover or loss of all replicas lies between.
    pub fn continues(later: &Chain, earlier: &Chain) -> bool {
        era(later.epoch, later.generation) == era(earlier.epoch, earlier.generation)
    }
}

/// Checks that a published counter value is already on all serving replicas, and is published only once.
#[derive(Debug, Default)]
pub struct Announcements {
    seen: BTreeSet<(Era, Bytes, i64)>,
}

impl Checker for Announcements {
    fn name(&self) -> &'static str {
        "announcements"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Announced(AnnouncedEntry { channel, number, chain, shortest_ledger }) = fact else { return Ok(()) };
        if let Some(entries) = shortest_ledger.filter(|entries| entries < number) {
            return Err(format!("entry {number} is announced on {channel:?} while a replica has {entries}: {chain:?}"));
        }
        match self.seen.insert((era(chain.epoch, chain.generation), (*channel).clone(), *number)) {
            true => Ok(()),
            false => Err(format!("entry {number} is announced twice on {channel:?}: {chain:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::RangeId;

    use super::super::same_dictionary::tests::dictionary;
    use super::*;

    #[test]
    fn an_early_announcement_and_a_repeated_one_are_found() {
        let (mut checker, dictionary, channel) = (Announcements::default(), dictionary(2), Bytes::from("c"));
        let mut announce = |number, entries| {
            let chain = dictionary.chain(RangeId(0));
            let entry = AnnouncedEntry { channel: &channel, number, chain, shortest_ledger: Some(entries) };
            checker.observe(Time(0), &Fact::Announced(&entry))
        };
        assert_eq!(announce(1, 2), Ok(()));
        assert!(announce(3, 2).unwrap_err().contains("while a replica has 2"));
        assert!(announce(1, 3).unwrap_err().contains("twice"));
    }
}
