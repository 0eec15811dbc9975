//! Many entries of many sizes, so that pages and branches come, split, merge and go; and what they say of themselves.

use super::*;

/// Hashes of which the upper halves are often equal, and sometimes all.
fn close_hash(key: &[u8]) -> u64 {
    ((place::hash(key) >> 32) % 700) | (u64::from(key[0] % 5) << 32)
}

fn one_hash(_: &[u8]) -> u64 {
    7 << 40
}

const HASHES: [Hash; 4] = [place::hash, weak_hash, close_hash, one_hash];

impl Keyspace {
    /// Panics unless all it keeps beside the entries is what follows from them.
    fn check(&self) {
        assert_eq!(self.lows.len(), self.branches.len());
        let (mut memory, mut count, mut last) = (0, 0, None);
        for (branch, low) in self.branches.iter().zip(&self.lows) {
            branch.check(*low);
            memory += branch.pages.iter().map(Page::memory).sum::<usize>();
        }
        for entry in self.keys() {
            let here = ((self.hash)(entry.key()), entry.key());
            assert!(last.is_none_or(|last| last < here), "{last:?} before {here:?}");
            (last, count) = (Some(here), count + 1);
        }
        assert_eq!((self.memory, self.count), (memory, count));
        // The lists of a clone have no more room than they need.
        assert!(self.lists >= self.list_bytes(), "{} for {}", self.lists, self.list_bytes());
        assert_eq!(self.expiring, self.keys().filter(|entry| entry.expires_ms.is_some()).count());
        assert_eq!(self.next_expiry(), self.keys().filter_map(|entry| entry.expires_ms).min());
        assert_eq!(self.data, self.keys().map(|entry| entry.key().len() + entry.data().len()).sum::<usize>());
    }
}

fn key(number: u16) -> Bytes {
    // Some are long.
    let length = if number.is_multiple_of(97) {
        record::LONG - 4 + usize::from(number % 10)
    } else {
        2 + usize::from(number % 40)
    };
    let mut key = number.to_le_bytes().to_vec();
    key.resize(length, b'k');
    key.into()
}

fn any_change() -> impl Strategy<Value = Change> {
    let data = prop_oneof![
        6 => (0usize..60).boxed(),
        2 => (0usize..1_100).boxed(),
        1 => (1_000usize..3_000).boxed(),
    ];
    let data = (data, any::<u8>()).prop_map(|(length, byte)| Bytes::from(vec![byte; length]));
    let end = prop_oneof![2 => Just(None), 2 => (0u64..100).prop_map(Some), 1 => (1u64 << 47..1 << 50).prop_map(Some)];
    let key = || (0u16..400).prop_map(key);
    prop_oneof![
        12 => (key(), data, end.clone()).prop_map(|(key, data, expires_ms)| Change::Put(key, Value { data, expires_ms })),
        4 => key().prop_map(Change::Delete),
        3 => (key(), end).prop_map(|(key, end)| Change::Expire(key, end)),
    ]
}

fn all(keyspace: &Keyspace) -> Vec<(Bytes, Value)> {
    keyspace.keys().map(|entry| (entry.to_key(), entry.to_value())).collect()
}

/// The same of what a keyspace should hold.
fn in_order(model: &Model, hash: Hash) -> Vec<(Bytes, Value)> {
    let mut all: Vec<(Bytes, Value)> = model.clone().into_iter().collect();
    all.sort_by_key(|(key, _)| (hash(key), key.clone()));
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn pages_hold_what_a_map_holds(changes in vec(any_change(), 0..900), hash in 0usize..4, gone in any::<u16>()) {
        let hash = HASHES[hash];
        let (keyspace, model) = built(hash, &changes);
        keyspace.check();
        let wanted = in_order(&model, hash);
        prop_assert_eq!(all(&keyspace), wanted.clone());
        for number in 0..400 {
            let key = key(number);
            prop_assert_eq!(keyspace.peek(&key).map(|entry| entry.to_value()), model.get(&key).cloned());
        }
        check_expired(&keyspace, &model, 70, 10)?;
        check_expired(&keyspace, &model, 70, 1_000)?;

        // A clone is on its own, and as many keys are freed as was asked for.
        let before = keyspace.clone();
        let gone = usize::from(gone) % (model.len() + 2);
        let mut remains = Remains::from(keyspace);
        let unused = remains.free(Amount { keys: gone, bytes: usize::MAX });
        prop_assert_eq!((remains.left().keys, unused.keys), (model.len().saturating_sub(gone), gone.saturating_sub(model.len())));
        before.check();
        prop_assert_eq!(all(&before), wanted);
    }

    #[test]
    fn what_comes_in_order_is_as_if_it_were_put(
        first in vec(any_change(), 0..60),
        copied in vec(any_change(), 0..900),
        a_time in 1usize..300,
        hash in 0usize..4,
    ) {
        let (mut keyspace, mut model) = built(HASHES[hash], &first);
        let (copied, told) = built(HASHES[hash], &copied);
        for entries in all(&copied).chunks(a_time) {
            keyspace.put_all(entries.to_vec());
            keyspace.check();
        }
        model.extend(told);
        keyspace.check();
        let wanted = in_order(&model, HASHES[hash]);
        prop_assert_eq!(all(&keyspace), wanted.clone());
        // Such pages are as good as others.
        for (at, (key, _)) in wanted.iter().enumerate() {
            if at % 3 == 0 { keyspace.apply(&Change::Delete(key.clone())) } else { keyspace.set(keyspace.hint(key), key, DataRef::Among(&[1; 70]), None) }
        }
        keyspace.check();
        prop_assert_eq!(keyspace.len(), wanted.len() - wanted.len().div_ceil(3));
    }

    #[test]
    fn who_was_near_a_key_finds_it_wherever_it_has_gone(
        first in vec(any_change(), 200..600),
        meanwhile in vec(any_change(), 0..200),
        hash in 0usize..4,
    ) {
        let (mut keyspace, mut model) = built(HASHES[hash], &first);
        let near = |key: &Bytes| {
            let mut group = [Some(Approach::new(&keyspace, keyspace.hint(key)))];
            Approach::go(&mut group);
            let approach = group[0].expect("it was there");
            approach.hint()
        };
        let keys: Vec<Bytes> = (0..400).map(key).collect();
        let hints: Vec<Hint> = keys.iter().map(near).collect();
        // Near is mostly there. A key that once was the first of its page may stand at the end of the one before.
        let held: Vec<(&Hint, &Bytes)> = hints.iter().zip(&keys).filter(|(_, key)| model.contains_key(*key)).collect();
        let there = held.iter().filter(|(hint, key)| keyspace.find(hint.hash, key) == Ok(hint.spot())).count();
        prop_assert!(hash > 0 || there * 10 >= held.len() * 9, "{there} of {}", held.len());
        for one in &meanwhile {
            keyspace.apply(one);
            change(&mut model, one);
        }
        for (key, hint) in keys.iter().zip(hints) {
            prop_assert_eq!(keyspace.peek_at(hint, key).map(|entry| entry.to_value()), model.get(key).cloned());
            if key[0].is_multiple_of(3) {
                keyspace.set(hint, key, DataRef::Among(b"there"), None);
                model.insert(key.clone(), Value { data: Bytes::from_static(b"there"), expires_ms: None });
            }
        }
        keyspace.check();
    }

    #[test]
    fn looks_go_on_across_pages(
        first in vec(any_change(), 200..600),
        meanwhile in vec(any_change(), 1..300),
        hash in 0usize..4,
        count in 1usize..50,
    ) {
        let (mut keyspace, mut model) = built(HASHES[hash], &first);
        prop_assert_eq!(streamed(&keyspace, count * 40), all(&keyspace));
        let (mut from, mut sum) = (0, Contents::default());
        while let (contents, Some(to)) = keyspace.some_contents(from, count, 5_000) {
            prop_assert_eq!(keyspace.contents(from, Some(to)), contents);
            sum.add(contents);
            from = to;
        }
        sum.add(keyspace.contents(from, None));
        prop_assert_eq!(sum, keyspace.contents(0, None));
        prop_assert_eq!(sum.keys, model.len() as u64);

        // What is there all the time is found once, however pages split and merge meanwhile.
        let mut stayed: Vec<Bytes> = model.keys().cloned().collect();
        let (mut found, mut cursor) = (Vec::new(), Some(0));
        let mut changes = meanwhile.chunks(5).cycle();
        while let Some(place) = cursor {
            let step = keyspace.scan(place, count);
            found.extend(step.entries.iter().map(|entry| entry.to_key()));
            cursor = step.next;
            for one in changes.next().expect("at least one") {
                keyspace.apply(one);
                change(&mut model, one);
                stayed.retain(|key| model.contains_key(key));
            }
        }
        keyspace.check();
        found.sort();
        prop_assert!(found.is_sorted_by(|one, next| one < next), "a key comes once");
        prop_assert!(stayed.iter().all(|key| found.binary_search(key).is_ok()));
    }
}

#[test]
fn it_grows_and_shrinks_a_page_at_a_time() {
    for hash in [place::hash, close_hash] {
        let mut keyspace = Keyspace::with_hash(hash);
        let key = |number: u32| Bytes::from(format!("{number:08}"));
        let value = |number: u32| Value {
            data: Bytes::from(vec![b'v'; 120]),
            expires_ms: number.is_multiple_of(3).then_some(5),
        };
        for number in 0..40_000 {
            keyspace.apply(&Change::Put(key(number), value(number)));
        }
        keyspace.check();
        assert!(keyspace.branches.len() > 2, "{} branches", keyspace.branches.len());
        assert_eq!(keyspace.lists, keyspace.list_bytes());
        let full = keyspace.bytes();
        let data = keyspace.data_bytes();
        assert!(full < data + 40_000 * 40, "{full} for {data}");
        for number in 0..40_000u32 {
            if !number.is_multiple_of(16) {
                keyspace.apply(&Change::Delete(key(number)));
            }
        }
        keyspace.check();
        assert_eq!(keyspace.len(), 2_500);
        assert!(keyspace.bytes() < full / 10, "{} of {full}", keyspace.bytes());
        for number in 0..40_000 {
            assert_eq!(keyspace.peek(&key(number)).is_some(), number.is_multiple_of(16));
            keyspace.apply(&Change::Delete(key(number)));
        }
        keyspace.check();
        assert_eq!(keyspace.lists, keyspace.list_bytes());
        assert!(keyspace.bytes() < 4_096, "{} for nothing", keyspace.bytes());
    }
}

#[test]
fn a_long_value_is_shared_and_a_short_one_copied() {
    let mut keyspace = Keyspace::new();
    let (long, short) = (Bytes::from(vec![b'x'; 5_000]), Bytes::from(vec![b'x'; record::LONG]));
    for (key, data) in [("long", &long), ("short", &short)] {
        keyspace.apply(&Change::Put(Bytes::from(key), Value { data: data.clone(), expires_ms: None }));
    }
    let held = |key: &str| keyspace.peek(key.as_bytes()).map(|entry| entry.to_data()).expect("it was put");
    assert_eq!((held("long").as_ptr(), held("short")), (long.as_ptr(), short.clone()));
    assert_ne!(held("short").as_ptr(), short.as_ptr());
    let still = |key: &str, data: &Bytes| keyspace.peek(key.as_bytes()).is_some_and(|entry| entry.still_holds(data));
    assert!(still("long", &long) && still("short", &held("short")) && !still("short", &long));
    assert!(!still("long", &Bytes::from(vec![b'x'; 5_000])), "the same bytes, written again");
    assert!(keyspace.bytes() > 6_000 && keyspace.bytes() < 6_800, "{}", keyspace.bytes());
}

#[test]
fn a_long_value_is_written_over_unless_somebody_has_a_share_in_it() {
    let mut keyspace = Keyspace::new();
    let mut put = |byte, length, end| {
        keyspace.apply(ChangeRef::Put(b"k", DataRef::Among(&vec![byte; length]), end));
        keyspace.check();
        let entry = keyspace.peek(b"k").expect("it was put");
        assert_eq!((entry.data(), entry.expires_ms), (&vec![byte; length][..], end));
        entry.to_data()
    };
    let first = put(1, 2_000, None).as_ptr();
    let reply = put(2, 2_000, None);
    assert_eq!(reply.as_ptr(), first);
    assert_ne!(put(3, 2_000, None).as_ptr(), first);
    assert_eq!(reply, vec![2; 2_000]);
    put(4, 2_000, Some(7));
    put(5, 1_999, Some(7));
    put(6, 9, Some(7));
}

#[test]
fn values_of_a_kilobyte_take_little_over_their_bytes() {
    for length in [1_000, 1_024] {
        let (mut keyspace, data) = (Keyspace::new(), vec![7; length]);
        (0..2_000)
            .for_each(|n| keyspace.apply(ChangeRef::Put(format!("{n:016}").as_bytes(), DataRef::Among(&data), None)));
        let over = (keyspace.bytes() - keyspace.data_bytes()) / 2_000;
        assert!(over < 150, "{over} B a key over {length}");
    }
}

#[test]
fn a_copy_has_full_pages_and_the_very_memory_of_its_long_values() {
    let (mut source, mut copy) = (Keyspace::new(), Keyspace::new());
    let length = |number: u16| if number.is_multiple_of(50) { 2_000 } else { 9 };
    (0..640)
        .for_each(|n: u16| source.apply(ChangeRef::Put(&n.to_be_bytes(), DataRef::Among(&vec![7; length(n)]), None)));
    let mut entries = all(&source);
    entries.iter_mut().for_each(|(_, value)| value.data = Bytes::copy_from_slice(&value.data));
    let long = |data: &[u8]| (data.len() > record::LONG).then_some(data.as_ptr());
    let places: Vec<_> = entries.iter().map(|(_, value)| long(&value.data)).collect();
    let later = entries.split_off(320);
    [entries, later].into_iter().for_each(|chunk| copy.put_all(chunk));
    assert_eq!(copy.branches[0].pages.iter().map(Page::count).collect::<Vec<_>>(), [64; 10]);
    assert_eq!(copy.keys().map(|entry| long(entry.data())).collect::<Vec<_>>(), places);
}

#[test]
fn what_is_held_is_told_and_how_it_lies_is_not() {
    let (mut one, mut other) = (Keyspace::new(), Keyspace::new());
    let put = |number: u16| Change::Put(key(number), Value { data: key(number + 1), expires_ms: None });
    (0..300).for_each(|number| one.apply(&put(number)));
    (0..300).rev().for_each(|number| other.apply(&put(number)));
    other.touch(&key(3));
    assert_eq!(format!("{one:?}"), format!("{other:?}"));
    assert_eq!(one.digest(), other.digest());
    other.apply(&Change::Expire(key(3), Some(1)));
    assert_ne!(format!("{one:?}"), format!("{other:?}"));
}

#[test]
fn large_values_that_were_given_up_are_freed_a_few_at_a_time() {
    let (mut keyspace, large) = (Keyspace::new(), Bytes::from(vec![7; 1 << 20]));
    (1..=20).for_each(|number| keyspace.apply(ChangeRef::Put(&key(number), DataRef::Alone(&large), None)));
    let mut remains = Remains::from(keyspace);
    for left in (0..10).rev() {
        remains.free(Amount { keys: 1_000, bytes: 3 << 19 });
        assert_eq!((remains.left().keys, remains.left().bytes >> 20), (2 * left, 2 * left));
    }
    assert!(large.is_unique());
}

#[test]
fn keys_that_come_and_go_leave_those_that_stay_about_the_memory_that_they_had() {
    let mut keyspace = Keyspace::new();
    let key = |name: &str, number: usize| Bytes::from(format!("{name}{number}"));
    let put = |key, length| Change::Put(key, Value { data: vec![7; length].into(), expires_ms: None });
    (0..1_000).for_each(|number| keyspace.apply(&put(key("k", number), record::LONG)));
    let before = keyspace.bytes();
    for number in 0..10_100 {
        if number < 10_000 {
            keyspace.apply(&put(key("t", number), 500));
        }
        keyspace.apply(&Change::Delete(key("t", number.saturating_sub(100))));
    }
    assert!(keyspace.len() == 1_000 && keyspace.bytes() < before * 104 / 100, "{before}, then {}", keyspace.bytes());
}
