//! Lists against a `VecDeque`, and the number of changes that operations replicate.

use std::collections::VecDeque;

use keyval_types::Now;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::*;
use crate::commands::{ChangeLog, Options};
use crate::keyspace::Keyspace;

const KEY: &[u8] = b"list";

#[derive(Default)]
struct Store {
    keyspace: Keyspace,
    options: Options,
}

impl Store {
    fn with_elements(len: u32) -> Self {
        let mut store = Self::default();
        store.edit(|list| (0..len).for_each(|number| list.push_back(&number.to_be_bytes())));
        store
    }

    /// Runs and commits a transaction. Returns the number of its changes.
    fn commit(&mut self, work: impl FnOnce(&mut Txn<'_>)) -> usize {
        let mut log = ChangeLog::default();
        let mut txn = Txn::new(&mut self.keyspace, &mut log, Now::default());
        txn.configure(self.options);
        work(&mut txn);
        log.apply(&mut self.keyspace, drop);
        log.to_changes().len()
    }

    fn edit(&mut self, work: impl FnOnce(&mut ListMut<'_, '_>)) -> usize {
        self.commit(|txn| {
            let mut list = ListMut::edit(txn, KEY).expect("a list");
            work(&mut list);
            list.save();
        })
    }

    fn trim(&mut self, kept: Range<usize>) -> usize {
        self.commit(|txn| trim(txn, KEY, None, |_| kept).expect("a list"))
    }

    fn list(&self) -> Option<Collection<'_>> {
        self.keyspace.collection(self.keyspace.peek(KEY)?)
    }

    fn values(&self) -> Vec<Bytes> {
        self.list().map_or_else(Vec::new, |list| copy_values(list.iter()))
    }
}

#[derive(Clone, Debug)]
enum Step {
    Push(Vec<End>),
    Pop(End, usize),
    Set(Index),
    /// Inserts repeatedly, each time before or after the last insertion, which uses up the gap.
    Insert(Index, Vec<bool>),
    RemoveEqual(Index, End, usize),
    Trim(Index, Index),
}

fn any_step() -> impl Strategy<Value = Step> {
    let (end, index) = (|| prop_oneof![Just(End::Front), Just(End::Back)], any::<Index>);
    prop_oneof![
        4 => vec(end(), 1..9).prop_map(Step::Push),
        3 => (end(), 0..9usize).prop_map(|(end, count)| Step::Pop(end, count)),
        1 => index().prop_map(Step::Set),
        3 => (index(), prop_oneof![vec(any::<bool>(), 1..3), vec(any::<bool>(), 60..200)])
            .prop_map(|(index, sides)| Step::Insert(index, sides)),
        2 => (index(), end(), 1..5usize).prop_map(|(index, end, limit)| Step::RemoveEqual(index, end, limit)),
        1 => (index(), index()).prop_map(|(start, end)| Step::Trim(start, end)),
    ]
}

fn run(step: &Step, store: &mut Store, model: &mut VecDeque<Bytes>, next_value: &mut impl FnMut() -> Bytes) {
    let len = model.len();
    match *step {
        Step::Push(ref ends) => store.edit(|list| {
            for (&end, value) in ends.iter().zip(std::iter::repeat_with(next_value)) {
                list.push(end, &value);
                model.insert(if end == End::Front { 0 } else { model.len() }, value);
            }
        }),
        Step::Pop(end, count) => store.commit(|txn| {
            let ranks = if end == End::Front { 0..count.min(len) } else { len.saturating_sub(count)..len };
            let expected = (len > 0).then(|| model.drain(ranks).collect());
            assert_eq!(pop(txn, KEY, end, count, copy_values), Ok(expected));
        }),
        Step::Set(_) | Step::RemoveEqual(..) if len == 0 => 0,
        Step::Set(index) => store.edit(|list| {
            model[index.index(len)] = next_value();
            list.set(index.index(len), &model[index.index(len)]);
        }),
        Step::Insert(index, ref sides) => store.edit(|list| {
            let mut index = index.index(len + 1);
            for &is_after in sides {
                model.insert(index, next_value());
                list.insert(index, &model[index]);
                index += usize::from(is_after);
            }
        }),
        Step::RemoveEqual(index, end, limit) => store.edit(|list| {
            let value = model[index.index(len)].clone();
            for _ in 0..limit {
                let (mut values, is_equal) = (model.iter(), |other: &Bytes| *other == value);
                let found = if end == End::Front { values.position(is_equal) } else { values.rposition(is_equal) };
                found.map(|index| model.remove(index));
            }
            assert_eq!(list.remove_equal(&value, end, limit), len - model.len());
        }),
        Step::Trim(start, end) => {
            let start = start.index(len + 1);
            let kept = start..start + end.index(len + 1 - start);
            *model = model.range(kept.clone()).cloned().collect();
            store.trim(kept)
        }
    };
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_list_behaves_like_a_deque(packed_bytes in prop::sample::select(&[0, 40, 960][..]), steps in vec(any_step(), 1..40)) {
        let mut store = Store { options: Options { packed_bytes, ..Options::default() }, ..Store::default() };
        let (mut model, mut values) = (VecDeque::new(), (0..37u8).cycle());
        for step in &steps {
            run(step, &mut store, &mut model, &mut || values.next().into_iter().collect());
            prop_assert_eq!(&model, &store.values());
            prop_assert_eq!(store.list().is_none(), model.is_empty());
        }
    }
}

#[test]
fn a_small_write_to_a_large_list_changes_one_element_and_the_header() {
    let mut store = Store::with_elements(10_000);
    for end in [End::Front, End::Back] {
        assert_eq!(store.edit(|list| list.push(end, b"v")), 2);
        assert_eq!(store.commit(|txn| assert_eq!(pop(txn, KEY, end, 1, |popped| popped.len()), Ok(Some(1)))), 2);
    }
    assert_eq!(store.edit(|list| list.insert(5_000, b"v")), 2);
    assert_eq!(store.edit(|list| list.set(7_000, b"v")), 3, "the element is deleted and put");
    assert_eq!(store.edit(|list| assert_eq!(list.remove_equal(b"v", End::Back, 1), 1)), 2);
    assert_eq!(store.trim(0..9_999), 2);
    assert!(store.list().expect("a list").iter().keyed().all(|element| element.subkey.len() <= 4));
}

#[test]
fn trimming_most_of_a_list_costs_what_is_kept_and_keeps_the_expiry() {
    for kept in [0..10, 3..13, 5_000..5_010, 9_990..10_000] {
        let mut store = Store::with_elements(10_000);
        store.commit(|txn| txn.set_expiry(KEY, Some(99)));
        let expected = store.values()[kept.clone()].to_vec();
        assert!(store.trim(kept) < 20);
        assert_eq!((store.values(), store.keyspace.peek(KEY).and_then(|entry| entry.expires_ms)), (expected, Some(99)));
    }
}

#[test]
fn insertions_at_one_place_change_few_elements_on_average() {
    const INSERTIONS: usize = 5_000;
    // Right after one element, right before one element, and in the middle of the earlier insertions.
    let places: [fn(usize) -> usize; 3] = [|_| 500, |inserted| 500 + inserted, |inserted| 500 + inserted / 2];
    for place in places {
        let mut store = Store::with_elements(1_000);
        let changes: usize =
            (0..INSERTIONS).map(|inserted| store.edit(|list| list.insert(place(inserted), b"v"))).sum();
        assert!(changes < 2 * INSERTIONS * INSERTIONS.ilog2() as usize, "{changes}");
    }
}

#[test]
fn setting_an_element_of_a_large_list_to_its_value_changes_nothing() {
    assert_eq!(Store::with_elements(1_000).edit(|list| list.set(7, &7_u32.to_be_bytes())), 0);
}

#[test]
fn interleaved_lists_take_about_two_bytes_beside_each_element_also_in_a_copy() {
    const LEN: usize = 20_000;
    let mut store = Store::default();
    for _ in 0..LEN / 10 {
        store.commit(|txn| {
            for (key, end) in [(b"a", End::Front), (b"b", End::Back), (b"c", End::Front)] {
                let mut list = ListMut::edit(txn, key).expect("a list");
                (0..10).for_each(|_| list.push(end, &[7; 16]));
                list.save();
            }
        });
    }
    let mut copy = Keyspace::new();
    store.keyspace.for_each_record(|change| copy.apply(change));
    assert_eq!(copy.digest(), store.keyspace.digest());
    for bytes in [store.keyspace.element_bytes(), copy.element_bytes()] {
        assert!(bytes < 3 * LEN * (16 + 2) * 108 / 100, "{bytes}");
    }
}
