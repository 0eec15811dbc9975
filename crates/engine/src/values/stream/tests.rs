//! Tests of the stream data structure.

use std::collections::BTreeMap;

use keyval_types::Now;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::commands::{ChangeLog, Txn};
use crate::keyspace::{Keyspace, Kind};

const KEY: &[u8] = b"stream";

fn with_txn<T>(action: impl FnOnce(&mut Txn<'_>) -> T) -> T {
    action(&mut Txn::new(&mut Keyspace::new(), &mut ChangeLog::default(), Now::default()))
}

fn snapshot(txn: &mut Txn<'_>) -> StreamSnapshot {
    StreamSnapshot::of(txn.read(KEY, Kind::Stream).unwrap().unwrap())
}

fn id(ms: u64, seq: u64) -> StreamId {
    StreamId { ms, seq }
}

fn sample() -> StreamSnapshot {
    let pending = vec![PendingSnapshot { id: id(300, 1), delivered_ms: 1000, deliveries: 2 }];
    let consumers = vec![
        ConsumerSnapshot { name: "c".into(), seen_ms: 1001, active_ms: Some(1000), pending },
        ConsumerSnapshot { name: "d".into(), seen_ms: 5, ..ConsumerSnapshot::default() },
    ];
    StreamSnapshot {
        entries: vec![EntrySnapshot {
            id: id(300, 1),
            fields: vec![("f".into(), "vw".into()), ("f".into(), "".into())],
        }],
        last_id: id(300, u64::MAX),
        max_deleted_id: id(7, 8),
        entries_added: 9,
        groups: vec![
            GroupSnapshot {
                name: "g".into(),
                last_id: id(300, 1),
                entries_read: Some(3),
                consumers,
                released: Vec::new(),
            },
            GroupSnapshot { name: "h".into(), ..GroupSnapshot::default() },
        ],
        ..StreamSnapshot::default()
    }
}

#[test]
fn the_stored_format_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let expected = [
        ("01 67", "ac02 01 03"),
        ("01 68", "00 00"),
        ("02 0167 63", "e907 e807"),
        ("02 0167 64", "05"),
        ("03 0167 000000000000012c 0000000000000001", "e807 02 63"),
        ("04 0167 0163 000000000000012c 0000000000000001", ""),
        ("05 000000000000012c 0000000000000001", "0166 027677 0166 00"),
    ];
    with_txn(|txn| {
        sample().store(txn, KEY);
        let stored = txn.read(KEY, Kind::Stream).unwrap().unwrap();
        let elements: Vec<_> = stored.iter().map(|element| (hex(element.subkey), hex(element.value.slice()))).collect();
        assert_eq!(elements, expected.map(|(subkey, value)| (subkey.replace(' ', ""), value.replace(' ', ""))));
        assert_eq!(hex(stored.meta()), "ac02 ffffffffffffffffff01 07 08 09".replace(' ', ""));
    });
}

#[test]
fn a_snapshot_replaces_the_key_and_reads_back_unchanged() {
    let mut large = sample();
    let entry = |ms| EntrySnapshot { id: id(ms, 0), fields: vec![("field".into(), vec![7; ms as usize * 9])] };
    large.entries = (1..300).map(entry).collect();
    with_txn(|txn| {
        txn.put(KEY, b"a string", None);
        for stored in [sample(), large, StreamSnapshot::default()] {
            assert!(stored.is_valid());
            stored.store(txn, KEY);
            assert_eq!(snapshot(txn), stored);
        }
    });
}

#[test]
fn an_inconsistent_snapshot_is_invalid() {
    let faults: [fn(&mut StreamSnapshot); 8] = [
        |stream| stream.entries.extend_from_within(..),
        |stream| stream.entries[0].fields.clear(),
        |stream| stream.last_id = id(300, 0),
        |stream| stream.groups[1].name = "g".into(),
        |stream| stream.groups[1].name = vec![0; MAX_NAME_BYTES + 1],
        |stream| stream.groups[0].consumers[1].name = "c".into(),
        |stream| stream.groups[0].consumers[1].name = vec![0; MAX_NAME_BYTES + 1],
        |stream| stream.groups[0].consumers[1].pending = stream.groups[0].consumers[0].pending.clone(),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut stream = sample();
        fault(&mut stream);
        assert!(!stream.is_valid(), "fault {number}");
    }
}

/// Names of which one is a prefix of another.
const NAMES: [&[u8]; 3] = [b"", b"a", b"a\x01a"];

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn pending_entries_match_a_model(steps in vec((0..60_u8, 0..3_usize, 0..3_usize, 0..20_u64), 0..200)) {
        with_txn(|txn| {
            let mut model = BTreeMap::new();
            for (action, group, consumer, ms) in steps {
                let (group, consumer, id) = (NAMES[group], NAMES[consumer], id(ms, 0));
                let mut stream = StreamMut::edit(txn, KEY).unwrap();
                match action {
                    0 => {
                        stream.remove_group(group);
                        model.retain(|&(name, _), _| name != group);
                    }
                    1..3 => {
                        let before = model.len();
                        model.retain(|&(name, _), pending: &mut Pending<'_>| (name, pending.consumer) != (group, consumer));
                        assert_eq!(stream.remove_consumer(group, consumer), before - model.len());
                    }
                    3..15 => assert_eq!(stream.remove_pending(group, id), model.remove(&(group, id)).is_some()),
                    _ => {
                        let pending = Pending::owned(id, consumer, ms << 40, action.into());
                        stream.set_pending(group, pending);
                        model.insert((group, id), pending);
                    }
                }
                stream.save();

                let stream = Stream::read(txn, KEY).unwrap().unwrap();
                for group in NAMES {
                    let expected = model.range((group, id)..=(group, StreamId::MAX)).map(|(_, &pending)| pending);
                    assert!(stream.pending(group, id..=StreamId::MAX).eq(expected.clone()));
                    for consumer in NAMES {
                        let owned = expected.clone().filter(|pending| pending.consumer == consumer).map(|pending| pending.id);
                        assert!(stream.owned_ids(group, consumer, id..=StreamId::MAX).eq(owned));
                    }
                }
            }
        });
    }
}
