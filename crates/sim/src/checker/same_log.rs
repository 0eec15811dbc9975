//! The agreed log is the same everywhere: what two disks know to be committed at one place of it is one record, of one term.
//!
//! `same_dictionary` compares what comes of the log, version by version; this one the log itself, seats and empty records too, also
//! of nodes that have not carried it out yet.

use std::collections::BTreeMap;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_messages::election::{Entry, Recovered};
use keyval_types::NodeId;

/// How many records are remembered: nodes that are further apart than this are not compared.
const REMEMBERED: usize = 4096;

/// Nodes that know a record to be committed know the same record.
#[derive(Debug, Default)]
pub struct SameLog {
    first: BTreeMap<u64, (NodeId, Entry)>,
    /// Up to where each node's log has been looked at.
    seen: BTreeMap<NodeId, u64>,
}

impl Checker for SameLog {
    fn name(&self) -> &'static str {
        "same_log"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            // A new life goes by what its disk has: all of it is looked at again.
            Fact::Started { node, .. } => {
                self.seen.remove(node);
                Ok(())
            }
            Fact::Kept { node, log } => self.look(*node, log),
            _ => Ok(()),
        }
    }
}

impl SameLog {
    /// Compares what has been committed at a node since it was last looked at.
    fn look(&mut self, node: NodeId, log: &Recovered) -> Result<(), String> {
        let committed = log.hard.commit.min(log.last());
        let seen = self.seen.entry(node).or_default();
        let new = log.entries.partition_point(|entry| entry.index <= *seen);
        for entry in log.entries[new..].iter().take_while(|entry| entry.index <= committed) {
            let (first, known) = self.first.entry(entry.index).or_insert_with(|| (node, entry.clone()));
            if known != entry {
                return Err(format!("{first:?} knows {known:?} to be committed, and {node:?} {entry:?}"));
            }
        }
        *seen = committed.max(*seen);
        while self.first.len() > REMEMBERED {
            self.first.pop_first();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::election::{HardState, Payload};
    use keyval_types::{Incarnation, Term};

    /// A log of these terms and words, of which so many records are committed.
    fn log(records: &[(u64, &str)], commit: u64) -> Recovered {
        let entry = |(place, (term, word)): (usize, &(u64, &str))| Entry {
            index: place as u64 + 1,
            term: Term(*term),
            payload: Payload::Command(word.as_bytes().to_vec()),
        };
        let hard = HardState { term: Term(9), vote: None, commit };
        Recovered { hard, snapshot: None, entries: records.iter().enumerate().map(entry).collect() }
    }

    #[test]
    fn two_records_at_one_place_are_found() {
        let mut checker = SameLog::default();
        let mut tell = |node, log: &Recovered| checker.observe(Time(0), &Fact::Kept { node: NodeId(node), log });
        assert_eq!(tell(1, &log(&[(1, "a"), (1, "b"), (2, "c")], 2)), Ok(()));
        // What is not committed yet may differ, and be replaced.
        assert_eq!(tell(2, &log(&[(1, "a"), (1, "b"), (3, "d")], 2)), Ok(()));
        assert_eq!(tell(1, &log(&[(1, "a"), (1, "b"), (3, "d")], 3)), Ok(()));
        assert!(tell(3, &log(&[(1, "a"), (1, "x")], 2)).unwrap_err().contains("index: 2"), "another command");
        assert!(tell(4, &log(&[(1, "a"), (2, "b")], 2)).unwrap_err().contains("index: 2"), "another term");
    }

    #[test]
    fn a_committed_record_that_a_node_has_replaced_is_found_when_it_starts_again() {
        let mut checker = SameLog::default();
        let (before, after) = (log(&[(1, "a"), (1, "b")], 2), log(&[(1, "a"), (3, "c")], 2));
        let node = NodeId(1);
        assert_eq!(checker.observe(Time(0), &Fact::Kept { node, log: &before }), Ok(()));
        assert_eq!(checker.observe(Time(1), &Fact::Started { node, life: Incarnation(2), term: Term(3) }), Ok(()));
        assert!(checker.observe(Time(1), &Fact::Kept { node, log: &after }).is_err());
    }
}
