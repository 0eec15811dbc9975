//! Collections against a model, in both forms, through commits, rollbacks, replication, copying and sweeping.

use std::collections::BTreeMap;

use keyval_messages::chain::Change;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::keyspace::collection::KeyedElement;
use crate::keyspace::{Amount, DiscardedKeyspace, Kind};

type Fields = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;
type Model = BTreeMap<[u8; 1], Fields>;

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8, u8, Option<u64>),
    Remove(u8, u8),
    RemoveRange(u8, usize, usize),
    Delete(u8),
    Rename(u8, u8),
    Copy(u8, u8),
}

fn any_step() -> impl Strategy<Value = Step> {
    let (key, subkey) = (|| 0..3_u8, || 0..40_u8);
    prop_oneof![
        30 => (key(), subkey(), 0..4_u8, prop::option::weighted(0.2, 1..9_u64)).prop_map(|(a, b, c, d)| Step::Put(a, b, c, d)),
        5 => (key(), subkey()).prop_map(|(key, subkey)| Step::Remove(key, subkey)),
        2 => (key(), 0..4_usize, prop_oneof![0..30_usize, 3..8_usize]).prop_map(|(key, start, end)| Step::RemoveRange(key, start, end)),
        1 => key().prop_map(Step::Delete),
        1 => (key(), key()).prop_map(|(from, to)| Step::Rename(from, to)),
        1 => (key(), key()).prop_map(|(from, to)| Step::Copy(from, to)),
    ]
}

fn run(step: &Step, kind: Kind, txn: &mut Txn<'_>, model: &mut Model) {
    match *step {
        Step::Put(key, subkey, value, ttl) => {
            let (key, expires_ms) = ([key], ttl.filter(|_| kind == Kind::Hash).map(|ttl| txn.wall_ms() + ttl));
            let value = vec![value; if value == 3 && kind != Kind::SortedSet { 1_000 } else { 8 }];
            let mut editor = txn.edit(&key, kind).unwrap();
            let is_new = editor.put_expiring(&[subkey], &value, expires_ms);
            editor.save();
            assert_eq!(is_new, model.entry(key).or_default().insert(vec![subkey], (value, expires_ms)).is_none());
        }
        Step::Remove(key, subkey) => {
            let key = [key];
            let mut editor = txn.edit(&key, kind).unwrap();
            assert_eq!(editor.remove(&[subkey]), model.entry(key).or_default().remove(&[subkey][..]).is_some());
            editor.save();
        }
        Step::RemoveRange(key, start, end) => {
            let key = [key];
            let mut editor = txn.edit(&key, kind).unwrap();
            editor
                .view()
                .range(start..end)
                .keyed()
                .for_each(|element| drop(model.get_mut(&key).unwrap().remove(&*element.subkey)));
            editor.remove_range(start..end);
            editor.save();
        }
        Step::Delete(key) => assert_eq!(txn.delete(&[key]), model.remove(&[key]).is_some()),
        Step::Rename(from, to) => {
            assert_eq!(txn.rename(&[from], &[to]), model.contains_key(&[from]));
            model.remove(&[from]).map(|fields| model.insert([to], fields));
        }
        Step::Copy(from, to) => {
            assert_eq!(txn.copy(&[from], &[to]), model.contains_key(&[from]));
            model.get(&[from]).cloned().map(|fields| model.insert([to], fields));
        }
    }
    model.retain(|_, fields| !fields.is_empty());
}

fn assert_holds(txn: &mut Txn<'_>, kind: Kind, model: &Model) {
    for key in [[0], [1], [2]] {
        let Some(collection) = txn.read(&key, kind).unwrap() else {
            assert!(!model.contains_key(&key));
            continue;
        };
        let owned = |it: KeyedElement<'_>| (it.subkey.to_vec(), (it.value.slice().to_vec(), it.expires_ms));
        let elements: Vec<_> = collection.iter().keyed().map(owned).collect();
        assert_eq!(collection.len(), model[&key].len());
        assert_eq!(elements.iter().cloned().collect::<Fields>(), model[&key]);
        assert!(collection.iter().keyed().rev().map(owned).eq(elements.iter().rev().cloned()));
        assert!(
            collection
                .iter()
                .keyed()
                .zip(collection.iter())
                .all(|(keyed, it)| collection.get(&keyed.subkey) == Some(it))
        );
        match kind {
            Kind::SortedSet => assert!(elements.is_sorted_by_key(|(member, (score, _))| (score, member))),
            Kind::List => assert!(elements.is_sorted()),
            _ => {}
        }
    }
}

fn all_records(keyspace: &Keyspace) -> Vec<Change> {
    let mut changes = Vec::new();
    keyspace.for_each_record(|change| changes.push(change.to_change()));
    changes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// A joiner copies a few records after each transaction, and gets all writes meanwhile.
    #[test]
    fn collections_match_a_model_on_the_head_and_on_a_joiner(
        kind in prop::sample::select(&[Kind::Hash, Kind::List, Kind::SortedSet][..]),
        packed_bytes in prop::sample::select(&[0, 30, MAX_COPIED_BYTES][..]),
        transactions in vec((vec(any_step(), 1..8), prop::bool::weighted(0.8)), 1..50),
    ) {
        let (mut head, mut log, mut model) = (Keyspace::new(), ChangeLog::default(), Model::new());
        let (mut joiner, mut copied, mut is_complete) = (None::<Keyspace>, None, false);
        for ((steps, commits), wall_ms) in transactions.iter().zip(1..) {
            model.values_mut().for_each(|fields| fields.retain(|_, (_, expiry)| expiry.is_none_or(|it| it > wall_ms)));
            model.retain(|_, fields| !fields.is_empty());
            let (before, mut edited) = (all_records(&head), model.clone());
            let mut txn = Txn::new(&mut head, &mut log, Now { wall_ms, ..Now::default() });
            txn.configure(Options { packed_bytes, ..Options::default() });
            steps.iter().for_each(|step| run(step, kind, &mut txn, &mut edited));
            if wall_ms % 2 == 0 {
                assert_holds(&mut txn, kind, &edited);
            }
            if !commits {
                log.roll_back(&mut head);
                prop_assert_eq!(all_records(&head), before);
                continue;
            }
            let mut changes = log.to_changes();
            log.apply(&mut head, drop);
            log.finish(drop);
            model = edited;
            let maintenance = [head.sweep(Amount { keys: 2, bytes: 100 }), head.expire_fields(wall_ms, 1)].concat();
            maintenance.iter().for_each(|change| head.apply(change));
            changes.extend(maintenance);
            if let Some(joiner) = &mut joiner {
                changes.iter().for_each(|change| joiner.apply(change));
            }
            if wall_ms > 10 && !is_complete {
                let records = head.records(copied.as_ref(), 40);
                records.changes.iter().for_each(|change| joiner.get_or_insert_default().apply(change));
                (copied, is_complete) = (records.last_key(), records.is_last);
                joiner.get_or_insert_default();
            }
            if let Some(joiner) = joiner.as_ref().filter(|_| is_complete) {
                prop_assert_eq!(all_records(joiner), all_records(&head));
                prop_assert_eq!((joiner.digest(), joiner.data_bytes()), (head.digest(), head.data_bytes()));
            }
        }
        let mut remains = DiscardedKeyspace::from(head.clone());
        for _ in 0..1_000 {
            remains.free(Amount { keys: 3, bytes: 1 << 20 });
        }
        prop_assert_eq!(remains.remaining().keys, 0);
        (0..3).for_each(|key| head.apply(&Change::Delete(vec![key].into())));
        head.sweep(Amount { keys: usize::MAX, bytes: usize::MAX }).iter().for_each(|change| head.apply(change));
        prop_assert_eq!((head.data_bytes(), head.element_bytes(), head.orphan_bytes(), head.next_field_expiry()), (0, 0, 0, None));
    }
}

/// A keyspace with one set of these members.
fn set_of(members: impl Iterator<Item = u32>, packed_bytes: usize) -> Keyspace {
    let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
    let mut txn = Txn::new(&mut keyspace, &mut log, Now::default());
    txn.configure(Options { packed_bytes, ..Options::default() });
    let mut editor = txn.replace(b"set", Kind::Set);
    members.for_each(|member| editor.put_new(&member.to_be_bytes(), b""));
    editor.save();
    log.apply(&mut keyspace, drop);
    keyspace
}

#[test]
fn the_digest_of_a_set_depends_on_its_members_alone() {
    assert_eq!(set_of(0..10, MAX_COPIED_BYTES).digest(), set_of((0..10).rev(), 0).digest());
    assert_ne!(set_of(0..10, 0).digest(), set_of(1..11, 0).digest());
}

#[test]
fn a_scan_returns_each_member_once() {
    let keyspace = set_of(0..1_000, MAX_COPIED_BYTES);
    let set = keyspace.collection(keyspace.peek(b"set").unwrap()).unwrap();
    let steps = std::iter::successors(Some(set.scan(0, 7)), |(cursor, _)| (*cursor != 0).then(|| set.scan(*cursor, 7)));
    assert!(steps.inspect(|(_, members)| assert!(members.len() <= 7)).flat_map(|(_, members)| members).eq(set.iter()));
}

proptest! {
    #[test]
    fn a_damaged_collection_is_read_and_edited_without_a_panic(kind in 0..6_u8, rest in vec(0..6_u8, 0..30), is_header: bool) {
        let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
        let data = [&[kind | u8::from(is_header) << 7][..], &rest].concat();
        keyspace.apply(keyval_messages::chain::ChangeRef::PutCollection(b"key", DataRef::Among(&data), None));
        let mut txn = Txn::new(&mut keyspace, &mut log, Now::default());
        let mut editor = txn.edit(b"key", Kind::ALL[usize::from(kind)]).unwrap();
        prop_assert!(editor.view().iter().rev().count() <= editor.len());
        editor.remove(b"");
        editor.put(b"\x01", b"value");
        editor.remove_range(1..3);
        editor.save();
    }
}
