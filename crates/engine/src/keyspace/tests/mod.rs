//! Compares the keyspace with a model: an ordered map from key to value.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use keyval_messages::chain::{Change, DataRef, IntervalDigest, Value};

mod access;
mod pages;
mod relocation;

type Model = BTreeMap<Bytes, Value>;

/// A hash with many collisions, as hostile keys might cause.
fn weak_hash(key: &[u8]) -> u64 {
    u64::from(key.first().copied().unwrap_or(0) % 3) << 62
}

fn change(model: &mut Model, change: &Change) {
    match change {
        Change::Put(key, value) => drop(model.insert(key.clone(), value.clone())),
        Change::Delete(key) => drop(model.remove(key)),
        Change::PutCollection(..) | Change::PutElement(..) | Change::DeleteElement(_) => panic!("only strings"),
        Change::Expire(key, expiry) => {
            if let Some(value) = model.get_mut(key) {
                value.expires_ms = *expiry;
            }
        }
        Change::Clear => model.clear(),
    }
}

fn any_key() -> impl Strategy<Value = Bytes> {
    (0u8..30).prop_map(|number| Bytes::from(vec![number]))
}

fn any_expiry() -> impl Strategy<Value = Option<u64>> {
    prop_oneof![Just(None), (0u64..100).prop_map(Some)]
}

fn any_change() -> impl Strategy<Value = Change> {
    let value = (vec(any::<u8>(), 0..8), any_expiry());
    prop_oneof![
        6 => (any_key(), value)
            .prop_map(|(key, (data, expires_ms))| Change::Put(key, Value { data: data.into(), expires_ms })),
        3 => any_key().prop_map(Change::Delete),
        2 => (any_key(), any_expiry()).prop_map(|(key, expiry)| Change::Expire(key, expiry)),
        1 => Just(Change::Clear),
    ]
}

/// Checks that `expired` returns the `limit` earliest expired keys, each once.
fn check_expired(keyspace: &Keyspace, model: &Model, now: u64, limit: usize) -> Result<(), TestCaseError> {
    let expired = keyspace.expired(now, limit);
    let expiries = expired.iter().map(|key| model.get(key).and_then(|value| value.expires_ms));
    let mut over: Vec<_> = model
        .values()
        .map(|value| value.expires_ms)
        .filter(|expiry| expiry.is_some_and(|expiry| expiry <= now))
        .collect();
    over.sort_unstable();
    over.truncate(limit);
    prop_assert_eq!(expiries.collect::<Vec<_>>(), over);
    prop_assert_eq!(expired.iter().collect::<BTreeSet<_>>().len(), expired.len());
    Ok(())
}

fn built(hash: fn(&[u8]) -> u64, changes: &[Change]) -> (Keyspace, Model) {
    let (mut keyspace, mut model) = (Keyspace::with_hash(hash), Model::new());
    for one in changes {
        keyspace.apply(one);
        change(&mut model, one);
    }
    (keyspace, model)
}

/// All entries, read chunk by chunk.
fn streamed(keyspace: &Keyspace, limit: usize) -> Vec<(Bytes, Value)> {
    let mut all: Vec<(Bytes, Value)> = Vec::new();
    loop {
        let portion = keyspace.chunk(all.last().map(|(key, _)| key), limit);
        all.extend(portion.entries);
        if portion.last {
            return all;
        }
    }
}

#[test]
fn a_value_above_the_limit_gets_its_own_chunk() {
    let mut keyspace = Keyspace::with_hash(|key| u64::from(key[0]));
    for (key, size) in [("a", 3), ("b", 3), ("c", 50), ("d", 3)] {
        let value = Value { data: Bytes::from(vec![b'x'; size]), expires_ms: None };
        keyspace.apply(&Change::Put(Bytes::from_static(key.as_bytes()), value));
    }
    let keys = |after: Option<&'static str>| {
        let portion = keyspace.chunk(after.map(|key| Bytes::from_static(key.as_bytes())).as_ref(), 10);
        let keys: Vec<Bytes> = portion.entries.into_iter().map(|(key, _)| key).collect();
        (keys, portion.last)
    };
    assert_eq!(keys(None), (vec!["a".into(), "b".into()], false));
    assert_eq!(keys(Some("b")), (vec!["c".into()], false));
    assert_eq!(keys(Some("c")), (vec!["d".into()], true));
}

#[test]
fn an_expired_key_is_hidden_until_it_is_deleted() {
    let mut keyspace = Keyspace::new();
    let key = Bytes::from_static(b"k");
    keyspace.apply(&Change::Put(key.clone(), Value { data: Bytes::from_static(b"v"), expires_ms: Some(10) }));
    assert!(keyspace.get(b"k", 9).is_some());
    assert!(keyspace.get(b"k", 10).is_none());
    assert!(keyspace.peek(b"k").is_some());
    assert_eq!(keyspace.next_expiry(), Some(10));
    assert_eq!(keyspace.expired(9, 5), Vec::<Bytes>::new());
    assert_eq!(keyspace.expired(10, 5), vec![key]);
}

#[test]
fn the_key_hash_never_changes() {
    // These values must not change: a cursor has to stay valid across an upgrade.
    assert_eq!(order::hash(b""), 0x2d06_8005_38d3_94c2);
    assert_eq!(order::hash(b"a"), 0xe6c6_32b6_1e96_4e1f);
}

#[test]
fn a_cursor_out_of_range_finds_nothing() {
    let (keyspace, _) =
        built(order::hash, &[Change::Put(Bytes::from_static(b"a"), Value { data: Bytes::new(), expires_ms: None })]);
    assert_eq!(keyspace.scan(u64::MAX, 10), ScanStep { entries: vec![], next: None });
}

proptest! {
    #[test]
    fn the_keyspace_behaves_like_a_map(changes in vec(any_change(), 0..120), weak in any::<bool>(), now in 0u64..120) {
        let (keyspace, model) = built(if weak { weak_hash } else { order::hash }, &changes);
        prop_assert_eq!(keyspace.len(), model.len());
        prop_assert_eq!(keyspace.is_empty(), model.is_empty());
        for number in 0..31 {
            let key = [number];
            let held = model.get(&key[..]);
            prop_assert_eq!(keyspace.peek(&key).map(|entry| entry.to_value()), held.cloned());
            let held = held.filter(|value| value.expires_ms.is_none_or(|expiry| expiry > now));
            prop_assert_eq!(keyspace.get(&key, now).map(|entry| entry.to_value()), held.cloned());
        }
        let data: usize = model.iter().map(|(key, value)| key.len() + value.data.len()).sum();
        prop_assert_eq!(keyspace.data_bytes(), data);

        check_expired(&keyspace, &model, now, usize::MAX)?;
        check_expired(&keyspace, &model, now, 3)?;
        prop_assert_eq!(keyspace.expiring(), model.values().filter(|value| value.expires_ms.is_some()).count());
    }

    #[test]
    fn chunks_cover_all_keys_and_rebuild_an_equal_keyspace(changes in vec(any_change(), 0..120), limit in 0usize..40) {
        let (keyspace, model) = built(order::hash, &changes);
        let all = streamed(&keyspace, limit);
        prop_assert_eq!(all.iter().cloned().collect::<Model>(), model.clone());
        prop_assert_eq!(all.len(), model.len());
        // The digest does not depend on the order of the writes, or on overwritten values.
        let mut copy = Keyspace::new();
        for (key, value) in all.into_iter().rev() {
            copy.apply(&Change::Put(key.clone(), Value { data: Bytes::from_static(b"old"), expires_ms: Some(1) }));
            copy.apply(&Change::Put(key, value));
        }
        prop_assert_eq!(copy.digest(), keyspace.digest());
        prop_assert_eq!(copy.data_bytes(), keyspace.data_bytes());
        if let Some(key) = model.keys().next() {
            copy.apply(&Change::Expire(key.clone(), Some(101)));
            prop_assert_ne!(copy.digest(), keyspace.digest());
        }
    }

    #[test]
    fn interval_digests_add_up_to_the_whole_digest(changes in vec(any_change(), 0..120), keys in 0usize..8, weak in any::<bool>()) {
        let (keyspace, model) = built(if weak { weak_hash } else { order::hash }, &changes);
        let (mut from, mut all) = (0, IntervalDigest::default());
        loop {
            let (contents, to) = keyspace.bounded_contents(from, keys, 40);
            prop_assert_eq!(keyspace.contents(from, to), contents);
            prop_assert!(weak || contents.keys <= keys.max(1) as u64);
            all.add(contents);
            let Some(to) = to else { break };
            prop_assert!(to > from);
            from = to;
        }
        prop_assert_eq!(all, IntervalDigest { keys: model.len() as u64, digest: keyspace.digest() });
    }

    #[test]
    fn a_scan_finds_every_key_that_exists_throughout(
        first in vec(any_change(), 0..120),
        meanwhile in vec(vec(any_change(), 0..4), 1..20),
        count in 1usize..8,
        weak in any::<bool>(),
    ) {
        let (mut keyspace, mut model) = built(if weak { weak_hash } else { order::hash }, &first);
        let mut stayed: Vec<Bytes> = model.keys().cloned().collect();
        let mut found: Vec<Bytes> = Vec::new();
        let mut cursor = 0;
        let mut changes = meanwhile.iter().cycle();
        loop {
            let step = keyspace.scan(cursor, count);
            found.extend(step.entries.iter().map(|entry| entry.to_key()));
            prop_assert!(weak || step.entries.len() <= count);
            let Some(next) = step.next else { break };
            prop_assert!(next > cursor && next >> CURSOR_BITS == 0);
            cursor = next;
            for one in changes.next().expect("at least one list") {
                keyspace.apply(one);
                change(&mut model, one);
                stayed.retain(|key| model.contains_key(key));
            }
        }
        for key in &stayed {
            prop_assert!(found.contains(key), "{:?} existed throughout", key);
        }
        let mut once = found.clone();
        once.sort();
        once.dedup();
        prop_assert_eq!(once.len(), found.len(), "no key is returned twice");
    }
}
