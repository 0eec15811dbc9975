//! The intents in a copy of a range: changes that a cross-range transaction has stored there but not applied yet.
//!
//! A transaction is acknowledged before its intents are applied, so a reader that ignored them would lose a part of it. A backup's
//! snapshot has no intents, because a paused head finishes them first (guard T13 in docs/internals/protocol.md). An export waits for the
//! mesh to resolve them, and the readers of archives and of logs resolve them here.
//!
//! One intent has the changes for all ranges of a shard. So a reader first collects the [`ForeignShares`], and then resolves each range.

use std::collections::{BTreeMap, BTreeSet};

use crate::commands::ChangeLog;
use crate::commands::cross_range::{IntentShare, SHARD_FORMAT, StoredIntent};
use crate::keyspace::{Keyspace, Ledger};
use keyval_messages::chain::ChangeRef;
use keyval_types::RangeId;

/// Identifies the cross-range transactions that have unapplied changes (intents) in this keyspace.
pub fn names(keyspace: &Keyspace) -> BTreeSet<Vec<u8>> {
    keyspace.ledger(Ledger::Intents).map(|(name, _)| name.to_vec()).collect()
}

/// Whether a change stores an intent for several ranges, which releases before 0.5.0 cannot read.
pub fn is_shard_intent(change: ChangeRef<'_>) -> bool {
    let ChangeRef::PutElement(_, record, _) = change else { return false };
    record.slice().first() == Some(&SHARD_FORMAT) && matches!(Ledger::changed_by(change), Some((Ledger::Intents, _)))
}

/// The result of resolving the unapplied cross-range transactions (intents) in a copy of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The number of transactions that had committed, and whose changes were applied.
    pub applied: usize,
    /// The number of transactions whose stored changes are damaged, or whose commit decision is in a range that cannot be read.
    pub undecidable: usize,
}

/// The changes that the intents in some ranges have for other ranges.
#[derive(Clone, Debug, Default)]
pub struct ForeignShares(BTreeMap<RangeId, Vec<NamedRecord>>);

/// The name of a transaction, and one of its intents.
type NamedRecord = (Vec<u8>, Vec<u8>);

impl ForeignShares {
    /// Adds those that a range stores. A damaged intent is reported when that range is resolved.
    pub fn add(&mut self, range: RangeId, keyspace: &Keyspace) {
        for (name, record) in keyspace.ledger(Ledger::Intents) {
            let Some(intent) = StoredIntent::parse(range, record) else { continue };
            for share in &intent.shares[1..] {
                self.0.entry(share.range).or_default().push((name.to_vec(), share.record.to_vec()));
            }
        }
    }
}

/// What a range has of one transaction.
#[derive(Clone, Debug)]
enum Record {
    Decision,
    /// With the range to ask next, and the anchors if this range is one.
    Intent {
        parent: RangeId,
        anchors: Vec<RangeId>,
    },
    Damaged,
}

/// The records of the ranges that have been read, by the name of their transaction. None for a range that cannot be read.
struct Ledgers<R> {
    read: R,
    ranges: BTreeMap<RangeId, Option<BTreeMap<Vec<u8>, Record>>>,
}

impl<R: FnMut(RangeId) -> Option<Keyspace>> Ledgers<R> {
    fn record(&mut self, range: RangeId, name: &[u8]) -> Option<Record> {
        match self.ranges.entry(range).or_insert_with(|| (self.read)(range).map(|keyspace| records(range, &keyspace))) {
            Some(records) => records.get(name).cloned(),
            None => Some(Record::Damaged),
        }
    }

    /// Whether a transaction has committed, as the mesh would decide it (guard T19). None if that cannot be known.
    fn has_committed(&mut self, mut range: RangeId, name: &[u8]) -> Option<bool> {
        // The parent of any range is an anchor, and that of an anchor is the primary range.
        for _ in 0..2 {
            match self.record(range, name) {
                None => return Some(false),
                Some(Record::Decision) => return Some(true),
                Some(Record::Damaged) => return None,
                Some(Record::Intent { parent, .. }) if parent != range => range = parent,
                Some(Record::Intent { anchors, .. }) => return self.have_prepared(&anchors, name),
            }
        }
        None
    }

    fn have_prepared(&mut self, anchors: &[RangeId], name: &[u8]) -> Option<bool> {
        let records: Vec<_> = anchors.iter().map(|anchor| self.record(*anchor, name)).collect();
        match () {
            () if records.iter().any(|record| matches!(record, Some(Record::Decision))) => Some(true),
            () if records.iter().any(Option::is_none) => Some(false),
            () if records.iter().any(|record| matches!(record, Some(Record::Damaged))) => None,
            () => Some(true),
        }
    }
}

fn records(range: RangeId, keyspace: &Keyspace) -> BTreeMap<Vec<u8>, Record> {
    let intent = |stored: &[u8]| {
        own_share(range, &StoredIntent::upgrade(stored)).map_or(Record::Damaged, |share| Record::Intent {
            parent: share.header.parent,
            anchors: share.participants().into_iter().flat_map(|it| it.anchors.iter()).collect(),
        })
    };
    let intents = keyspace.ledger(Ledger::Intents).map(|(name, stored)| (name.to_vec(), intent(stored)));
    intents.chain(keyspace.ledger(Ledger::Decisions).map(|(name, _)| (name.to_vec(), Record::Decision))).collect()
}

/// The share of an intent that is for the range which has the record. None if the record is damaged.
fn own_share(range: RangeId, record: &[u8]) -> Option<IntentShare<'_>> {
    StoredIntent::parse(range, record).filter(StoredIntent::is_intact).map(|intent| intent.home())
}

/// Applies a range's share of each cross-range transaction that committed. The records that tell are in other
/// ranges, which `read` loads, each at most once.
pub fn resolve(
    (range, keyspace): (RangeId, &mut Keyspace),
    foreign: &ForeignShares,
    read: impl FnMut(RangeId) -> Option<Keyspace>,
) -> Resolution {
    let copy = |(name, stored): (&[u8], &[u8])| (name.to_vec(), StoredIntent::upgrade(stored).into_owned());
    let own: Vec<NamedRecord> = keyspace.ledger(Ledger::Intents).map(copy).collect();
    // Ranges that were stored at different times may have a share both in the anchor and by itself.
    let is_new = |(name, _): &&NamedRecord| own.iter().all(|(other, _)| other != name);
    let foreign = foreign.0.get(&range).into_iter().flatten().filter(is_new);
    let mut ledgers = Ledgers { read, ranges: BTreeMap::new() };
    let mut resolution = Resolution::default();
    for (name, record) in own.iter().chain(foreign) {
        let share = own_share(range, record);
        match share.and_then(|share| Some((share, ledgers.has_committed(share.header.parent, name)?))) {
            Some((share, true)) => {
                apply(share, keyspace);
                resolution.applied += 1;
            }
            Some((_, false)) => {}
            None => resolution.undecidable += 1,
        }
    }
    resolution
}

fn apply(share: IntentShare<'_>, keyspace: &mut Keyspace) {
    let mut log = ChangeLog::default();
    share.apply(keyspace, &mut log);
    let changes = log.to_changes();
    log.roll_back(keyspace);
    changes.iter().for_each(|change| keyspace.apply(change));
}

#[cfg(test)]
mod tests {
    use crate::commands::cross_range::{Draft, IntentHeader, Participants};
    use keyval_messages::chain::{Change, Value};
    use keyval_messages::cross_range::{Intent, LockSet};
    use keyval_wire::codec;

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
        let resolution = resolve((RangeId(0), &mut keyspace), &ForeignShares::default(), read);
        assert_eq!(resolution, Resolution { applied: 1, undecidable: 2 });
        assert_eq!(keyspace.keys().map(|entry| entry.to_key()).collect::<Vec<_>>(), ["committed"]);
    }

    /// An intent of the transaction "t", whose anchors are the ranges 1, which is the primary one, and 2.
    fn prepared(parent: u16) -> Keyspace {
        let anchors = [RangeId(1), RangeId(2)];
        let mut participants = Vec::new();
        Participants::put(anchors[0], anchors.into_iter(), &anchors, &mut participants);
        let mut draft = Draft::default();
        draft.changes.push(Change::Put("key".into(), Value { data: "v".into(), expires_ms: None }));
        let mut record = Vec::new();
        draft.put_intent(IntentHeader { parent: RangeId(parent), participants: &participants }, &mut record);
        with_records(Ledger::Intents, &[("t", record)])
    }

    #[test]
    fn a_range_gets_its_share_of_the_intent_that_its_anchor_stores() {
        let mut participants = Vec::new();
        Participants::put(RangeId(1), [RangeId(1), RangeId(2)].into_iter(), &[], &mut participants);
        let mut draft = Draft::default();
        let mut record = Vec::new();
        let header = IntentHeader { parent: RangeId(1), participants: &participants };
        StoredIntent::put_share(RangeId(2), &mut record, |record| draft.put_intent(header, record));
        draft.changes.push(Change::Put("key".into(), Value { data: "v".into(), expires_ms: None }));
        let header = IntentHeader { parent: RangeId(2), participants: &[] };
        StoredIntent::put_share(RangeId(3), &mut record, |record| draft.put_intent(header, record));
        let anchor = with_records(Ledger::Intents, &[("t", record)]);
        let mut foreign = ForeignShares::default();
        foreign.add(RangeId(2), &anchor);
        for (primary, keys) in [(prepared(1), 1), (Keyspace::new(), 0)] {
            let read = |range| Some(if range == RangeId(1) { primary.clone() } else { anchor.clone() });
            let mut keyspace = Keyspace::new();
            resolve((RangeId(3), &mut keyspace), &foreign, read);
            assert_eq!(keyspace.len(), keys);
        }
    }

    #[test]
    fn an_intent_without_a_decision_is_applied_if_every_anchor_has_prepared() {
        let decided = || Some(with_records(Ledger::Decisions, &[("t", Vec::new())]));
        let cases = [
            (1, [Some(prepared(1)), Some(prepared(1))], (1, 0)),
            (2, [Some(prepared(1)), Some(prepared(1))], (1, 0)),
            (1, [Some(prepared(1)), decided()], (1, 0)),
            (2, [decided(), Some(prepared(1))], (1, 0)),
            (1, [Some(prepared(1)), Some(Keyspace::new())], (0, 0)),
            (2, [Some(Keyspace::new()), Some(prepared(1))], (0, 0)),
            (1, [Some(prepared(1)), None], (0, 1)),
        ];
        for (index, (parent, anchors, (applied, undecidable))) in cases.into_iter().enumerate() {
            let mut keyspace = prepared(parent);
            let read = |range: RangeId| anchors[usize::from(range.0) - 1].clone();
            let resolution = resolve((RangeId(3), &mut keyspace), &ForeignShares::default(), read);
            assert_eq!(resolution, Resolution { applied, undecidable }, "case {index}");
            assert_eq!(keyspace.len(), applied, "case {index}");
        }
    }
}
