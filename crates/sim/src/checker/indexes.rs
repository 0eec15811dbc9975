//! The indexes that a replica maintains incrementally equal those that a rebuild from its stored keys and elements would give.
//!
//! Digests cover only the stored data. This checker covers the rest: the order of sorted sets, the order in which hash fields
//! expire, and which elements belong to deleted collections. Together with `equal_copies`, it shows that replicas agree on those
//! too.

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_engine::keyspace::{Collection, Keyspace};

/// Checks each replica's indexes against those of a keyspace that is rebuilt from the replica's keys and elements.
#[derive(Debug, Default)]
pub struct Indexes;

impl Checker for Indexes {
    fn name(&self) -> &'static str {
        "indexes"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Replica { node, range, keyspace, .. } = fact else { return Ok(()) };
        if keyspace.element_count() == 0 && keyspace.next_field_expiry().is_none() {
            return Ok(());
        }
        let mut rebuilt = Keyspace::new();
        keyspace.for_each_record(|record| rebuilt.apply(&record.to_change()));
        difference(keyspace, &rebuilt)
            .map_or(Ok(()), |what| Err(format!("range {range} at {node:?}: {what} does not follow from the records")))
    }
}

fn difference(actual: &Keyspace, rebuilt: &Keyspace) -> Option<String> {
    let counts = |keyspace: &Keyspace| (keyspace.element_count(), keyspace.orphan_count());
    if counts(actual) != counts(rebuilt) {
        return Some("the number of elements or orphans".into());
    }
    // A digest is kept up to date from the subkeys that were written, whereas the records of a large list have the positions that it
    // computes from its chunks.
    if actual.digest() != rebuilt.digest() {
        return Some("the digest".into());
    }
    let mut last_expiry = 0;
    for entry in actual.keys() {
        let Some(collection) = actual.collection(entry) else { continue };
        let key = entry.to_key();
        let expected = rebuilt.peek(&key).and_then(|entry| rebuilt.collection(entry));
        if expected.map(in_order) != Some(in_order(collection)) {
            return Some(format!("the order of {}", key.escape_ascii()));
        }
        last_expiry = collection.iter().filter_map(|element| element.expires_ms).fold(last_expiry, u64::max);
    }
    // Stop just before the last field expires: a hash with no field left is deleted in one step, which would hide the order of
    // its fields.
    let expiry = |keyspace: &Keyspace| {
        (keyspace.next_field_expiry(), keyspace.expire_fields(last_expiry.saturating_sub(1), usize::MAX))
    };
    (expiry(actual) != expiry(rebuilt)).then(|| "the order in which fields expire".into())
}

fn in_order(collection: Collection<'_>) -> Vec<(&[u8], &[u8])> {
    collection.iter().map(|element| (element.subkey, element.value.slice())).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use keyval_engine::commands::{Options, execute_with};
    use keyval_faults::planted::{Bug, plant_in_thread};
    use keyval_types::{NodeId, Now, RangeId};

    fn check_after(commands: &[&'static str], bug: Option<Bug>) -> Result<(), String> {
        let (mut keyspace, options) = (Keyspace::new(), Options { packed_bytes: 0, ..Options::default() });
        for command in commands {
            let arguments: Vec<Bytes> = command.split(' ').map(Bytes::from).collect();
            let changes = execute_with(options, &mut keyspace, Now::default(), &arguments).changes;
            plant_in_thread(bug);
            changes.iter().for_each(|change| keyspace.apply(change));
            plant_in_thread(None);
        }
        Indexes.observe(
            Time(0),
            &Fact::Replica { node: NodeId(1), range: RangeId(0), keyspace: &keyspace, archived: None },
        )
    }

    #[test]
    fn a_stale_index_of_scores_or_expiries_is_found() {
        let scores = ["ZADD z 1 a 2 b", "ZADD z 3 a"];
        let expiries = ["HSET h a 1 b 2", "HPEXPIREAT h 10 FIELDS 2 a b", "HPEXPIREAT h 20 FIELDS 1 a"];
        assert_eq!([check_after(&scores, None), check_after(&expiries, None)], [Ok(()), Ok(())]);
        assert!(check_after(&scores, Some(Bug::StaleIndex)).unwrap_err().contains("the order of z"));
        assert!(check_after(&expiries, Some(Bug::StaleIndex)).unwrap_err().contains("fields expire"));
    }
}
