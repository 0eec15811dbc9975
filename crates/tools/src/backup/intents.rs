//! The intents in a copy of a range: changes that a cross-range transaction has stored there but not applied yet.
//!
//! A transaction is acknowledged before its intents are applied, so a reader that ignored them would lose a part of it. A backup's
//! snapshot has no intents, because a paused head finishes them first (guard T13 in docs/internals/protocol.md). An export waits for the
//! mesh to resolve them, and the readers of archives resolve them here.

use std::collections::BTreeSet;

use keyval_engine::commands::{ChangeLog, cross_range};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::cross_range::Intent;
use keyval_types::RangeId;
use keyval_wire::codec;

/// Identifies the cross-range transactions that have unapplied changes (intents) in this keyspace.
pub fn names(keyspace: &Keyspace) -> BTreeSet<Vec<u8>> {
    keyspace.ledger(Ledger::Intents).map(|(name, _)| name.to_vec()).collect()
}

/// The result of resolving the unapplied cross-range transactions (intents) in a copy of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The number of transactions that had committed, and whose changes were applied.
    pub applied: usize,
    /// The number of transactions whose stored changes are damaged, or whose commit decision is in a range that cannot be read.
    pub undecidable: usize,
}

/// Applies the stored changes (intents) of each cross-range transaction that committed. The commit decision is in the
/// transaction's primary range, which `read` loads, once for each such range.
pub fn resolve(keyspace: &mut Keyspace, mut read: impl FnMut(RangeId) -> Option<Keyspace>) -> Resolution {
    let decode = |(name, stored): (&[u8], &[u8])| Some((name.to_vec(), codec::decode::<Intent>(stored).ok()?));
    let mut intents: Vec<_> = keyspace.ledger(Ledger::Intents).filter_map(decode).collect();
    intents.sort_by_key(|(_, intent)| intent.primary);
    let mut resolution = Resolution { applied: 0, undecidable: names(keyspace).len() - intents.len() };
    for intents in intents.chunk_by(|(_, one), (_, next)| one.primary == next.primary) {
        let Some(primary) = read(intents[0].1.primary) else {
            resolution.undecidable += intents.len();
            continue;
        };
        for (_, intent) in intents.iter().filter(|(name, _)| primary.ledger_get(Ledger::Decisions, name).is_some()) {
            apply(intent, keyspace);
            resolution.applied += 1;
        }
    }
    resolution
}

fn apply(intent: &Intent, keyspace: &mut Keyspace) {
    let mut log = ChangeLog::default();
    cross_range::apply(&intent.changes, &[], keyspace, &mut log);
    let changes = log.to_changes();
    log.roll_back(keyspace);
    changes.iter().for_each(|change| keyspace.apply(change));
}

#[cfg(test)]
mod tests {
    use keyval_messages::chain::{Change, Value};
    use keyval_messages::cross_range::LockSet;

    use super::*;

    fn with_records(table: Ledger, records: &[(&str, Vec<u8>)]) -> Keyspace {
        let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
        records.iter().for_each(|(name, value)| log.put_ledger(table, name.as_bytes(), value));
        log.to_changes().iter().for_each(|change| keyspace.apply(change));
        keyspace
    }

    /// A transaction's unapplied change (intent) that sets the key `name`, with its commit decision in the range `primary`.
    fn intent(name: &'static str, primary: u16) -> (&'static str, Vec<u8>) {
        let changes = vec![Change::Put(name.into(), Value { data: "v".into(), expires_ms: None })];
        (name, codec::encode(&Intent { primary: RangeId(primary), locks: LockSet::All, changes, messages: Vec::new() }))
    }

    #[test]
    fn only_intents_with_a_decision_are_applied() {
        let intents = [intent("committed", 1), intent("aborted", 1), intent("far", 2), ("damaged", vec![0xff])];
        let mut keyspace = with_records(Ledger::Intents, &intents);
        let read = |range| (range == RangeId(1)).then(|| with_records(Ledger::Decisions, &[("committed", Vec::new())]));
        assert_eq!(resolve(&mut keyspace, read), Resolution { applied: 1, undecidable: 2 });
        assert_eq!(keyspace.keys().map(|entry| entry.to_key()).collect::<Vec<_>>(), ["committed"]);
    }
}
