//! Raft's state machine safety: all disks have the same entry, with the same term, at each committed index.
//!
//! `same_dictionary` compares the results of applying the log. This checker compares the log itself, so it also covers voter
//! changes, empty entries, and entries that a node has not applied yet.

use std::collections::BTreeMap;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_messages::election::{Entry, Recovered};
use keyval_types::NodeId;

/// How many committed entries the checker remembers. A node that lags further behind is not compared with the others.
const MAX_ENTRIES: usize = 4096;

/// Checks that all nodes have the same committed Raft entries.
#[derive(Debug, Default)]
pub struct SameLog {
    first: BTreeMap<u64, (NodeId, Entry)>,
    /// The last index that has been checked in each node's log.
    seen: BTreeMap<NodeId, u64>,
}

impl Checker for SameLog {
    fn name(&self) -> &'static str {
        "same_log"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            // A restarted node relies on its disk, so its whole log is checked again.
            Fact::Started { node, .. } => {
                self.seen.remove(node);
                Ok(())
            }
            Fact::Kept { node, log } => self.check(*node, log),
            _ => Ok(()),
        }
    }
}

impl SameLog {
    /// Compares the entries that a node has committed since its last check.
    fn check(&mut self, node: NodeId, log: &Recovered) -> Result<(), String> {
        let committed = log.hard.commit.min(log.last_index());
        let seen = self.seen.entry(node).or_default();
        let new = log.entries.partition_point(|entry| entry.index <= *seen);
        for entry in log.entries[new..].iter().take_while(|entry| entry.index <= committed) {
            let (first, known) = self.first.entry(entry.index).or_insert_with(|| (node, entry.clone()));
            if known != entry {
                return Err(format!("{first:?} knows {known:?} to be committed, and {node:?} {entry:?}"));
            }
        }
        *seen = committed.max(*seen);
        while self.first.len() > MAX_ENTRIES {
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

    /// A log with these terms and commands, committed up to index `commit`.
    fn log(records: &[(u64, &str)], commit: u64) -> Recovered {
        let entry = |(index, (term, command)): (usize, &(u64, &str))| Entry {
            index: index as u64 + 1,
            term: Term(*term),
            payload: Payload::Command(command.as_bytes().to_vec()),
        };
        let hard = HardState { term: Term(9), vote: None, commit };
        Recovered { hard, snapshot: None, entries: records.iter().enumerate().map(entry).collect() }
    }

    #[test]
    fn two_committed_entries_at_one_index_are_found() {
        let mut checker = SameLog::default();
        let mut observe = |node, log: &Recovered| checker.observe(Time(0), &Fact::Kept { node: NodeId(node), log });
        assert_eq!(observe(1, &log(&[(1, "a"), (1, "b"), (2, "c")], 2)), Ok(()));
        // Uncommitted entries may differ and be replaced.
        assert_eq!(observe(2, &log(&[(1, "a"), (1, "b"), (3, "d")], 2)), Ok(()));
        assert_eq!(observe(1, &log(&[(1, "a"), (1, "b"), (3, "d")], 3)), Ok(()));
        assert!(observe(3, &log(&[(1, "a"), (1, "x")], 2)).unwrap_err().contains("index: 2"), "another command");
        assert!(observe(4, &log(&[(1, "a"), (2, "b")], 2)).unwrap_err().contains("index: 2"), "another term");
    }

    #[test]
    fn a_replaced_committed_entry_is_found_after_a_restart() {
        let mut checker = SameLog::default();
        let (before, after) = (log(&[(1, "a"), (1, "b")], 2), log(&[(1, "a"), (3, "c")], 2));
        let node = NodeId(1);
        assert_eq!(checker.observe(Time(0), &Fact::Kept { node, log: &before }), Ok(()));
        assert_eq!(checker.observe(Time(1), &Fact::Started { node, life: Incarnation(2), term: Term(3) }), Ok(()));
        assert!(checker.observe(Time(1), &Fact::Kept { node, log: &after }).is_err());
    }
}
