//! No message or notification is sent for a write that is then lost.
//!
//! Each write adds the next entry to a ledger and announces its number. All serving replicas must have the entry at that instant. If it
//! were lost later, another write would announce the same number. A range that has lost all its replicas starts over.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::ownership::Chain;

use super::acknowledged::{Era, era};
use super::{Checker, Fact};
use crate::clock::Time;

/// A ledger entry that a head announces.
#[derive(Clone, Copy, Debug)]
pub struct AnnouncedEntry<'a> {
    /// The channel of the message or notification.
    pub channel: &'a Bytes,
    /// The entry's number.
    pub number: i64,
    /// The chain as the head knows it.
    pub chain: &'a Chain,
    /// The fewest entries that a serving replica has. None if the range has started over since.
    pub shortest_ledger: Option<i64>,
}

impl AnnouncedEntry<'_> {
    /// Whether a chain must have every clean write of an earlier one.
    pub fn continues(later: &Chain, earlier: &Chain) -> bool {
        era(later.epoch, later.generation) == era(earlier.epoch, earlier.generation)
    }
}

/// Checks that an announced entry is on all replicas, and is announced only once.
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
